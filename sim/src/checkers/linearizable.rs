//! Linearizable reads are checked per key against the complete history.
//!
//! A key is a register that keeps the greatest event that it was given, and no two events are equal. Its history is
//! therefore linearizable if every linearizable read returns:
//!
//! 1. at least every write that was acknowledged before the read was sent,
//! 2. at least what every linearizable read returned that completed before this one was sent, and
//! 3. nothing that was sent after the read completed. The [`invented_value`](super::invented_value) checker ensures
//!    this, because such a write is not in the history yet.
//!
//! Keys are independent and linearizability is a local property, so no check across keys is needed.

use stoa_protocol::read::ReadLevel;

use super::lost_row::missing;
use crate::model::history::{History, SeenRead};

/// Checks a read if it is linearizable.
pub fn check(history: &History, seen: &SeenRead) -> Option<String> {
    let ReadLevel::Linearizable { by } = seen.level else { return None };
    if let Some(winner) = history.winner(seen.key, seen.sent, |_| true)
        && let Some(message) = missing(history, seen, winner)
    {
        return Some(format!("by {by:?}, {message}"));
    }
    let shown = history.write(history.newest_read_before(seen.key, seen.sent)?.1)?;
    let message = missing(history, seen, shown)?;
    Some(format!("by {by:?}, an earlier strong read has shown it: {message}"))
}

#[cfg(test)]
mod tests {
    use stoa_protocol::read::ConfirmBy;

    use super::*;
    use crate::model::history::{ConflictRule, RequiredWrites, SeenRow, WriteEffect};
    use crate::model::rows::{Features, Operation, full_row};

    const FULL_ROW: Operation = Operation::Update(Features::ALL);

    /// A linearizable read of key 1, sent at moment `sent`, that returns the given write or no row.
    fn strong(history: &History, sent: u64, number: Option<u64>) -> SeenRead {
        let row = number
            .and_then(|number| history.write(number))
            .map(|write| SeenRow { event_time: write.event.0, values: full_row(write.number()) });
        let level = ReadLevel::Linearizable { by: ConfirmBy::ReadIndex };
        SeenRead { client: 1, key: 1, sent, required: RequiredWrites::Any, level, age: None, stale: false, row }
    }

    #[test]
    fn a_read_sees_writes_that_were_acknowledged_before_it() {
        let mut history = History::new(ConflictRule::Newest);
        let old = history.send(0, 1, 10, FULL_ROW);
        history.acknowledge(old, WriteEffect::Applied);
        let new = history.send(0, 1, 20, FULL_ROW);
        let sent = history.tick();
        for number in [old, new] {
            assert_eq!(check(&history, &strong(&history, sent, Some(number))), None, "the new one may be seen, or not");
        }
        assert!(check(&history, &strong(&history, sent, None)).is_some(), "the old one is not there");
        history.acknowledge(new, WriteEffect::Applied);
        assert_eq!(check(&history, &strong(&history, sent, Some(old))), None, "it was sent before the acknowledgement");
        let later = history.tick();
        assert!(check(&history, &strong(&history, later, Some(old))).is_some());
        let local = SeenRead { level: ReadLevel::default(), ..strong(&history, later, Some(old)) };
        assert_eq!(check(&history, &local), None, "no other level promises it");
    }

    #[test]
    fn a_read_sees_what_an_earlier_linearizable_read_saw() {
        let mut history = History::new(ConflictRule::Newest);
        let [first, second] = [10, 20].map(|time| history.send(0, 1, time, FULL_ROW));
        let beside = history.tick();
        let seen = strong(&history, beside, Some(second));
        assert_eq!(check(&history, &seen), None, "nobody has acknowledged it, and it may be seen");
        history.note_linearizable(&seen);
        let after = history.tick();
        assert!(check(&history, &strong(&history, after, Some(first))).is_some());
        assert!(check(&history, &strong(&history, after, None)).is_some());
        assert_eq!(check(&history, &strong(&history, beside, Some(first))), None, "it began before the other ended");
    }

    #[test]
    fn a_missing_row_that_only_a_delete_explains_is_that_delete_from_then_on() {
        let mut history = History::new(ConflictRule::Newest);
        let row = history.send(0, 1, 10, FULL_ROW);
        history.acknowledge(row, WriteEffect::Applied);
        let [early, late] = [20, 30].map(|time| history.send(0, 1, time, Operation::Delete));
        let between = history.send(0, 1, 25, FULL_ROW);
        let sent = history.tick();
        let none = strong(&history, sent, None);
        assert_eq!(check(&history, &none), None);
        history.note_linearizable(&none);
        let after = history.tick();
        assert!(check(&history, &strong(&history, after, Some(row))).is_some(), "one of the deletes stands");
        assert_eq!(check(&history, &strong(&history, after, Some(between))), None, "the early one may");
        history.fail(early);
        let none = strong(&history, after, None);
        history.note_linearizable(&none);
        let last = history.tick();
        assert!(
            check(&history, &strong(&history, last, Some(between))).is_some(),
            "now it must be the late one, {late}"
        );
    }
}
