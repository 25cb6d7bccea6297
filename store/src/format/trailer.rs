//! The trailer of a snapshot, which lists each feature group's totals and row chunks.

use std::ops::Range;

use stoa_protocol::codec::{get_list, put_list};
use stoa_protocol::{DecodeError, FeatureGroupId, LogIndex, Reader, Wire};

use super::chunk::{CHUNK_BYTES_TARGET, ChunkFormat, ChunkKind, ChunkLayout, has_times, open};
use super::header::Header;
use crate::layout::digest::GroupDigest;

/// The longest hash prefix of a range. It allows 512 KiB chunks for half a terabyte of rows.
const DEPTH_MAX: u32 = 20;

/// The maximum number of runs per feature group. A lookup of a key that is not yet loaded into memory may search each
/// of them. With 32, about 500 deltas of equal size can be written before any of them is merged a second time.
pub(crate) const RUNS_MAX: usize = 32;

/// The value of [`GroupSummary::known_features`] that stands for all features of the feature group.
pub(crate) const ALL_FEATURES: u16 = u16::MAX;

/// The trailer's entry for one row chunk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ChunkEntry {
    /// The hash of its first row.
    pub first_hash: u64,
    /// The number of rows.
    pub rows: u32,
    /// The checksum in its frame.
    pub crc: u32,
}
stoa_protocol::wire_struct!(ChunkEntry { first_hash, rows, crc });

/// A sorted run: chunks with unique keys in hash order. It is either a feature group's base or a delta over the earlier
/// runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Run {
    /// Together with the earlier runs, it holds the rows as of this log index.
    pub applied: LogIndex,
    /// The logical size of its rows.
    pub bytes: u64,
    /// The number of chunks.
    pub chunks: u32,
}
stoa_protocol::wire_struct!(Run { applied, bytes, chunks });

impl Run {
    /// The total number of chunks in these runs.
    pub fn chunks_of(runs: &[Self]) -> usize {
        runs.iter().map(|run| run.chunks as usize).sum()
    }
}

/// The trailer's entry for one feature group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct GroupSummary {
    pub id: FeatureGroupId,
    /// The digest of its rows.
    pub digest: GroupDigest,
    /// The number of rows, without tombstones.
    pub rows: u64,
    pub tombstones: u64,
    /// The total length of keys and variable-width values, which counts toward the logical size.
    pub variable_bytes: u64,
    /// The number of rows with per-value event times.
    pub timed_rows: u64,
    /// The number of features that rows without per-value event times were written with. Later features were never
    /// written in those rows.
    pub known_features: u16,
    /// Keys are divided into ranges by this many leading bits of their hash. In [`ChunkLayout::Ranges`], a chunk has
    /// rows of only one range.
    pub depth: u32,
    /// Its chunks, run by run.
    pub chunks: Vec<ChunkEntry>,
    /// Its runs, oldest first. If the list is empty, all chunks form one run.
    pub runs: Vec<Run>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Trailer {
    pub layout: ChunkLayout,
    /// The digest of sessions, definitions and time.
    pub state: u128,
    /// Sorted by feature group ID.
    pub groups: Vec<GroupSummary>,
}

impl Trailer {
    /// Encodes the trailer, and returns the chunk format that it needs.
    pub fn put(&self, out: &mut Vec<u8>) -> ChunkFormat {
        self.state.put(out);
        put_list(&self.groups, out);
        if self.layout == ChunkLayout::Ranges
            && self.groups.iter().all(|group| group.timed_rows == 0 && group.known_features == ALL_FEATURES)
        {
            return ChunkFormat::NoTimes;
        }
        for group in &self.groups {
            group.timed_rows.put(out);
            group.known_features.put(out);
        }
        if self.layout == ChunkLayout::Ranges {
            return ChunkFormat::Times;
        }
        self.groups.iter().for_each(|group| put_list(&group.runs, out));
        ChunkFormat::Runs
    }

    /// Decodes a trailer of this format version.
    pub fn get(payload: &[u8], version: u16) -> Result<Self, DecodeError> {
        let mut input = Reader::new(payload);
        let state = u128::get(&mut input)?;
        let mut groups: Vec<GroupSummary> = get_list(&mut input, "groups")?;
        if has_times(version) {
            for group in &mut groups {
                (group.timed_rows, group.known_features) = (u64::get(&mut input)?, u16::get(&mut input)?);
            }
        }
        let layout = ChunkLayout::of(version);
        if layout == ChunkLayout::Runs {
            for group in &mut groups {
                group.runs = get_list(&mut input, "runs")?;
            }
        }
        input.finish()?;
        groups.iter().try_for_each(GroupSummary::check)?;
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

impl Wire for GroupSummary {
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
        let (timed_rows, known_features, runs) = (0, ALL_FEATURES, Vec::new());
        Ok(Self { id, digest, rows, tombstones, variable_bytes, timed_rows, known_features, depth, chunks, runs })
    }
}

impl GroupSummary {
    /// The range of chunks in each run, oldest first.
    pub fn run_chunks(&self) -> Vec<Range<usize>> {
        let start = |run: usize| Run::chunks_of(&self.runs[..run]);
        let end = |run: usize| if run + 1 < self.runs.len() { start(run + 1) } else { self.chunks.len() };
        (0..self.runs.len().max(1)).map(|run| start(run)..end(run)).collect()
    }

    /// The runs of this feature group in a snapshot at `applied`, for either layout. The last run extends to `applied`,
    /// because nothing changed in between.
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
        let covers_all_chunks = self.runs.is_empty() || Run::chunks_of(&self.runs) == self.chunks.len();
        if !covers_all_chunks || self.runs.len() > RUNS_MAX || !self.runs.is_sorted_by_key(|run| run.applied) {
            let expected = format!("up to {RUNS_MAX}, oldest first, covering all of its chunks");
            return Err(DecodeError::invalid("the run count of a feature group", self.runs.len(), expected));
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
        if self.timed_rows > self.rows {
            return Err(DecodeError::invalid(
                "the number of rows with per-value timestamps",
                self.timed_rows,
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

/// The length of the hash prefix that divides a feature group of this logical size into ranges. It depends only on the
/// state, so that equal states give equal chunks.
pub(crate) fn depth_of(logical_bytes: u64) -> u32 {
    (logical_bytes / CHUNK_BYTES_TARGET as u64).max(1).next_power_of_two().ilog2().min(DEPTH_MAX)
}

/// An earlier snapshot of the same partition, whose chunks a new one can reuse.
#[derive(Debug, Clone)]
pub struct SnapshotBase {
    pub(crate) seed: u64,
    pub(crate) applied: LogIndex,
    pub(crate) trailer: Trailer,
    /// The position of the first row chunk.
    pub(crate) rows_at: u32,
}

impl SnapshotBase {
    /// Reads the first and last chunk of a snapshot. Returns `None` if they are corrupt or in format 1.
    pub fn read(first: &[u8], last: &[u8]) -> Option<Self> {
        let (head, tail) = (open(first, 0).ok()?, open(last, 0).ok()?);
        if (head.kind, tail.kind) != (ChunkKind::Header, ChunkKind::Trailer) || head.version < 2 || tail.version < 2 {
            return None;
        }
        let (header, trailer) = (Header::get(head.payload).ok()?, Trailer::get(tail.payload, tail.version).ok()?);
        let rows_at = 1 + trailer.groups.len() as u32;
        Some(Self { seed: header.seed, applied: header.applied, trailer, rows_at })
    }

    /// The number of deltas of each feature group, in ID order, or `None` if the format has no deltas.
    pub fn deltas(&self) -> Option<Vec<usize>> {
        let deltas = self.trailer.groups.iter().map(|group| group.runs.len().saturating_sub(1));
        (self.trailer.layout == ChunkLayout::Runs).then(|| deltas.collect())
    }

    /// The position of a feature group's definition chunk.
    pub(crate) fn definition(&self, id: FeatureGroupId) -> Option<u32> {
        self.trailer.groups.binary_search_by_key(&id, |group| group.id).ok().map(|at| 1 + at as u32)
    }

    /// Returns a feature group's summary and the position of its first row chunk.
    pub(crate) fn group(&self, id: FeatureGroupId) -> Option<(&GroupSummary, u32)> {
        let mut at = self.rows_at;
        for group in &self.trailer.groups {
            if group.id == id {
                return Some((group, at));
            }
            at += group.chunks.len() as u32;
        }
        None
    }
}
