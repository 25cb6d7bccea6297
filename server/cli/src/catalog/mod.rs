//! Commands that explore the catalog and the statistics of its data. They change nothing.

pub(crate) mod describe;
pub(crate) mod health;
pub(crate) mod lineage;
pub(crate) mod list;
pub(crate) mod search;
pub(crate) mod statistics;
