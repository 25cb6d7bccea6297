//! The `stoa` binary that the end-to-end tests start. It has the same entry point as the released one.
//!
//! `STOA_TEST_CLOCK` names a file with an offset in seconds, which a node adds to its wall clock. The file is polled,
//! so a test can make the clock jump.

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use clap::Parser;
use stoa::cli::NodeCommand;
use stoa_env::{BootTime, Clock, RealClock, WallTime};

/// How often the offset file is read.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The real clock, with an offset in microseconds added to the wall time.
struct OffsetClock(AtomicI64);

impl Clock for OffsetClock {
    fn boot(&self) -> BootTime {
        RealClock.boot()
    }

    fn wall(&self) -> WallTime {
        WallTime(RealClock.wall().0 + self.0.load(Ordering::Relaxed))
    }
}

#[derive(Parser)]
enum CommandLine {
    Node(NodeCommand),
}

#[global_allocator]
static HEAP: stoa::cli::Heap = stoa::cli::Heap;

fn main() -> ExitCode {
    let Some(file) = std::env::var_os("STOA_TEST_CLOCK").map(PathBuf::from) else { return stoa_cli::main() };
    stoa::cli::begin_in_small_pages();
    let CommandLine::Node(node) = CommandLine::parse();
    let clock = Arc::new(OffsetClock(AtomicI64::new(0)));
    let reload = move |clock: &OffsetClock| {
        let seconds = std::fs::read_to_string(&file).ok().and_then(|text| text.trim().parse::<i64>().ok());
        seconds.into_iter().for_each(|seconds| clock.0.store(seconds * 1_000_000, Ordering::Relaxed));
    };
    reload(&clock);
    let polled = clock.clone();
    std::thread::spawn(move || {
        loop {
            reload(&polled);
            std::thread::sleep(POLL_INTERVAL);
        }
    });
    stoa::cli::logged(|| node.run_with_clock(clock, |_, transport| Ok(transport)))
}
