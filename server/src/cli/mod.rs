//! Command-line building blocks shared by `stoa-cli`, the benchmarks and the tests: connection options, key parsing, logging
//! and running a node.

mod connect;
pub mod keys;
mod log;
mod node;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::IsTerminal;
use std::process::ExitCode;
use std::time::Duration;

pub use crate::machine::{Heap, begin_in_small_pages, keep_code_in_memory};
pub use connect::Connect;
pub use keys::parse_key;
use log::Log;
pub use node::NodeCommand;

/// How long the end of a process waits for somebody to read its last words.
const LAST_WORDS_LIMIT: Duration = Duration::from_secs(2);

/// What the log holds unless `STOA_LOG` says otherwise.
pub const LOG_FILTER: &str = "warn,stoa=info,openraft=error";

/// Runs a command, whose number is the exit status, with a log on standard error (filtered by `STOA_LOG`) that never waits for
/// its reader.
pub fn logged(command: impl FnOnce() -> anyhow::Result<u8>) -> ExitCode {
    logged_above(LOG_FILTER, command)
}

/// Like [`logged`], with another default filter.
pub fn logged_above(filter: &str, command: impl FnOnce() -> anyhow::Result<u8>) -> ExitCode {
    let filter = std::env::var("STOA_LOG")
        .ok()
        // Earlier releases logged under these targets.
        .map(|given| given.replace("stoa::node", "stoa_node").replace("stoa::load", "stoa_load"))
        .and_then(|given| tracing_subscriber::EnvFilter::try_new(given).ok())
        .unwrap_or_else(|| tracing_subscriber::EnvFilter::new(filter));
    let log = Log::start();
    let (of_tracing, of_panics) = (log.clone(), log.clone());
    let colours = std::io::stderr().is_terminal();
    tracing_subscriber::fmt().with_env_filter(filter).with_ansi(colours).with_writer(move || of_tracing.clone()).init();
    // The standard hook writes to standard error itself, and so would wait with the thread that panicked.
    std::panic::set_hook(Box::new(move |panic| {
        if stoa_files::panic_is_told() {
            return;
        }
        let trace = Backtrace::capture();
        let trace = if trace.status() == BacktraceStatus::Captured { trace.to_string() } else { String::new() };
        of_panics.put(format!("{panic}\n{trace}").as_bytes());
    }));
    let code = match command() {
        Ok(code) => ExitCode::from(code),
        Err(error) => {
            log.put(format!("stoa: {error:#}\n").as_bytes());
            ExitCode::FAILURE
        }
    };
    log.flush(LAST_WORDS_LIMIT);
    code
}
