//! Samples the waits for CPU on a thread, and slows the demo down while they are long.
//!
//! It reads the run-queue wait of the demo's threads and of the nodes' read threads. The nodes' other threads have a
//! lower priority, and wait even when reads do not. A pause of a virtual machine is in no run queue, so stolen time and
//! the lateness of this thread count too. On macOS, only that lateness is known.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Duration;

use stoa_env::{BootTime, Clock, RealClock, os};

use super::cpu_waits::{CpuWaits, Sample};
use super::pace::Pace;
use crate::common::terminal::note;

/// A quarter of the read deadline.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);
/// How often the processes' threads are listed, which costs more than a sample.
const LIST_INTERVAL: Duration = Duration::from_millis(500);
/// The rate is halved after each period of this length in which CPU was short.
const PACE_INTERVAL: Duration = Duration::from_millis(250);
/// The name of the threads on which a node serves reads.
const READ_THREAD: &str = "reads";

/// The running monitor. Its thread ends when this is dropped.
pub struct CpuMonitor {
    nodes: mpsc::Sender<Vec<u32>>,
    thread: JoinHandle<CpuWaits>,
}

impl CpuMonitor {
    /// Starts to watch this process, and the nodes with these process IDs.
    pub fn start(nodes: Vec<u32>, pace: Pace) -> std::io::Result<Self> {
        let (sender, changes) = mpsc::channel();
        let thread =
            std::thread::Builder::new().name("cpu monitor".into()).spawn(move || run(nodes, &changes, &pace))?;
        Ok(Self { nodes: sender, thread })
    }

    /// Replaces the nodes' process IDs, after a restart.
    pub fn watch(&self, nodes: Vec<u32>) {
        // The thread is gone only after a panic, which `finish` reports.
        _ = self.nodes.send(nodes);
    }

    /// Takes a last sample, and returns all of them.
    pub fn finish(self) -> anyhow::Result<CpuWaits> {
        drop(self.nodes);
        self.thread.join().map_err(|_| anyhow::anyhow!("the demo's CPU monitor failed"))
    }
}

fn run(mut nodes: Vec<u32>, changes: &mpsc::Receiver<Vec<u32>>, pace: &Pace) -> CpuWaits {
    let (mut own, mut readers, mut steal) = (Threads::default(), Threads::default(), Steal::default());
    let (mut waits, mut from, mut listed) = (CpuWaits::default(), RealClock.boot(), None::<BootTime>);
    let mut paced = from;
    loop {
        if listed.is_none_or(|at| from.since(at) >= LIST_INTERVAL) {
            own.list(&[std::process::id()], None);
            readers.list(&nodes, Some(READ_THREAD));
            listed = Some(from);
        }
        let due = RealClock.boot().plus(SAMPLE_INTERVAL);
        let change = changes.recv_timeout(SAMPLE_INTERVAL);
        let lateness = RealClock.boot().since(due);
        let stat = os::proc_path("stat").and_then(|path| std::fs::read_to_string(path).ok());
        let stolen = steal.longest(&stat.unwrap_or_default());
        let longest = [own.longest_wait().max(lateness), readers.longest_wait().max(stolen)];
        let to = RealClock.boot();
        waits.push(Sample { from, to, waits: longest });
        from = to;
        match change {
            Ok(changed) => nodes = changed,
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return waits,
        }
        if to.since(paced) >= PACE_INTERVAL && waits.is_short(paced, to) {
            let (waited, period) = (waits.between(paced, to).as_millis(), to.since(paced).as_millis());
            let is_first = !pace.is_short_of_cpu();
            let is_lowered = pace.slow_down();
            if is_first {
                note(&format!(
                    "this machine is short of CPU: threads waited {waited} of the last {period} ms for a core"
                ));
            }
            if is_lowered {
                note(&format!("lowering the rate to {} requests/s", pace.rate()));
            }
        }
        if to.since(paced) >= PACE_INTERVAL {
            paced = to;
        }
    }
}

/// The open `schedstat` file of each thread, and its total wait at the last sample.
#[derive(Default)]
struct Threads(BTreeMap<PathBuf, (File, Duration)>);

impl Threads {
    /// Adds the new threads of these processes: all, or those with this name. Errors are ignored, because threads can
    /// exit at any time.
    fn list(&mut self, processes: &[u32], name: Option<&str>) {
        let directories = processes.iter().filter_map(|process| os::proc_path(&format!("{process}/task")));
        let directories = directories.flat_map(std::fs::read_dir);
        for thread in directories.flatten().flatten().map(|entry| entry.path()) {
            let has_name = |name| std::fs::read_to_string(thread.join("comm")).is_ok_and(|of| of.trim_end() == name);
            if !self.0.contains_key(&thread)
                && name.is_none_or(has_name)
                && let Ok(file) = File::open(thread.join("schedstat"))
                && let Some(total) = total_wait(&file)
            {
                self.0.insert(thread, (file, total));
            }
        }
    }

    /// The longest wait of one thread since the last call. It forgets the threads that have exited.
    fn longest_wait(&mut self) -> Duration {
        let mut longest = Duration::ZERO;
        self.0.retain(|_, (file, before)| {
            let Some(total) = total_wait(file) else { return false };
            longest = longest.max(total.saturating_sub(std::mem::replace(before, total)));
            true
        });
        longest
    }
}

/// The file has the nanoseconds on a core, the nanoseconds in a run queue, and the number of time slices.
fn total_wait(schedstat: &File) -> Option<Duration> {
    let mut buffer = [0; 64];
    let length = schedstat.read_at(&mut buffer, 0).ok()?;
    Some(Duration::from_nanos(str::from_utf8(&buffer[..length]).ok()?.split(' ').nth(1)?.parse().ok()?))
}

/// The clock ticks that the hypervisor had taken from each core at the last sample.
#[derive(Default)]
struct Steal(Vec<u64>);

impl Steal {
    /// The most time that one core has lost since the last call, given the text of `/proc/stat`.
    fn longest(&mut self, stat: &str) -> Duration {
        const STEAL_FIELD: usize = 8;
        let cores = stat.lines().skip(1).take_while(|line| line.starts_with("cpu"));
        let now = Vec::from_iter(cores.filter_map(|line| line.split(' ').nth(STEAL_FIELD)?.parse::<u64>().ok()));
        let ticks = now.iter().zip(&self.0).map(|(now, before)| now.saturating_sub(*before)).max().unwrap_or(0);
        self.0 = now;
        Duration::from_secs(ticks) / rustix::param::clock_ticks_per_second() as u32
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn only_the_time_in_a_run_queue_since_the_last_sample_counts() {
        let mut threads = Threads::default();
        for (name, text) in [("running", "900000 5100 7\n"), ("waiting", "100 5700 7\n"), ("exited", "")] {
            let mut file = tempfile::tempfile().unwrap();
            file.write_all(text.as_bytes()).unwrap();
            threads.0.insert(name.into(), (file, Duration::from_nanos(5_000)));
        }
        assert_eq!([(); 2].map(|()| threads.longest_wait().as_nanos()), [700, 0]);
        assert_eq!(threads.0.len(), 2);
    }

    #[test]
    fn steal_is_that_of_the_worst_core() {
        let stat = |a, b| {
            format!("cpu  9 9 9 9 9 9 9 {} 0 0\ncpu0 1 2 3 4 5 6 7 {a} 0 0\ncpu1 1 2 3 4 5 6 7 {b} 0 0\n", a + b)
        };
        let mut steal = Steal::default();
        assert_eq!([stat(50, 70), stat(53, 71)].map(|stat| steal.longest(&stat).as_millis()), [0, 30]);
    }
}
