//! Time. [`cluster_clock`] derives cluster time from the nodes' clocks, [`sync`] samples them, [`stamps`] timestamps
//! commands, and [`skew`] reports and repairs wrong time. [`jumps`] orders the writes that follow a repair.

pub(crate) mod cluster_clock;
mod jumps;
mod skew;
pub(crate) mod stamps;
pub(crate) mod sync;
