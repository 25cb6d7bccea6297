//! Applies a row of a group with aggregates. Its fields and the key's new state are published as one version.

use stoa_planted::planted;
use stoa_protocol::RowOp;
use stoa_protocol::aggregate::{EventBatch, Origin, State};
use stoa_protocol::message::RowOutcome;

use super::{Coming, GroupWriter, Retired};
use crate::group::Group;
use crate::space::Space;

impl GroupWriter {
    /// An event is `Older` if it was counted before, or if it is older than an erasure of its key.
    #[inline(never)]
    pub(super) fn apply_event(
        &mut self,
        space: &mut Space,
        group: &Group,
        coming: &Coming<'_>,
        (row, hash): (usize, u64),
        (events, state): &mut (EventBatch<'_>, State<'_>),
    ) -> RowOutcome {
        let (batch, plan, arena) = (coming.batch, &group.plan, space.arena.shared());
        let (key, place) = (batch.key(row), plan.state());
        let found = self.index.find(hash, |row| group.is_key(row, key, arena)).filter(|found| {
            group.load(found.row, &mut self.old);
            self.old.tombstone(plan).is_none()
        });
        if batch.op(row) == RowOp::Delete {
            // Only erasures delete. Tiles cannot give up single events, so all go, even if one is newer.
            state.clear();
        } else {
            let stored = found.and_then(|_| self.old.reference(plan, place)).unwrap_or_default();
            state.load(stored.len(), |to| arena.copy(stored, to));
            if let Some(origin) = events.origin(row) {
                let origin = if planted!(OneMarkForAllStreams) { Origin { stream: 0, ..origin } } else { origin };
                if !state.advance(origin, batch.event_time(row)) && !planted!(CountRepeatedEvents) {
                    return RowOutcome::Older;
                }
            }
            state.add(events, row, coming.time_us);
        }
        self.next_state = Some(self.put_value(space, place.dictionary, state.bytes()));
        let mut outcome = self.apply_row(space, group, coming, (row, hash));
        if matches!(outcome, RowOutcome::Older) && found.is_some() {
            // A late event changes no field, but it counts.
            self.new.copy_from(&self.old);
            self.replace(space, key, hash, found, Retired::new());
            outcome = RowOutcome::Applied;
        }
        if let Some(unused) = self.next_state.take() {
            self.retire_value(space, place.dictionary, unused);
        }
        outcome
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
