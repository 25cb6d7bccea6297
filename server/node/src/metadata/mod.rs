//! The node's copy of the cluster metadata, and catalog queries.

pub(crate) mod dropped;
pub(crate) mod follow;
mod histories;
pub mod listing;
mod loads;
pub(crate) mod offline;
pub(crate) mod older_clients;
pub(crate) mod propose;
pub(crate) mod questions;
pub(crate) mod replica;
mod sources;
pub(crate) mod state_file;
pub(crate) mod tell;
mod training;
pub(crate) mod ttl_grace;
pub(crate) mod versions;
