//! Command-line building blocks shared by `stoa-cli`, the benchmarks and the tests: connection options, key parsing, logging
//! and running a node.

mod connect;
pub mod keys;
mod log;
mod log_format;
mod node;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::IsTerminal;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::process::ExitCode;
use std::time::Duration;

use tracing::Level;

pub use crate::machine::{Heap, begin_in_small_pages, keep_code_in_memory};
pub use connect::{Connect, Found};
pub use keys::parse_key;
use log::Log;
use log_format::{JsonEvents, LogFormat};
pub use node::NodeCommand;

/// How long the end of a process waits for somebody to read its last words.
const LAST_WORDS_LIMIT: Duration = Duration::from_secs(2);

/// What the log holds unless `STOA_LOG` says otherwise.
pub const LOG_FILTER: &str = "warn,stoa=info,openraft=error";

/// Runs a command, whose number is the exit status, with a log on standard error (filtered by `STOA_LOG`) that never waits for
/// its reader. `STOA_LOG_FORMAT` selects the format.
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
    let requested = LogFormat::from_env();
    let format = *requested.as_ref().unwrap_or(&LogFormat::Text);
    let log = Log::start(format);
    let (of_tracing, of_panics) = (log.clone(), log.clone());
    let subscriber = tracing_subscriber::fmt().with_env_filter(filter).with_writer(move || of_tracing.clone());
    match format {
        LogFormat::Text => subscriber.with_ansi(std::io::stderr().is_terminal()).init(),
        LogFormat::Json => subscriber.event_format(JsonEvents).init(),
    }
    // The standard hook writes to standard error itself, and so would wait with the thread that panicked.
    std::panic::set_hook(Box::new(move |panic| {
        if stoa_files::panic_is_told() {
            return;
        }
        let trace = Backtrace::capture();
        let trace = if trace.status() == BacktraceStatus::Captured { trace.to_string() } else { String::new() };
        of_panics.put(&format.line(Level::ERROR, format!("{panic}\n{trace}").trim_end()));
    }));
    // A panic's message is in the queue too, and must be flushed before the process exits.
    let outcome = catch_unwind(AssertUnwindSafe(|| match requested.and_then(|_| command()) {
        Ok(code) => ExitCode::from(code),
        Err(error) => {
            log.put(&format.line(Level::ERROR, &format!("stoa: {error:#}")));
            ExitCode::FAILURE
        }
    }));
    log.flush(LAST_WORDS_LIMIT);
    outcome.unwrap_or_else(|panic| resume_unwind(panic))
}
