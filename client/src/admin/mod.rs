//! Administration of the catalog, nodes, backups, erasures and federations. It needs the Cargo feature `admin`.
//!
//! Each file adds the methods for one topic to `Client` or `Group`. This folder depends on `cluster` and `write`, and
//! no other folder may use it. Workflows of several steps belong in the connector crates. Start reading at
//! `definitions.rs` or `nodes.rs`.

pub(crate) mod backlog;
pub(crate) mod backup;
pub(crate) mod data_health;
pub(crate) mod definitions;
pub mod drops;
pub(crate) mod erasure_records;
pub(crate) mod erasures;
pub(crate) mod extended;
pub(crate) mod federation;
pub(crate) mod forget;
pub(crate) mod gather;
pub(crate) mod generations;
pub(crate) mod health;
pub(crate) mod loads;
pub(crate) mod nodes;
pub(crate) mod offline;
pub(crate) mod project_memory;
pub(crate) mod purge;
pub(crate) mod recent_writes;
pub(crate) mod records;
pub(crate) mod recovery;
pub(crate) mod repartitions;
pub(crate) mod revocations;
pub(crate) mod row_count;
pub(crate) mod sample;
pub(crate) mod sources;
pub(crate) mod statistics;
pub(crate) mod stream_marks;
