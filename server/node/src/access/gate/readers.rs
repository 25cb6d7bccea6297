//! Tracks who has read what on this node, and at what rate. A drop is checked against this.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use stoa_env::{BootTime, Sharded};
use stoa_protocol::statistics::ReaderStatistics;

use crate::context::lock;

/// Enough for about 60,000 readers, twice the size of the authorization cache. At the limit, the half that has been
/// idle longest is removed.
const READERS_BYTES_MAX: usize = 64 << 20;
/// The estimated size of a reader with its names, and the additional size per feature group.
const READER_BYTES: usize = 1 << 10;
const GROUP_BYTES: usize = 64;
/// The read rate is measured over the current window and the previous one.
const WINDOW: Duration = Duration::from_secs(10);

/// A caller, together with the view and feature groups that it reads.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Reader {
    pub who: String,
    /// The full name of the view; empty if none was named.
    pub view: String,
    /// Their full names, because every replacement of the rows changes the ID.
    pub groups: Vec<String>,
}
stoa_protocol::wire_struct!(Reader { who, view, groups: list });

impl Reader {
    pub(super) fn bytes(&self) -> usize {
        READER_BYTES + GROUP_BYTES * self.groups.len()
    }
}

/// All readers, and their total size.
#[derive(Debug, Default)]
pub(crate) struct Readers(Mutex<(BTreeMap<Reader, Arc<Meter>>, usize)>);

impl Readers {
    /// Returns the meter of a reader, and creates it if necessary.
    pub(super) fn meter(&self, reader: Reader) -> Arc<Meter> {
        let (all, bytes) = &mut *lock(&self.0);
        if *bytes >= READERS_BYTES_MAX {
            let mut last_reads: Vec<_> = all.values().map(|meter| meter.last_us()).collect();
            let middle = *last_reads.select_nth_unstable(all.len() / 2).1;
            // A meter that a cached authorization refers to can be used again at any time.
            all.retain(|_, meter| Arc::strong_count(meter) > 1 || meter.last_us() > middle);
            *bytes = all.keys().map(Reader::bytes).sum();
        }
        if !all.contains_key(&reader) {
            *bytes += reader.bytes();
        }
        all.entry(reader).or_default().clone()
    }

    /// Adds a reader of an earlier process, whose last read was `idle_us` ago. Call it before the first read.
    pub(crate) fn restore(&self, reader: Reader, idle_us: i64, now: BootTime) {
        let ((all, bytes), last_us) = (&mut *lock(&self.0), Some(micros(now).saturating_sub(idle_us)));
        *bytes += reader.bytes();
        all.insert(reader, Meter { restored_us: last_us, noted_us: Mutex::new(last_us), ..Meter::default() }.into());
    }

    /// Whether a reader is new, or has read over `tolerance` later than when a call last noted it.
    pub(crate) fn take_has_changed(&self, tolerance: Duration) -> bool {
        let mut has_changed = false;
        for meter in lock(&self.0).0.values() {
            let (last_us, mut noted_us) = (meter.last_us(), lock(&meter.noted_us));
            if last_us > noted_us.map(|us| us.saturating_add(tolerance.as_micros() as i64)) {
                (*noted_us, has_changed) = (last_us, true);
            }
        }
        has_changed
    }

    /// Each reader, with the microseconds since its last read.
    pub(crate) fn idle_by_reader(&self, now: BootTime) -> Vec<(Reader, i64)> {
        lock(&self.0).0.iter().filter_map(|(reader, meter)| Some((reader.clone(), meter.idle_us(now)?))).collect()
    }

    /// The microseconds since the last read of each view, by its full name.
    pub(crate) fn idle_by_view(&self, now: BootTime) -> BTreeMap<String, i64> {
        let mut all = BTreeMap::new();
        for (reader, meter) in lock(&self.0).0.iter().filter(|(reader, _)| !reader.view.is_empty()) {
            let Some(idle_us) = meter.idle_us(now) else { continue };
            let least_us = all.entry(reader.view.clone()).or_insert(idle_us);
            *least_us = idle_us.min(*least_us);
        }
        all
    }

    /// The statistics of the readers that match a filter.
    pub(crate) fn statistics(&self, filter_by: impl Fn(&Reader) -> bool, now: BootTime) -> Vec<ReaderStatistics> {
        let statistics = |(reader, meter): (&Reader, &Arc<Meter>)| {
            let idle_us = meter.idle_us(now)?.unsigned_abs();
            Some(ReaderStatistics {
                who: reader.who.clone(),
                view: reader.view.clone(),
                per_minute: meter.rates.iter().map(|rate| lock(rate).per_minute(now)).sum(),
                idle_us,
            })
        };
        lock(&self.0).0.iter().filter(|(reader, _)| filter_by(reader)).filter_map(statistics).collect()
    }
}

/// Counts the reads of one reader.
#[derive(Debug, Default)]
pub(crate) struct Meter {
    rates: Sharded<Mutex<ReadRate>>,
    audited: AtomicU64,
    /// The last read before this process started, on the boot clock. It is negative if that was before the boot.
    restored_us: Option<i64>,
    /// The last read as of [`Readers::take_has_changed`].
    noted_us: Mutex<Option<i64>>,
}

impl Meter {
    /// Counts a read that is subject to auditing, and returns the previous count. The caller uses it to select every
    /// nth read for the audit log.
    pub(super) fn count_audited(&self) -> u64 {
        self.audited.fetch_add(1, Ordering::Relaxed)
    }

    fn last_us(&self) -> Option<i64> {
        self.rates.iter().filter_map(|rate| lock(rate).last).max().map(micros).or(self.restored_us)
    }

    fn idle_us(&self, now: BootTime) -> Option<i64> {
        Some(micros(now).saturating_sub(self.last_us()?).max(0))
    }

    pub(super) fn count(&self, now: BootTime) {
        let mut rate = lock(self.rates.local());
        rate.rotate_window(now);
        rate.reads[1] += 1;
        rate.last = Some(now);
    }
}

#[derive(Debug, Default)]
struct ReadRate {
    last: Option<BootTime>,
    /// When this window began.
    window_start: BootTime,
    /// The reads in the previous window, and in the current one.
    reads: [u64; 2],
}

impl ReadRate {
    fn rotate_window(&mut self, now: BootTime) {
        let since = now.since(self.window_start);
        if since >= 2 * WINDOW {
            (self.window_start, self.reads) = (now, [0; 2]);
        } else if since >= WINDOW {
            (self.window_start, self.reads) = (self.window_start.plus(WINDOW), [self.reads[1], 0]);
        }
    }

    fn per_minute(&mut self, now: BootTime) -> u64 {
        self.rotate_window(now);
        (self.reads[0] + self.reads[1]) * 60_000 / (WINDOW + now.since(self.window_start)).as_millis() as u64
    }
}

fn micros(time: BootTime) -> i64 {
    time.since(BootTime(0)).as_micros() as i64
}

#[cfg(test)]
mod tests {
    use super::*;

    const READERS_MAX: usize = READERS_BYTES_MAX / READER_BYTES;

    fn at(ms: u64) -> BootTime {
        BootTime(0).plus(Duration::from_millis(ms))
    }

    fn reader(who: impl ToString) -> Reader {
        Reader { who: who.to_string(), view: String::new(), groups: Vec::new() }
    }

    #[test]
    fn an_idle_reader_has_a_rate_of_zero_and_is_still_listed() {
        let readers = Readers::default();
        (0..35_000).step_by(100).for_each(|ms| readers.meter(reader("ranker")).count(at(ms)));
        let statistics = |ms| {
            readers.statistics(|_| true, at(ms)).pop().map(|statistics| (statistics.per_minute, statistics.idle_us))
        };
        assert_eq!(statistics(35_000), Some((600, 100_000)));
        assert_eq!(statistics(94_900), Some((0, 60_000_000)));
    }

    #[test]
    fn a_read_from_before_the_boot_keeps_its_age_until_the_next_read() {
        let (readers, tolerance) = (Readers::default(), Duration::from_secs(600));
        readers.restore(reader("weekly"), 900_000_000, at(1_000));
        assert_eq!(readers.idle_by_reader(at(2_000)), [(reader("weekly"), 901_000_000)]);
        assert!(!readers.take_has_changed(tolerance));
        for (ms, has_changed) in [(2_000, true), (3_000, false)] {
            readers.meter(reader("weekly")).count(at(ms));
            assert_eq!(readers.take_has_changed(tolerance), has_changed);
        }
        assert_eq!(readers.idle_by_reader(at(3_000)), [(reader("weekly"), 0)]);
    }

    #[test]
    fn the_longest_idle_readers_are_evicted_at_the_limit() {
        let (readers, count) = (Readers::default(), READERS_MAX as u64);
        (0..=count).for_each(|ms| readers.meter(reader(ms)).count(at(ms)));
        let statistics = readers.statistics(|_| true, at(count));
        assert_eq!(statistics.len(), READERS_MAX / 2);
        assert!(statistics.iter().all(|statistics| statistics.idle_us < count / 2 * 1_000));
    }
}
