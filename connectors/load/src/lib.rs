//! Bulk loads into a feature group, as in `stoa load GROUP FILE`.
//!
//! [`stoa_files`] reads the input in chunks, a [`Batcher`] groups the rows into batches for each partition, and
//! [`load`] sends those through the client's pipeline. This crate uses only the client's API, and must not know about
//! file formats or the node's internals.
//!
//! The same file, feature group, options and partition ranges produce the same batches, byte for byte, which makes a
//! load resumable. Its batches are written in one writer session ([`find_session`]), with sequence numbers for each
//! partition, so a second run skips those that were already applied. `repeat.rs` decides when it starts over instead,
//! and `agreement.rs` gives concurrent runs the same session.
//!
//! A [`Job`] records a load in the cluster. If the load replaces all rows, the job also stages a new generation and
//! switches to it.
//!
//! Start reading at [`load`], and then [`run_job`].

mod agreement;
mod batcher;
mod checks;
mod classifier;
mod compat;
mod concurrent_loads;
mod consequences;
mod conversion;
mod copies;
mod data_age;
pub mod details;
mod estimate;
mod eviction;
mod exclusion;
mod frames;
mod identity;
mod input_stats;
mod inputs;
mod job;
mod later_loads;
mod memory_check;
mod open;
mod overlap;
mod pacer;
mod parts;
mod preview;
mod quota;
mod reading;
mod rebuild;
mod reinserts;
mod removals;
mod repeat;
mod replacement;
mod replay;
mod report;
mod run;
mod sender;
mod session_writer;
mod sources;
mod sync;
mod table;

pub use batcher::{Batcher, ReadyBatch};
pub use checks::load_checker;
#[doc(hidden)]
pub use compat::{Fates, LaneFailure, Lanes, Survey};
pub use consequences::{MAX_SHRINK, Tolerance};
pub use conversion::Conversion;
pub use estimate::MemoryEstimate;
pub use frames::{
    FRAME_ROWS_DIRECT_MAX, check_frame_overlap, preview_frame, run_frame_job, write_frame,
    write_frame_with_history_timeout,
};
pub use identity::{LoadIdentity, LoadSession, find_session};
pub use input_stats::InputStats;
pub use inputs::{JobOutcome, preview_overlap, preview_replacement, run_job};
pub use job::{Job, JobOptions, JobReport, record_refusal};
pub use open::OpenLoad;
pub use pacer::{ArchiverStalled, HISTORY_TIMEOUT, Pacer};
pub use parts::{Part, Ticket};
pub use preview::{Preview, PreviewInput, preview, preview_checked, preview_from};
pub use reading::{Input, Item};
pub use rebuild::Rebuild;
pub use replacement::Replaced;
pub use replay::{Events, Replay};
pub use report::{Acknowledged, LoadReport, RowOutcomes};
pub use run::{LoadFailure, LoadRequest, OnBad, Progress, Silent, check_file, load, open_file, read_file};
pub use sender::{BatchFailure, BatchSender};
pub use stoa_files::{
    BadRow, CHUNK_ROWS_MAX, Chunk, Chunks, ColumnChunk, ColumnMap, Frame, LoadError, LoadOptions, LoadRow,
    ROW_BYTES_MAX, SourceFile, TextOptions, UnknownColumns,
};
pub use table::TableInput;
