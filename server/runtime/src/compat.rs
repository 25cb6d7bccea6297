//! The public paths of modules that live elsewhere in the source tree.

/// A cluster of real node processes on this machine, for the demo, tests and benchmarks.
pub mod local_cluster {
    pub use crate::local::cluster::*;
}

/// Combines the cluster's health with each node's own status, for `stoa status` and the console.
pub mod survey {
    pub use crate::operator::survey::*;
}
