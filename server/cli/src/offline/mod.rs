//! Commands for history and training sets. Except for `stoa history status`, they run the Python package.

pub(crate) mod archive;
pub(crate) mod compare;
pub(crate) mod history;
pub(crate) mod training_set;
