//! The state of a writer session in one partition: the next sequence number, and whether another batch may have it.
//!
//! A partition responds to a number that it has already applied with "repeated", and applies nothing. If two batches
//! shared a number, one would be acknowledged but lost. Three rules prevent that:
//!
//! 1. Only one batch at a time has the next number. A write holds the lock on this state until it ends.
//! 2. A batch with an unknown outcome keeps its number through failures and cancelled calls. It does so until a
//!    response says that it was applied, or until it is rejected permanently and a quorum confirms that it was not
//!    applied.
//! 3. Even then a copy of it may still be in transit, as may a batch from the session's previous writer. The number is
//!    then *contested*: the next batch uses it, and moves on to the following number if the partition reports that
//!    another batch has it (`SessionConflict`).
//!
//! Partitions also compare the contents of batches with the same number. They respond with "repeated" only to identical
//! rows, so a bug here causes an error and not a false acknowledgment.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use stoa_env::{Bounds, Gauge};
use stoa_protocol::limits::SET_PARTITIONS_MAX;
use stoa_protocol::{PartitionId, RowBatch};

use crate::cluster::routes::Routes;

#[derive(Debug)]
pub(crate) struct SessionState {
    /// The last number known to be applied.
    last: u64,
    /// The batch that has the next number, while its outcome is unknown.
    unresolved: Option<RowBatch>,
    /// Whether a batch that this writer does not wait for may have the next number.
    contested: bool,
}

impl SessionState {
    /// Starts from the last number that a quorum reports. A previous writer's batch may still be in transit, so the
    /// next number is contested.
    pub fn new(last: u64) -> Self {
        Self { last, unresolved: None, contested: true }
    }

    /// Starts from the first number, and treats another writer's batch as an error.
    pub fn unused() -> Self {
        Self { last: 0, unresolved: None, contested: false }
    }

    /// The number of the next batch.
    pub fn next(&self) -> u64 {
        self.last + 1
    }

    /// The batch whose outcome must be resolved before any other is sent.
    pub fn unresolved(&self) -> Option<RowBatch> {
        self.unresolved.clone()
    }

    /// Records that a batch gets the next number. Call it before sending, because the call can be cancelled at any
    /// time.
    pub fn on_send(&mut self, batch: &RowBatch) {
        self.unresolved = Some(batch.clone());
    }

    /// Records that the batch was applied with the next number, by this attempt or an earlier one.
    pub fn on_applied(&mut self) {
        *self = Self { last: self.last + 1, unresolved: None, contested: false };
    }

    /// Records that the next number has been used. Returns false if another batch may have used it.
    #[must_use]
    pub fn on_used(&mut self) -> bool {
        let by_another = self.contested;
        self.on_applied();
        !by_another
    }

    /// Records that another batch has the next number. Returns false if the number was not contested, which means that
    /// two writers use the session.
    #[must_use]
    pub fn on_conflict(&mut self) -> bool {
        if self.contested {
            *self = Self { last: self.last + 1, unresolved: None, contested: false };
            return true;
        }
        false
    }

    /// Records that the batch was not applied, and that no attempt has an unknown outcome.
    pub fn on_not_applied(&mut self) {
        self.unresolved = None;
    }

    /// Records that the batch was rejected permanently, and that a quorum then reported it as not applied. A copy may
    /// still be in transit.
    pub fn on_given_up(&mut self) {
        self.unresolved = None;
        self.contested = true;
    }
}

/// The state is fetched when it is first needed. A write holds the lock until it ends.
pub(crate) type LockedState = Arc<tokio::sync::Mutex<Option<SessionState>>>;

/// The session's state in each partition that it has written to. Its size is bounded by the group's partition set.
#[derive(Debug)]
pub(crate) struct SessionStates {
    states: Mutex<BTreeMap<PartitionId, LockedState>>,
    gauge: Gauge,
}

impl SessionStates {
    pub fn new(bounds: &Bounds) -> Self {
        let gauge = bounds.gauge("client: places of a writer's session", SET_PARTITIONS_MAX as u64);
        Self { states: Mutex::default(), gauge }
    }

    pub fn of(&self, partition: PartitionId) -> LockedState {
        let mut states = self.states.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        let state = states.entry(partition).or_default().clone();
        self.gauge.observe_len(states.len());
        state
    }

    /// The states in partitions that were split or merged.
    pub fn in_retired(&self, routes: &Routes) -> Vec<(PartitionId, LockedState)> {
        let states = self.states.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        states.iter().filter(|(id, _)| routes.is_retired(**id)).map(|(id, state)| (*id, state.clone())).collect()
    }

    pub fn forget(&self, partition: PartitionId) {
        self.states.lock().unwrap_or_else(|poisoned| poisoned.into_inner()).remove(&partition);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_contested_number_can_belong_to_another_batch() {
        let mut state = SessionState::new(4);
        assert_eq!(state.next(), 5);
        assert!(!state.on_used(), "a predecessor's batch may have it");
        assert_eq!(state.next(), 6);
        assert!(state.on_used(), "nobody else had this one");
        assert!(!state.on_conflict(), "an uncontested number that is taken means a second writer");
        state.on_given_up();
        assert!(state.on_conflict() && !state.on_conflict());
        state.on_applied();
        state.on_applied();
        assert_eq!(state.next(), 10);
    }
}
