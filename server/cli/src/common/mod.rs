//! Options, output and connection helpers that commands share. Nothing here depends on a command.

pub(crate) mod accept;
pub(crate) mod confirm;
pub(crate) mod file_format;
pub(crate) mod format;
pub(crate) mod load_error;
pub(crate) mod locate;
pub(crate) mod logged;
pub(crate) mod options;
pub(crate) mod python;
pub(crate) mod table;
pub(crate) mod takeover;
pub(crate) mod terminal;
pub(crate) mod time;
pub(crate) mod values;

use futures_util::future::LocalBoxFuture;

/// Runs an asynchronous command on a new runtime, and returns its exit status.
pub(crate) fn block_on(command: LocalBoxFuture<'_, anyhow::Result<u8>>) -> anyhow::Result<u8> {
    /// More threads would outnumber a command's busy connections.
    const THREADS_MAX: usize = 16;
    let threads = std::thread::available_parallelism().map_or(1, usize::from).clamp(2, THREADS_MAX);
    tokio::runtime::Builder::new_multi_thread().worker_threads(threads).enable_all().build()?.block_on(command)
}
