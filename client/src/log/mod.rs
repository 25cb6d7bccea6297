//! Feature logging: adds the answers of a view to its [log](stoa_protocol::logging), in the background.
//!
//! This folder depends on `read` and `write`. Start reading at `logger.rs`.
//!
//! | File | Purpose |
//! |---|---|
//! | `logger.rs` | The public handle, and the task that sends rows and follows the view's setting |
//! | `entry.rs` | What a caller logs besides the answer |
//! | `layout.rs` | Finds the source of each column of the log |
//! | `request.rs` | Turns an answer and its entry into rows of the log |
//! | `buffer.rs` | Holds rows up to a limit, and counts what becomes of them |

mod buffer;
pub(crate) mod entry;
mod layout;
pub(crate) mod logger;
mod request;

pub use buffer::LogCounts;
