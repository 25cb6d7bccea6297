//! The rows that a logger has not handed to its writer yet, and the counts of what became of all rows.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use stoa_protocol::limits::{BATCH_BYTES_MAX, BATCH_ROWS_MAX};
use stoa_protocol::{BatchSize, FeatureGroup, RowBatch, RowBatchBuilder};

use super::request::Request;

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
    /// The most that a row adds to a batch, besides its key and variable-width values.
    fixed_row_bytes: usize,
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
        let mut size = BatchSize::new(log.features.iter().map(|feature| feature.ty));
        let empty = size.bytes();
        size.add(0);
        Self { shards: std::array::from_fn(shard), bytes: AtomicUsize::new(0), fixed_row_bytes: size.bytes() - empty }
    }

    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Adds the rows of a request. Returns the number of those that are too large.
    pub fn add(&self, request: &Request<'_>, time_us: i64) -> usize {
        let mut sizes = request.variable_bytes();
        sizes.iter_mut().for_each(|size| *size = size.saturating_add(self.fixed_row_bytes));
        let free = self.shards.iter().find_map(|shard| shard.try_lock().ok());
        let Shard { open, full, bytes } = &mut *free.unwrap_or_else(|| lock(&self.shards[SHARDS - 1]));
        let (before, mut first, mut too_large) = (*bytes, 0, 0);
        while first < sizes.len() {
            let (count, size) = longest_run(&sizes[first..]);
            if count == 0 {
                (first, too_large) = (first + 1, too_large + 1);
                continue;
            }
            if open.rows() + count > BATCH_ROWS_MAX || open.bytes() + size > BATCH_BYTES_MAX {
                full.extend(open.take());
            }
            let start = open.bytes();
            request.append_to(open, first..first + count, time_us);
            *bytes += open.bytes() - start;
            first += count;
        }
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

/// The number and total size of the first rows that are sure to fit an empty batch together.
fn longest_run(sizes: &[usize]) -> (usize, usize) {
    let totals = sizes.iter().take(BATCH_ROWS_MAX).scan(0_usize, |total, size| {
        *total = total.saturating_add(*size);
        Some(*total)
    });
    (1..).zip(totals.take_while(|total| *total <= ROW_BYTES_MAX)).last().unwrap_or((0, 0))
}

pub(super) fn lock<V>(mutex: &Mutex<V>) -> MutexGuard<'_, V> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
