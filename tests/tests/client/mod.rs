//! The Rust client: change streams, scans and open handles, also while partitions split and merge.

pub mod change_stream;
mod checks;
mod offline_groups;
mod redefinitions;
pub mod repartitions;
mod scan;
