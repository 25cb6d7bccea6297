//! Memory is released after mass deletes, for every kind of object above a compaction boundary. Nothing may stay there,
//! or be allocated there meanwhile, because it would pin the memory. Readers must see no difference.

#![allow(clippy::unwrap_used)] // test helpers may panic, like the tests themselves

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use stoa_protocol::key::{KeyBlock, encode_key};
use stoa_protocol::read::{Projection, RowStatus};
use stoa_protocol::{FeatureGroup, FeatureType, KeyType, KeyValue, LogIndex, RowBatchBuilder, Value};
use stoa_store::{Command, Outcome, Partition, PartitionReader, StoreOptions, Sweep};

const ROWS: i64 = 20_000;
/// The surviving rows. They were written last, so all are above the boundaries. Moving them costs more than the
/// preceding commands pay for.
const LEFT: Range<i64> = 15_000..ROWS;
const BATCH: i64 = 500;
const HORIZON_US: i64 = 1_000_000;

/// A bound on compaction steps, far above what all segments and pages need.
const STEPS_MAX: usize = 2_000;

/// What rounding up to a page of this system can add to an index, beyond rounding up to 4 KiB.
fn page_rounding() -> u64 {
    let simulated = if cfg!(feature = "portable") { 16 << 10 } else { 0 };
    rustix::param::page_size().max(simulated) as u64 - (4 << 10)
}

struct Bench {
    group: FeatureGroup,
    partition: Partition,
    reader: PartitionReader,
}

impl Bench {
    fn new(key: KeyType, feature: FeatureType) -> Self {
        let options = StoreOptions { index_seed: 5, compaction_bytes_min: 4 << 10, ..StoreOptions::default() };
        let (partition, reader) = Partition::new(options);
        let mut group = FeatureGroup::simple(1, "g", &[("id", key)], &[("value", feature)]);
        group.late_horizon_us = HORIZON_US;
        let mut bench = Self { group, partition, reader };
        assert_eq!(bench.apply(&Command::Define(bench.group.clone())), Outcome::Defined);
        bench
    }

    fn apply(&mut self, command: &Command) -> Outcome {
        self.partition.apply(LogIndex(self.partition.applied().0 + 1), command)
    }

    fn key(&self, id: i64) -> Vec<u8> {
        key(&self.group, id)
    }

    fn write(&mut self, ids: Range<i64>, value: impl Fn(i64) -> Value) {
        for first in ids.clone().step_by(BATCH as usize) {
            let mut batch = RowBatchBuilder::new(&self.group, &[0]);
            for id in first..ids.end.min(first + BATCH) {
                batch.upsert(&self.key(id), 1, 0, &[value(id)]).unwrap();
            }
            let command = Command::Write { stamp_us: 1, step: None, batch: batch.finish().unwrap() };
            assert!(matches!(self.apply(&command), Outcome::Wrote(_)));
        }
    }

    /// Deletes rows and sweeps their tombstones.
    fn delete(&mut self, ids: Range<i64>) {
        let mut batch = RowBatchBuilder::new(&self.group, &[]);
        ids.clone().for_each(|id| batch.delete(&self.key(id), 2, 0));
        let stamp_us = self.partition.time_us();
        let command = Command::Write { stamp_us, step: None, batch: batch.finish().unwrap() };
        assert!(matches!(self.apply(&command), Outcome::Wrote(_)));
        let sweep = Sweep {
            stamp_us: stamp_us + 2 * HORIZON_US,
            group: self.group.id,
            first_hash: 0,
            last_hash: u64::MAX,
            rows_max: ids.clone().count() as u32,
        };
        assert_eq!(self.apply(&Command::Sweep(sweep)), Outcome::Swept(ids.count() as u32));
    }

    /// Compacts until no work remains, calling `between` after each step. Asserts that this ends, with little free
    /// memory left.
    fn compact_fully(&mut self, mut between: impl FnMut(&mut Self)) {
        let before = self.partition.memory();
        let mut steps = 0;
        while self.partition.compact_memory(1) {
            steps += 1;
            assert!(steps < STEPS_MAX, "something stays above a boundary: {:?}", self.partition.memory());
            between(self);
        }
        let after = self.partition.memory();
        assert!(after.dead < before.dead / 4, "before {before:?}, after {after:?}");
        self.partition.check();
    }

    fn check(&self, ids: Range<i64>, value: impl Fn(i64) -> Value) {
        check(&self.group, &self.reader, ids, value);
    }
}

fn key(group: &FeatureGroup, id: i64) -> Vec<u8> {
    let mut out = Vec::new();
    let types = group.entity.key_types();
    let value = if types[0] == KeyType::String { KeyValue::String(format!("a long key: {id:>20}")) } else { id.into() };
    encode_key(&types, &[value], &mut out).unwrap();
    out
}

/// Asserts that all these rows exist and have the expected values.
fn check(group: &FeatureGroup, reader: &PartitionReader, ids: Range<i64>, value: impl Fn(i64) -> Value) {
    let projection = Projection { group: group.id, schema_version: 1, features: vec![0] };
    let mut keys = KeyBlock::new();
    ids.clone().for_each(|id| keys.push(&key(group, id)));
    let rows = reader.read(&projection, &keys, LogIndex(0)).unwrap();
    for (row, id) in ids.enumerate() {
        assert_eq!(rows.status(row), RowStatus::Found, "{id}");
        let read = Value::decode(group.features[0].ty, rows.value(0, row).unwrap()).unwrap();
        assert_eq!(read, value(id), "{id}");
    }
}

/// Sets a flag when it is dropped, even in a panic.
struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn arena_keys_move_below_the_boundary_and_their_slots_are_released() {
    let mut bench = Bench::new(KeyType::String, FeatureType::Int64);
    bench.write(0..ROWS, Value::Int);
    bench.delete(0..LEFT.start);
    bench.compact_fully(|_| {});
    bench.check(LEFT, Value::Int);
}

/// Every three consecutive rows share a value.
fn shared(of: i64) -> Value {
    Value::String(format!("a value of three rows: {:>40}", of / 3))
}

#[test]
fn a_new_row_never_shares_a_slot_that_is_being_vacated() {
    let mut bench = Bench::new(KeyType::Int64, FeatureType::String);
    bench.write(0..ROWS, shared);
    bench.delete(0..LEFT.start);
    // Add rows whose values are being moved, in segments both before and after the compaction's position.
    let left = LEFT.end - LEFT.start;
    let value = |id: i64| shared(LEFT.start + (id - ROWS) % left);
    let mut next = ROWS;
    bench.compact_fully(|bench| {
        if next < ROWS + 4 * left {
            bench.write(next..next + 100, value);
            next += 100;
        }
    });
    assert!(next > ROWS + 500, "rows came meanwhile: {next}");
    // Each value has 63 bytes, in a slot of 64.
    let values = (left as u64).div_ceil(3);
    assert_eq!(bench.partition.memory().arena, values * 64, "old rows and new ones share a slot for each value");
    bench.check(LEFT, shared);
    bench.check(ROWS..next, value);
}

#[test]
fn a_sparse_index_shrinks_to_its_natural_size_while_readers_find_every_row() {
    // The surviving rows fill about 16 segments.
    const MANY: i64 = 178_600;
    const FEW: Range<i64> = MANY - 8_600..MANY;
    let value = |id: i64| Value::Int(id * 3);
    let mut never = Bench::new(KeyType::Int64, FeatureType::Int64);
    never.write(FEW, value);
    let mut bench = Bench::new(KeyType::Int64, FeatureType::Int64);
    bench.write(0..MANY, value);
    let full = bench.partition.memory();
    let (group, reader, done) = (bench.group.clone(), bench.reader.clone(), AtomicBool::new(false));
    let reads = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        let reading = scope.spawn(|| {
            let mut last = false;
            while !last {
                // Read once more after the writer has finished.
                last = done.load(Ordering::Relaxed);
                for first in FEW.step_by(100) {
                    check(&group, &reader, first..first + 100, value);
                    reads.fetch_add(1, Ordering::Relaxed);
                }
            }
        });
        let _set_on_drop = SetOnDrop(&done);
        for first in (0..FEW.start).step_by(10_000) {
            bench.delete(first..first + 10_000);
        }
        // A reader that is descheduled during a read holds memory, and would let all steps pass without progress.
        bench.compact_fully(|_| {
            let before = reads.load(Ordering::Relaxed);
            while reads.load(Ordering::Relaxed) == before && !reading.is_finished() {
                std::thread::yield_now();
            }
        });
    });
    let (after, never_had_more) = (bench.partition.memory(), never.partition.memory());
    // A merged segment is at most half full, whereas a split one is at least half full.
    let index = after.index - page_rounding();
    assert!(index <= never_had_more.index * 3 / 2, "{after:?}, and never had more: {never_had_more:?}");
    assert!(index * 10 < full.index && after.total < full.total / 10, "full {full:?}, after {after:?}");
    // After all rows are written again, the index has its original size.
    bench.write(0..FEW.start, value);
    bench.partition.check();
    bench.check(0..MANY, value);
    let again = bench.partition.memory();
    assert!(again.index < full.index * 21 / 20, "before {full:?}, again {again:?}");
}

#[test]
fn nothing_merges_during_a_snapshot_and_the_snapshot_is_intact() {
    let mut bench = Bench::new(KeyType::Int64, FeatureType::Int64);
    bench.write(0..ROWS, Value::Int);
    let wanted: Vec<_> = bench.partition.snapshot().map(Result::unwrap).collect();
    let snapshot = bench.partition.snapshot();
    bench.delete(0..LEFT.start);
    let before = bench.partition.memory();
    (0..100).for_each(|_| assert!(bench.partition.compact_memory(1_000), "the rest waits for the snapshot"));
    let held = bench.partition.memory();
    assert_eq!((held.index, held.dead), (before.index, before.dead));
    assert!(snapshot.map(Result::unwrap).eq(wanted), "a snapshot holds its instant");
    // The next snapshot starts when only some segments have merged.
    let mut steps = 0..STEPS_MAX;
    while bench.partition.memory().index == held.index {
        assert!(steps.next().is_some() && bench.partition.compact_memory(1), "segments merge now");
    }
    let begun = bench.partition.memory();
    let snapshot = bench.partition.snapshot();
    (0..100).for_each(|_| assert!(bench.partition.compact_memory(1_000), "the rest waits for the snapshot"));
    assert_eq!(bench.partition.memory().index, begun.index);
    drop(snapshot);
    bench.compact_fully(|_| {});
    let after = bench.partition.memory();
    assert!(after.index < begun.index);
    assert!(after.index * 3 < before.index * 2, "before {before:?}, after {after:?}");
    bench.check(LEFT, Value::Int);
}

#[test]
fn a_restored_index_shrinks_like_any_other() {
    // This many rows fill the segments to just below the point at which most of them split.
    const ROWS: i64 = 17_000;
    const LEFT: Range<i64> = 12_500..ROWS;
    let mut bench = Bench::new(KeyType::Int64, FeatureType::Int64);
    bench.write(0..ROWS, Value::Int);
    let written = bench.partition.memory();
    let chunks: Vec<_> = bench.partition.snapshot().map(|part| part.unwrap().into_chunk().unwrap()).collect();
    let options = StoreOptions { compaction_bytes_min: 4 << 10, ..StoreOptions::default() };
    (bench.partition, bench.reader) = Partition::restore(options, chunks).unwrap();
    while bench.partition.hydrate(1_000).unwrap() {}
    let restored = bench.partition.memory();
    assert!(restored.index <= written.index + page_rounding(), "written {written:?}, restored {restored:?}");
    assert!(restored.dead * 4 < restored.index, "no segment was filled again and again: {restored:?}");
    bench.delete(0..LEFT.start);
    bench.compact_fully(|_| {});
    let after = bench.partition.memory();
    assert!((after.index - page_rounding()) * 3 < restored.index * 2, "restored {restored:?}, after {after:?}");
    bench.check(LEFT, Value::Int);
}
