//! The demo's data set and its expected values, shared by `stoa demo` and the benchmarks.

pub mod shop;
pub mod truth;
