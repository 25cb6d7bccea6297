//! Writes to feature groups.
//!
//! This folder depends only on `cluster`. Start reading at `writer.rs`, then `group_writer.rs`.
//!
//! | Files | Purpose |
//! |---|---|
//! | `writer.rs`, `checks.rs`, `key_status.rs` | An open feature group; writing one batch |
//! | `kept_rows.rs` | Rows that outlast a delete |
//! | `group_writer.rs`, `session_state.rs`, `coalesce.rs` | Writing many rows, with or without a session |
//! | `pipeline.rs`, `send_queues.rs` | Keeping many batches in flight, in order per partition |
//! | `buffered_writer.rs`, `stream_writer.rs` | Background writes of input that can be replayed |
//! | `row_writer.rs` | Background writes of single rows, for applications |

pub(crate) mod buffered_writer;
pub(crate) mod checks;
pub(crate) mod coalesce;
pub mod group_writer;
pub(crate) mod kept_rows;
pub(crate) mod key_status;
pub mod pipeline;
pub(crate) mod row_writer;
pub(crate) mod send_queues;
pub(crate) mod session_state;
pub(crate) mod stream_writer;
pub mod writer;
