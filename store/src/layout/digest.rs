//! Logical digests. Replicas with the same state have the same digest, regardless of their history or memory layout.

use std::collections::BTreeMap;

use stoa_protocol::key::{key_prefix, partition_hash};
use stoa_protocol::limits::SET_PARTITIONS_MAX;
use stoa_protocol::{FeatureGroup, FeatureGroupId, KeyType, Wire};
use xxhash_rust::xxh3::xxh3_128;

use super::plan::{LayoutPlan, ValueForm};
use super::row::RowBuffer;
use crate::memory::arena::{Arena, ArenaRef};

/// The reserved feature group ID under which the digest of sessions, definitions and time is reported.
pub(crate) const STATE_DIGEST_ID: FeatureGroupId = FeatureGroupId(0);

/// The number of key hash ranges that are summed separately, so that a comparison of the replicas' digests can report
/// where they differ.
pub const DIGEST_RANGES: usize = 64;

/// The first bits of the hash select the partition, and the next six select the range.
const RANGE_SHIFT: u32 = 64 - SET_PARTITIONS_MAX.ilog2() - DIGEST_RANGES.ilog2();

/// The digest of one feature group: for each range of key hashes, the wrapping sum of a 128-bit hash per row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupDigest {
    /// The sum of each range.
    pub ranges: [u128; DIGEST_RANGES],
}

impl Default for GroupDigest {
    fn default() -> Self {
        Self { ranges: [0; DIGEST_RANGES] }
    }
}

impl GroupDigest {
    /// The sum of all ranges.
    pub fn total(&self) -> u128 {
        self.ranges.iter().fold(0, |sum, range| sum.wrapping_add(*range))
    }

    pub(crate) fn add(&mut self, range: usize, row: u128) {
        self.ranges[range] = self.ranges[range].wrapping_add(row);
    }

    pub(crate) fn subtract(&mut self, range: usize, row: u128) {
        self.ranges[range] = self.ranges[range].wrapping_sub(row);
    }
}

/// The digest of a partition.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Digest {
    /// The digest of writer sessions, definitions and partition time.
    pub state: u128,
    /// The digest of each feature group's rows.
    pub groups: BTreeMap<FeatureGroupId, GroupDigest>,
}

/// The digest range of a canonical key.
pub(crate) fn range_of(types: &[KeyType], partition_by: u16, key: &[u8]) -> usize {
    let prefix = key_prefix(types, key, usize::from(partition_by)).unwrap_or(key);
    (partition_hash(prefix) >> RANGE_SHIFT) as usize % DIGEST_RANGES
}

/// Reusable buffers for the hash input of rows.
#[derive(Default)]
pub(crate) struct Scratch {
    /// The buffer for the general case. It is overwritten for each row.
    pub any: Vec<u8>,
    fixed4: Fixed4Buffer,
}

impl Scratch {
    pub fn bytes(&self) -> usize {
        self.any.capacity() + self.fixed4.bytes.capacity()
    }
}

/// The hash input of a row whose values are all present and 4 bytes wide. The feature numbers and lengths are reused
/// from one row to the next.
#[derive(Default)]
struct Fixed4Buffer {
    bytes: Vec<u8>,
    /// The offset of the values, which leaves room for the longest row header (see [`put_head`]) so far.
    values_at: usize,
    features: usize,
}

impl Fixed4Buffer {
    /// Writes `head`, followed by the feature number, length and bytes of each value, so that they end at the end of
    /// the buffer. Returns the offset of the head.
    fn put<'a>(&mut self, head: &[u8], spans: impl Iterator<Item = &'a [[u8; 4]]>, features: usize) -> usize {
        let is_laid_out = head.len() <= self.values_at && features == self.features;
        (self.values_at, self.features) = (self.values_at.max(head.len()), features);
        self.bytes.resize(self.values_at + 10 * features, 0);
        let start = self.values_at - head.len();
        self.bytes[start..self.values_at].copy_from_slice(head);
        let (pieces, mut first) = (self.bytes[self.values_at..].as_chunks_mut::<10>().0, 0);
        if !is_laid_out {
            pieces.iter_mut().enumerate().for_each(|(at, piece)| piece[..6].copy_from_slice(&value_head(at, 4)));
        }
        for values in spans {
            pieces[first..].iter_mut().zip(values).for_each(|(piece, value)| piece[6..].copy_from_slice(value));
            first += values.len();
        }
        start
    }
}

/// Hashes a row: feature group, key, event time and sequence, followed by the delete time for a tombstone. Otherwise
/// the feature number, length and bytes of each present value follow, and then any per-value event times. See
/// docs/internals/snapshots.md.
pub(crate) fn row_digest(
    group: FeatureGroupId,
    key: &[u8],
    row: &RowBuffer,
    plan: &LayoutPlan,
    arena: &Arena,
    Scratch { any, fixed4 }: &mut Scratch,
) -> u128 {
    let tombstone = row.tombstone(plan);
    put_head(group, key, (row.event_time(), row.sequence()), tombstone, any);
    if tombstone.is_some() {
        return xxh3_128(any);
    }
    let (start, hashed) = match plan.full.as_ref().and_then(|full| full.fixed4(row)) {
        Some(spans) => (fixed4.put(any, spans, plan.features.len()), &mut fixed4.bytes),
        None => {
            put_values(row, plan, arena, any);
            (0, any)
        }
    };
    if let Some(times) = row.times(plan) {
        hashed.extend_from_slice(&value_head(TIMES, times.len()));
        arena.read(times, hashed);
    }
    xxh3_128(&hashed[start..])
}

/// Appends the present values of a row, and its explicit nulls.
fn put_values(row: &RowBuffer, plan: &LayoutPlan, arena: &Arena, scratch: &mut Vec<u8>) {
    for step in &plan.digest_steps {
        let feature = usize::from(step.feature);
        let is_present = row.bytes[step.validity_at as usize] & step.validity_mask != 0;
        let value = &row.bytes[step.at as usize..];
        match step.form {
            ValueForm::Four if is_present => {
                put_four(feature, value.first_chunk().expect("it has four bytes"), scratch)
            }
            ValueForm::Eight if is_present => {
                put_eight(feature, value.first_chunk().expect("it has eight bytes"), scratch)
            }
            ValueForm::Fixed if is_present => put_value(feature, row.value(plan, &plan.features[feature]), scratch),
            ValueForm::Variable if is_present => {
                let reference =
                    ArenaRef(u64::from_le_bytes(*value.first_chunk().expect("a reference has eight bytes")));
                scratch.extend_from_slice(&value_head(feature, reference.len()));
                arena.read(reference, scratch);
            }
            // A variable-width feature may have a default, which an explicit null overrides.
            ValueForm::Evolved | ValueForm::Variable if !plan.features[feature].is_plain() => {
                put_evolved(feature, row, plan, scratch);
            }
            _ => {}
        }
    }
}

/// Starts the hash input of a row with its feature group, key, event time and sequence. For a tombstone it adds the
/// delete time, which completes the input.
pub(crate) fn put_head(
    group: FeatureGroupId,
    key: &[u8],
    (event_time, sequence): (i64, u64),
    tombstone: Option<i64>,
    scratch: &mut Vec<u8>,
) {
    scratch.clear();
    group.put(scratch);
    (key.len() as u32).put(scratch);
    scratch.extend_from_slice(key);
    event_time.put(scratch);
    sequence.put(scratch);
    scratch.push(u8::from(tombstone.is_some()));
    tombstone.into_iter().for_each(|stamp_us| stamp_us.put(scratch));
}

/// An impossible value length, which encodes an explicit null that overrides a default.
const WRITTEN_NULL: usize = u32::MAX as usize;

/// Appends the value of a feature that was widened or has a default. A value is hashed in the narrowest of the
/// feature's past types that can hold it. The digest therefore depends neither on schema changes nor on where a replica
/// stores the value.
#[cold]
fn put_evolved(feature: usize, row: &RowBuffer, plan: &LayoutPlan, scratch: &mut Vec<u8>) {
    match row.narrowest(plan, feature) {
        Some(value) => put_value(feature, &value, scratch),
        None if row.is_null(plan, &plan.features[feature]) => put_null(feature, scratch),
        None => {}
    }
}

/// A reserved feature number for the per-value event times.
const TIMES: usize = u16::MAX as usize;

/// Appends the per-value event times, which come last.
pub(crate) fn put_times(times: &[u8], scratch: &mut Vec<u8>) {
    put_value(TIMES, times, scratch);
}

/// Appends an explicit null that overrides a default.
pub(crate) fn put_null(feature: usize, scratch: &mut Vec<u8>) {
    scratch.extend_from_slice(&value_head(feature, WRITTEN_NULL));
}

/// Encodes a u16 feature number and a u32 length.
#[inline]
fn value_head(feature: usize, length: usize) -> [u8; 6] {
    let both = feature as u64 | (length as u64) << 16;
    *both.to_le_bytes().first_chunk().expect("six of eight bytes")
}

/// Appends the feature number, length and bytes of a value. Common widths take a single append, because a row has
/// dozens of values and is hashed on every change.
#[inline]
pub(crate) fn put_value(feature: usize, value: &[u8], scratch: &mut Vec<u8>) {
    if let Ok(value) = value.try_into() {
        put_four(feature, value, scratch);
    } else if let Ok(value) = value.try_into() {
        put_eight(feature, value, scratch);
    } else {
        scratch.extend_from_slice(&value_head(feature, value.len()));
        scratch.extend_from_slice(value);
    }
}

#[inline]
fn put_four(feature: usize, value: &[u8; 4], scratch: &mut Vec<u8>) {
    let mut piece = [0; 10];
    piece[..6].copy_from_slice(&value_head(feature, value.len()));
    piece[6..].copy_from_slice(value);
    scratch.extend_from_slice(&piece);
}

#[inline]
fn put_eight(feature: usize, value: &[u8; 8], scratch: &mut Vec<u8>) {
    let mut piece = [0; 14];
    piece[..6].copy_from_slice(&value_head(feature, value.len()));
    piece[6..].copy_from_slice(value);
    scratch.extend_from_slice(&piece);
}

/// Hashes a definition. `known_features` is the number of features that rows without per-value event times were written
/// with. It is included only if the schema has more features than that.
pub(crate) fn definition_digest(group: &FeatureGroup, known_features: u16) -> u128 {
    let mut bytes = group.to_bytes();
    if usize::from(known_features) < group.features.len() {
        known_features.put(&mut bytes);
    }
    xxh3_128(&bytes)
}

/// The digest of all state other than rows.
pub(crate) fn state_digest(sessions: u128, definitions: u128, time_us: i64) -> u128 {
    let mut bytes = Vec::with_capacity(40);
    sessions.put(&mut bytes);
    definitions.put(&mut bytes);
    time_us.put(&mut bytes);
    xxh3_128(&bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fixed4_buffer_leaks_nothing_into_the_next_row() {
        let mut fixed4 = Fixed4Buffer::default();
        let shapes = [(33, 3), (33, 3), (35, 3), (43, 2), (34, 2), (34, 5), (34, 5), (34, 0), (34, 5)];
        for (row, (head, features)) in (1..).zip(shapes) {
            let values: Vec<[u8; 4]> = (0..features).map(|at| [row, at, 0xee, 0xff]).collect();
            let mut wanted = vec![row; head];
            values.iter().enumerate().for_each(|(at, value)| put_value(at, value, &mut wanted));
            let start = fixed4.put(&wanted[..head], values.chunks(2), values.len());
            assert_eq!(fixed4.bytes[start..], wanted, "row {row}");
            put_times(&[0xdd; 30], &mut fixed4.bytes);
        }
    }
}
