//! Applies a batch to a feature group with aggregates. A key's newest fields and its new aggregate state are published
//! as one row version.
//!
//! No arena slot is reused within a batch, so a version for each event would hold a copy of the state for each event.

use stoa_planted::planted;
use stoa_protocol::aggregate::{EventBatch, IdCheck, Layout, Origin, State};
use stoa_protocol::generation::COPY_SCHEMA;
use stoa_protocol::message::RowOutcome;
use stoa_protocol::{LogIndex, RowBatch, RowOp};

use super::{IncomingBatch, Retired};
use crate::index::index_hash;
use crate::layout::row::RowBuffer;
use crate::table::Table;
use crate::table::context::WriteContext;
use crate::table::writer::TableWriter;

impl TableWriter {
    /// The rows of a batch that pass a test against the state of their key, ascending. Keys without a state have none.
    pub fn find_events(
        &self,
        ctx: &WriteContext,
        layout: &Layout,
        batch: &RowBatch,
        test: impl Fn(&State<'_>, &EventBatch<'_>, usize) -> bool,
    ) -> Vec<usize> {
        let (table, plan, arena) = (&self.table, &self.table.plan, ctx.arena.shared());
        let (events, mut state, mut passed) = (EventBatch::new(layout, batch), State::new(layout), Vec::new());
        let (mut rows, mut version) = (Vec::from_iter(0..batch.rows()), RowBuffer::default());
        rows.sort_unstable_by_key(|row| batch.key(*row));
        for run in rows.chunk_by(|a, b| batch.key(*a) == batch.key(*b)) {
            let key = batch.key(run[0]);
            let found = self.index.find(index_hash(ctx.seed, key), |row| table.is_key(row, key, arena));
            let Some(found) = found else { continue };
            table.load(found.row, &mut version);
            if version.tombstone(plan).is_none()
                && let Some(stored) = version.reference(plan, plan.state())
            {
                state.load(stored.len(), |to| arena.copy(stored, to));
                passed.extend(run.iter().copied().filter(|row| test(&state, &events, *row)));
            }
        }
        passed.sort_unstable();
        passed
    }

    /// Returns the rows that were skipped because they were counted before or are older than an erasure, and the number
    /// of unchecked events. Those are counted, but may be duplicates whose IDs their key has forgotten.
    #[inline(never)]
    pub(super) fn apply_events(
        &mut self,
        ctx: &mut WriteContext,
        (table, layout): (&Table, &Layout),
        incoming: &IncomingBatch<'_>,
        hashes: &[u64],
        index: LogIndex,
    ) -> (Vec<u32>, usize) {
        let batch = incoming.batch;
        let mut rows = Vec::from_iter(0..batch.rows());
        let by_key = |&a: &usize, &b: &usize| hashes[a].cmp(&hashes[b]).then_with(|| batch.key(a).cmp(batch.key(b)));
        // The sort is stable, so the events of each key keep their order.
        rows.sort_by(by_key);
        let is_event = |row: &usize| batch.op(*row) == RowOp::Upsert;
        let mut runs = Vec::from_iter(rows.chunk_by(|a, b| by_key(a, b).is_eq() && is_event(a) && is_event(b)));
        // Restore the order of the batch, because inserting keys in hash order would crowd a growing index.
        runs.sort_unstable_by_key(|run| run[0]);
        let hashes = Vec::from_iter(runs.iter().map(|run| hashes[run[0]]));
        let (mut events, mut older) = ((EventBatch::new(layout, batch), State::new(layout)), Vec::new());
        let mut unchecked = 0;
        for (at, (run, &hash)) in runs.into_iter().zip(&hashes).enumerate() {
            self.prefetch_ahead(&hashes, at);
            if self.apply_run(ctx, table, incoming, (run, hash), &mut events, (&mut older, &mut unchecked)) {
                self.dirty_ranges.mark(hash, index);
            }
        }
        older.sort_unstable();
        (older, unchecked)
    }

    /// Applies consecutive events of one key, or one delete. Adds the rows that it skips to `older`.
    /// Returns whether the key may have changed.
    fn apply_run(
        &mut self,
        ctx: &mut WriteContext,
        table: &Table,
        incoming: &IncomingBatch<'_>,
        (run, hash): (&[usize], u64),
        (events, state): &mut (EventBatch<'_>, State<'_>),
        (older, unchecked): (&mut Vec<u32>, &mut usize),
    ) -> bool {
        let (batch, plan, arena) = (incoming.batch, &table.plan, ctx.arena.shared());
        let (key, loc) = (batch.key(run[0]), plan.state());
        let found = self.index.find(hash, |row| table.is_key(row, key, arena));
        let tombstone = found.and_then(|found| {
            table.load(found.row, &mut self.old);
            self.old.tombstone(plan)
        });
        let erased_before = tombstone
            .filter(|stamp_us| !table.definition.forgets_delete(*stamp_us, incoming.time_us))
            .map(|_| (self.old.event_time(), self.old.sequence()));
        let found = found.filter(|_| tombstone.is_none());
        let stored = found.and_then(|_| self.old.reference(plan, loc)).unwrap_or_default();
        state.load(stored.len(), |to| arena.copy(stored, to));
        if found.is_none()
            && tombstone.is_none()
            && batch.schema_version() == COPY_SCHEMA
            && table.definition.is_filling()
        {
            // A write was copied into a staged generation before the key's row was restored there. Mark the new state
            // as lacking the events of that row.
            state.await_restore(table.definition.id);
        }

        let (mut newest, mut has_advanced) = (None, false);
        for &row in run {
            let event = (batch.event_time(row), batch.sequence(row));
            if Some(event) < erased_before {
                older.push(row as u32);
                continue;
            }
            if batch.op(row) == RowOp::Delete {
                // Only erasures delete. Single events cannot be removed from the aggregate state, so all of it is
                // cleared, even events that are newer than the delete.
                state.clear();
            } else {
                if let Some(origin) = events.origin(row) {
                    let origin = if planted!(OneMarkForAllStreams) { Origin { stream: 0, ..origin } } else { origin };
                    if !state.advance(origin, event.0) && !planted!(CountRepeatedEvents) {
                        older.push(row as u32);
                        continue;
                    }
                    has_advanced = true;
                }
                let check = state.check_id(events, row, incoming.time_us);
                if check == IdCheck::Duplicate {
                    older.push(row as u32);
                    continue;
                }
                *unchecked += usize::from(check == IdCheck::Unchecked);
                state.add(events, row, incoming.time_us);
            }
            newest = newest.max(Some((event, row)));
        }

        // The stream offset of a duplicate is stored too, because its record may come again after the key has forgotten
        // the ID.
        if newest.is_none() && !has_advanced {
            return false;
        }
        state.trim_ids(incoming.time_us);
        self.next_state = Some(self.put_value(ctx, loc.dictionary, &state.bytes()));
        // All events of a batch supply the same fields, so the newest one supersedes the others.
        let outcome = newest.map(|(_, row)| self.apply_row(ctx, table, incoming, (row, hash)));
        if matches!(outcome, None | Some(RowOutcome::Older)) && found.is_some() {
            // A late event changes no field, but it is still added to the aggregates.
            self.new.copy_from(&self.old);
            self.replace(ctx, key, hash, found, Retired::new());
        }
        if let Some(unused) = self.next_state.take() {
            self.retire_value(ctx, loc.dictionary, unused);
        }
        true
    }

    /// Moves the next state into the new version, unless that is a tombstone.
    #[inline(never)]
    pub(super) fn set_next_state(&mut self, retired: &mut Retired) {
        let (plan, loc) = (&self.table.plan, self.table.plan.state());
        if let Some(state) = self.next_state.take_if(|_| self.new.tombstone(plan).is_none()) {
            retired.extend(self.new.reference(plan, loc).map(|inherited| (loc.dictionary, inherited)));
            self.new.set_value(plan, plan.features.len() - 1, Some(&state.0.to_le_bytes()));
        }
    }
}
