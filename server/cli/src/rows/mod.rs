//! Commands that read, load, dump and delete rows.

pub(crate) mod delete;
pub(crate) mod dump;
pub(crate) mod get;
pub(crate) mod load;
pub(crate) mod loads;
