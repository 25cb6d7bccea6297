//! Produces one feature group's row chunks for a snapshot: decides which chunks of the base to reuse, and encodes the
//! others.

use std::collections::VecDeque;

use stoa_protocol::LogIndex;

use super::merge::Merge;
use super::rows::SortedRows;
use super::source::SnapshotPart;
use crate::format::chunk::Layout;
use crate::format::chunk_writer::ChunkWriter;
use crate::format::error::RestoreError;
use crate::format::trailer::{ChunkEntry, GroupTable, Run, SnapshotBase};
use crate::table::context::Space;
use crate::table::dirty_ranges::range;
use crate::table::dirty_rows::Changed;
use crate::table::writer::{GroupWriter, row_logical_bytes};

/// The rows and bytes between two pauses: about a millisecond of work.
const PIECE_ROWS: usize = 4_096;
const PIECE_BYTES: usize = 1 << 20;

/// The remaining work for one feature group.
pub(super) struct GroupParts {
    steps: VecDeque<Step>,
    rows: SortedRows,
    chunk: ChunkWriter,
    /// Lists the chunks produced so far.
    table: GroupTable,
    /// The log index that the new run covers, if the layout has runs.
    run_to: Option<LogIndex>,
    row_logical_bytes: u64,
}

#[derive(Clone, Copy)]
enum Step {
    /// Reuse the chunk at this position of the base.
    Keep(u32, ChunkEntry),
    /// Skip the rows below this hash.
    SkipTo(u64),
    /// Write the rows up to and including this hash.
    WriteTo(u64),
}

impl GroupParts {
    /// Plans a snapshot by hash ranges, reusing the ranges that have not changed since `base`.
    pub fn in_ranges(writer: &GroupWriter, space: &Space, base: Option<&SnapshotBase>) -> Self {
        let depth = writer.table().depth;
        let rows = SortedRows::all(writer, space);
        let mut parts = Self::new(writer, rows, Layout::Ranges, writer.logical_bytes() >> depth);
        let base = base.filter(|base| base.table.layout == Layout::Ranges);
        let before = base.and_then(|base| base.group(parts.table.id)).filter(|(table, _)| table.depth == depth);
        let mut chunks = before.iter().flat_map(|(table, first)| (*first..).zip(&table.chunks)).peekable();
        let applied = before.and(base).map(|base| base.applied);
        for at in 0..1 << depth {
            let is_kept = Some(writer.changes.last(depth, at)) <= applied;
            while let Some((place, chunk)) = chunks.next_if(|(_, chunk)| range(chunk.first_hash, depth) == at) {
                parts.steps.extend(is_kept.then_some(Step::Keep(place, *chunk)));
            }
            if !is_kept {
                let first_hash = (at as u64).unbounded_shl(64 - depth);
                parts.steps.extend([Step::SkipTo(first_hash), Step::WriteTo(first_hash | u64::MAX >> depth)]);
            }
        }
        parts
    }

    /// Plans a snapshot that reuses older runs of `base`, and adds one run with the changes from there up to `applied`.
    pub fn in_runs(writer: &GroupWriter, space: &Space, base: Option<&SnapshotBase>, applied: LogIndex) -> Self {
        let before = base.and_then(|base| base.group(writer.group.definition.id));
        let runs = before
            .zip(base)
            .map(|((table, _), base)| table.runs_to(base.applied, row_logical_bytes(&writer.group.definition)));
        let mut runs = runs.unwrap_or_default();
        writer.eras.keep_apart(runs.iter().map(|run| run.applied).chain([applied]).collect());
        let (bytes, rows) = match choose_delta(writer, space.seed, &mut runs) {
            Some(changed) => {
                (writer.logical_bytes_of(changed.row_count()), SortedRows::changed(writer, space, changed))
            }
            None => (writer.logical_bytes(), SortedRows::all(writer, space)),
        };
        let mut parts = Self::new(writer, rows, Layout::Runs, bytes);
        let chunks = before.iter().flat_map(|(table, first)| (*first..).zip(&table.chunks));
        parts.steps.extend(chunks.take(Run::chunks_of(&runs)).map(|(place, chunk)| Step::Keep(place, *chunk)));
        parts.steps.push_back(Step::WriteTo(u64::MAX));
        (parts.table.runs, parts.run_to) = (runs, Some(applied));
        parts
    }

    fn new(writer: &GroupWriter, rows: SortedRows, layout: Layout, logical_bytes: u64) -> Self {
        let (table, row_logical_bytes) = (writer.table(), row_logical_bytes(&writer.group.definition));
        let chunk = ChunkWriter::new(table.id, layout, logical_bytes);
        Self { steps: VecDeque::new(), rows, chunk, table, run_to: None, row_logical_bytes }
    }

    /// Whether it reads index segments. A delta does not.
    pub fn reads_index(&self) -> bool {
        self.table.runs.is_empty()
    }

    pub fn next_part(&mut self) -> Result<Option<SnapshotPart>, RestoreError> {
        while let Some(step) = self.steps.pop_front() {
            match step {
                Step::Keep(place, chunk) => {
                    self.table.chunks.push(chunk);
                    return Ok(Some(SnapshotPart::Kept(place)));
                }
                Step::SkipTo(first_hash) => self.rows.skip_to(first_hash)?,
                Step::WriteTo(last_hash) => {
                    if let Some(part) = self.write_to(last_hash)? {
                        self.steps.push_front(step);
                        return Ok(Some(part));
                    }
                }
            }
        }
        Ok(None)
    }

    /// Returns the summary for the trailer. Call it after the last part.
    pub fn finish(mut self) -> GroupTable {
        let new = &self.table.chunks[Run::chunks_of(&self.table.runs)..];
        if let Some(applied) = self.run_to.filter(|_| !new.is_empty()) {
            let rows: u64 = new.iter().map(|chunk| u64::from(chunk.rows)).sum();
            let bytes = rows * self.row_logical_bytes + self.chunk.variable_bytes;
            self.table.runs.push(Run { applied, bytes, chunks: new.len() as u32 });
        }
        self.table
    }

    /// Returns the next chunk or a pause, or `None` if no rows remain up to `last_hash`.
    fn write_to(&mut self, last_hash: u64) -> Result<Option<SnapshotPart>, RestoreError> {
        let (mut work, bytes_max) = (0, self.chunk.row_bytes() + PIECE_BYTES);
        while !self.chunk.is_full() {
            if self.run_to.is_some() && (work >= PIECE_ROWS || self.chunk.row_bytes() >= bytes_max) {
                return Ok(Some(SnapshotPart::Pause));
            }
            let Some(more) = self.rows.step(last_hash, &mut self.chunk)? else { break };
            work += more;
        }
        let Some((chunk, entry)) = self.chunk.close() else { return Ok(None) };
        self.table.chunks.push(entry);
        Ok(Some(SnapshotPart::Chunk(chunk)))
    }
}

/// Truncates `runs` to those that are reused, and returns the changes since the last of them. Returns `None` if a new
/// base is needed.
fn choose_delta(writer: &GroupWriter, seed: u64, runs: &mut Vec<Run>) -> Option<Changed> {
    let (newest, known_after) = (runs.last()?.applied, writer.eras.known_after());
    if newest < known_after {
        runs.clear();
        return None;
    }
    let changed = writer.eras.changed_after(newest);
    let (live_bytes, changed_bytes) = (writer.logical_bytes(), writer.logical_bytes_of(changed.row_count()));
    if changed_bytes > 0 || !changed.removed.is_empty() {
        let merge = Merge { live_bytes, changed_bytes, known_after, is_cold: writer.thaw.is_some(), seed };
        runs.truncate(merge.runs_kept(runs));
    }
    let since = runs.last()?.applied;
    Some(if since == newest { changed } else { writer.eras.changed_after(since) })
}
