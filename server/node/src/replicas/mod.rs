//! Replica lifecycle and background work: heartbeats, snapshots and expiry.

pub(crate) mod cuts;
pub(crate) mod failures;
pub mod hosting;
pub(crate) mod lulls;
pub(crate) mod pulses;
pub(crate) mod sweeps;
pub(crate) mod upkeep;
