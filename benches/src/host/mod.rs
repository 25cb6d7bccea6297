//! The machine that a benchmark runs on, and its processes: CPU pinning, resource usage, signals and profiles. This
//! module knows nothing about the workloads or the systems under test.
//!
//! Start at [`machine`], which gives the servers and the load generator a core each.

pub mod activity;
pub mod machine;
pub mod memory;
pub mod os;
pub mod process;
pub mod profile;
pub mod usage;
