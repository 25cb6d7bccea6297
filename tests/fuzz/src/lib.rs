//! Fuzz targets for every decoder of untrusted bytes, from the network, the log and snapshots.
//!
//! A target uses its input as it is, or repairs checksums and digests so that it reaches deeper code. It then asserts
//! invariants for whatever is accepted: values round-trip, limits hold, and applying a command leaves a valid state.
//!
//! Start reading at [`TARGETS`], and then any module in [`targets`]. Each describes its input, assertions and seeds.

mod delta_bytes;
pub mod input;
mod kafka_records;
pub mod memory_disk;
pub mod round_trip;
pub mod sample;
pub mod snapshot_bytes;
pub mod targets;
pub mod wal_bytes;

pub use input::Input;
pub use targets::{Seed, TARGETS, Target};
