//! Detects machine stalls and CPU steal.
//!
//! In a stall, the hypervisor or the kernel withholds a core, possibly for work that a node caused. A request that is
//! scheduled then is late regardless of the server.

#![allow(clippy::disallowed_methods)] // benchmarks use the real clock

use std::ops::Range;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::host::machine::Cores;
use crate::loadgen::LATENCY_TARGET;

/// The sleep interval of a monitor thread. It can miss up to this much of a stall, and costs 0.25% of its core.
const SLEEP: Duration = Duration::from_millis(4);
/// The highest priority. If the process may not use it, a busy core can look like a stall.
const NICE: i32 = -20;

/// Two sleeping threads, one on the server core and one on the generator's, that record when they wake late.
pub struct StallMonitor(Vec<MonitorThread>);

/// The thread exits when the sender is dropped.
type MonitorThread = (Sender<()>, JoinHandle<Vec<Range<Duration>>>);

/// The stalls of a run that exceeded [`LATENCY_TARGET`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Stalls {
    /// Overlapping stalls of both cores count as one.
    pub count: usize,
    pub longest: Duration,
    /// The total time in which a scheduled request could not have finished within [`LATENCY_TARGET`].
    pub lost: Duration,
}

impl StallMonitor {
    /// Starts the monitor threads.
    pub fn begin(cores: &Cores) -> Self {
        let start = Instant::now();
        let monitor = |pin: fn(&Cores) -> anyhow::Result<()>| {
            let (cores, (keep_running, stopped)) = (cores.clone(), channel());
            let watch = move || {
                let _best_effort = (pin(&cores), rustix::process::nice(NICE));
                record_late_wakeups(start, &stopped)
            };
            (keep_running, std::thread::spawn(watch))
        };
        Self([Cores::pin_to_server_core, Cores::pin_to_load_core].map(monitor).into())
    }

    /// Stops the threads, and returns the stalls that they saw.
    pub fn end(self) -> Stalls {
        let seen = self.0.into_iter().flat_map(|(keep_running, thread)| {
            drop(keep_running);
            thread.join().expect("it does nothing but sleep")
        });
        Stalls::of(seen.collect())
    }
}

/// Sleeps repeatedly, and returns the interval from the expected to the actual time of each late wakeup.
fn record_late_wakeups(start: Instant, stopped: &Receiver<()>) -> Vec<Range<Duration>> {
    let (mut stalls, mut due) = (Vec::new(), start.elapsed() + SLEEP);
    while stopped.recv_timeout(SLEEP) == Err(RecvTimeoutError::Timeout) {
        let woke = start.elapsed();
        stalls.extend((woke > due + LATENCY_TARGET).then_some(due..woke));
        due = woke + SLEEP;
    }
    stalls
}

impl Stalls {
    fn of(mut stalls: Vec<Range<Duration>>) -> Self {
        stalls.sort_by_key(|stall| stall.start);
        stalls.dedup_by(|next, first| {
            let overlaps = next.start <= first.end;
            first.end = if overlaps { first.end.max(next.end) } else { first.end };
            overlaps
        });
        let lengths = || stalls.iter().map(|stall| stall.end - stall.start);
        let lost = lengths().map(|length| length.saturating_sub(LATENCY_TARGET)).sum();
        Self { count: stalls.len(), longest: lengths().max().unwrap_or_default(), lost }
    }

    /// Describes the stalls in a sentence, for a run of this duration.
    pub fn describe(&self, run: Duration) -> String {
        let Self { count, longest, lost } = *self;
        match count {
            0 => format!("No machine stall exceeded {LATENCY_TARGET:?}."),
            _ => format!(
                "Machine stalls over {LATENCY_TARGET:?}: {count}, the longest {} ms; they made {:.3} % of the calls late.",
                longest.as_millis(),
                100.0 * lost.div_duration_f64(run)
            ),
        }
    }
}

/// Measures CPU steal: the time in which a virtual core had work but the hypervisor did not run it, in pauses of any
/// length.
pub struct CpuSteal(Option<[u64; 2]>);

impl CpuSteal {
    pub fn from_now() -> Self {
        Self(std::fs::read_to_string("/proc/stat").ok().as_deref().and_then(ticks))
    }

    /// The percentage of all cores' time that was stolen so far, or 0 if the kernel does not report it.
    pub fn percent(&self) -> f64 {
        let share = |([stolen_then, then], [stolen, all]): ([u64; 2], [u64; 2])| {
            100.0 * stolen.saturating_sub(stolen_then) as f64 / all.saturating_sub(then).max(1) as f64
        };
        self.0.zip(Self::from_now().0).map_or(0.0, share)
    }
}

/// Parses the stolen and total ticks from `/proc/stat`. Columns after the eighth repeat time that is already counted.
fn ticks(stat: &str) -> Option<[u64; 2]> {
    let columns = stat.lines().next()?.strip_prefix("cpu ")?.split_ascii_whitespace().take(8);
    let columns = columns.map(|ticks| ticks.parse().ok()).collect::<Option<Vec<u64>>>()?;
    Some([*columns.get(7)?, columns.iter().sum()])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stolen_ticks_are_the_eighth_column_and_those_of_guests_count_once() {
        assert_eq!(ticks("cpu  100 1 20 70 2 0 3 4 50 1\ncpu0 9 9 9 9 9 9 9 9 9 9\n"), Some([4, 200]));
        assert_eq!(ticks("cpu  100 1 20 70\n"), None);
    }

    #[test]
    fn overlapping_stalls_merge_and_their_last_10_ms_are_not_lost_time() {
        let ms = Duration::from_millis;
        let stalls = Stalls::of(vec![ms(100)..ms(130), ms(500)..ms(515), ms(110)..ms(150), ms(115)..ms(128)]);
        assert_eq!(stalls, Stalls { count: 2, longest: ms(50), lost: ms(45) });
        assert!(stalls.describe(ms(1_000)).contains("4.500 %"));
    }
}
