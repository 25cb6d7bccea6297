//! Startup: checks of the data directory and the peers, and joining the cluster.

pub mod bootstrap;
pub(crate) mod damage;
pub(crate) mod data_directory;
pub mod identity;
pub(crate) mod preflight;
pub(crate) mod strangers;
pub(crate) mod witness;
