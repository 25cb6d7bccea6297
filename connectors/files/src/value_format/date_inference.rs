//! Infers the order of day, month and year in a date column.
//!
//! 31/12/2026 must have the day first, so all dates in its column do. If every date is valid in both orders, the column
//! is ambiguous, and nothing is guessed. A two-digit year can also come first, as in 24/03/02. That is considered
//! possible if the first number has no more distinct values than the last, or if the last is always the first or last
//! day of a month.

use super::date_time::{DateOrder, Triple};
use super::{Example, keep_first};
use crate::csv::shown;

/// Collects evidence from the dates whose text does not determine their order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct DateInference {
    /// For each of [`ORDERS`], the first date that is invalid in it.
    counterexamples: [Option<Example>; 3],
    /// The first date whose value differs between day-first and month-first.
    ambiguous: Option<Example>,
    first: Option<Example>,
    /// Whether any date has a separator other than dots, which allows month-first.
    undotted: bool,
    /// Bitmaps of the values that occur as the first number, and as the last number modulo 100.
    begins: u128,
    ends: u128,
}

/// A bitmap of the days on which a month can start or end.
const EDGES: u128 = 1 << 1 | 1 << 28 | 1 << 29 | 1 << 30 | 1 << 31;

const ORDERS: [DateOrder; 3] = [DateOrder::DayFirst, DateOrder::MonthFirst, DateOrder::YearFirst];

impl DateInference {
    /// Observes a date. One that is invalid in every order is ignored here, and later makes its row invalid.
    pub fn observe(&mut self, date: Triple, text: &str, line: u64) {
        if !ORDERS.into_iter().any(|order| date.is_possible(order)) {
            return;
        }
        let example = |slot: &mut Option<Example>| {
            slot.get_or_insert_with(|| Example::new(text, line));
        };
        example(&mut self.first);
        for (order, counterexamples) in ORDERS.into_iter().zip(&mut self.counterexamples) {
            if !date.is_possible(order) {
                example(counterexamples);
            }
        }
        if !date.dotted {
            self.undotted = true;
            if date.first.value != date.second.value {
                example(&mut self.ambiguous);
            }
        }
        self.begins |= 1 << date.first.value.min(127);
        self.ends |= 1 << (date.third.value % 100);
    }

    /// Whether any date was observed.
    pub fn has_dates(&self) -> bool {
        self.first.is_some()
    }

    /// Adds the evidence from a later part of the column.
    pub fn merge(&mut self, later: &Self) {
        self.counterexamples.iter_mut().zip(&later.counterexamples).for_each(|(mine, other)| keep_first(mine, other));
        keep_first(&mut self.ambiguous, &later.ambiguous);
        keep_first(&mut self.first, &later.first);
        self.undotted |= later.undotted;
        self.begins |= later.begins;
        self.ends |= later.ends;
    }

    /// Returns the column's date order, or a message if it is ambiguous or inconsistent.
    pub fn finish(&self) -> Result<DateOrder, String> {
        let Some(first) = &self.first else { return Ok(DateOrder::DayFirst) };
        let [day, month, year] = &self.counterexamples;
        let are_edges = self.ends & !EDGES == 0;
        let may_have_year_first = year.is_none() && (are_edges || self.begins.count_ones() <= self.ends.count_ones());
        let ambiguity = |example: &Example, what: &str, options: &str| {
            Err(format!("line {}: {} could be {what}; specify --dates {options}", example.line, shown(&example.text)))
        };
        match (day, month) {
            // Dotted dates are day-first, unless the last number varies more than the first.
            (None, _) if !self.undotted => {
                match may_have_year_first && self.begins.count_ones() < self.ends.count_ones() {
                    true => ambiguity(first, "a date in either of two years", "day-first or year-first"),
                    false => Ok(DateOrder::DayFirst),
                }
            }
            (None, None) => match &self.ambiguous {
                Some(ambiguous) => ambiguity(ambiguous, &ambiguous.interpretations(), "day-first or month-first"),
                None => Ok(DateOrder::DayFirst),
            },
            (None, Some(_)) if may_have_year_first => {
                ambiguity(first, "a date in either of two years", "day-first or year-first")
            }
            (Some(_), None) if may_have_year_first => {
                ambiguity(first, "a date in either of two years", "month-first or year-first")
            }
            (None, Some(_)) => Ok(DateOrder::DayFirst),
            (Some(_), None) => Ok(DateOrder::MonthFirst),
            (Some(_), Some(_)) if year.is_none() => Ok(DateOrder::YearFirst),
            (Some(day), Some(month)) => Err(format!(
                "{} in line {} has the month first, but {} in line {} has the day first; specify --dates month-first \
                 or day-first, and fix the other values",
                shown(&day.text),
                day.line,
                shown(&month.text),
                month.line
            )),
        }
    }
}

impl Example {
    /// Describes the day-first and month-first interpretations of a date.
    fn interpretations(&self) -> String {
        const MONTHS: [&str; 12] = [
            "January",
            "February",
            "March",
            "April",
            "May",
            "June",
            "July",
            "August",
            "September",
            "October",
            "November",
            "December",
        ];
        let mut numbers =
            self.text.split(|letter: char| !letter.is_ascii_digit()).filter_map(|number| number.parse::<usize>().ok());
        let month = |number: usize| MONTHS.get(number.wrapping_sub(1)).copied().unwrap_or("another month");
        match (numbers.next(), numbers.next()) {
            (Some(first), Some(second)) => format!("{first} {} or {second} {}", month(second), month(first)),
            _ => "either of two dates".to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::date_time::{DateTime, Day};
    use super::*;

    fn order(dates: &str) -> Result<DateOrder, String> {
        let mut inference = DateInference::default();
        for (date, line) in dates.split(' ').zip(2..) {
            match DateTime::parse(date).unwrap().day {
                Day::Ambiguous(triple) => inference.observe(triple, date, line),
                Day::Known(_) => {}
            }
        }
        inference.finish()
    }

    #[test]
    fn one_date_that_can_be_read_one_way_settles_the_column() {
        for (dates, wanted) in [
            ("03/04/2026 13/04/2026", DateOrder::DayFirst),
            ("03/04/2026 04/13/2026", DateOrder::MonthFirst),
            ("3/4/26 4/13/26 5/1/25", DateOrder::MonthFirst),
            ("13/05/24 02/11/24 31/12/23", DateOrder::DayFirst),
            ("99/12/31", DateOrder::YearFirst),
            ("03/03/2026", DateOrder::DayFirst),
            ("02.03.24", DateOrder::DayFirst),
            ("02.03.2024 2024-03-02", DateOrder::DayFirst),
        ] {
            assert_eq!(order(dates), Ok(wanted), "{dates}");
        }
    }

    #[test]
    fn ambiguous_dates_are_reported_with_both_interpretations() {
        assert_eq!(
            order("03/03/2026 03/04/2026"),
            Err("line 3: \"03/04/2026\" could be 3 April or 4 March; specify --dates day-first or month-first".into())
        );
        for dates in [
            "24/03/02 24/03/03",
            "24-03-13",
            "13/05/24",
            "24.03.02 24.03.03",
            "23/01/01 23/02/01 24/03/01",
            "22/12/31 23/12/31 24/12/31",
        ] {
            assert!(order(dates).unwrap_err().contains("year-first"), "{dates}: {:?}", order(dates));
        }
        let message = order("13/04/2026 04/13/2026").unwrap_err();
        assert!(
            message.starts_with(
                "\"04/13/2026\" in line 3 has the month first, but \"13/04/2026\" in line 2 has the day first"
            ),
            "{message}"
        );
        assert_eq!(order("31/31/2026 04/13/2026"), Ok(DateOrder::MonthFirst), "what is no date is a bad row, no more");
    }
}
