//! Command-line building blocks shared by `stoa-cli`, the benchmarks and the tests: connection options, key parsing, logging
//! and running a node.

mod connect;
pub mod keys;
mod node;

use std::process::ExitCode;

pub use crate::process::{Heap, begin_in_small_pages, keep_code_in_memory};
pub use connect::{Connect, Found};
pub use keys::parse_key;
pub use node::NodeCommand;

/// The default of `STOA_LOG`. `raft_inner` logs only errors that it also returns, as for calls during a normal shutdown.
pub const LOG_FILTER: &str = "warn,stoa=info,openraft=error,openraft::raft::raft_inner=off";

/// Runs a command with logging to standard error, and uses its result as the exit status. Logging never blocks on a
/// slow reader. `STOA_LOG` sets the filter and `STOA_LOG_FORMAT` the format.
pub fn logged(command: impl FnOnce() -> anyhow::Result<u8>) -> ExitCode {
    logged_above(LOG_FILTER, command)
}

/// Like [`logged`], with another default filter.
pub fn logged_above(filter: &str, command: impl FnOnce() -> anyhow::Result<u8>) -> ExitCode {
    stoa_log::run(stoa_log::Style::Server { is_handled_panic: stoa_files::is_panic_caught }, filter, command)
}
