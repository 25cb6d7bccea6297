//! The rows that a logger has not handed to its writer yet, and the counts of what became of all rows.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use stoa_protocol::limits::{BATCH_BYTES_MAX, VALUE_BYTES_MAX};
use stoa_protocol::{FeatureGroup, RowBatch, RowBatchBuilder};

use super::layout::Request;

/// This many threads can add rows at once.
const SHARDS: usize = 8;
const ROW_BYTES_MAX: usize = BATCH_BYTES_MAX / 2;

/// What has become of the rows that were passed to a [`Logger`](crate::Logger).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogCounts {
    /// The rows that are written or still buffered.
    pub logged: u64,
    /// The rows that were given up, because the buffer was full or the cluster did not take them.
    pub dropped: u64,
    /// The rows of requests outside the sample, or while the view had no `logging`.
    pub skipped: u64,
    /// Why rows were last dropped.
    pub error: Option<String>,
}

#[derive(Default)]
pub(super) struct Counters {
    pub sampled: AtomicU64,
    pub skipped: AtomicU64,
    dropped: AtomicU64,
    error: Mutex<Option<String>>,
}

impl Counters {
    pub fn drop_rows(&self, rows: usize, why: String) {
        *lock(&self.error) = Some(why);
        self.dropped.fetch_add(rows as u64, Ordering::Relaxed);
    }

    pub fn read(&self) -> LogCounts {
        let [dropped, sampled, skipped] =
            [&self.dropped, &self.sampled, &self.skipped].map(|of| of.load(Ordering::Relaxed));
        LogCounts { logged: sampled.saturating_sub(dropped), dropped, skipped, error: lock(&self.error).clone() }
    }
}

/// Rows of one schema.
pub(super) struct Buffer {
    shards: [Mutex<Shard>; SHARDS],
    bytes: AtomicUsize,
}

struct Shard {
    open: RowBatchBuilder,
    full: Vec<RowBatch>,
    bytes: usize,
}

impl Buffer {
    pub fn new(log: &FeatureGroup) -> Self {
        let all = Vec::from_iter(0..log.features.len() as u16);
        let shard = |_| Mutex::new(Shard { open: RowBatchBuilder::new(log, &all), full: Vec::new(), bytes: 0 });
        Self { shards: std::array::from_fn(shard), bytes: AtomicUsize::new(0) }
    }

    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Adds the rows of a request. Returns the number of those that are too large.
    pub fn add(&self, request: &Request<'_>, time_us: i64) -> usize {
        let free = self.shards.iter().find_map(|shard| shard.try_lock().ok());
        let Shard { open, full, bytes } = &mut *free.unwrap_or_else(|| lock(&self.shards[SHARDS - 1]));
        let (before, mut too_large) = (*bytes, 0);
        request.for_each_row(|key, values| {
            let sizes = values.iter().flatten().map(|value| value.len());
            let (size, largest) = sizes.fold((key.len(), 0), |(sum, most), size| (sum + size, size.max(most)));
            if size > ROW_BYTES_MAX || largest > VALUE_BYTES_MAX {
                too_large += 1;
                return;
            }
            if open.is_full(size) {
                full.extend(open.take());
            }
            let start = open.bytes();
            open.upsert_encoded(key, time_us, values);
            *bytes += open.bytes() - start;
        });
        self.bytes.fetch_add(*bytes - before, Ordering::Relaxed);
        too_large
    }

    /// Removes all rows.
    pub fn take(&self) -> Vec<RowBatch> {
        let mut batches = Vec::new();
        for shard in &self.shards {
            let Shard { open, full, bytes } = &mut *lock(shard);
            batches.append(full);
            batches.extend(open.take());
            self.bytes.fetch_sub(std::mem::take(bytes), Ordering::Relaxed);
        }
        batches
    }
}

pub(super) fn lock<V>(mutex: &Mutex<V>) -> MutexGuard<'_, V> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
