//! Time. [`cluster_clock`] derives cluster time from the nodes' clocks, [`sync`] samples them, [`stamps`] timestamps
//! commands, and [`skew`] reports and repairs wrong time.

pub(crate) mod cluster_clock;
mod skew;
pub(crate) mod stamps;
pub(crate) mod sync;
