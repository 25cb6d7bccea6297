//! Looks up the keys of a write batch in the mapped rows. Each stage runs over all keys, so that their cache misses
//! overlap.

use super::chunk_rows::ChunkRows;
use super::hash_filter::HashFilter;
use super::{Lookup, MappedRows};
use crate::format::error::RestoreError;
use crate::format::row::EncodedRow;
use crate::memory::report::vec_bytes;

/// The hash filters of the chunks that commands have touched. Only the writer uses them, so readers never wait for one
/// to be built.
pub(crate) struct BatchLookup {
    filters: Vec<Option<HashFilter>>,
    filter_bytes: usize,
}

/// The newest row whose hash has the same upper half as a key's hash. It is almost always that key's row.
#[derive(Clone, Copy)]
pub(crate) struct Candidate<'a> {
    rows: ChunkRows<'a>,
    row: usize,
}

impl BatchLookup {
    pub fn new(mapped: &MappedRows) -> Self {
        Self { filters: (0..mapped.len()).map(|_| None).collect(), filter_bytes: 0 }
    }

    pub fn bytes(&self) -> usize {
        vec_bytes(&self.filters) + self.filter_bytes
    }

    /// Finds and prefetches a candidate row for each hash. `None` means that no run contains the hash.
    pub fn candidates<'a>(
        &mut self,
        mapped: &'a MappedRows,
        hashes: &[u64],
    ) -> Result<Vec<Option<Candidate<'a>>>, RestoreError> {
        let mut candidates = vec![None; hashes.len()];
        let (mut filter_bits, mut probes) = (Vec::with_capacity(hashes.len()), Vec::with_capacity(hashes.len()));
        for run in &mapped.runs {
            for (key, hash) in hashes.iter().enumerate().filter(|(key, _)| candidates[*key].is_none()) {
                for chunk in mapped.chunks_of(run, *hash) {
                    if let Some(bit) = self.filter(mapped, chunk)?.locate((hash >> 32) as u32) {
                        filter_bits.push((key, chunk, bit));
                    }
                }
            }
            for (key, chunk, bit) in filter_bits.drain(..) {
                if let Some(row_hint) = self.filter(mapped, chunk)?.row_hint(bit) {
                    let rows = mapped.rows(chunk)?;
                    rows.prefetch_entry(row_hint);
                    probes.push((key, rows, row_hint));
                }
            }
            for (key, rows, row_hint) in probes.drain(..) {
                if let Some(row) = rows.candidates_near(row_hint, hashes[key]).next() {
                    rows.prefetch(row);
                    candidates[key].get_or_insert(Candidate { rows, row });
                }
            }
        }
        Ok(candidates)
    }

    #[inline]
    fn filter(&mut self, mapped: &MappedRows, chunk: usize) -> Result<&HashFilter, RestoreError> {
        match &mut self.filters[chunk] {
            Some(filter) => Ok(filter),
            none => {
                let rows = mapped.rows(chunk)?;
                let filter = none.insert(HashFilter::new(rows.len(), |row| rows.upper_hash(row)));
                self.filter_bytes += filter.bytes();
                Ok(filter)
            }
        }
    }
}

impl<'a> Candidate<'a> {
    /// Returns the key's row, if it has one. Falls back to a full lookup if the candidate belongs to another key.
    pub fn resolve(
        self,
        mapped: &'a MappedRows,
        hash: u64,
        key: &[u8],
    ) -> Result<Option<EncodedRow<'a>>, RestoreError> {
        let row = self.rows.get(self.row)?;
        if row.key == key {
            return Ok(Some(row).filter(|row| !row.is_removed()));
        }
        Ok(match mapped.lookup(hash, key)? {
            Lookup::Row(row) => Some(row),
            Lookup::Missing | Lookup::Hydrated => None,
        })
    }
}
