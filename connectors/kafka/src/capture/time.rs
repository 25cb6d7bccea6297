//! The event time that puts a change between the other changes of its key.

use stoa_protocol::stored_rows::Event;
use stoa_records::Action;

use super::{Pending, Version};

/// An event time that is further before its commit does not tell when the row changed.
const COMMIT_DELAY_US_MAX: i64 = 5_000_000;

/// The versions of a key around a change, in the order of the topic.
#[derive(Debug, Clone, Copy, Default)]
pub struct Neighbors {
    pub before: Option<Version>,
    /// The change's own stored version, if it is being read again.
    pub same: Option<Version>,
    pub after: Option<Version>,
}

/// Sets what to write, given the stored events of its features. Returns the time that later changes must follow.
///
/// A new change's time depends only on the change and its predecessor, so overlapping workers agree on it.
pub fn place(change: &mut Pending, neighbors: Neighbors, stored: &[Option<Event>]) -> i64 {
    let (sequence, commit_us) = (change.sequence(), change.event.commit_us);
    let is_delete = change.action == Action::Delete;
    let updates_stored_row = neighbors.after.is_none()
        && neighbors.before.zip(change.event.previous_us).is_some_and(|(before, us)| before.may_be_row_at(us));
    // Among the table rows that share an entity key, the newest event time wins.
    let is_ordered =
        |other: &Version| !change.event.may_share_key || other.is_delete || is_delete || updates_stored_row;
    let first_us = neighbors
        .before
        .filter(is_ordered)
        .map_or(i64::MIN, |Version { event: (us, other), .. }| us + i64::from(other > sequence));
    // With another filter, a change must beat its own earlier write.
    let same_us = neighbors
        .same
        .map_or(i64::MIN, |same| same.event.0 + i64::from(same.is_delete != is_delete && neighbors.after.is_none()));
    let mut time = change.row.event_time.max(same_us);
    if time < first_us {
        // Using only the predecessor's time would show the change to training before it happened.
        time = first_us.max(commit_us);
    }
    let Some(after) = neighbors.after.filter(is_ordered) else {
        change.row.event_time = time;
        return time;
    };
    let last_us = after.event.0 - i64::from(after.event.1 < sequence);
    time = time.min(last_us);
    // History may have this change with a raised time, which is no longer known.
    let is_repeated = after.position().0 == change.position.0 && neighbors.same.is_none();
    let is_backdated = !change.event.is_snapshot && time < commit_us - COMMIT_DELAY_US_MAX;
    change.row.event_time = match (is_repeated && is_backdated, change.action) {
        (false, _) => time,
        // Its successor hides it.
        (true, Action::Delete) => last_us,
        // Values must not get the successor's time, which may be after an erasure.
        (true, _) => {
            drop_superseded(change, stored, after.event);
            if change.action == Action::Upsert {
                time = commit_us.min(last_us);
            }
            time
        }
    };
    time
}

fn drop_superseded(change: &mut Pending, stored: &[Option<Event>], successor: Event) {
    let row = &mut change.row;
    let cells = row.features.drain(..).zip(row.values.drain(..)).enumerate();
    (row.features, row.values) =
        cells.filter(|(at, _)| stored.get(*at).copied().flatten() < Some(successor)).map(|(_, cell)| cell).unzip();
    if row.features.is_empty() {
        change.action = Action::Skip("later changes have written all its features");
    }
}
