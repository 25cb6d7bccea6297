//! Feature files on their way into a group: `stoa load GROUP FILE`.
//!
//! A file is read by [`stoa_files`], in chunks of rows; a [`Batcher`] turns rows into one row batch after the other for each
//! partition; [`load`] sends them through the pipeline of the client.
//!
//! The same file, group, options and partition ranges give the same batches, byte for byte. That makes a load resumable:
//! its batches are written under one writer session ([`find_session`]) and numbered 1, 2, 3 … for each partition,
//! so a second run repeats them and the partitions pass over those they have.

mod batcher;
mod conversion;
mod frames;
mod identity;
mod judge;
mod lanes;
mod pacer;
mod preview;
mod reading;
mod replay;
mod report;
mod run;
mod steps;

pub use batcher::{Batcher, ReadyBatch};
pub use conversion::Conversion;
pub use frames::{FRAME_ROWS_DIRECT_MAX, preview_frame, write_frame, write_frame_with_history_timeout};
pub use identity::{LoadIdentity, LoadSession, find_session};
pub use lanes::{LaneFailure, Lanes};
pub use pacer::{ArchiverStalled, HISTORY_TIMEOUT, Pacer};
pub use preview::{Preview, preview, preview_from};
pub use reading::{Input, Item};
pub use replay::{Events, Replay};
pub use report::{Acknowledged, Fates, LoadReport};
pub use run::{LoadFailure, LoadRequest, OnBad, OpenLoad, Progress, Silent, check_file, load, open_file, read_file};
pub use stoa_files::{
    BadRow, CHUNK_ROWS_MAX, Chunk, Chunks, ColumnChunk, ColumnMap, Frame, LoadError, LoadOptions, LoadRow,
    ROW_BYTES_MAX, SourceFile, TextOptions, UnknownColumns,
};
