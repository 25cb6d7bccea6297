//! Looks up the keys of a write batch in the mapped rows. Each stage runs over all keys, so that their cache misses
//! overlap.

use super::chunk_rows::Rows;
use super::hash_filter::Sieve;
use super::{Cold, Lookup};
use crate::format::error::RestoreError;
use crate::format::row::ColdRow;
use crate::memory::report::vec_bytes;

/// The hash filters of the chunks that commands have touched. Only the writer uses them, so readers never wait for one
/// to be built.
pub(crate) struct Finder {
    sieves: Vec<Option<Sieve>>,
    sieve_bytes: usize,
}

/// The newest row whose hash has the same upper half as a key's hash. It is almost always that key's row.
#[derive(Clone, Copy)]
pub(crate) struct Lead<'a> {
    rows: Rows<'a>,
    row: usize,
}

impl Finder {
    pub fn new(cold: &Cold) -> Self {
        Self { sieves: (0..cold.len()).map(|_| None).collect(), sieve_bytes: 0 }
    }

    pub fn bytes(&self) -> usize {
        vec_bytes(&self.sieves) + self.sieve_bytes
    }

    /// Finds and prefetches a candidate row for each hash. `None` means that no run contains the hash.
    pub fn leads<'a>(&mut self, cold: &'a Cold, hashes: &[u64]) -> Result<Vec<Option<Lead<'a>>>, RestoreError> {
        let mut leads = vec![None; hashes.len()];
        let (mut spots, mut probes) = (Vec::with_capacity(hashes.len()), Vec::with_capacity(hashes.len()));
        for run in &cold.runs {
            for (key, hash) in hashes.iter().enumerate().filter(|(key, _)| leads[*key].is_none()) {
                for chunk in cold.chunks_of(run, *hash) {
                    if let Some(spot) = self.sieve(cold, chunk)?.spot((hash >> 32) as u32) {
                        spots.push((key, chunk, spot));
                    }
                }
            }
            for (key, chunk, spot) in spots.drain(..) {
                if let Some(near) = self.sieve(cold, chunk)?.near(spot) {
                    let rows = cold.rows(chunk)?;
                    rows.prefetch_entry(near);
                    probes.push((key, rows, near));
                }
            }
            for (key, rows, near) in probes.drain(..) {
                if let Some(row) = rows.candidates_near(near, hashes[key]).next() {
                    rows.prefetch(row);
                    leads[key].get_or_insert(Lead { rows, row });
                }
            }
        }
        Ok(leads)
    }

    #[inline]
    fn sieve(&mut self, cold: &Cold, chunk: usize) -> Result<&Sieve, RestoreError> {
        match &mut self.sieves[chunk] {
            Some(sieve) => Ok(sieve),
            none => {
                let rows = cold.rows(chunk)?;
                let sieve = none.insert(Sieve::new(rows.len(), |row| rows.upper(row)));
                self.sieve_bytes += sieve.bytes();
                Ok(sieve)
            }
        }
    }
}

impl<'a> Lead<'a> {
    /// Returns the key's row, if it has one. Falls back to a full lookup if the candidate belongs to another key.
    pub fn follow(self, cold: &'a Cold, hash: u64, key: &[u8]) -> Result<Option<ColdRow<'a>>, RestoreError> {
        let row = self.rows.get(self.row)?;
        if row.key == key {
            return Ok(Some(row).filter(|row| !row.is_removed()));
        }
        Ok(match cold.lookup(hash, key)? {
            Lookup::Row(row) => Some(row),
            Lookup::Missing | Lookup::Thawed => None,
        })
    }
}
