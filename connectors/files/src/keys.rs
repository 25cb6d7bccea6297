//! The keys of a read or a delete, by the rules that a load has for a key column.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{Date32Type, TimestampMicrosecondType};
use arrow_array::{Array, Float64Array};
use stoa_protocol::key::{KeyType, KeyValue};

use crate::convert::{RowErrors, Source, convert_key};
use crate::csv::{Delimiter, Field};
use crate::value_format::{FileEvidence, FormatInference, Hints, Problem, Target, ValueFormat};

/// A key that does not have its column's type.
#[derive(Debug, Clone, PartialEq)]
pub enum KeyLiteral {
    /// Any format that a CSV file may have.
    Text(String),
    /// A Unix time, or a date such as 20240302.
    Time(f64),
}

/// Parses the values of a key column. As in a load, the date order, the decimal separator and the time unit are
/// inferred from all values together. An invalid or ambiguous value yields the reason.
pub fn read_key_column(ty: KeyType, literals: &[KeyLiteral]) -> impl Iterator<Item = Result<KeyValue, String>> {
    let mut inference = FormatInference::new(Target::Key(ty), None);
    for (line, literal) in (1..).zip(literals) {
        match literal {
            KeyLiteral::Text(text) => inference.observe(&Field::quoted(text), line),
            KeyLiteral::Time(number) => inference.units_mut().observe_float(*number, line),
        }
    }
    // As for the strings of a Parquet file.
    let hints = Hints { delimiter: Delimiter::Tab, ..Hints::default() };
    let value_format =
        inference.finish(FileEvidence::of([&inference].into_iter()), &hints).map_err(|problem| match problem {
            Problem::Unit(_) => "the time unit of the column is ambiguous; use a form such as 2026-12-24",
            Problem::Other(_) if Target::Key(ty).is_time() => {
                "the date order of the column is ambiguous; use 2026-12-24"
            }
            Problem::Other(_) => "the decimal separator of the column is ambiguous; use digits only",
        });
    literals.iter().map(move |literal| match (literal, value_format.as_ref().map_err(|why| *why)?) {
        (KeyLiteral::Text(text), value_format) => value_format.key(&Field::quoted(text)),
        (KeyLiteral::Time(number), value_format) => time(ty, *number, value_format),
    })
}

fn time(ty: KeyType, number: f64, value_format: &ValueFormat) -> Result<KeyValue, String> {
    let source =
        Source { unit: Some(value_format.unit()), ..Source::plain(Arc::new(Float64Array::from(vec![number]))) };
    let mut errors = RowErrors::new(1);
    match (ty, convert_key(&source, ty, &mut errors).ok().filter(|key| key.is_valid(0))) {
        (KeyType::Date, Some(key)) => Ok(KeyValue::Date(key.as_primitive::<Date32Type>().value(0))),
        (KeyType::Timestamp, Some(key)) => {
            Ok(KeyValue::Timestamp(key.as_primitive::<TimestampMicrosecondType>().value(0)))
        }
        _ => Err(errors.of(0).map_or_else(|| format!("{number} is not a key of type {ty}"), str::to_owned)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(ty: KeyType, texts: &[&str]) -> Vec<String> {
        let literals: Vec<KeyLiteral> = texts.iter().map(|text| KeyLiteral::Text((*text).to_owned())).collect();
        read_key_column(ty, &literals).map(|key| key.map_or_else(|why| why, |key| key.to_string())).collect()
    }

    #[test]
    fn the_whole_column_determines_the_format() {
        assert_eq!(read(KeyType::Date, &["03/04/2026", "03/14/2026"]), ["2026-03-04", "2026-03-14"]);
        assert_eq!(read(KeyType::Date, &["03/04/2026", "14/03/2026"]), ["2026-04-03", "2026-03-14"]);
        assert!(read(KeyType::Date, &["03/04/2026"])[0].contains("date order of the column is ambiguous"));
        assert!(read(KeyType::Timestamp, &["864000"])[0].contains("time unit of the column is ambiguous"));
        assert_eq!(read(KeyType::Int64, &["1.000", "1.234.567", "x"])[..2], ["1000", "1234567"]);
        assert_eq!(read(KeyType::Int64, &["7", "x"])[1], "\"x\" is not a key of type Int64");
    }

    #[test]
    fn a_float_is_rounded_to_the_nearest_microsecond() {
        let read = |ty, number| read_key_column(ty, &[KeyLiteral::Time(number)]).next().unwrap();
        assert_eq!(read(KeyType::Timestamp, 1_709_337_600.123_456_7), Ok(KeyValue::Timestamp(1_709_337_600_123_457)));
        assert_eq!(read(KeyType::Date, 20_240_302.0), Ok(KeyValue::Date(19_784)));
        assert!(read(KeyType::Date, 1_709_337_600.5).unwrap_err().contains("not midnight"));
    }
}
