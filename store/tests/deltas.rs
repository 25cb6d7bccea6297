//! Incremental snapshots, and partitions that are restored from them.

#![allow(clippy::unwrap_used)] // test helpers may panic, like the tests themselves

use bytes::Bytes;
use stoa_protocol::key::{KeyBlock, encode_key};
use stoa_protocol::read::{Projection, RowStatus};
use stoa_protocol::{ErrorCode, FeatureGroup, FeatureType, KeyType, KeyValue, LogIndex, RowBatchBuilder, Value};
use stoa_store::{Command, Outcome, Partition, PartitionReader, SnapshotPart, StoreOptions, Sweep};

use crate::layers;

/// The size of a row with its entry, and the size of everything in a snapshot other than rows.
const ROW_BYTES: usize = 49;
const REST_BYTES: usize = 1_500;

fn key(id: i64) -> Vec<u8> {
    let mut key = Vec::new();
    encode_key(&[KeyType::Int64], &[KeyValue::Int(id)], &mut key).unwrap();
    key
}

/// A partition and its last snapshot. Each row stores the log index that wrote it.
struct Replica {
    group: FeatureGroup,
    partition: Partition,
    reader: PartitionReader,
    chunks: Vec<Bytes>,
}

impl Replica {
    fn filled(rows: i64) -> Self {
        let group = FeatureGroup::simple(1, "g", &[("id", KeyType::Int64)], &[("at", FeatureType::Int64)]);
        let options = StoreOptions { index_seed: 5, compaction_bytes_min: 1, ..StoreOptions::default() };
        let (partition, reader) = Partition::new(options);
        let mut replica = Self { group: group.clone(), partition, reader, chunks: Vec::new() };
        replica.apply(&Command::Define(group));
        (0..rows).step_by(1_000).for_each(|first| replica.write(first..rows.min(first + 1_000)));
        replica.snapshot();
        replica
    }

    fn next(&self) -> i64 {
        self.partition.applied().0 as i64 + 1
    }

    fn apply(&mut self, command: &Command) -> Outcome {
        self.partition.apply(LogIndex(self.next() as u64), command)
    }

    fn write(&mut self, ids: impl Iterator<Item = i64>) {
        let mut batch = RowBatchBuilder::new(&self.group, &[0]);
        ids.for_each(|id| batch.upsert(&key(id), self.next(), 0, &[Value::Int(self.next())]).unwrap());
        let outcome = self.apply(&Command::Write { stamp_us: 0, step: None, batch: batch.finish().unwrap() });
        assert!(matches!(outcome, Outcome::Wrote(_)), "{outcome:?}");
    }

    /// Deletes rows, and sweeps their tombstones away.
    fn remove(&mut self, ids: std::ops::Range<i64>) {
        let mut batch = RowBatchBuilder::new(&self.group, &[]);
        ids.clone().for_each(|id| batch.delete(&key(id), self.next(), 0));
        self.apply(&Command::Write { stamp_us: 0, step: None, batch: batch.finish().unwrap() });
        let (stamp_us, rows_max) = (self.next() << 42, ids.count() as u32);
        let sweep = Sweep { stamp_us, group: self.group.id, first_hash: 0, last_hash: u64::MAX, rows_max };
        assert_eq!(self.apply(&Command::Sweep(sweep)), Outcome::Swept(rows_max));
    }

    /// Takes a snapshot and returns the number of new bytes.
    fn snapshot(&mut self) -> usize {
        let (chunks, written) = layers::over(&self.partition, &self.chunks);
        self.chunks = chunks;
        written
    }

    fn deltas(&self) -> usize {
        layers::base(&self.chunks).unwrap().deltas().unwrap()[0]
    }

    fn restarted(&self) -> Self {
        let (partition, reader) = Partition::restore(StoreOptions::default(), self.chunks.clone()).unwrap();
        Self { group: self.group.clone(), partition, reader, chunks: self.chunks.clone() }
    }

    fn read(&self, id: i64) -> Result<Option<Vec<u8>>, ErrorCode> {
        let mut keys = KeyBlock::new();
        keys.push(&key(id));
        let projection = Projection { group: self.group.id, schema_version: 1, features: vec![0] };
        let rows = self.reader.read(&projection, &keys, LogIndex(0)).map_err(|error| error.code)?;
        Ok((rows.status(0) == RowStatus::Found).then(|| rows.value(0, 0).unwrap().to_vec()))
    }

    /// Asserts that a partition restored from the snapshot gives the same results before, during and after hydration.
    fn assert_restarts(&self) {
        let mut other = self.restarted();
        for rows in [0, self.reader.rows() as usize / 2, usize::MAX] {
            other.partition.hydrate(rows).unwrap();
            (0..1_100).for_each(|id| assert_eq!(other.read(id), self.read(id), "key {id}"));
        }
        assert_eq!(other.partition.recompute_digest(), self.partition.digest());
    }
}

#[test]
fn a_snapshot_writes_the_rows_that_have_changed_and_no_others() {
    let mut replica = Replica::filled(1_000);
    for deltas in 1..=3 {
        replica.write((deltas..1_100).step_by(11));
        assert!(replica.snapshot() < 100 * ROW_BYTES + REST_BYTES);
        assert!(replica.snapshot() < REST_BYTES, "nothing has changed");
        assert_eq!(replica.deltas(), deltas as usize);
    }
    replica.assert_restarts();
}

#[test]
fn runs_of_several_chunks_are_made_in_short_pieces() {
    let mut replica = Replica::filled(90_000);
    (0..85).for_each(|thousand| replica.write(thousand * 1_000 + 500..thousand * 1_000 + 1_500));
    let parts = replica.partition.snapshot_with_deltas(layers::base(&replica.chunks).as_ref());
    assert!(parts.filter(|part| *part == Ok(SnapshotPart::Pause)).count() > 20);
    replica.snapshot();
    assert_eq!((replica.deltas(), replica.chunks.len()), (1, 3 + 2 * 2));
    replica.assert_restarts();
}

#[test]
fn small_deltas_are_merged_with_each_other_and_large_ones_with_the_base() {
    let mut replica = Replica::filled(1_000);
    let base = replica.chunks[2].clone();
    for round in 0..300 {
        replica.write(round % 20..round % 20 + 2);
        assert!(replica.snapshot() < 21 * ROW_BYTES + REST_BYTES && replica.deltas() <= 3, "round {round}");
    }
    assert_eq!(replica.chunks[2], base);
    replica.assert_restarts();
    for _ in 0..2 {
        replica.write(0..900);
        replica.snapshot();
    }
    assert_ne!(replica.chunks[2], base);
    replica.assert_restarts();
}

#[test]
fn swept_keys_stay_removed_until_they_are_written_again() {
    let mut replica = Replica::filled(1_000);
    for round in 0..5 {
        replica.remove(round * 5..round * 5 + 10);
        replica.write(round * 5 + 4..round * 5 + 6);
        replica.snapshot();
        assert!(replica.deltas() > 0);
        replica.assert_restarts();
    }
    replica.remove(100..600);
    replica.snapshot();
    assert_eq!(replica.deltas(), 0, "more keys than are remembered");
    replica.assert_restarts();
}

#[test]
fn a_delta_is_isolated_from_later_writes_and_an_abandoned_one_loses_nothing() {
    let mut replica = Replica::filled(1_000);
    replica.write(0..100);
    drop(layers::over(&replica.partition, &replica.chunks));
    replica.write(100..200);
    let digest = replica.partition.digest();
    let source = replica.partition.snapshot_with_deltas(layers::base(&replica.chunks).as_ref());
    (0..20).for_each(|_| replica.write(150..300));
    replica.chunks = layers::finish(source, &replica.chunks).0;
    assert_eq!(replica.restarted().partition.recompute_digest(), digest);
    // Compaction moves the rows written meanwhile to lower row numbers.
    while replica.partition.compact_memory(10_000) {}
    assert!(replica.snapshot() < 150 * ROW_BYTES + REST_BYTES);
    replica.assert_restarts();
}

#[test]
fn deltas_extend_an_earlier_format_and_unhydrated_restores() {
    let mut replica = Replica::filled(1_000);
    replica.chunks = replica.partition.snapshot().map(|part| part.unwrap().into_chunk().unwrap()).collect();
    for deltas in [1, 2, 3, 0, 1] {
        replica = replica.restarted();
        replica.write((0..1_100).step_by(7 + deltas));
        replica.snapshot();
        assert_eq!(replica.deltas(), deltas);
        replica.assert_restarts();
    }
    let without = replica.partition.snapshot_reusing(layers::base(&replica.chunks).as_ref());
    assert!(without.eq(replica.partition.snapshot()), "the earlier format keeps nothing of this one");
}

#[test]
fn corruption_anywhere_is_detected_and_never_exposes_an_older_row() {
    let mut replica = Replica::filled(6);
    replica.write(0..2);
    replica.remove(2..3);
    replica.snapshot();
    assert_eq!(replica.deltas(), 1);
    let (sound, mut most_served) = (replica.chunks.clone(), 0);
    for (chunk, byte) in (2..4).flat_map(|chunk| (0..sound[chunk].len()).map(move |byte| (chunk, byte))) {
        let mut bytes = sound[chunk].to_vec();
        bytes[byte] ^= 1 << (byte % 8);
        replica.chunks.clone_from(&sound);
        replica.chunks[chunk] = bytes.into();
        let mut other = replica.restarted();
        let served: Vec<i64> = (0..6).filter(|id| other.read(*id) != Err(ErrorCode::ReplicaOut)).collect();
        served.iter().for_each(|id| assert_eq!(other.read(*id), replica.read(*id)));
        assert_eq!(other.partition.hydrate(usize::MAX).unwrap_err().chunk(), Some(chunk as u32));
        most_served = most_served.max(if chunk == 3 { served.len() } else { 0 });
    }
    assert_eq!(most_served, 5, "a row of a delta is read without the others");
}
