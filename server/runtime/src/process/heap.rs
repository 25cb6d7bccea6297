//! The allocator of a node process: mimalloc, with huge pages unless the process is small.
//!
//! A write passes through a dozen tasks of its Raft group, whose memory has left the CPU caches since the previous
//! write. With small pages, each of these cache misses also misses the TLB. But huge pages waste memory in a small
//! process, so the heap starts with small pages and switches later. It switches back when a replica has left and much of
//! the heap is free, because a huge page with one live allocation cannot be returned.

use std::sync::OnceLock;
use std::time::Duration;

use stoa_env::BootTime;
use stoa_env::os::HeapMapping;
use stoa_protocol::message::MemoryUsageAnswer;

/// The global allocator for binaries that run a node.
pub use mimalloc::MiMalloc as Heap;

/// The memory usage at which the heap switches to huge pages. It is above that of a thousand empty partitions at 100
/// KiB each.
const LARGE_BYTES: u64 = 192 << 20;

/// With a lower memory limit, pages stay small, because the unused parts of huge pages would matter. Free memory is then
/// also returned to the kernel without delay.
const BUDGET_BYTES_MIN: u64 = 1 << 30;

/// Above this percentage of the limit, free memory is returned to the kernel at once. Otherwise it would count as used,
/// and writes would be rejected.
const TIGHT_PERCENT: u64 = 90;

/// Free memory is also returned once all but rows and logs takes this percentage of the limit, which is the working
/// memory of requests. What a series of large requests has freed would otherwise add up.
const OTHER_PERCENT: u64 = 25;

/// How long after a replica has left its rows are assumed to be freed.
const TRIM_DELAY: Duration = Duration::from_secs(5);

/// The heap is then trimmed if all but rows and logs takes this much, and this percentage of the process. A large node
/// would lose more from small pages than it gains.
const TRIM_BYTES_MIN: u64 = 32 << 20;
const TRIM_PERCENT_MIN: u64 = 10;

/// Trimming is repeated, because readers and snapshots can hold the memory of a replica for a while.
const TRIM_PASSES: usize = 10;
const TRIM_INTERVAL: Duration = Duration::from_secs(1);

/// The smallest free range that a trimmed heap returns: one slice of mimalloc. Its default is a huge page.
const TRIM_UNIT_KIB: std::ffi::c_long = 64;

/// The heap's first mapping (1 GiB).
static INITIAL_MAPPING: OnceLock<HeapMapping> = OnceLock::new();

/// Disables huge pages for the initial heap. Call it first in `main`. mimalloc's own option would disable them for the
/// whole process, including the store.
pub fn begin_in_small_pages() {
    if let Some(initial) = HeapMapping::find() {
        INITIAL_MAPPING.get_or_init(|| initial).keep_pages_small();
    }
    // With pages of 16 or 64 KiB, a huge page has 32 or 512 MiB. That is too much for any part of the process.
    // x86-64 has no such pages, and this call crashes under Valgrind, which counts instructions there.
    #[cfg(all(target_os = "linux", not(target_arch = "x86_64")))]
    if rustix::param::page_size() > 4 << 10 {
        let _best_effort = rustix::thread::disable_transparent_huge_pages(true);
    }
}

/// Adapts the heap to the memory usage of a node.
#[derive(Debug)]
pub(super) struct HeapTuner {
    /// The memory usage at which the heap switches to huge pages. `None` while it uses them.
    huge_from: Option<u64>,
    /// The number of replicas and the memory usage at the previous call.
    previous: (usize, u64),
    /// When a replica last left, and the memory usage before, until trimming has been considered.
    departure: Option<(BootTime, u64)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    UseHugePages,
    Trim,
}

impl HeapTuner {
    pub fn new() -> Self {
        Self { huge_from: Some(LARGE_BYTES), previous: (0, 0), departure: None }
    }

    /// Tunes the heap for the current usage of a node with this many replicas.
    pub fn tune(&mut self, usage: MemoryUsageAnswer, replicas: usize, now: BootTime) {
        let max = usage.max;
        if (1..BUDGET_BYTES_MIN).contains(&max) {
            // Between two calls, a burst of large requests frees more than such a node has to spare.
            mimalloc::option_set(mimalloc::sys::mi_option_purge_delay, 0);
        }
        if max > 0 && (usage.own >= max / 100 * TIGHT_PERCENT || other(usage) >= max / 100 * OTHER_PERCENT) {
            // On its own, mimalloc returns memory only after several seconds, and only during allocator calls.
            mimalloc::collect(true);
        }
        if let Some(step) = self.next_step(usage, replicas, now)
            && let Some(initial) = INITIAL_MAPPING.get()
        {
            // Both steps copy or split pages, which must not block a runtime thread.
            let _best_effort = std::thread::Builder::new().name("heap".into()).spawn(move || match step {
                Step::UseHugePages => use_huge_pages(initial),
                Step::Trim => trim(initial),
            });
        }
    }

    fn next_step(&mut self, usage: MemoryUsageAnswer, replicas: usize, now: BootTime) -> Option<Step> {
        let MemoryUsageAnswer { own, max, .. } = usage;
        let (replicas_before, own_before) = std::mem::replace(&mut self.previous, (replicas, own));
        if replicas < replicas_before {
            self.departure = Some((now, self.departure.map_or(own_before, |(_, earlier)| earlier.max(own_before))));
        }
        if let Some((_, own_before)) = self.departure.take_if(|(at, _)| now.since(*at) >= TRIM_DELAY)
            && other(usage) >= TRIM_BYTES_MIN.max(own / 100 * TRIM_PERCENT_MIN)
        {
            // Pages stay small until the process has outgrown its earlier size.
            self.huge_from = Some(LARGE_BYTES.max(own_before.max(own) + TRIM_BYTES_MIN));
            return Some(Step::Trim);
        }
        let has_room = max == 0 || max >= BUDGET_BYTES_MIN;
        self.huge_from.take_if(|from| has_room && own >= *from).map(|_| Step::UseHugePages)
    }
}

/// The memory of all but rows and logs.
fn other(usage: MemoryUsageAnswer) -> u64 {
    usage.own.saturating_sub(usage.rows + usage.log)
}

fn use_huge_pages(initial: &HeapMapping) {
    mimalloc::option_set(mimalloc::sys::mi_option_arena_purge_min_size, 0);
    initial.make_pages_huge();
}

/// Returns all free memory to the kernel. Huge pages that are fully in use stay huge.
fn trim(initial: &HeapMapping) {
    // The kernel would otherwise fill the gaps again, to form huge pages.
    initial.keep_pages_small();
    mimalloc::option_set(mimalloc::sys::mi_option_arena_purge_min_size, TRIM_UNIT_KIB);
    for _ in 0..TRIM_PASSES {
        // mimalloc skips an arena in which nothing was freed since its last purge, even if that left small ranges.
        drop(std::hint::black_box(Vec::<u8>::with_capacity(1 << 20)));
        mimalloc::collect(true);
        std::thread::sleep(TRIM_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The step after each sample of the process's MiB, the rows' MiB and the replicas. Samples are 5 s apart.
    fn steps<const N: usize>(samples: [(u64, u64, usize); N]) -> [Option<Step>; N] {
        let (mut tuner, mut now) = (HeapTuner::new(), BootTime(0));
        samples.map(|(own, rows, replicas)| {
            let (own, rows) = (own << 20, rows << 20);
            now = now.plus(Duration::from_secs(5));
            tuner.next_step(MemoryUsageAnswer { max: 0, used: own, own, mapped: 0, rows, log: 0 }, replicas, now)
        })
    }

    #[test]
    fn the_heap_is_trimmed_once_after_replicas_leave_and_gets_huge_pages_when_it_grows_again() {
        let (huge, trim) = (Some(Step::UseHugePages), Some(Step::Trim));
        let found = steps([(100, 50, 4), (480, 280, 4), (480, 140, 2), (340, 140, 2), (340, 140, 2), (520, 400, 2)]);
        assert_eq!(found, [None, huge, None, trim, None, huge]);
    }

    #[test]
    fn a_large_node_keeps_its_huge_pages_when_replicas_leave() {
        let found = steps([(20_300, 20_000, 4), (20_300, 10_000, 2), (10_300, 10_000, 2)]);
        assert_eq!(found, [Some(Step::UseHugePages), None, None]);
    }
}
