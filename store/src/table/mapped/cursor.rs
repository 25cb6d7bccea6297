//! A merging iterator over all runs of a feature group. It yields each key once, ordered by hash and key, with the row
//! from the newest run that contains it.

use std::ops::Range;

use stoa_protocol::DecodeError;

use super::MappedRows;
use crate::format::error::RestoreError;
use crate::format::row::EncodedRow;
use crate::index::index_hash;
use crate::memory::report::vec_bytes;

/// A position among the keys of a [`MappedRows`]. It verifies every row that it passes, even one shadowed by a newer
/// run.
#[derive(Clone)]
pub(crate) struct Cursor {
    seed: u64,
    /// One per run, newest first.
    heads: Vec<Head>,
}

/// The position of the next row in one run.
#[derive(Clone)]
struct Head {
    /// The remaining chunks. The row is in the first.
    chunks: Range<usize>,
    row: usize,
    /// The row's hash once it is verified, and the previous row's hash until then.
    hash: u64,
    is_verified: bool,
}

impl Cursor {
    /// Creates a cursor before the first key.
    pub fn new(mapped: &MappedRows, seed: u64) -> Self {
        let head = |run: &Range<usize>| Head { chunks: run.clone(), row: 0, hash: 0, is_verified: false };
        Self { seed, heads: mapped.runs.iter().map(head).collect() }
    }

    /// Returns the hash and row of the next key. The row may be a removal marker.
    pub fn peek<'a>(&mut self, mapped: &'a MappedRows) -> Result<Option<(u64, EncodedRow<'a>)>, RestoreError> {
        self.heads.iter_mut().filter(|head| !head.is_verified).try_for_each(|head| head.verify(mapped, self.seed))?;
        let mut least: Option<&Head> = None;
        for head in self.heads.iter().filter(|head| head.is_verified) {
            let is_less = match least {
                Some(least) if least.hash == head.hash => head.get(mapped)?.key < least.get(mapped)?.key,
                _ => least.is_none_or(|least| head.hash < least.hash),
            };
            least = if is_less { Some(head) } else { least };
        }
        least.map(|head| Ok((head.hash, head.get(mapped)?))).transpose()
    }

    /// Advances past the key that [`Cursor::peek`] returned.
    pub fn advance(&mut self, mapped: &MappedRows, hash: u64, key: &[u8]) {
        for head in self.heads.iter_mut().filter(|head| head.is_verified && head.hash == hash) {
            if head.get(mapped).is_ok_and(|row| row.key == key) {
                (head.row, head.is_verified) = (head.row + 1, false);
            }
        }
    }

    /// Skips all keys below `first_hash`. Chunks that contain only such keys are not read.
    pub fn skip_to(&mut self, mapped: &MappedRows, first_hash: u64) -> Result<(), RestoreError> {
        for head in &mut self.heads {
            while head.chunks.len() > 1 && mapped.first_hash(head.chunks.start + 1) < first_hash {
                head.next_chunk();
            }
        }
        while let Some((hash, row)) = self.peek(mapped)?.filter(|(hash, _)| *hash < first_hash) {
            self.advance(mapped, hash, row.key);
        }
        Ok(())
    }

    pub fn bytes(&self) -> usize {
        vec_bytes(&self.heads)
    }
}

impl Head {
    fn get<'a>(&self, mapped: &'a MappedRows) -> Result<EncodedRow<'a>, RestoreError> {
        mapped.rows(self.chunks.start)?.get_again(self.row)
    }

    fn next_chunk(&mut self) {
        (self.chunks.start, self.row, self.is_verified) = (self.chunks.start + 1, 0, false);
    }

    /// Verifies the next row, if the run has one.
    fn verify(&mut self, mapped: &MappedRows, seed: u64) -> Result<(), RestoreError> {
        while let Some(chunk) = self.chunks.clone().next() {
            if self.row == 0 {
                mapped.fetch(chunk)?;
            }
            let rows = mapped.rows(chunk)?;
            if self.row == rows.len() {
                self.next_chunk();
                continue;
            }
            let hash = index_hash(seed, rows.get(self.row)?.key);
            let is_in_place = hash >= self.hash && (self.row > 0 || hash == mapped.first_hash(chunk));
            if rows.upper_hash(self.row) != (hash >> 32) as u32 || !is_in_place {
                return Err(DecodeError::invalid("the hash of a row", "incorrect", "the hash of its key").into());
            }
            if self.row + 1 < rows.len() {
                rows.prefetch(self.row + 1);
            }
            (self.hash, self.is_verified) = (hash, true);
            break;
        }
        Ok(())
    }
}
