//! Values without a column, such as the fields of a Kafka record. Each is read as a column of one row.

use stoa_protocol::{FeatureType, Unit, Value};

use super::date_time::DateTime;
use super::{
    DeclaredUnit, FileEvidence, FormatInference, Hints, Problem, Target, TimesOf, UnitInference, UnitProblem,
    ValueFormat,
};
use crate::csv::{Field, shown};

/// Why a single value was not read.
#[derive(Debug, Clone, PartialEq)]
pub enum SingleError {
    /// It is a time whose unit is ambiguous, or differs from the defined one.
    Unit(UnitProblem),
    /// Any other reason.
    Invalid(String),
}

/// Reads a text as a value of type `ty`. `times` and `unit` apply to dates and timestamps.
///
/// # Errors
/// If it is invalid, or ambiguous without the rest of a column.
pub fn single_value(ty: FeatureType, times: TimesOf, unit: Option<Unit>, text: &str) -> Result<Value, SingleError> {
    let (wanted, field) = (Target::Feature(ty), Field::quoted(text));
    if !wanted.needs_inference() || (wanted.is_time() && DateTime::iso(text).is_some()) {
        return ValueFormat::plain(wanted).value(&field).map_err(SingleError::Invalid);
    }
    let mut inference = FormatInference::new(wanted, unit.map(DeclaredUnit::ByDefinition));
    inference.units = UnitInference::new(times);
    inference.observe(&field, 1);
    let example = if wanted.is_time() { "2026-12-24" } else { "1234.5" };
    match inference.finish(FileEvidence::of([&inference].into_iter()), &Hints::default()) {
        Ok(value_format) => value_format.value(&field).map_err(SingleError::Invalid),
        Err(Problem::Unit(problem)) => Err(SingleError::Unit(problem)),
        Err(Problem::Other(_)) => {
            Err(SingleError::Invalid(format!("{} is ambiguous; write it in the form {example}", shown(text))))
        }
    }
}

/// Reads an integer as microseconds since 1970, in the defined `unit` or else by its magnitude.
///
/// # Errors
/// As [`single_value`].
pub fn single_time(times: TimesOf, unit: Option<Unit>, number: i64) -> Result<i64, SingleError> {
    let mut inference = UnitInference::new(times);
    inference.observe(number, 1);
    let unit =
        unit.map_or_else(|| inference.finish(), |unit| inference.finish_defined(unit)).map_err(SingleError::Unit)?;
    super::us_of(unit, number)
        .ok_or_else(|| SingleError::Invalid(format!("{number} is not a valid timestamp in unit {unit}")))
}

/// A number such as `-1.5e3` times 10 to the `scale`. `None` unless that is exactly an integer of 128 bits.
pub fn exact_number(text: &str, scale: u8) -> Option<i128> {
    super::numbers::scaled(text, i32::from(scale)).and_then(|(number, is_exact)| is_exact.then_some(number))
}
