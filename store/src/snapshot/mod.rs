//! A partition's state as bytes, and back. The layout is docs/internals/snapshots.md.

mod chunk;
mod chunk_source;
mod chunk_writer;
mod export;
mod group_parts;
mod header;
mod live;
mod merge;
mod removed;
mod restore;
mod rows;
mod scan;
mod source;
mod table;

pub(crate) use chunk::{ChunkKind, Layout, ROWS_HEAD_BYTES, chunk_of_rows, payload_of, row_checksum};
pub use chunk_source::ChunkSource;
pub(crate) use chunk_writer::ChunkWriter;
pub use export::{Export, ExportPart};
pub(crate) use merge::RUNS_MAX;
pub use restore::RestoreError;
pub use scan::{Scanned, scan_order};
pub use source::{SnapshotPart, SnapshotSource};
pub use table::SnapshotBase;
pub(crate) use table::{ChunkEntry, GroupTable, KNOWS_ALL, depth_of};
