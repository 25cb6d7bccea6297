//! The `stoa` program, as the end-to-end tests start it: the same entry point, built as one of their own programs.
//!
//! `STOA_TEST_CLOCK` names a file with the seconds by which the calendar of a node is wrong. The file is read again and again, so that a test
//! can have the calendar jump.

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use clap::Parser;
use stoa::cli::NodeCommand;
use stoa_env::{BootTime, Clock, RealClock, WallTime};

/// Between two looks at the file.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// The machine's clock, but for its calendar.
struct WrongCalendar(AtomicI64);

impl Clock for WrongCalendar {
    fn boot(&self) -> BootTime {
        RealClock.boot()
    }

    fn wall(&self) -> WallTime {
        WallTime(RealClock.wall().0 + self.0.load(Ordering::Relaxed))
    }
}

#[derive(Parser)]
enum Line {
    Node(NodeCommand),
}

#[global_allocator]
static HEAP: stoa::cli::Heap = stoa::cli::Heap;

fn main() -> ExitCode {
    let Some(file) = std::env::var_os("STOA_TEST_CLOCK").map(PathBuf::from) else { return stoa_cli::main() };
    stoa::cli::begin_in_small_pages();
    let Line::Node(node) = Line::parse();
    let clock = Arc::new(WrongCalendar(AtomicI64::new(0)));
    let look = move |clock: &WrongCalendar| {
        let seconds = std::fs::read_to_string(&file).ok().and_then(|text| text.trim().parse::<i64>().ok());
        seconds.into_iter().for_each(|seconds| clock.0.store(seconds * 1_000_000, Ordering::Relaxed));
    };
    look(&clock);
    let looked = clock.clone();
    std::thread::spawn(move || {
        loop {
            look(&looked);
            std::thread::sleep(LOOK_EVERY);
        }
    });
    stoa::cli::logged(|| node.run_by(clock, |_, transport| Ok(transport)))
}
