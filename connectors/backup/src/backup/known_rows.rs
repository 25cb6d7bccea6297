//! The rows of one key range that the repository already holds.

use stoa_env::{Entropy, OsEntropy};
use stoa_protocol::scan::{HashRange, key_hasher};
use stoa_protocol::stored_rows::{RowHeader, StoredRows};
use stoa_protocol::{Entity, Wire};
use xxhash_rust::xxh3::{xxh3_64_with_seed, xxh3_128_with_seed};

use super::plan::JOB_ROWS_MAX;

/// At 16 bytes each, 64 MiB. If keys are so skewed that a job has more, the rest are written again.
const ROWS_MAX: usize = JOB_ROWS_MAX as usize * 4 / 3;
const PLACE: u128 = u32::MAX as u128;

/// Rows are equal if their encoding and layout are, so reuse never depends on clocks, logs or the cluster's identity.
pub(super) struct KnownRows {
    seed: u64,
    /// For each row, 96 bits of its digest and then its place in `seen`. Sorted before use.
    entries: Vec<u128>,
    /// A bit for each row of each file. A file starts at a whole byte.
    seen: Vec<u8>,
    /// The caller's number for each file, and its bytes in `seen`.
    files: Vec<(usize, std::ops::Range<usize>)>,
}

impl KnownRows {
    pub fn with_capacity(rows: usize) -> Self {
        let entries = Vec::with_capacity(rows.min(ROWS_MAX));
        Self { seed: OsEntropy.next_u64(), entries, seen: Vec::new(), files: Vec::new() }
    }

    /// Adds the rows of a file whose keys are in `hashes`.
    pub fn add(&mut self, file: usize, rows: &StoredRows, entity: &Entity, hashes: HashRange) {
        let (seed, hash_of, start) = (self.seed_for(rows), key_hasher(entity), self.seen.len());
        let end = start + rows.count().div_ceil(8);
        if end * 8 > PLACE as usize {
            return;
        }
        let wanted = (start * 8..)
            .zip(rows.iter())
            .filter(|(_, row)| RowHeader::parse(row).is_ok_and(|row| hashes.contains(hash_of(row.key))))
            .map(|(place, row)| xxh3_128_with_seed(row, seed) & !PLACE | place as u128);
        self.entries.extend(wanted.take(ROWS_MAX - self.entries.len()));
        self.seen.resize(end, 0);
        self.files.push((file, start..end));
    }

    pub fn sort(&mut self) {
        self.entries.sort_unstable();
    }

    /// Marks the rows that are known, and visits the others.
    pub fn visit_new(&mut self, rows: &StoredRows, mut visit: impl FnMut(&[u8])) {
        if self.entries.is_empty() {
            return rows.iter().for_each(visit);
        }
        let seed = self.seed_for(rows);
        for row in rows.iter() {
            let digest = xxh3_128_with_seed(row, seed) & !PLACE;
            match self.entries.get(self.entries.partition_point(|entry| *entry < digest)) {
                Some(entry) if entry & !PLACE == digest => {
                    let place = (entry & PLACE) as usize;
                    self.seen[place / 8] |= 1 << (place % 8);
                }
                _ => visit(row),
            }
        }
    }

    /// For each file, a bitmap of the rows that were marked.
    pub fn masks(&self) -> impl Iterator<Item = (usize, &[u8])> {
        self.files.iter().map(|(file, bytes)| (*file, &self.seen[bytes.clone()]))
    }

    fn seed_for(&self, rows: &StoredRows) -> u64 {
        xxh3_64_with_seed(&rows.layout().to_bytes(), self.seed)
    }
}
