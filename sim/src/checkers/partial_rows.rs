//! A partial write leaves the other features unchanged, and is not lost if it arrives late. Each feature has the value
//! of its own newest event, regardless of arrival order, and the row has the newest event time of all.

use crate::model::history::{History, SeenRead, Write};
use crate::model::rows::FEATURES;

/// Checks that every value is possible, given all writes that the replica must have applied.
pub fn check(history: &History, seen: &SeenRead) -> Option<String> {
    let row = seen.row.as_ref()?;
    let newest = history.newest_write(seen.key, row)?;
    let shown = history.visible_writes(seen.key, row);
    let reached = |write: &Write| history.is_applied_for(seen, &shown, write);
    for (feature, value) in row.values.iter().enumerate() {
        let possible_values = history.possible_values(seen.key, feature, newest.event, reached);
        if !possible_values.contains(value) {
            let name = FEATURES[feature];
            return Some(format!(
                "key {}: {name} of {row:?} should be one of {possible_values:?}, at {newest:?}",
                seen.key
            ));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use stoa_protocol::Value;
    use stoa_protocol::read::ReadLevel;

    use super::*;
    use crate::checkers::{invented_value, newest_wins, torn_row};
    use crate::model::history::{ConflictRule, RequiredWrites, SeenRow, WriteEffect};
    use crate::model::rows::{Features, Operation, value_of};

    const NUMBER: Operation = Operation::Update(Features::of_bits(0b1));
    const TEXT: Operation = Operation::Update(Features::of_bits(0b10));
    const FULL_ROW: Operation = Operation::Update(Features::ALL);

    /// A read of key 1 whose `number` and `text` come from the given writes, and whose other features come from `rest`.
    fn row(event_time: i64, number: Option<u64>, text: Option<u64>, rest: Option<u64>) -> SeenRead {
        let value = |write: Option<u64>, feature| write.map_or(Value::Null, |write| value_of(write, feature));
        let mut values = vec![value(number, 0), value(text, 1)];
        values.extend((2..FEATURES.len()).map(|feature| value(rest, feature)));
        let row = Some(SeenRow { event_time, values });
        let (required, level) = (RequiredWrites::Any, ReadLevel::default());
        SeenRead { client: 1, key: 1, sent: 1, required, level, age: None, stale: false, row }
    }

    /// A history with a full row at time 10, `number` at 20 and `text` at 30.
    fn three() -> (History, [u64; 3]) {
        let mut history = History::new(ConflictRule::Newest);
        let writes = [(10, FULL_ROW), (20, NUMBER), (30, TEXT)];
        let numbers = writes.map(|(time, operation)| history.send(0, 1, time, operation));
        (history, numbers)
    }

    fn log_by_row(history: &History, number: u64) {
        history.by_row.note(&[history.write(number).unwrap().event]);
    }

    #[test]
    fn a_feature_has_the_value_of_its_newest_applied_event() {
        let (mut history, [full, number, text]) = three();
        let all = row(30, Some(number), Some(text), Some(full));
        let without = row(30, Some(full), Some(text), Some(full));
        assert_eq!(
            [check(&history, &all), check(&history, &without)],
            [None, None],
            "nobody knows yet which came first"
        );
        history.acknowledge(number, WriteEffect::Applied);
        assert_eq!([check(&history, &all), check(&history, &without)], [None, None], "the replica may be behind");
        let audit = |seen: &SeenRead, sent| SeenRead { required: RequiredWrites::All, sent, ..seen.clone() };
        assert_eq!(check(&history, &audit(&all, 99)), None);
        assert!(check(&history, &audit(&without, 99)).is_some(), "late or not, it is not lost");
        let later = history.send(0, 1, 40, Operation::Update(Features::of_bits(0b100)));
        let shows_later = |number| {
            let mut seen = row(40, Some(number), Some(text), Some(full));
            let values = &mut seen.row.as_mut().unwrap().values;
            values[2] = value_of(later, 2);
            check(&history, &seen)
        };
        assert_eq!(shows_later(number), None);
        assert!(shows_later(full).is_some(), "it was there before the one that is shown was sent");
    }

    #[test]
    fn an_event_that_was_called_older_is_not_shown_and_something_newer_is() {
        let (mut history, [full, number, text]) = three();
        history.acknowledge(number, WriteEffect::Older);
        let shows_it = row(30, Some(number), Some(text), Some(full));
        assert!(newest_wins::check_read(&history, &shows_it).is_some(), "it changed nothing");
        assert!(newest_wins::check_response(&history, number, true).is_some(), "nothing newer gives a number");
        let audit = SeenRead {
            required: RequiredWrites::All,
            sent: history.tick(),
            ..row(30, Some(full), Some(text), Some(full))
        };
        assert!(check(&history, &audit).is_some(), "nor is there one");
        log_by_row(&history, full);
        assert!(
            newest_wins::check_response(&history, number, true).is_some(),
            "the rule of an older event is no reason"
        );
        assert!(check(&history, &audit).is_some());
        log_by_row(&history, text);
        assert_eq!(
            newest_wins::check_response(&history, number, true),
            None,
            "where a row has one time, the text is newer"
        );
        assert_eq!(check(&history, &audit), None);
    }

    #[test]
    fn absent_features_are_not_taken_away() {
        let (mut history, [full, number, text]) = three();
        [full, number, text].into_iter().for_each(|write| history.acknowledge(write, WriteEffect::Applied));
        let strong = |history: &mut History, seen: SeenRead| SeenRead {
            required: RequiredWrites::All,
            sent: history.tick(),
            ..seen
        };
        for (number, rest) in [(None, None), (Some(number), None), (None, Some(full))] {
            let seen = strong(&mut history, row(30, number, Some(text), rest));
            assert!(check(&history, &seen).is_some());
        }
        assert_eq!(check(&history, &row(20, Some(number), Some(full), Some(full))), None, "an earlier state");
    }

    #[test]
    fn a_delete_clears_all_features_and_a_later_write_starts_a_new_row() {
        let mut history = History::new(ConflictRule::Newest);
        let full = history.send(0, 1, 10, FULL_ROW);
        let delete = history.send(0, 1, 20, Operation::Delete);
        let text = history.send(0, 1, 30, TEXT);
        [full, delete, text].into_iter().for_each(|write| history.acknowledge(write, WriteEffect::Applied));
        let audit = |seen: SeenRead| SeenRead { required: RequiredWrites::All, sent: 99, ..seen };
        assert_eq!(check(&history, &audit(row(30, None, Some(text), None))), None);
        assert!(check(&history, &audit(row(30, Some(full), Some(text), Some(full)))).is_some());
    }

    #[test]
    fn a_late_event_that_is_logged_by_row_is_dropped_behind_any_newer_one() {
        let (mut history, [full, number, text]) = three();
        history.acknowledge(number, WriteEffect::Unreported);
        let audit = SeenRead {
            required: RequiredWrites::All,
            sent: history.tick(),
            ..row(30, Some(full), Some(text), Some(full))
        };
        assert!(check(&history, &audit).is_some());
        log_by_row(&history, number);
        assert_eq!(check(&history, &audit), None);
    }

    #[test]
    fn a_delete_leaves_values_only_behind_a_newer_update_by_row_in_a_group_that_has_grown() {
        const TIMES: [i64; 3] = [10, 20, 30];
        let is_broken = |by_row: &[i64], grows_at, arrival: [usize; 3]| {
            let mut history = History::new(ConflictRule::Newest);
            let mut numbers = [0; 3];
            for (step, at) in arrival.into_iter().enumerate() {
                if step == grows_at {
                    history.note_added_feature();
                }
                numbers[at] = history.send(0, 1, TIMES[at], [TEXT, Operation::Delete, NUMBER][at]);
                history.acknowledge(numbers[at], WriteEffect::Applied);
                if by_row.contains(&TIMES[at]) {
                    log_by_row(&history, numbers[at]);
                }
            }
            history.note_added_feature();
            let kept = row(30, Some(numbers[2]), Some(numbers[0]), None);
            check(&history, &SeenRead { required: RequiredWrites::All, sent: 99, ..kept }).is_some()
        };
        let (late, in_order) = ([0, 2, 1], [0, 1, 2]);
        assert!(!is_broken(&[10, 30], 2, late));
        assert!(is_broken(&[10], 2, late), "the newer update was by value, in a cluster that was upgraded");
        assert!(is_broken(&[10, 30], 3, late), "there was nothing else to apply it to then");
        assert!(is_broken(&TIMES, 0, in_order), "it came first");
    }

    #[test]
    fn an_update_by_row_that_is_newer_than_the_row_excuses_no_delete() {
        let mut history = History::new(ConflictRule::Newest);
        history.note_added_feature();
        let [text, open, delete, number] = [(10, TEXT), (30, NUMBER), (20, Operation::Delete), (25, NUMBER)]
            .map(|(time, operation)| history.send(0, 1, time, operation));
        log_by_row(&history, open);
        [text, delete, number].into_iter().for_each(|write| history.acknowledge(write, WriteEffect::Applied));
        let audit = |time, number| SeenRead {
            required: RequiredWrites::All,
            sent: 99,
            ..row(time, Some(number), Some(text), None)
        };
        assert_eq!(check(&history, &audit(30, open)), None);
        assert!(check(&history, &audit(25, number)).is_some());
    }

    #[test]
    fn a_write_is_visible_entirely_or_not_at_all() {
        let (history, [full, number, text]) = three();
        assert_eq!(torn_row::check(&history, &row(10, Some(full), Some(full), Some(full))), None);
        assert!(torn_row::check(&history, &row(10, Some(full), None, Some(full))).is_some());
        assert!(torn_row::check(&history, &row(30, Some(number), Some(text), None)).is_none(), "the whole one is open");
        let torn = row(30, None, Some(text), Some(full));
        assert!(torn_row::check(&history, &torn).is_some(), "part of the whole one, without its number");
        let swapped = row(30, Some(text), Some(text), Some(full));
        assert!(invented_value::check(&history, &swapped).is_some(), "it gave no number");
    }
}
