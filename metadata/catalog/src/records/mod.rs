//! Cluster metadata that is stored next to the catalog but is not part of it, because it is large or changes often.
//!
//! Each file but `relocation` has one independent collection: history status and training sets, loads, kept drops,
//! erased keys, and the progress of erasures. They may read the catalog, but never change it.

pub(crate) mod drops;
pub(crate) mod erasure_log;
pub(crate) mod erasures;
pub(crate) mod loads;
pub(crate) mod relocation;
pub(crate) mod training;
