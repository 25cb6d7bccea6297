//! The snapshot format, as specified in docs/internals/snapshots.md: a header, definitions, row chunks and a trailer.
//!
//! This module only encodes and decodes. It does not know about tables or partitions. Start at [`chunk`].

pub(crate) mod chunk;
pub(crate) mod chunk_source;
pub(crate) mod chunk_writer;
pub(crate) mod error;
pub(crate) mod header;
pub(crate) mod row;
pub(crate) mod trailer;
