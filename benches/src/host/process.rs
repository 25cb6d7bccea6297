//! Process-level helpers: signal handling, worker threads, and output that tolerates a closed pipe.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use anyhow::{Context, bail};
use stoa_env::{BootTime, Clock, RealClock};
use tokio::signal::unix::{SignalKind, signal};

/// Runs `work` until it finishes, or fails on SIGINT, SIGTERM or SIGHUP. Dropping `work` stops the processes that it
/// started.
pub async fn interruptible<R>(work: impl Future<Output = anyhow::Result<R>>) -> anyhow::Result<R> {
    let (mut term, mut hang_up) = (signal(SignalKind::terminate())?, signal(SignalKind::hangup())?);
    tokio::select! {
        biased;
        done = work => done,
        _ = tokio::signal::ctrl_c() => bail!("interrupted"),
        _ = term.recv() => bail!("told to end"),
        _ = hang_up.recv() => bail!("the terminal has gone"),
    }
}

/// Runs `work` on a new thread and runtime, so that a writer's encoding does not delay a reader on this thread.
pub async fn on_thread<R: Send + 'static>(
    work: impl Future<Output = anyhow::Result<R>> + Send + 'static,
) -> anyhow::Result<R> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (send, result) = tokio::sync::oneshot::channel();
    #[allow(clippy::disallowed_methods)] // benchmarks are not simulated
    std::thread::spawn(move || drop(send.send(runtime.block_on(work))));
    result.await?
}

/// The absolute path of the given `stoa` binary, or of the one next to this binary.
pub fn stoa_program(given: Option<&Path>) -> anyhow::Result<PathBuf> {
    let beside = std::env::current_exe()?.with_file_name("stoa");
    let program = given.unwrap_or(&beside).canonicalize();
    program.context("the program to start: build it with `cargo build --release -p stoa`")
}

/// Prints a progress message to standard error, with the seconds since the first one.
pub fn log_progress(what: &str) {
    static BEGAN: OnceLock<BootTime> = OnceLock::new();
    let began = *BEGAN.get_or_init(|| RealClock.boot());
    let _closed_pipe = writeln!(std::io::stderr(), "{:>6.0} s  {what}", RealClock.boot().since(began).as_secs_f64());
}

/// Prints a line to standard output, ignoring a closed pipe.
pub fn print_line(text: &str) {
    let mut out = std::io::stdout().lock();
    let _closed_pipe = writeln!(out, "{text}").and_then(|()| out.flush());
}
