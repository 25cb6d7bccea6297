//! Options, output and connection helpers that commands share. Nothing here depends on a command.

pub(crate) mod confirm;
pub(crate) mod file_format;
pub(crate) mod locate;
pub(crate) mod options;
pub(crate) mod values;
