//! The fast path for parsing the most common value formats.
//!
//! Most values are machine-formatted: digits, a decimal point, or a date such as 2026-12-31. These forms mean the same
//! in almost every column. Anything else falls back to the column's [`ValueFormat`]. Property tests check that the two
//! agree.

use stoa_protocol::calendar::{DAY_US, day_of};
use stoa_protocol::limits::VALUE_BYTES_MAX;
use stoa_protocol::{FeatureType, Value};

use super::field::Field;
use crate::builder::ColumnBuilder;
use crate::value_format::{NULL_MARK, ValueFormat, is_null};

/// Any number with this many digits fits in 64 bits.
const DIGITS_MAX: usize = 18;
/// Powers of ten that are exact as doubles.
const POWERS: [f64; DIGITS_MAX + 1] =
    [1e0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1e10, 1e11, 1e12, 1e13, 1e14, 1e15, 1e16, 1e17, 1e18];

/// The fast parser for one feature column.
#[derive(Debug, Clone, Copy)]
pub(super) struct FastParser {
    ty: FeatureType,
    /// Whether the column uses a decimal point.
    has_points: bool,
    /// Whether words such as `NULL` are null in this string column.
    has_null_words: bool,
}

impl FastParser {
    /// Creates the parser for a column with the given type and format.
    pub fn new(ty: FeatureType, value_format: &ValueFormat) -> Self {
        let is_fractional = matches!(ty, FeatureType::Float32 | FeatureType::Float64 | FeatureType::Decimal128 { .. });
        Self {
            ty,
            has_points: is_fractional && value_format.value(&Field::plain("1.0")).is_ok(),
            has_null_words: ty == FeatureType::String && value_format.value(&Field::plain("NULL")) == Ok(Value::Null),
        }
    }

    /// Appends the value of a field. Returns false, and appends nothing, if the field needs the slow path.
    #[inline]
    pub fn read(self, field: &Field<'_>, out: &mut ColumnBuilder) -> bool {
        let Some(text) = field.unescaped() else { return false };
        if text.is_empty() {
            if !field.is_quoted() {
                out.push_null();
            }
            return !field.is_quoted();
        }
        if self.ty == FeatureType::String && (text == NULL_MARK || (self.has_null_words && is_null(text))) {
            return false;
        }
        self.push(text.as_bytes(), out).is_some()
    }

    fn push(self, text: &[u8], out: &mut ColumnBuilder) -> Option<()> {
        match self.ty {
            FeatureType::String if text.len() <= VALUE_BYTES_MAX => out.push(text),
            FeatureType::Int64 => out.push(&integer(text)?.to_le_bytes()),
            FeatureType::Int32 => out.push(&i32::try_from(integer(text)?).ok()?.to_le_bytes()),
            FeatureType::Int16 => out.push(&i16::try_from(integer(text)?).ok()?.to_le_bytes()),
            FeatureType::Int8 => out.push(&i8::try_from(integer(text)?).ok()?.to_le_bytes()),
            FeatureType::Float64 => out.push(&self.double(text)?.to_le_bytes()),
            FeatureType::Float32 => out.push(&single(self.double(text)?)?.to_le_bytes()),
            FeatureType::Decimal128 { scale } => out.push(&self.decimal(text, scale)?.to_le_bytes()),
            FeatureType::Date => out.push(&date(text)?.to_le_bytes()),
            FeatureType::Timestamp => out.push(&instant(text)?.to_le_bytes()),
            FeatureType::Bool => match text {
                b"true" | b"True" | b"TRUE" | b"1" => out.push(&[1]),
                b"false" | b"False" | b"FALSE" | b"0" => out.push(&[0]),
                _ => return None,
            },
            _ => return None,
        }
        Some(())
    }

    /// Parses a double if its digits and the power of ten are both exact doubles, so that their quotient is correctly
    /// rounded.
    fn double(self, text: &[u8]) -> Option<f64> {
        let Digits { negative, digits, places } = Digits::of(text)?;
        if digits > 1 << 53 || (places.is_some() && !self.has_points) {
            return None;
        }
        let value = digits as f64 / POWERS[places.unwrap_or(0)];
        Some(if negative { -value } else { value })
    }

    fn decimal(self, text: &[u8], scale: u8) -> Option<i128> {
        let Digits { negative, digits, places } = Digits::of(text)?;
        if places.is_some() && !self.has_points {
            return None;
        }
        let zeros = usize::from(scale).checked_sub(places.unwrap_or(0))?;
        let value = (0..zeros).try_fold(i128::from(digits), |value, _| value.checked_mul(10))?;
        Some(if negative { -value } else { value })
    }
}

/// Parses an integer of up to [`DIGITS_MAX`] digits.
#[inline]
pub(super) fn integer(text: &[u8]) -> Option<i64> {
    let (negative, digits) = match text {
        [b'-', digits @ ..] => (true, digits),
        digits => (false, digits),
    };
    if digits.is_empty() || digits.len() > DIGITS_MAX {
        return None;
    }
    let mut value = 0;
    for byte in digits {
        let digit = byte.wrapping_sub(b'0');
        if digit > 9 {
            return None;
        }
        value = value * 10 + i64::from(digit);
    }
    Some(if negative { -value } else { value })
}

/// A number without an exponent.
struct Digits {
    negative: bool,
    digits: u64,
    /// The number of decimal places, if there is a decimal point.
    places: Option<usize>,
}

impl Digits {
    #[inline]
    fn of(text: &[u8]) -> Option<Self> {
        let (negative, text) = match text {
            [b'-', text @ ..] => (true, text),
            text => (false, text),
        };
        if text.len() > DIGITS_MAX {
            return None;
        }
        let (mut digits, mut point) = (0, None);
        for (at, byte) in text.iter().enumerate() {
            match byte.wrapping_sub(b'0') {
                digit @ 0..=9 => digits = digits * 10 + u64::from(digit),
                _ if *byte == b'.' && point.is_none() => point = Some(at),
                _ => return None,
            }
        }
        let places = point.map(|point| text.len() - point - 1);
        (text.len() > usize::from(point.is_some())).then_some(Self { negative, digits, places })
    }
}

/// Rounds a parsed double to a Float32. Returns `None` if it is exactly halfway between two, because the original
/// number may not be, and rounding twice could then be wrong.
fn single(double: f64) -> Option<f32> {
    const HALF: u64 = 1 << 28;
    (double.to_bits() & (2 * HALF - 1) != HALF).then_some(double as f32)
}

#[inline]
fn two(text: &[u8], at: usize) -> Option<u32> {
    let (tens, ones) = (text[at].wrapping_sub(b'0'), text[at + 1].wrapping_sub(b'0'));
    (tens <= 9 && ones <= 9).then(|| u32::from(tens) * 10 + u32::from(ones))
}

/// Parses a date such as 2026-12-31 to days since the Unix epoch.
fn date(text: &[u8]) -> Option<i32> {
    if text.len() != 10 || text[4] != b'-' || text[7] != b'-' {
        return None;
    }
    day_of((two(text, 0)? * 100 + two(text, 2)?) as i32, two(text, 5)?, two(text, 8)?)
}

/// Parses a timestamp such as 2026-12-31T23:59:59 to microseconds. It may have a space for the T, three or six decimal
/// places, and a suffix of Z or +00:00.
#[inline]
pub(super) fn instant(text: &[u8]) -> Option<i64> {
    let text = match text {
        [text @ .., b'Z'] => text,
        text => text.strip_suffix(b"+00:00").unwrap_or(text),
    };
    let (text, fraction) = text.split_at_checked(19)?;
    let fraction_us = match fraction {
        [] => 0,
        [b'.', b'0'..=b'9', _, _] => integer(&fraction[1..])? * 1_000,
        [b'.', b'0'..=b'9', _, _, _, _, _] => integer(&fraction[1..])?,
        _ => return None,
    };
    if !matches!(text[10], b'T' | b' ') || text[13] != b':' || text[16] != b':' {
        return None;
    }
    let (hour, minute, second) = (two(text, 11)?, two(text, 14)?, two(text, 17)?);
    let is_time = hour < 24 && minute < 60 && second < 60;
    let second = i64::from(hour * 3_600 + minute * 60 + second);
    is_time.then_some(i64::from(date(&text[..10])?) * DAY_US + second * 1_000_000 + fraction_us)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::builder::RowsBuilder;
    use crate::csv::Delimiter;
    use crate::value_format::{DecimalSign, FileEvidence, FormatInference, Hints, Target};

    const TYPES: [&str; 12] = [
        "Bool",
        "Int8",
        "Int16",
        "Int32",
        "Int64",
        "Float32",
        "Float64",
        "Decimal128(2)",
        "Decimal128(38)",
        "Date",
        "Timestamp",
        "String",
    ];

    /// Parses a string with both the fast and the slow path.
    fn both(ty: FeatureType, text: &str, decimal: DecimalSign) -> (Option<Value>, Result<Value, String>) {
        let wanted = Target::Feature(ty);
        let hints = Hints { delimiter: Delimiter::Semicolon, decimal: Some(decimal), dates: None };
        // Half of the test cases have null markers in string columns.
        let file = FileEvidence { null_words: decimal == DecimalSign::Comma, ..FileEvidence::default() };
        let value_format = FormatInference::new(wanted, None).finish(file, &hints).unwrap();
        let field = Field::plain(text);
        let mut builder = RowsBuilder::new([ty].into_iter());
        let fast = FastParser::new(ty, &value_format).read(&field, &mut builder.columns[0]).then(|| {
            builder.event_times.push(0);
            builder.end_row(1);
            builder.finish().1.columns[0].value(0)
        });
        (fast, value_format.value(&field))
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(3_000))]
        #[test]
        fn the_fast_path_agrees_with_the_slow_path(
            text in prop_oneof![
                "-?[0-9]{0,20}", "-?[0-9]{0,9}\\.[0-9]{0,12}", "[0-9]{1,3}[.,][0-9]{3}", "[-0-9.eE+ ]{0,6}",
                "20[0-9]{2}-[01][0-9]-[0-3][0-9]", "[12][09][0-9]{2}-0[0-9]-[0-3][0-9][T ][0-2][0-9]:[0-6][0-9]:[0-6][0-9]Z?",
                "(1969|2026)-12-31[T ]23:59:(59|60)(\\.[-0-9][0-9]{0,6})?(Z|\\+0[01]:00)?",
                "true|FALSE|False|1|0|yes|NA|nan|null|NULL|\\\\N",
            ],
            has_commas: bool,
        ) {
            let decimal = if has_commas { DecimalSign::Comma } else { DecimalSign::Point };
            for ty in TYPES {
                let ty = FeatureType::parse(ty).unwrap();
                if let (Some(fast), slow) = both(ty, &text, decimal) {
                    let same = slow.as_ref().is_ok_and(|slow| format!("{slow:?}") == format!("{fast:?}"));
                    prop_assert!(same, "{:?} as {}: {:?}, and not {:?}", text, ty, fast, slow);
                }
            }
        }
    }

    #[test]
    fn common_formats_take_the_fast_path() {
        let texts = [
            "true",
            "-128",
            "32767",
            "7",
            "123456789012345678",
            "0.73451203",
            "1234.56",
            "-12.34",
            "1.5",
            "1984-03-02",
            "2026-12-31 23:59:59",
            "a text",
        ];
        for (ty, text) in TYPES.into_iter().zip(texts) {
            let (fast, slow) = both(FeatureType::parse(ty).unwrap(), text, DecimalSign::Point);
            assert_eq!(fast, slow.ok(), "{text} as {ty}");
            assert!(fast.is_some(), "{text} as {ty}");
        }
    }
}
