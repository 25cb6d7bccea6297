//! Formats values as text: 19.99, 2026-12-24, 2026-11-30T17:05:00Z. Input files use the same formats, so the output can
//! be loaded again. The exception is dates outside the years 0 to 9999, which get a sign and more digits.
//!
//! ```
//! # use stoa_protocol::{FeatureType, Value, text};
//! assert_eq!(text::value(FeatureType::Decimal128 { scale: 2 }, &Value::Decimal128(1_999)), "19.99");
//! assert_eq!(text::timestamp(1_796_058_300_000_000), "2026-11-30T17:05:00Z");
//! ```

use std::fmt::{Display, LowerExp, Write};

use crate::values::calendar::{DAY_US, date_of};
use crate::values::types::FeatureType;
use crate::values::value::Value;

/// Formats a feature's value. The type supplies the scale of a Decimal128.
pub fn value(ty: FeatureType, value: &Value) -> String {
    match (ty, value) {
        (FeatureType::Decimal128 { scale }, Value::Decimal128(unscaled)) => decimal(*unscaled, scale),
        _ => untyped_value(value),
    }
}

/// Formats a value without knowing its type, for [`Value`]'s `Display`. A Decimal128 appears as its unscaled integer.
pub(crate) fn untyped_value(value: &Value) -> String {
    match value {
        Value::Null => "null".to_owned(),
        Value::Bool(v) => v.to_string(),
        Value::Int(v) => v.to_string(),
        Value::Float32(v) => float32(*v),
        Value::Float64(v) => float(*v, *v),
        Value::Decimal128(v) => v.to_string(),
        Value::Date(v) => date(*v),
        Value::Timestamp(v) => timestamp(*v),
        Value::String(v) => v.clone(),
        Value::Binary(v) => binary(v),
        Value::Array(items) => list(items.iter().map(item)),
        Value::FixedArray(items) => list(items.iter().map(|v| float32(*v))),
    }
}

/// Formats days since 1970-01-01, as in 2026-12-24.
pub fn date(days: i32) -> String {
    let (year, month, day) = date_of(days);
    let year = match year {
        0..=9_999 => format!("{year:04}"),
        _ => format!("{year:+05}"),
    };
    format!("{year}-{month:02}-{day:02}")
}

/// Formats microseconds since 1970-01-01T00:00:00Z, as in 2026-11-30T17:05:00Z. A fraction of a second appears only if
/// it is not zero.
pub fn timestamp(us: i64) -> String {
    let days = i32::try_from(us.div_euclid(DAY_US)).expect("64 bits of microseconds are 107 million days");
    let (seconds, fraction) = (us.rem_euclid(DAY_US) / 1_000_000, us.rem_euclid(1_000_000));
    let (hour, minute, second) = (seconds / 3_600, seconds / 60 % 60, seconds % 60);
    let mut text = format!("{}T{hour:02}:{minute:02}:{second:02}", date(days));
    if fraction != 0 {
        write!(text, ".{fraction:06}").expect("a String takes everything");
        text.truncate(text.trim_end_matches('0').len());
    }
    text + "Z"
}

/// Formats an unscaled integer with its decimal point, as in 19.99.
pub fn decimal(unscaled: i128, scale: u8) -> String {
    let scale = usize::from(scale);
    let digits = format!("{:0width$}", unscaled.unsigned_abs(), width = scale + 1);
    let sign = if unscaled < 0 { "-" } else { "" };
    match digits.split_at(digits.len() - scale) {
        (whole, "") => format!("{sign}{whole}"),
        (whole, fraction) => format!("{sign}{whole}.{fraction}"),
    }
}

/// Formats bytes as two hexadecimal digits each.
pub fn binary(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The shortest text that parses back to the same Float32.
pub fn float32(v: f32) -> String {
    float(v, f64::from(v))
}

/// The shortest text that parses back to the same number. Very large and very small magnitudes use an exponent.
fn float(v: impl Display + LowerExp, wide: f64) -> String {
    let is_moderate = wide == 0.0 || !wide.is_finite() || (1e-5..1e16).contains(&wide.abs());
    if is_moderate { v.to_string() } else { format!("{v:e}") }
}

fn list(items: impl Iterator<Item = String>) -> String {
    format!("[{}]", items.collect::<Vec<_>>().join(", "))
}

/// Formats an array item. Strings are quoted as in JSON, so that a comma in one is not mistaken for a separator.
fn item(value: &Value) -> String {
    match value {
        Value::String(text) => quoted(text),
        Value::Date(_) | Value::Timestamp(_) => quoted(&untyped_value(value)),
        other => untyped_value(other),
    }
}

fn quoted(text: &str) -> String {
    let mut out = String::with_capacity(text.len() + 2);
    out.push('"');
    for character in text.chars() {
        match character {
            '"' | '\\' => out.extend(['\\', character]),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            control if control < ' ' => {
                write!(out, "\\u{:04x}", u32::from(control)).expect("a String takes everything");
            }
            other => out.push(other),
        }
    }
    out.push('"');
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(ty: &str, value: Value) -> String {
        super::value(FeatureType::parse(ty).unwrap(), &value)
    }

    #[test]
    fn values_are_shown_as_people_write_them() {
        let text = |text: &str| Value::String(text.into());
        for (ty, value, wanted) in [
            ("Decimal128(2)", Value::Decimal128(1_999), "19.99"),
            ("Decimal128(2)", Value::Decimal128(-5), "-0.05"),
            ("Decimal128(0)", Value::Decimal128(7), "7"),
            ("Decimal128(6)", Value::Decimal128(12_345_678_901_234_567_890_123_456), "12345678901234567890.123456"),
            ("Decimal128(38)", Value::Decimal128(i128::MIN), "-1.70141183460469231731687303715884105728"),
            ("Date", Value::Date(20_811), "2026-12-24"),
            ("Timestamp", Value::Timestamp(1_796_058_300_000_000), "2026-11-30T17:05:00Z"),
            ("Float32", Value::Float32(1.111), "1.111"),
            ("Float32", Value::Float32(-0.0), "-0"),
            ("Float32", Value::Float32(f32::MAX), "3.4028235e38"),
            ("Float64", Value::Float64(1e-7), "1e-7"),
            ("Float64", Value::Float64(0.1 + 0.2), "0.30000000000000004"),
            ("Float64", Value::Float64(f64::NAN), "NaN"),
            ("Float64", Value::Float64(f64::NEG_INFINITY), "-inf"),
            ("Binary", Value::Binary(vec![0, 171]), "00ab"),
            ("String", text("a, \"b\""), "a, \"b\""),
            ("Json", text("{\"a\": 1}"), "{\"a\": 1}"),
            ("Array<String>", Value::Array(vec![text("a, \"b\""), text("\u{1}\n\\")]), r#"["a, \"b\"", "\u0001\n\\"]"#),
            ("Array<Date>", Value::Array(vec![Value::Date(0)]), "[\"1970-01-01\"]"),
            ("FixedArray<Float32, 2>", Value::FixedArray(vec![0.1, 2.0]), "[0.1, 2]"),
            ("Int8", Value::Null, "null"),
        ] {
            assert_eq!(shown(ty, value), wanted, "{ty}");
        }
    }

    #[test]
    fn timestamps_omit_a_zero_fraction_and_support_any_year() {
        for (us, wanted) in [
            (0, "1970-01-01T00:00:00Z"),
            (-1, "1969-12-31T23:59:59.999999Z"),
            (1_500_000, "1970-01-01T00:00:01.5Z"),
            (1_709_251_199_000_010, "2024-02-29T23:59:59.00001Z"),
            (i64::MAX, "+294247-01-10T04:00:54.775807Z"),
            (i64::MIN, "-290308-12-21T19:59:05.224192Z"),
        ] {
            assert_eq!(timestamp(us), wanted);
        }
        assert_eq!(
            [-719_528, -719_529, 2_932_896, 2_932_897].map(date),
            ["0000-01-01", "-0001-12-31", "9999-12-31", "+10000-01-01"]
        );
    }
}
