//! Who has read what at this node since its start, and how often of late: what an owner wants to know before something ends.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use stoa_env::{BootTime, Sharded};
use stoa_protocol::FeatureGroupId;
use stoa_protocol::facts::ReaderFacts;

use crate::context::tasks::lock;

/// Bytes of the readers that are remembered: some 60,000, and twice what passes hold. Beyond, the half that has been silent longest
/// is forgotten.
const READERS_BYTES_MAX: usize = 64 << 20;
/// What one takes with its names, and for each of its groups.
const READER_BYTES: usize = 1 << 10;
const GROUP_BYTES: usize = 16;
/// The pace is that of this window and the one before.
const WINDOW: Duration = Duration::from_secs(10);

/// Somebody who reads some groups.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Reader {
    pub who: String,
    /// The full name of the view; empty if none was named.
    pub view: String,
    pub groups: BTreeSet<FeatureGroupId>,
}

impl Reader {
    pub(super) fn bytes(&self) -> usize {
        READER_BYTES + GROUP_BYTES * self.groups.len()
    }
}

/// All of them, and their bytes.
#[derive(Debug, Default)]
pub(crate) struct Readers(Mutex<(BTreeMap<Reader, Arc<Meter>>, usize)>);

impl Readers {
    /// Where the reads of a reader are counted.
    pub(super) fn meter(&self, reader: Reader) -> Arc<Meter> {
        let (all, bytes) = &mut *lock(&self.0);
        if *bytes >= READERS_BYTES_MAX {
            let mut lasts: Vec<_> = all.values().map(|meter| meter.last()).collect();
            let middle = *lasts.select_nth_unstable(all.len() / 2).1;
            // One that a pass holds may count again at any time.
            all.retain(|_, meter| Arc::strong_count(meter) > 1 || meter.last() > middle);
            *bytes = all.keys().map(Reader::bytes).sum();
        }
        if !all.contains_key(&reader) {
            *bytes += reader.bytes();
        }
        all.entry(reader).or_default().clone()
    }

    /// Those that are meant.
    pub(crate) fn statistics(&self, filter_by: impl Fn(&Reader) -> bool, now: BootTime) -> Vec<ReaderFacts> {
        let statistics = |(reader, meter): (&Reader, &Arc<Meter>)| {
            let idle_us = now.since(meter.last()?).as_micros() as u64;
            Some(ReaderFacts {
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
}

impl Meter {
    /// Counts one that an audit may want, and gives how many of those there were before.
    pub(super) fn count_audited(&self) -> u64 {
        self.audited.fetch_add(1, Ordering::Relaxed)
    }

    fn last(&self) -> Option<BootTime> {
        self.rates.iter().filter_map(|rate| lock(rate).last).max()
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
    /// Of the window before, and of this one.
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

#[cfg(test)]
mod tests {
    use super::*;

    const READERS_MAX: usize = READERS_BYTES_MAX / READER_BYTES;

    fn at(ms: u64) -> BootTime {
        BootTime(0).plus(Duration::from_millis(ms))
    }

    fn reader(who: impl ToString) -> Reader {
        Reader { who: who.to_string(), view: String::new(), groups: BTreeSet::new() }
    }

    #[test]
    fn a_reader_that_has_stopped_has_no_pace_and_is_remembered() {
        let readers = Readers::default();
        (0..35_000).step_by(100).for_each(|ms| readers.meter(reader("ranker")).count(at(ms)));
        let statistics = |ms| readers.statistics(|_| true, at(ms)).pop().map(|statistics| (statistics.per_minute, statistics.idle_us));
        assert_eq!(statistics(35_000), Some((600, 100_000)));
        assert_eq!(statistics(94_900), Some((0, 60_000_000)));
    }

    #[test]
    fn of_too_many_readers_the_silent_ones_are_forgotten() {
        let (readers, count) = (Readers::default(), READERS_MAX as u64);
        (0..=count).for_each(|ms| readers.meter(reader(ms)).count(at(ms)));
        let statistics = readers.statistics(|_| true, at(count));
        assert_eq!(statistics.len(), READERS_MAX / 2);
        assert!(statistics.iter().all(|statistics| statistics.idle_us < count / 2 * 1_000));
    }
}
