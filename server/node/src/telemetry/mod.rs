//! Metrics, statistics and traces.

mod background;
pub(crate) mod facts;
mod federation;
mod histories;
mod measures;
pub(crate) mod memory;
pub mod metrics;
pub(crate) mod project_memory;
mod row_count;
mod sample;
mod sources;
pub(crate) mod traced;
pub(crate) mod vitals;
