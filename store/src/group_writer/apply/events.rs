//! Applies a batch to a group with aggregates. A key's newest fields and its new state are published as one version.
//!
//! No slot of the arena is reused within a batch, so a version for each event would hold as many copies of the state.

use stoa_planted::planted;
use stoa_protocol::aggregate::{EventBatch, Layout, Origin, State};
use stoa_protocol::generation::COPY_SCHEMA;
use stoa_protocol::message::RowOutcome;
use stoa_protocol::{LogIndex, RowOp};

use super::{Coming, GroupWriter, Retired};
use crate::group::Group;
use crate::space::Space;

impl GroupWriter {
    /// Returns the rows that were counted before, or that are older than an erasure of their key.
    #[inline(never)]
    pub(super) fn apply_events(
        &mut self,
        space: &mut Space,
        (group, layout): (&Group, &Layout),
        coming: &Coming<'_>,
        hashes: &[u64],
        index: LogIndex,
    ) -> Vec<u32> {
        let batch = coming.batch;
        let mut rows = Vec::from_iter(0..batch.rows());
        let by_key = |&a: &usize, &b: &usize| hashes[a].cmp(&hashes[b]).then_with(|| batch.key(a).cmp(batch.key(b)));
        // The sort is stable, so the events of each key keep their order.
        rows.sort_by(by_key);
        let is_event = |row: &usize| batch.op(*row) == RowOp::Upsert;
        let mut runs = Vec::from_iter(rows.chunk_by(|a, b| by_key(a, b).is_eq() && is_event(a) && is_event(b)));
        // Hashes differ between replicas, and inserting in their order would crowd a growing index.
        runs.sort_unstable_by_key(|run| run[0]);
        let hashes = Vec::from_iter(runs.iter().map(|run| hashes[run[0]]));
        let (mut events, mut older) = ((EventBatch::new(layout, batch), State::new(layout)), Vec::new());
        for (at, (run, &hash)) in runs.into_iter().zip(&hashes).enumerate() {
            self.prefetch_ahead(&hashes, at);
            let before = older.len();
            self.apply_run(space, group, coming, (run, hash), &mut events, &mut older);
            if older.len() - before < run.len() {
                self.changes.note(hash, index);
            }
        }
        older.sort_unstable();
        older
    }

    /// Applies consecutive events of one key, or one delete. Adds the rows that it skips to `older`.
    fn apply_run(
        &mut self,
        space: &mut Space,
        group: &Group,
        coming: &Coming<'_>,
        (run, hash): (&[usize], u64),
        (events, state): &mut (EventBatch<'_>, State<'_>),
        older: &mut Vec<u32>,
    ) {
        let (batch, plan, arena) = (coming.batch, &group.plan, space.arena.shared());
        let (key, place) = (batch.key(run[0]), plan.state());
        let found = self.index.find(hash, |row| group.is_key(row, key, arena));
        let tombstone = found.and_then(|found| {
            group.load(found.row, &mut self.old);
            self.old.tombstone(plan)
        });
        let erased_before = tombstone
            .filter(|stamp_us| !group.definition.forgets_delete(*stamp_us, coming.time_us))
            .map(|_| (self.old.event_time(), self.old.sequence()));
        let found = found.filter(|_| tombstone.is_none());
        let stored = found.and_then(|_| self.old.reference(plan, place)).unwrap_or_default();
        state.load(stored.len(), |to| arena.copy(stored, to));
        if found.is_none()
            && tombstone.is_none()
            && batch.schema_version() == COPY_SCHEMA
            && group.definition.is_filling()
        {
            state.await_restore(group.definition.id);
        }

        let mut newest = None;
        for &row in run {
            let event = (batch.event_time(row), batch.sequence(row));
            if Some(event) < erased_before {
                older.push(row as u32);
                continue;
            }
            if batch.op(row) == RowOp::Delete {
                // Only erasures delete. Tiles cannot give up single events, so all go, even if one is newer.
                state.clear();
            } else {
                if let Some(origin) = events.origin(row) {
                    let origin = if planted!(OneMarkForAllStreams) { Origin { stream: 0, ..origin } } else { origin };
                    if !state.advance(origin, event.0) && !planted!(CountRepeatedEvents) {
                        older.push(row as u32);
                        continue;
                    }
                }
                state.add(events, row, coming.time_us);
            }
            newest = newest.max(Some((event, row)));
        }

        // All events of a batch supply the same fields, so the newest one supersedes the others.
        let Some((_, row)) = newest else { return };
        self.next_state = Some(self.put_value(space, place.dictionary, state.bytes()));
        if matches!(self.apply_row(space, group, coming, (row, hash)), RowOutcome::Older) && found.is_some() {
            // A late event changes no field, but it counts.
            self.new.copy_from(&self.old);
            self.replace(space, key, hash, found, Retired::new());
        }
        if let Some(unused) = self.next_state.take() {
            self.retire_value(space, place.dictionary, unused);
        }
    }

    /// Moves the next state into the new version, unless that is a tombstone.
    #[inline(never)]
    pub(super) fn set_next_state(&mut self, retired: &mut Retired) {
        let (plan, place) = (&self.group.plan, self.group.plan.state());
        if let Some(state) = self.next_state.take_if(|_| self.new.tombstone(plan).is_none()) {
            retired.extend(self.new.reference(plan, place).map(|inherited| (place.dictionary, inherited)));
            self.new.set_value(plan, plan.features.len() - 1, Some(&state.0.to_le_bytes()));
        }
    }
}
