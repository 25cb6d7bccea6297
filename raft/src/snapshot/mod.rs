//! The snapshot files of one group. Chunks are opaque here: this layer knows nothing about state machines or about how
//! snapshots reach other nodes.
//!
//! Start at [`store`], which describes the directory layout and why it survives crashes.

pub(crate) mod checksum;
pub(crate) mod store;
