//! Thread priorities: reads first, then replication and apply, then background work.
//!
//! Raising a priority needs `CAP_SYS_NICE`. Without it, a node lowers the other threads instead. The gaps are small,
//! because these threads also compete with other processes and have deadlines. Failures only cost latency, so they are
//! ignored. On macOS, all threads have the same priority.

use std::sync::OnceLock;

use rustix::process::{getpid, getpriority_process};

use crate::os::{set_thread_nice, shorten_slice};

/// Niceness between reads and the runtime: three times the CPU share. At equal priority, a thread that has just served
/// a read is not eligible to preempt, and the next read waits for a scheduler tick.
const READ_GAP: i32 = 5;
/// Niceness between the runtime and background threads: half the CPU share.
const BACKGROUND_GAP: i32 = 3;

static RUNTIME_NICE: OnceLock<i32> = OnceLock::new();

/// The role of a thread.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Priority {
    /// Serves reads.
    Reads,
    /// Runs replication and apply.
    Runtime,
    /// Runs background work. It must never hold a partition's writer.
    Background,
}

impl Priority {
    /// Ensures that reads can have a higher priority than the runtime. Call it on the main thread, before the runtime
    /// starts. Read threads must be started from the main thread too, because a thread inherits its parent's priority.
    pub fn reserve_for_reads() {
        let nice = process_nice();
        let can_raise = set_thread_nice(nice - READ_GAP).is_ok();
        _ = set_thread_nice(nice);
        RUNTIME_NICE.get_or_init(|| if can_raise { nice } else { nice + READ_GAP });
    }

    /// Sets the priority of the calling thread.
    pub fn apply(self) {
        let runtime = RUNTIME_NICE.get().copied().unwrap_or_else(process_nice);
        let nice = match self {
            Self::Reads => runtime - READ_GAP,
            Self::Runtime => runtime,
            Self::Background => runtime + BACKGROUND_GAP,
        };
        _ = set_thread_nice(nice);
        if self == Self::Reads {
            shorten_slice();
        }
    }
}

/// The niceness of the main thread.
fn process_nice() -> i32 {
    getpriority_process(Some(getpid())).unwrap_or(0)
}
