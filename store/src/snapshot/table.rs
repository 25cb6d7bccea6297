//! The table at the end of a snapshot: what each group comes to, and where its rows lie.

use std::ops::Range;

use stoa_protocol::codec::{get_list, put_list};
use stoa_protocol::{DecodeError, FeatureGroupId, LogIndex, Reader, Wire};

use super::chunk::{CHUNK_BYTES_TARGET, ChunkKind, Layout, Says, has_times, open};
use super::header::Header;
use super::merge::RUNS_MAX;
use crate::GroupDigest;

/// Most bits that tell the ranges of a group apart: chunks of 512 KiB of half a terabyte.
const DEPTH_MAX: u32 = 20;

/// Stands for all features of a group, however many those are.
pub(crate) const KNOWS_ALL: u16 = u16::MAX;

/// One chunk of rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ChunkEntry {
    /// The hash of its first row.
    pub first_hash: u64,
    /// Its rows.
    pub rows: u32,
    /// The checksum that its frame has.
    pub crc: u32,
}
stoa_protocol::wire_struct!(ChunkEntry { first_hash, rows, crc });

/// Chunks that have each key once, by ascending hash: the base of a group, or a delta over the runs before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Run {
    /// With those before it, it has the rows as of this index.
    pub applied: LogIndex,
    /// Logical bytes of its rows.
    pub bytes: u64,
    /// How many chunks it has.
    pub chunks: u32,
}
stoa_protocol::wire_struct!(Run { applied, bytes, chunks });

impl Run {
    /// How many chunks these have together.
    pub fn chunks_of(runs: &[Self]) -> usize {
        runs.iter().map(|run| run.chunks as usize).sum()
    }
}

/// One group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct GroupTable {
    /// The group.
    pub id: FeatureGroupId,
    /// The digest of its rows.
    pub digest: GroupDigest,
    /// Its rows, without tombstones.
    pub rows: u64,
    /// Its tombstones.
    pub tombstones: u64,
    /// Bytes of keys and values of variable width, as they count for the limit on writes.
    pub variable_bytes: u64,
    /// Its rows that say when their values were written, and how many features the others know.
    pub timed: u64,
    pub known: u16,
    /// Bits of the index hash that tell its ranges apart. In [`Layout::Ranges`] a chunk has rows of one range.
    pub depth: u32,
    /// Its chunks, run by run.
    pub chunks: Vec<ChunkEntry>,
    /// Its runs, oldest first. If none is named, all chunks are one.
    pub runs: Vec<Run>,
}

/// All of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Table {
    pub layout: Layout,
    /// The digest of sessions, definitions and time.
    pub state: u128,
    /// The groups, by ascending number.
    pub groups: Vec<GroupTable>,
}

impl Table {
    /// The bytes of the trailer, and whether they say something of the times of values.
    pub fn put(&self, out: &mut Vec<u8>) -> Says {
        self.state.put(out);
        put_list(&self.groups, out);
        if self.layout == Layout::Ranges && self.groups.iter().all(|group| group.timed == 0 && group.known == KNOWS_ALL)
        {
            return Says::NoTimes;
        }
        for group in &self.groups {
            group.timed.put(out);
            group.known.put(out);
        }
        if self.layout == Layout::Ranges {
            return Says::Times;
        }
        self.groups.iter().for_each(|group| put_list(&group.runs, out));
        Says::Runs
    }

    /// Reads the bytes of a trailer of a format.
    pub fn get(payload: &[u8], version: u16) -> Result<Self, DecodeError> {
        let mut input = Reader::new(payload);
        let state = u128::get(&mut input)?;
        let mut groups: Vec<GroupTable> = get_list(&mut input, "groups")?;
        if has_times(version) {
            for group in &mut groups {
                (group.timed, group.known) = (u64::get(&mut input)?, u16::get(&mut input)?);
            }
        }
        let layout = Layout::of(version);
        if layout == Layout::Runs {
            for group in &mut groups {
                group.runs = get_list(&mut input, "runs")?;
            }
        }
        input.finish()?;
        groups.iter().try_for_each(GroupTable::check)?;
        if !groups.is_sorted_by(|one, next| one.id < next.id) {
            return Err(DecodeError::invalid(
                "the feature group order in a snapshot table",
                "not ascending",
                "ascending IDs",
            ));
        }
        Ok(Self { layout, state, groups })
    }
}

impl Wire for GroupTable {
    fn put(&self, out: &mut Vec<u8>) {
        self.id.put(out);
        self.digest.ranges.iter().for_each(|range| range.put(out));
        [self.rows, self.tombstones, self.variable_bytes].iter().for_each(|count| count.put(out));
        self.depth.put(out);
        put_list(&self.chunks, out);
    }

    fn get(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let id = FeatureGroupId::get(input)?;
        let mut digest = GroupDigest::default();
        for range in &mut digest.ranges {
            *range = u128::get(input)?;
        }
        let (rows, tombstones, variable_bytes) = (u64::get(input)?, u64::get(input)?, u64::get(input)?);
        let depth = u32::get(input)?;
        let chunks = get_list(input, "chunks")?;
        let (timed, known) = (0, KNOWS_ALL);
        Ok(Self { id, digest, rows, tombstones, variable_bytes, timed, known, depth, chunks, runs: Vec::new() })
    }
}

impl GroupTable {
    /// Which of the chunks each run has, oldest first.
    pub fn run_chunks(&self) -> Vec<Range<usize>> {
        let start = |run: usize| Run::chunks_of(&self.runs[..run]);
        let end = |run: usize| if run + 1 < self.runs.len() { start(run + 1) } else { self.chunks.len() };
        (0..self.runs.len().max(1)).map(|run| start(run)..end(run)).collect()
    }

    /// Its runs in a snapshot at `applied`, whatever the layout. The last reaches that far: nothing has changed after it.
    pub fn runs_to(&self, applied: LogIndex, row_logical_bytes: u64) -> Vec<Run> {
        let mut runs = self.runs.clone();
        if let Some(last) = runs.last_mut() {
            last.applied = applied;
        } else if !self.chunks.is_empty() {
            let bytes = (self.rows + self.tombstones) * row_logical_bytes + self.variable_bytes;
            runs.push(Run { applied, bytes, chunks: self.chunks.len() as u32 });
        }
        runs
    }

    fn check(&self) -> Result<(), DecodeError> {
        let have_all = self.runs.is_empty() || Run::chunks_of(&self.runs) == self.chunks.len();
        if !have_all || self.runs.len() > RUNS_MAX || !self.runs.is_sorted_by_key(|run| run.applied) {
            let right = format!("up to {RUNS_MAX}, oldest first, covering all of its chunks");
            return Err(DecodeError::invalid("the run count of a feature group", self.runs.len(), right));
        }
        let rows = self.chunks.iter().map(|chunk| u64::from(chunk.rows)).sum::<u64>();
        let fits = |keys: u64| keys == rows || (keys < rows && self.runs.len() > 1);
        if !self.rows.checked_add(self.tombstones).is_some_and(fits) {
            return Err(DecodeError::invalid(
                "the row count of a feature group's chunks",
                rows,
                "the row count of the feature group",
            ));
        }
        if self.timed > self.rows {
            return Err(DecodeError::invalid(
                "the number of rows with per-value timestamps",
                self.timed,
                format!("up to {} rows", self.rows),
            ));
        }
        if self.depth > DEPTH_MAX {
            return Err(DecodeError::invalid(
                "the range depth of a feature group",
                self.depth,
                format!("up to {DEPTH_MAX}"),
            ));
        }
        let ascends =
            self.run_chunks().into_iter().all(|run| self.chunks[run].is_sorted_by_key(|chunk| chunk.first_hash));
        if !ascends || self.chunks.iter().any(|chunk| chunk.rows == 0) {
            return Err(DecodeError::invalid(
                "the chunk list of a feature group",
                "empty or not ascending",
                "non-empty chunks in ascending order",
            ));
        }
        Ok(())
    }
}

/// How many bits of the hash tell the ranges of a group apart whose rows come to so many logical bytes: a function of the state
/// alone, so that equal states have equal chunks.
pub(crate) fn depth_of(logical_bytes: u64) -> u32 {
    (logical_bytes / CHUNK_BYTES_TARGET as u64).max(1).next_power_of_two().ilog2().min(DEPTH_MAX)
}

/// An earlier snapshot of the same partition, whose chunks another one may keep.
#[derive(Debug, Clone)]
pub struct SnapshotBase {
    pub(crate) seed: u64,
    pub(crate) applied: LogIndex,
    pub(crate) table: Table,
    /// The place of the first chunk of rows.
    pub(crate) rows_at: u32,
}

impl SnapshotBase {
    /// Reads it from the first and the last chunk of the snapshot; `None` if it is of a format that has no table, or damaged.
    pub fn read(first: &[u8], last: &[u8]) -> Option<Self> {
        let (head, tail) = (open(first, 0).ok()?, open(last, 0).ok()?);
        if (head.kind, tail.kind) != (ChunkKind::Header, ChunkKind::Trailer) || head.version < 2 || tail.version < 2 {
            return None;
        }
        let (header, table) = (Header::get(head.payload).ok()?, Table::get(tail.payload, tail.version).ok()?);
        let rows_at = 1 + table.groups.len() as u32;
        Some(Self { seed: header.seed, applied: header.applied, table, rows_at })
    }

    /// How many deltas each group has over its base, by ascending number; `None` if its format knows no deltas.
    pub fn deltas(&self) -> Option<Vec<usize>> {
        let deltas = self.table.groups.iter().map(|group| group.runs.len().saturating_sub(1));
        (self.table.layout == Layout::Runs).then(|| deltas.collect())
    }

    /// The place of a group's definition.
    pub(crate) fn definition(&self, id: FeatureGroupId) -> Option<u32> {
        self.table.groups.binary_search_by_key(&id, |group| group.id).ok().map(|at| 1 + at as u32)
    }

    /// The group's table, and the place of its first chunk.
    pub(crate) fn group(&self, id: FeatureGroupId) -> Option<(&GroupTable, u32)> {
        let mut at = self.rows_at;
        for group in &self.table.groups {
            if group.id == id {
                return Some((group, at));
            }
            at += group.chunks.len() as u32;
        }
        None
    }
}
