//! Produces one feature group's row chunks for a snapshot: decides which chunks of the previous snapshot (`base`) to
//! reuse, and encodes the others. In format 4, the chunks form sorted runs: one with all rows, followed by deltas.

use std::collections::VecDeque;

use stoa_protocol::LogIndex;

use super::merge::MergePolicy;
use super::rows::SortedRows;
use super::source::SnapshotPart;
use crate::format::chunk::ChunkLayout;
use crate::format::chunk_writer::ChunkWriter;
use crate::format::error::RestoreError;
use crate::format::trailer::{ChunkEntry, GroupSummary, Run, SnapshotBase};
use crate::index::prefix;
use crate::table::context::WriteContext;
use crate::table::dirty_rows::ChangeSet;
use crate::table::writer::{TableWriter, row_logical_bytes};

/// The rows and bytes between two pauses: about a millisecond of work.
const PIECE_ROWS: usize = 4_096;
const PIECE_BYTES: usize = 1 << 20;

/// The remaining work for one feature group.
pub(super) struct GroupParts {
    steps: VecDeque<Step>,
    rows: SortedRows,
    chunk: ChunkWriter,
    /// Lists the chunks produced so far.
    summary: GroupSummary,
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
    pub fn in_ranges(writer: &TableWriter, ctx: &WriteContext, base: Option<&SnapshotBase>) -> Self {
        let depth = writer.summary().depth;
        let rows = SortedRows::all(writer, ctx);
        let mut parts = Self::new(writer, rows, ChunkLayout::Ranges, writer.logical_bytes() >> depth);
        let base = base.filter(|base| base.trailer.layout == ChunkLayout::Ranges);
        let before = base.and_then(|base| base.group(parts.summary.id)).filter(|(summary, _)| summary.depth == depth);
        let mut chunks = before.iter().flat_map(|(summary, first)| (*first..).zip(&summary.chunks)).peekable();
        let applied = before.and(base).map(|base| base.applied);
        for at in 0..1 << depth {
            let is_kept = Some(writer.dirty_ranges.last(depth, at)) <= applied;
            while let Some((position, chunk)) = chunks.next_if(|(_, chunk)| prefix(chunk.first_hash, depth) == at) {
                parts.steps.extend(is_kept.then_some(Step::Keep(position, *chunk)));
            }
            if !is_kept {
                let first_hash = (at as u64).unbounded_shl(64 - depth);
                parts.steps.extend([Step::SkipTo(first_hash), Step::WriteTo(first_hash | u64::MAX >> depth)]);
            }
        }
        parts
    }

    /// Plans a snapshot that reuses older runs of `base`, and adds one run with the changes from there up to `applied`.
    pub fn in_runs(writer: &TableWriter, ctx: &WriteContext, base: Option<&SnapshotBase>, applied: LogIndex) -> Self {
        let before = base.and_then(|base| base.group(writer.table.definition.id));
        let runs = before
            .zip(base)
            .map(|((summary, _), base)| summary.runs_to(base.applied, row_logical_bytes(&writer.table.definition)));
        let mut runs = runs.unwrap_or_default();
        writer.dirty_rows.set_boundaries(runs.iter().map(|run| run.applied).chain([applied]).collect());
        let (bytes, rows) = match choose_delta(writer, ctx.seed, &mut runs) {
            Some(changed) => (writer.logical_bytes_of(changed.row_count()), SortedRows::changed(writer, ctx, changed)),
            None => (writer.logical_bytes(), SortedRows::all(writer, ctx)),
        };
        let mut parts = Self::new(writer, rows, ChunkLayout::Runs, bytes);
        let chunks = before.iter().flat_map(|(summary, first)| (*first..).zip(&summary.chunks));
        parts.steps.extend(chunks.take(Run::chunks_of(&runs)).map(|(position, chunk)| Step::Keep(position, *chunk)));
        parts.steps.push_back(Step::WriteTo(u64::MAX));
        (parts.summary.runs, parts.run_to) = (runs, Some(applied));
        parts
    }

    fn new(writer: &TableWriter, rows: SortedRows, layout: ChunkLayout, logical_bytes: u64) -> Self {
        let (summary, row_logical_bytes) = (writer.summary(), row_logical_bytes(&writer.table.definition));
        let chunk = ChunkWriter::new(summary.id, layout, logical_bytes);
        Self { steps: VecDeque::new(), rows, chunk, summary, run_to: None, row_logical_bytes }
    }

    /// Whether the rows are found through index segments. A delta finds them through the dirty rows instead.
    pub fn reads_index(&self) -> bool {
        self.summary.runs.is_empty()
    }

    pub fn next_part(&mut self) -> Result<Option<SnapshotPart>, RestoreError> {
        while let Some(step) = self.steps.pop_front() {
            match step {
                Step::Keep(position, chunk) => {
                    self.summary.chunks.push(chunk);
                    return Ok(Some(SnapshotPart::Kept(position)));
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
    pub fn finish(mut self) -> GroupSummary {
        let new = &self.summary.chunks[Run::chunks_of(&self.summary.runs)..];
        if let Some(applied) = self.run_to.filter(|_| !new.is_empty()) {
            let rows: u64 = new.iter().map(|chunk| u64::from(chunk.rows)).sum();
            let bytes = rows * self.row_logical_bytes + self.chunk.variable_bytes;
            self.summary.runs.push(Run { applied, bytes, chunks: new.len() as u32 });
        }
        self.summary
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
        self.summary.chunks.push(entry);
        Ok(Some(SnapshotPart::Chunk(chunk)))
    }
}

/// Truncates `runs` to those that are reused, and returns the changes since the last of them. Returns `None` if no run
/// is reused, so that all rows must be written.
fn choose_delta(writer: &TableWriter, seed: u64, runs: &mut Vec<Run>) -> Option<ChangeSet> {
    let (newest, known_after) = (runs.last()?.applied, writer.dirty_rows.known_after());
    if newest < known_after {
        runs.clear();
        return None;
    }
    let changed = writer.dirty_rows.changed_after(newest);
    let (live_bytes, changed_bytes) = (writer.logical_bytes(), writer.logical_bytes_of(changed.row_count()));
    if changed_bytes > 0 || !changed.removed.is_empty() {
        let merge =
            MergePolicy { live_bytes, changed_bytes, known_after, is_hydrating: writer.hydration.is_some(), seed };
        runs.truncate(merge.runs_kept(runs));
    }
    let since = runs.last()?.applied;
    Some(if since == newest { changed } else { writer.dirty_rows.changed_after(since) })
}
