//! Commands for history and training sets. Except for `stoa history status`, they run the Python package.

pub(crate) mod commands;
pub(crate) mod history;
