//! Administration of the catalog, nodes, backups, erasures and federations. It needs the Cargo feature `admin`.
//!
//! Each file adds the methods for one topic to `Client` or `Group`. This folder depends on `cluster` and `write`, and
//! no other folder may use it. Workflows of several steps belong in the connector crates. Start reading at
//! `definitions.rs` or `nodes.rs`.

pub(crate) mod assessment;
pub(crate) mod backup;
pub(crate) mod certificates;
pub(crate) mod default_quota;
pub(crate) mod definitions;
pub mod drops;
pub(crate) mod erasure_work;
pub(crate) mod erasures;
pub(crate) mod external_record;
pub(crate) mod federation;
pub(crate) mod forget;
pub(crate) mod gather;
pub(crate) mod generations;
pub(crate) mod health;
pub(crate) mod holds;
pub(crate) mod initialize;
mod kept_drops;
pub(crate) mod loads;
mod measurement;
pub(crate) mod nodes;
pub(crate) mod offline;
pub(crate) mod partition_queries;
pub(crate) mod records;
pub(crate) mod recovery;
mod restore_steps;
pub(crate) mod sample;
pub(crate) mod sources;
pub(crate) mod statistics;
pub(crate) mod undo_plan;
pub(crate) mod usage;
