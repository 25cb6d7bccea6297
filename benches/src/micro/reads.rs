//! Index probes and row gathers.
//!
//! The store has no public entry point for a probe, and one just for benchmarks would have to be maintained. `probe`
//! therefore measures a read of no features. For present keys, that validates and hashes the keys, probes the index,
//! compares each row's key and copies its event time. For absent keys it ends after the probe. Both build a response of
//! statuses and event times.
//!
//! `gather` reads a table that fits in the CPU caches, so it shows the cost of the code. `stoa-bench store` measures
//! the same from main memory, next to a plain copy.
//!
//! `lanes` reads a few features of a wide feature group that exceeds the caches. The columns are either in schema
//! order, where the view's features are spread evenly, or grouped for the view. The ratio of the two shows the
//! best-case gain of ordering columns by view.

use std::hint::black_box;

use stoa_protocol::read::RowStatus;
use stoa_store::PartitionReader;

use super::case::{Case, Work};
use super::table::{FEATURES, SMALL_ROWS, Table};
use crate::data::rows::{PartitionRead, RandomIds};

/// Keys per large read.
const KEYS: usize = 100;
/// The rows of the table that exceeds the caches: over 200 MiB.
const LARGE_ROWS: u64 = 4 << 20;
/// The features per row of that table.
const LARGE_FEATURES: usize = 3;
/// The features and rows of the wide feature group: 400 MiB.
const WIDE_FEATURES: usize = 500;
const WIDE_ROWS: u64 = 200_000;
/// The view reads every 25th feature, 20 in all.
const VIEW_STEP: usize = 25;
/// The number of distinct reads of the cached table, which are repeated round-robin.
const SMALL_READS: usize = 64;
/// The same for the large tables. They cover a million rows, so none is still cached when it is read again.
const LARGE_READS: usize = 10_000;

pub fn cases() -> Vec<Case> {
    vec![
        Case::new("probe/hit-in-cache", KEYS as u64, |_| hits(&Table::filled(FEATURES, SMALL_ROWS), SMALL_READS))
            .counted(512),
        Case::new("probe/miss-in-cache", KEYS as u64, |_| misses(&Table::filled(FEATURES, SMALL_ROWS), SMALL_READS))
            .counted(512),
        Case::new("probe/hit-in-memory", KEYS as u64, |_| hits(&large(), LARGE_READS)),
        Case::new("probe/miss-in-memory", KEYS as u64, |_| misses(&large(), LARGE_READS)),
        Case::new("gather/1x3", 1, |_| gather(1, 3)).counted(2_048),
        Case::new("gather/1x48", 1, |_| gather(1, FEATURES)).counted(2_048),
        Case::new("gather/100x3", KEYS as u64, |_| gather(KEYS, 3)).counted(512),
        Case::new("gather/100x48", KEYS as u64, |_| gather(KEYS, FEATURES)).counted(512),
        Case::new("lanes/20-of-500-in-schema-order", KEYS as u64, |_| viewed(&Table::filled(WIDE_FEATURES, WIDE_ROWS))),
        Case::new("lanes/20-of-500-by-view", KEYS as u64, |_| {
            viewed(&Table::filled_for(&[view()], WIDE_FEATURES, WIDE_ROWS))
        }),
    ]
}

/// Prepared reads of one partition, which are repeated round-robin.
struct Reads {
    reader: PartitionReader,
    prepared_reads: Vec<PartitionRead>,
    next: usize,
}

impl Work for Reads {
    fn run(&mut self, count: u64) {
        for _ in 0..count {
            black_box(black_box(&self.prepared_reads[self.next]).answer(&self.reader));
            self.next = if self.next + 1 == self.prepared_reads.len() { 0 } else { self.next + 1 };
        }
    }
}

impl Reads {
    fn boxed(table: &Table, prepared_reads: Vec<PartitionRead>, status: RowStatus) -> Box<dyn Work> {
        let reader = table.reader.clone();
        for prepared in &prepared_reads {
            let rows = prepared.rows(&reader).expect("a read of the benchmark is answered");
            let all_are = (0..rows.rows()).all(|row| rows.status(row) == status);
            assert!(all_are, "a key of the benchmark is not {status:?}");
        }
        Box::new(Self { reader, prepared_reads, next: 0 })
    }
}

fn hits(table: &Table, reads: usize) -> Box<dyn Work> {
    Reads::boxed(table, prepared_reads(table, KEYS, 0, reads), RowStatus::Found)
}

/// Reads of keys that were never written.
fn misses(table: &Table, reads: usize) -> Box<dyn Work> {
    let mut random_ids = RandomIds::new(1, 1 << 40);
    let beyond = table.reader.rows();
    let mut ids = || -> Vec<u64> { random_ids.distinct(KEYS).iter().map(|id| beyond + id).collect() };
    let prepared_reads = (0..reads).map(|_| table.floats.read(&ids(), 0)).collect();
    Reads::boxed(table, prepared_reads, RowStatus::NotFound)
}

fn gather(keys: usize, features: usize) -> Box<dyn Work> {
    let table = Table::filled(FEATURES, SMALL_ROWS);
    Reads::boxed(&table, prepared_reads(&table, keys, features, SMALL_READS), RowStatus::Found)
}

/// The features that the view reads from the wide feature group.
fn view() -> Vec<u16> {
    (0..WIDE_FEATURES as u16).step_by(VIEW_STEP).collect()
}

/// Reads of the view's features.
fn viewed(table: &Table) -> Box<dyn Work> {
    let mut prepared_reads = prepared_reads(table, KEYS, 0, LARGE_READS);
    prepared_reads.iter_mut().for_each(|prepared| prepared.projection.features = view());
    Reads::boxed(table, prepared_reads, RowStatus::Found)
}

fn prepared_reads(table: &Table, keys: usize, features: usize, count: usize) -> Vec<PartitionRead> {
    let mut random_ids = RandomIds::new(1, table.reader.rows());
    (0..count).map(|_| table.floats.read(&random_ids.distinct(keys), features)).collect()
}

fn large() -> Table {
    Table::filled(LARGE_FEATURES, LARGE_ROWS)
}
