//! Tests for numeric times in CSV and Parquet.

use std::sync::Arc;

use arrow_array::{ArrayRef, Int64Array};
use stoa_protocol::{KeyType, Unit};

use super::tests::{NOW, group, parquet, write};
use super::*;
use crate::TextOptions;

/// 2020-01-01T12:00:00Z.
const NOON_S: i64 = 1_577_880_000;

/// Reads numbers as event times, with a unit from the definition or the options. Returns the results for CSV and for
/// Parquet.
fn event_times(numbers: &[i64], defined: Option<Unit>, specified: Option<Unit>) -> [Result<Vec<i64>, String>; 2] {
    let dir = tempfile::tempdir().unwrap();
    let mut group = group(&[("id", KeyType::Int64)], &[("a", "Int64")], Some("at"));
    group.event_time_unit = defined;
    let lines = numbers.iter().enumerate().map(|(row, number)| format!("{row},5,{number}\n"));
    let csv = write(&dir, "f.csv", format!("id,a,at\n{}", lines.collect::<String>()));
    let ids: ArrayRef = Arc::new(Int64Array::from_iter_values(0..numbers.len() as i64));
    let times: ArrayRef = Arc::new(Int64Array::from(numbers.to_vec()));
    let parquet = write(&dir, "f.parquet", parquet(vec![("id", ids.clone()), ("a", ids), ("at", times)]));
    [csv, parquet].map(|path| {
        let units = specified.map(|unit| ("at".to_owned(), unit)).into_iter().collect();
        let options = LoadOptions { text: TextOptions { units, ..TextOptions::default() }, ..LoadOptions::new(NOW) };
        let source = SourceFile::open(path, &group, options).map_err(|error| error.to_string())?;
        let chunk = source.column_chunks().unwrap().next().unwrap().unwrap();
        assert_eq!(chunk.bad, []);
        Ok(chunk.rows.event_times)
    })
}

#[test]
fn the_unit_of_a_definition_is_that_of_the_numbers() {
    for (unit, per_second) in [(Unit::Seconds, 1), (Unit::Millis, 1_000), (Unit::Nanos, 1_000_000_000)] {
        let read = event_times(&[NOON_S * per_second], Some(unit), None);
        assert_eq!(read, [Ok(vec![NOON_S * 1_000_000]), Ok(vec![NOON_S * 1_000_000])], "{unit}");
    }
    // This is in 1970 in any unit, so the file alone is ambiguous.
    let read = event_times(&[864_000], Some(Unit::Seconds), None);
    assert_eq!(read, [Ok(vec![864_000_000_000]), Ok(vec![864_000_000_000])]);
}

#[test]
fn an_implausible_defined_unit_is_rejected_unless_an_option_confirms_it() {
    let numbers = [NOON_S + 1, NOON_S + 2];
    let refused = event_times(&numbers, Some(Unit::Millis), None);
    for (refused, line) in refused.into_iter().zip([2, 1]) {
        let wanted = format!(
            "column at: the feature group definition specifies unit ms, but 1577880001 in line {line} is \
             2020-01-01T12:00:01Z in seconds, and 1970-01-19T06:18:00Z in milliseconds; specify the correct unit with \
             --unit \"at=s\" or \"at=ms\""
        );
        let message = refused.unwrap_err();
        assert!(message.ends_with(&wanted), "{message}\nshould have\n{wanted}");
    }
    for (specified, per_unit) in [(Unit::Seconds, 1_000_000), (Unit::Millis, 1_000)] {
        let wanted = numbers.map(|number| number * per_unit).to_vec();
        assert_eq!(
            event_times(&numbers, Some(Unit::Millis), Some(specified)),
            [Ok(wanted.clone()), Ok(wanted)],
            "{specified}"
        );
    }
}

#[test]
fn digits_of_the_calendar_are_times_down_to_the_hour_the_minute_or_the_second() {
    let minute = NOON_S + 15 * 60;
    for (digits, wanted) in [
        (2_020_010_112, NOON_S),
        (202_001_011_215, minute),
        (20_200_101_121_507, minute + 7),
        (20_200_101, NOON_S - 43_200),
    ] {
        for defined in [None, Some(Unit::Date)] {
            let wanted = Ok(vec![wanted * 1_000_000; 2]);
            assert_eq!(event_times(&[digits; 2], defined, None), [wanted.clone(), wanted], "{digits}");
        }
    }
}
