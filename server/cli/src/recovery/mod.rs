//! Commands that back up data, and restore it after a failure or a mistake.

pub(crate) mod backup;
pub(crate) mod rebuild;
pub(crate) mod recover;
pub(crate) mod restore;
pub(crate) mod rollback;
