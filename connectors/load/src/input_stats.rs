//! Measures an input while it is checked.

use std::collections::BTreeSet;

use stoa_files::{ColumnChunk, variable_bytes};
use stoa_protocol::{FixedSet, ValueColumn};
use xxhash_rust::xxh3::xxh3_64;

use super::estimate::{ValueSizer, slot_bytes};

/// Up to this many distinct keys are counted exactly, and more with an error of about 0.5%.
const SAMPLE_MAX: usize = 100_000;

/// The size of the valid rows of an input.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct InputStats {
    /// Their number.
    pub rows: u64,
    /// The bytes of their keys and variable-length values.
    pub bytes: u64,
    /// The memory that a node needs for their variable-length values.
    pub value_memory: u64,
    /// The same for their keys, if those have a variable length.
    pub key_memory: u64,
    sizer: ValueSizer,
    /// The positions of the features for which some row has a value.
    pub features: BTreeSet<u16>,
    /// The hashes of the keys with a live row that have at least `level` leading zeros.
    pub sample: FixedSet<u64>,
    /// 0 if the sample has all keys.
    pub level: u32,
    pub(super) newest_event_us: Option<i64>,
}

impl InputStats {
    /// Adds another part of the input.
    pub fn merge(&mut self, other: &Self) {
        (self.rows, self.bytes) = (self.rows + other.rows, self.bytes + other.bytes);
        self.value_memory += other.value_memory;
        self.key_memory += other.key_memory;
        self.features.extend(&other.features);
        self.sample.extend(&other.sample);
        self.raise(self.level.max(other.level));
        self.limit(SAMPLE_MAX);
    }

    /// Reduces the sample to at most this many keys.
    pub fn limit(&mut self, keys: usize) {
        while self.sample.len() > keys {
            self.raise(self.level + 1);
        }
    }

    /// `features` has the position of each column.
    pub(super) fn add(&mut self, ColumnChunk { rows, .. }: &ColumnChunk, features: &[u16], expired_before_us: i64) {
        let has_value = |column: &ValueColumn| (0..column.len()).any(|row| column.is_valid(row));
        self.features
            .extend(features.iter().zip(&rows.columns).filter(|(_, column)| has_value(column)).map(|(at, _)| at));
        self.rows += rows.event_times.len() as u64;
        self.bytes += variable_bytes(rows).iter().sum::<usize>() as u64;
        self.value_memory += self.sizer.bytes(rows);
        self.key_memory += rows.keys.lengths().map(slot_bytes).sum::<usize>() as u64;
        self.newest_event_us = self.newest_event_us.max(rows.event_times.iter().copied().max());
        let live = rows.event_times.iter().enumerate().filter(|(_, time_us)| **time_us >= expired_before_us);
        let hashes = live.map(|(row, _)| xxh3_64(rows.keys.get(row)));
        self.sample.extend(hashes.filter(|hash| hash.leading_zeros() >= self.level));
        self.limit(SAMPLE_MAX);
    }

    /// The number of distinct keys with a live row.
    pub(super) fn keys(&self) -> u64 {
        ((self.sample.len() as u64) << self.level).min(self.rows)
    }

    fn raise(&mut self, level: u32) {
        self.level = level;
        self.sample.retain(|hash| hash.leading_zeros() >= level);
    }
}
