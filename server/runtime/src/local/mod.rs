//! Clusters of node processes on this machine, for the demo, tests and benchmarks. Start at [`cluster`].

pub(crate) mod cluster;
pub mod port;
