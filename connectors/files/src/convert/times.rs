//! Conversions to dates and timestamps.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::temporal_conversions::timestamp_us_to_datetime;
use arrow_array::types::{
    Date32Type, Date64Type, TimestampMicrosecondType, TimestampMillisecondType, TimestampNanosecondType,
    TimestampSecondType,
};
use arrow_array::{Array, ArrayRef, Date32Array, TimestampMicrosecondArray};
use arrow_schema::{DataType, TimeUnit};

use stoa_protocol::Unit;
use stoa_protocol::calendar::DAY_US;

use super::numbers::Numbers;
use super::row_errors::map;
use super::{IncompatibleType, RowErrors, Source};
use crate::value_format::{UnitInference, us_of};

/// Converts to microseconds since the Unix epoch. Times without a zone are UTC, dates become midnight UTC, and
/// nanoseconds are rounded down. Numbers are accepted only if their unit is known.
pub(super) fn instants(source: &Source, errors: &mut RowErrors) -> Result<ArrayRef, IncompatibleType> {
    Ok(Arc::new(microseconds(source, errors)?))
}

/// Converts to dates. Timestamps must be at midnight UTC.
pub(super) fn dates(source: &Source, errors: &mut RowErrors) -> Result<ArrayRef, IncompatibleType> {
    if *source.array.data_type() == DataType::Date32 {
        return Ok(source.array.clone());
    }
    let days: Date32Array = map(&microseconds(source, errors)?, errors, |us| match us.rem_euclid(DAY_US) {
        0 => i32::try_from(us / DAY_US).map(Some).map_err(|_| "the date is out of range".to_owned()),
        _ => {
            let shown = timestamp_us_to_datetime(us).map_or_else(|| us.to_string(), |time| time.to_string());
            Err(format!("{shown} is not midnight UTC, so it is not a valid Date"))
        }
    });
    Ok(Arc::new(days))
}

fn microseconds(source: &Source, errors: &mut RowErrors) -> Result<TimestampMicrosecondArray, IncompatibleType> {
    let array = &source.array;
    let in_range = |us: Option<i64>| us.map(Some).ok_or_else(|| "the time is out of range".to_owned());
    Ok(match array.data_type() {
        DataType::Timestamp(TimeUnit::Microsecond, _) => {
            // Arrow stores UTC, and the zone affects only display.
            array.as_primitive::<TimestampMicrosecondType>().clone().with_timezone_opt(None::<Arc<str>>)
        }
        DataType::Timestamp(TimeUnit::Second, _) => {
            map(array.as_primitive::<TimestampSecondType>(), errors, |v| in_range(v.checked_mul(1_000_000)))
        }
        DataType::Timestamp(TimeUnit::Millisecond, _) => {
            map(array.as_primitive::<TimestampMillisecondType>(), errors, |v| in_range(v.checked_mul(1_000)))
        }
        DataType::Timestamp(TimeUnit::Nanosecond, _) => {
            map(array.as_primitive::<TimestampNanosecondType>(), errors, |v| Ok(Some(v.div_euclid(1_000))))
        }
        DataType::Date32 => map(array.as_primitive::<Date32Type>(), errors, |v| Ok(Some(i64::from(v) * DAY_US))),
        DataType::Date64 => map(array.as_primitive::<Date64Type>(), errors, |v| in_range(v.checked_mul(1_000))),
        number if number.is_numeric() => numbers(array, source.unit.ok_or(IncompatibleType)?, errors)?,
        _ => return Err(IncompatibleType),
    })
}

/// Converts numbers in `unit` to microseconds.
fn numbers(
    array: &ArrayRef,
    unit: Unit,
    errors: &mut RowErrors,
) -> Result<TimestampMicrosecondArray, IncompatibleType> {
    let integer =
        |v: i64| us_of(unit, v).map(Some).ok_or_else(|| format!("{v} is not a valid timestamp in unit {unit}"));
    Ok(match Numbers::of(array)? {
        Numbers::Integer(array) => map(&array, errors, integer),
        numbers => map(&numbers.doubles(errors), errors, |v| match (unit, exact_integer(v)) {
            _ if v.is_nan() => Ok(None),
            (_, Some(v)) => integer(v),
            (Unit::Seconds, None) => round_to_us(v, 1e6),
            (Unit::Millis, None) => round_to_us(v, 1e3),
            (Unit::Micros, None) => round_to_us(v, 1.0),
            (Unit::Nanos, None) => round_to_us(v, 1e-3),
            (Unit::Date, None) => Err(format!("{v} is not a valid date; expected a number such as 20240302")),
        }),
    })
}

/// Rounds to the nearest microsecond, which is about the precision of a Unix time in seconds as a double.
fn round_to_us(value: f64, per_unit: f64) -> Result<Option<i64>, String> {
    exact_integer((value * per_unit).round()).map(Some).ok_or_else(|| "the time is out of range".to_owned())
}

/// Converts a float to an integer, if that is exact.
fn exact_integer(value: f64) -> Option<i64> {
    // Both limits are powers of two, and exact.
    let fits = value.fract() == 0.0 && (-(2_f64.powi(63))..2_f64.powi(63)).contains(&value);
    fits.then_some(value as i64)
}

/// Feeds a numeric time column to unit inference. `line` is the number of its first row.
pub(crate) fn observe_numbers(array: &ArrayRef, line: u64, inference: &mut UnitInference) {
    let mut errors = RowErrors::new(array.len());
    match Numbers::of(array) {
        Ok(Numbers::Integer(numbers)) => {
            (line..)
                .zip(numbers.iter())
                .for_each(|(line, number)| number.iter().for_each(|number| inference.observe(*number, line)));
        }
        Ok(numbers) => {
            let floats = numbers.doubles(&mut errors);
            (line..)
                .zip(floats.iter())
                .for_each(|(line, number)| number.iter().for_each(|number| inference.observe_float(*number, line)));
        }
        Err(IncompatibleType) => {}
    }
}
