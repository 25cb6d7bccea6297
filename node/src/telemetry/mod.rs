//! Metrics, statistics and traces.

pub(crate) mod facts;
pub(crate) mod memory;
pub mod metrics;
pub(crate) mod traced;
pub(crate) mod vitals;
