//! Rows that still lie in the chunks of the snapshot that a partition was restored from.
//!
//! Restoring reads the snapshot's head and its table, and no row. From then on a key that the index does not know is looked for in
//! the chunk that its hash belongs to, run by run from the newest delta to the base; what is touched is verified first. The writer takes
//! rows into its own memory: one by one where a command touches them, and by ascending hash in bounded steps for the rest ([`thaw`]).
//! Once all are thawed, the group forgets the chunks, and their memory (mapped files, as a rule) is given back when the last reader has
//! left.
//!
//! Why readers are right without a lock:
//! 1. A row is taken in by an insertion into the index like any other, so a row that the index knows is never looked for here: it
//!    is the newer one.
//! 2. A reader that has not found a key in the index looks into the chunks unless its hash is thawed. What it finds there was true when
//!    the index was asked: nobody had written the key then, and a chunk's bytes never change. If the hash is thawed, it looks into the
//!    index once more: all rows of that hash were inserted before it was said to be (release).
//! 3. A deleted row leaves a tombstone in the index, which is a row: it hides the one here. Who removes tombstones for good thaws
//!    their hashes first.

mod cursor;
mod finder;
mod row;
mod rows;
mod sieve;
mod thaw;

use std::ops::Range;

use stoa_planted::planted;
use stoa_protocol::{FeatureGroupId, Reader, Wire};

pub(crate) use cursor::Cursor;
pub(crate) use row::{ColdRow, REMOVED, TOMBSTONE, WITH_TIMES, WITHOUT_TIMES};
use rows::Rows;
pub(crate) use thaw::Thaw;

use crate::lanes::sync::{AtomicU8, AtomicU64, Ordering};
use crate::memory::{ARC_BYTES, vec_bytes};
use crate::snapshot::{ChunkEntry, ChunkKind, ChunkSource, Layout, RestoreError, chunk_of_rows, payload_of};

/// The chunks of one group.
pub(crate) struct Cold {
    group: FeatureGroupId,
    /// Features of the definition that the rows were written under.
    features: usize,
    chunks: Vec<Chunk>,
    /// Those of each run, by ascending first hash; the newest run first.
    runs: Vec<Range<usize>>,
    /// All rows of lower hashes have been taken in.
    thawed_below: AtomicU64,
}

/// One chunk. Nothing of its bytes is believed, or touched, before they are verified.
struct Chunk {
    source: ChunkSource,
    /// Its place among the chunks of the snapshot, for people.
    place: u32,
    entry: ChunkEntry,
    state: AtomicU8,
}

const UNSEEN: u8 = 0;
const GOOD: u8 = 1;
const DAMAGED: u8 = 2;
/// The device did not give it. Readers do not ask again: each of them might wait for the device for seconds.
const UNREADABLE: u8 = 3;

/// What became of a key that was looked for.
pub(crate) enum Lookup<'a> {
    /// Its hash has been taken in: what there is of the key is in the index.
    Thawed,
    /// No such row.
    Missing,
    /// Here it is.
    Row(ColdRow<'a>),
}

/// As if what cannot be read had never been.
fn ignores_damage() -> bool {
    planted!(BelieveRottenSnapshot)
}

impl Cold {
    /// The chunks of a group, each with its entry of the table and its place in the snapshot; and its runs, oldest first.
    pub fn new(
        group: FeatureGroupId,
        features: usize,
        chunks: Vec<(ChunkSource, u32, ChunkEntry)>,
        mut runs: Vec<Range<usize>>,
    ) -> Self {
        runs.reverse();
        let chunk = |(source, place, entry)| Chunk { source, place, entry, state: AtomicU8::new(UNSEEN) };
        Self { group, features, chunks: chunks.into_iter().map(chunk).collect(), runs, thawed_below: AtomicU64::new(0) }
    }

    /// How many chunks there are.
    pub fn len(&self) -> usize {
        self.chunks.len()
    }

    /// How many rows they can have by their size, whatever they say of themselves.
    pub fn rows_max(&self) -> u64 {
        self.chunks.iter().map(|chunk| (chunk.source.bytes().len() / Layout::Ranges.entry_bytes()) as u64).sum()
    }

    /// Bytes in the heap, without the chunks themselves.
    pub fn bytes(&self) -> usize {
        ARC_BYTES + size_of::<Self>() + vec_bytes(&self.chunks) + vec_bytes(&self.runs)
    }

    /// Looks for a key that the index did not know.
    pub fn lookup(&self, hash: u64, key: &[u8]) -> Result<Lookup<'_>, RestoreError> {
        if self.is_thawed(hash) {
            return Ok(Lookup::Thawed);
        }
        for chunk in self.runs.iter().flat_map(|run| self.chunks_of(run, hash)) {
            let rows = self.rows(chunk)?;
            for row in rows.candidates(hash) {
                let row = rows.get(row)?;
                if row.key == key {
                    return Ok(if row.is_removed() { Lookup::Missing } else { Lookup::Row(row) });
                }
            }
        }
        Ok(Lookup::Missing)
    }

    /// Verifies the first unchecked chunk and records the result. Returns false if there is none.
    pub fn verify_next(&self) -> bool {
        let unseen = self.chunks.iter().position(|chunk| chunk.state.load(Ordering::Acquire) == UNSEEN);
        unseen.inspect(|at| drop(self.doubted(*at))).is_some()
    }

    /// The chunks of a run that may have a hash: its rows may go over the end of one.
    #[inline]
    fn chunks_of(&self, run: &Range<usize>, hash: u64) -> impl Iterator<Item = usize> {
        let before = self.chunks[run.clone()].partition_point(|chunk| chunk.entry.first_hash < hash);
        (run.start + before.saturating_sub(1)..run.end).take_while(move |at| self.first_hash(*at) <= hash)
    }

    /// The rows of a chunk, whose frame and entries are verified.
    #[inline]
    fn rows(&self, at: usize) -> Result<Rows<'_>, RestoreError> {
        match self.chunks[at].state.load(Ordering::Acquire) {
            GOOD => self.trusted(&self.chunks[at]),
            _ => self.doubted(at),
        }
    }

    #[cold]
    fn doubted(&self, at: usize) -> Result<Rows<'_>, RestoreError> {
        let chunk = &self.chunks[at];
        let state = chunk.state.load(Ordering::Acquire);
        let rows = match state {
            DAMAGED => Err(RestoreError::Damaged { chunk: chunk.place }),
            UNREADABLE => {
                let reason = "an earlier disk read failed".to_owned();
                Err(RestoreError::Unreadable { chunk: chunk.place, reason })
            }
            UNSEEN => self.verify(chunk),
            _ => self.trusted(chunk),
        };
        let found = match &rows {
            Ok(_) => GOOD,
            Err(RestoreError::Unreadable { .. }) => UNREADABLE,
            Err(_) => DAMAGED,
        };
        if state == UNSEEN {
            // Others may verify it at the same time, to the same end.
            let _ = chunk.state.compare_exchange(UNSEEN, found, Ordering::AcqRel, Ordering::Acquire);
        }
        match rows {
            Err(_) if ignores_damage() => Ok(Rows::none()),
            rows => rows,
        }
    }

    fn verify<'a>(&'a self, chunk: &'a Chunk) -> Result<Rows<'a>, RestoreError> {
        let damaged = RestoreError::Damaged { chunk: chunk.place };
        let (kind, payload, crc) = chunk_of_rows(chunk.source.fetched(chunk.place)?, chunk.place)?;
        let mut input = Reader::new(payload);
        let group = FeatureGroupId::get(&mut input)?;
        let count = u32::get(&mut input)?;
        let fits = (kind, crc, group, count) == (ChunkKind::Rows, chunk.entry.crc, self.group, chunk.entry.rows);
        if !fits {
            return Err(damaged);
        }
        let rows = self.trusted(chunk)?;
        rows.check(chunk.entry.first_hash)?;
        if ignores_damage() {
            (0..rows.len()).try_for_each(|row| rows.get(row).map(drop))?;
        }
        Ok(rows)
    }

    /// The rows of a chunk that has been verified before.
    #[inline]
    fn trusted<'a>(&'a self, chunk: &'a Chunk) -> Result<Rows<'a>, RestoreError> {
        let rows =
            |(layout, payload)| Rows::new(payload, layout, chunk.entry.rows as usize, chunk.place, self.features);
        payload_of(chunk.source.bytes()).and_then(rows).ok_or(RestoreError::Damaged { chunk: chunk.place })
    }

    /// Asks the device again for a chunk, all of which is about to be read: what was verified may have left memory since.
    fn fetch(&self, at: usize) -> Result<(), RestoreError> {
        let chunk = &self.chunks[at];
        chunk.source.fetched(chunk.place).map(drop)
    }

    /// The first hash that may be in a chunk.
    fn first_hash(&self, at: usize) -> u64 {
        self.chunks[at].entry.first_hash
    }

    fn is_thawed(&self, hash: u64) -> bool {
        hash < self.thawed_below.load(Ordering::Acquire)
    }

    fn set_thawed_below(&self, hash: u64) {
        // Release: all their rows are in the index.
        self.thawed_below.store(hash, Ordering::Release);
    }
}
