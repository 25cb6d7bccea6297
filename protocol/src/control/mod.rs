//! The messages of the control plane, grouped by subject.
//!
//! These modules define and validate messages. They do not know operation numbers or permissions, which are in `rpc`.
//! Start at the subject that you need; only `ingest` and `lifecycle` are related, because backups hold source
//! checkpoints.

pub mod catalog;
pub mod cluster;
pub mod consequence;
pub mod ingest;
pub mod lifecycle;
pub mod multi_cluster;
pub mod offline_store;
