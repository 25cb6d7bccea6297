//! Metrics, statistics and traces.

pub(crate) mod facts;
pub(crate) mod memory;
pub mod metrics;
mod sources;
pub(crate) mod traced;
pub(crate) mod vitals;
