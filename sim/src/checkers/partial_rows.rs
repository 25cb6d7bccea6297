//! A partial write leaves the other features unchanged, and is not lost if it arrives late. Each feature has the value
//! of its own newest event, regardless of arrival order, and the row has the newest event time of all.

use crate::model::history::{History, Seen, Write};
use crate::model::rows::FEATURES;

/// Checks that every value is possible, given all writes that the replica must have applied.
pub fn judge(history: &History, seen: &Seen) -> Option<String> {
    let row = seen.row.as_ref()?;
    let top = history.top(seen.key, row)?;
    let shown = history.shown_in(seen.key, row);
    let reached = |write: &Write| history.is_reached(seen, &shown, write);
    for (feature, value) in row.values.iter().enumerate() {
        let may_stand = history.may_stand(seen.key, feature, top.event, reached);
        if !may_stand.contains(value) {
            let name = FEATURES[feature];
            return Some(format!("key {}: {name} of {row:?} should be one of {may_stand:?}, at {top:?}", seen.key));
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
    use crate::model::history::{Demand, Rule, SeenRow, Took};
    use crate::model::rows::{Features, What, value_of};

    const NUMBER: What = What::Update(Features::of_bits(0b1));
    const TEXT: What = What::Update(Features::of_bits(0b10));
    const WHOLE: What = What::Update(Features::ALL);

    /// A read of key 1 whose `number` and `text` come from the given writes, and whose other features come from `rest`.
    fn row(event_time: i64, number: Option<u64>, text: Option<u64>, rest: Option<u64>) -> Seen {
        let value = |write: Option<u64>, feature| write.map_or(Value::Null, |write| value_of(write, feature));
        let mut values = vec![value(number, 0), value(text, 1)];
        values.extend((2..FEATURES.len()).map(|feature| value(rest, feature)));
        let row = Some(SeenRow { event_time, values });
        let (demand, level) = (Demand::Any, ReadLevel::default());
        Seen { client: 1, key: 1, sent: 1, demand, level, age: None, stale: false, row }
    }

    /// A history with a full row at time 10, `number` at 20 and `text` at 30.
    fn three() -> (History, [u64; 3]) {
        let mut history = History::new(Rule::Newest);
        let writes = [(10, WHOLE), (20, NUMBER), (30, TEXT)];
        let numbers = writes.map(|(time, what)| history.send(0, 1, time, what));
        (history, numbers)
    }

    fn log_by_row(history: &History, number: u64) {
        history.by_row.note(&[history.write(number).unwrap().event]);
    }

    #[test]
    fn a_feature_shows_what_the_newest_event_gave_it_that_was_reached() {
        let (mut history, [whole, number, text]) = three();
        let all = row(30, Some(number), Some(text), Some(whole));
        let without = row(30, Some(whole), Some(text), Some(whole));
        assert_eq!(
            [judge(&history, &all), judge(&history, &without)],
            [None, None],
            "nobody knows yet which came first"
        );
        history.acknowledge(number, Took::Applied);
        assert_eq!([judge(&history, &all), judge(&history, &without)], [None, None], "the replica may be behind");
        let audit = |seen: &Seen, sent| Seen { demand: Demand::All, sent, ..seen.clone() };
        assert_eq!(judge(&history, &audit(&all, 99)), None);
        assert!(judge(&history, &audit(&without, 99)).is_some(), "late or not, it is not lost");
        let later = history.send(0, 1, 40, What::Update(Features::of_bits(0b100)));
        let shows_later = |number| {
            let mut seen = row(40, Some(number), Some(text), Some(whole));
            let values = &mut seen.row.as_mut().unwrap().values;
            values[2] = value_of(later, 2);
            judge(&history, &seen)
        };
        assert_eq!(shows_later(number), None);
        assert!(shows_later(whole).is_some(), "it was there before the one that is shown was sent");
    }

    #[test]
    fn an_event_that_was_called_older_is_not_shown_and_something_newer_is() {
        let (mut history, [whole, number, text]) = three();
        history.acknowledge(number, Took::Older);
        let shows_it = row(30, Some(number), Some(text), Some(whole));
        assert!(newest_wins::judge_read(&history, &shows_it).is_some(), "it changed nothing");
        assert!(newest_wins::judge_answer(&history, number, true).is_some(), "nothing newer gives a number");
        let audit = Seen { demand: Demand::All, sent: history.tick(), ..row(30, Some(whole), Some(text), Some(whole)) };
        assert!(judge(&history, &audit).is_some(), "nor is there one");
        log_by_row(&history, whole);
        assert!(newest_wins::judge_answer(&history, number, true).is_some(), "the rule of an older event is no reason");
        assert!(judge(&history, &audit).is_some());
        log_by_row(&history, text);
        assert_eq!(
            newest_wins::judge_answer(&history, number, true),
            None,
            "where a row has one time, the text is newer"
        );
        assert_eq!(judge(&history, &audit), None);
    }

    #[test]
    fn absent_features_are_not_taken_away() {
        let (mut history, [whole, number, text]) = three();
        [whole, number, text].into_iter().for_each(|write| history.acknowledge(write, Took::Applied));
        let strong = |history: &mut History, seen: Seen| Seen { demand: Demand::All, sent: history.tick(), ..seen };
        for (number, rest) in [(None, None), (Some(number), None), (None, Some(whole))] {
            let seen = strong(&mut history, row(30, number, Some(text), rest));
            assert!(judge(&history, &seen).is_some());
        }
        assert_eq!(judge(&history, &row(20, Some(number), Some(whole), Some(whole))), None, "an earlier state");
    }

    #[test]
    fn a_delete_takes_all_and_what_comes_after_it_begins_anew() {
        let mut history = History::new(Rule::Newest);
        let whole = history.send(0, 1, 10, WHOLE);
        let delete = history.send(0, 1, 20, What::Delete);
        let text = history.send(0, 1, 30, TEXT);
        [whole, delete, text].into_iter().for_each(|write| history.acknowledge(write, Took::Applied));
        let audit = |seen: Seen| Seen { demand: Demand::All, sent: 99, ..seen };
        assert_eq!(judge(&history, &audit(row(30, None, Some(text), None))), None);
        assert!(judge(&history, &audit(row(30, Some(whole), Some(text), Some(whole)))).is_some());
    }

    #[test]
    fn a_late_event_that_is_logged_by_row_is_dropped_behind_any_newer_one() {
        let (mut history, [whole, number, text]) = three();
        history.acknowledge(number, Took::Untold);
        let audit = Seen { demand: Demand::All, sent: history.tick(), ..row(30, Some(whole), Some(text), Some(whole)) };
        assert!(judge(&history, &audit).is_some());
        log_by_row(&history, number);
        assert_eq!(judge(&history, &audit), None);
    }

    #[test]
    fn a_delete_leaves_values_only_behind_a_newer_update_by_row_in_a_group_that_has_grown() {
        const TIMES: [i64; 3] = [10, 20, 30];
        let is_broken = |by_row: &[i64], grows_at, arrival: [usize; 3]| {
            let mut history = History::new(Rule::Newest);
            let mut numbers = [0; 3];
            for (step, at) in arrival.into_iter().enumerate() {
                if step == grows_at {
                    history.note_growth();
                }
                numbers[at] = history.send(0, 1, TIMES[at], [TEXT, What::Delete, NUMBER][at]);
                history.acknowledge(numbers[at], Took::Applied);
                if by_row.contains(&TIMES[at]) {
                    log_by_row(&history, numbers[at]);
                }
            }
            history.note_growth();
            let kept = row(30, Some(numbers[2]), Some(numbers[0]), None);
            judge(&history, &Seen { demand: Demand::All, sent: 99, ..kept }).is_some()
        };
        let (late, in_order) = ([0, 2, 1], [0, 1, 2]);
        assert!(!is_broken(&[10, 30], 2, late));
        assert!(is_broken(&[10], 2, late), "the newer update was by value, in a cluster that was upgraded");
        assert!(is_broken(&[10, 30], 3, late), "there was nothing else to apply it to then");
        assert!(is_broken(&TIMES, 0, in_order), "it came first");
    }

    #[test]
    fn an_update_by_row_that_is_newer_than_the_row_excuses_no_delete() {
        let mut history = History::new(Rule::Newest);
        history.note_growth();
        let [text, open, delete, number] = [(10, TEXT), (30, NUMBER), (20, What::Delete), (25, NUMBER)]
            .map(|(time, what)| history.send(0, 1, time, what));
        log_by_row(&history, open);
        [text, delete, number].into_iter().for_each(|write| history.acknowledge(write, Took::Applied));
        let audit = |time, number| Seen { demand: Demand::All, sent: 99, ..row(time, Some(number), Some(text), None) };
        assert_eq!(judge(&history, &audit(30, open)), None);
        assert!(judge(&history, &audit(25, number)).is_some());
    }

    #[test]
    fn what_a_row_shows_of_a_write_it_shows_whole() {
        let (history, [whole, number, text]) = three();
        assert_eq!(torn_row::judge(&history, &row(10, Some(whole), Some(whole), Some(whole))), None);
        assert!(torn_row::judge(&history, &row(10, Some(whole), None, Some(whole))).is_some());
        assert!(torn_row::judge(&history, &row(30, Some(number), Some(text), None)).is_none(), "the whole one is open");
        let torn = row(30, None, Some(text), Some(whole));
        assert!(torn_row::judge(&history, &torn).is_some(), "part of the whole one, without its number");
        let swapped = row(30, Some(text), Some(text), Some(whole));
        assert!(invented_value::judge(&history, &swapped).is_some(), "it gave no number");
    }
}
