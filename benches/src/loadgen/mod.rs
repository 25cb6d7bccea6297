//! The load generator. It drives any [`Service`], and knows nothing about Stoa's API or its clusters.
//!
//! Start at [`driver`], which sends requests according to a [`Schedule`] and records their outcomes. [`measure`] adds
//! the CPU cost of both sides, and [`stalls`] detects pauses of the machine.
//!
//! The open loop never waits for responses, so it keeps loading a stalled service and records the wait of every
//! affected request. The closed loop waits for each response, which finds the peak rate. Its latencies suffer from
//! coordinated omission and are never reported.

mod driver;
pub mod measure;
mod recorder;
mod schedule;
mod slots;
pub mod stalls;

pub use driver::{Pace, Service, closed_loop, closed_loop_drained, open_loop, open_loop_observed, open_loop_until};
#[cfg(test)]
pub use recorder::Recorder;
pub use recorder::{Outcome, Summary, histogram, median_and_spread, wrong_values};
pub use schedule::Schedule;
pub use slots::{LATENCY_TARGET, Slots};
