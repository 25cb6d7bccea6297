//! Parses values once the format of their column is known.

use stoa_protocol::calendar::DAY_US;
use stoa_protocol::{FeatureType, KeyType, KeyValue, Unit, Value};

use super::date_time::{DateOrder, DateTime};
use super::digits::us_of;
use super::numbers::{DecimalSign, NumberParts, ROUNDED, check_not_rounded, integer, is_spreadsheet_rounded, scaled};
use super::words::{NULL_MARK, is_missing, is_null, is_spreadsheet_error, parse_bool};
use super::{ParseError, Target, lists, plain};
use crate::csv::{Field, shown};

/// The format of a column, which parses its values.
#[derive(Debug, Clone, PartialEq)]
pub struct ValueFormat {
    pub(super) wanted: Target,
    pub(super) decimal: DecimalSign,
    /// The currency of the column, if any amount has one.
    pub(super) currency: Option<&'static str>,
    pub(super) order: DateOrder,
    pub(super) unit: Unit,
    /// Whether `""` is null rather than an empty string.
    pub(super) missing_in_quotes: bool,
    /// Whether words such as `NULL` are null in string columns.
    pub(super) null_words: bool,
    /// See [`Self::description`].
    pub(super) description: String,
}

impl ValueFormat {
    /// The default format: a decimal point, day-first for ambiguous dates, and numeric times in microseconds.
    pub fn plain(wanted: Target) -> Self {
        Self {
            wanted,
            decimal: DecimalSign::Point,
            currency: None,
            order: DateOrder::DayFirst,
            unit: Unit::Micros,
            missing_in_quotes: false,
            null_words: false,
            description: String::new(),
        }
    }

    /// Describes what was inferred or specified, such as `day first, milliseconds`. It is empty if the values are
    /// unambiguous.
    pub fn description(&self) -> &str {
        &self.description
    }

    /// The unit of numeric dates and timestamps.
    pub(crate) fn unit(&self) -> Unit {
        self.unit
    }

    /// Parses a field of any column, including keys and event times, to a feature value.
    ///
    /// # Errors
    /// As [`Self::value`], [`Self::key`] and [`Self::event_time`].
    pub(crate) fn any(&self, field: &Field<'_>) -> Result<Value, String> {
        match self.wanted {
            Target::Feature(_) => self.value(field),
            Target::EventTime => self.event_time(field).map(Value::Timestamp),
            Target::Key(_) => self.key(field).map(|key| match key {
                KeyValue::Bool(value) => Value::Bool(value),
                KeyValue::Int(value) => Value::Int(value),
                KeyValue::Date(value) => Value::Date(value),
                KeyValue::Timestamp(value) => Value::Timestamp(value),
                KeyValue::String(value) => Value::String(value),
                KeyValue::Binary(value) => Value::Binary(value),
            }),
        }
    }

    /// Parses the value of a feature.
    ///
    /// # Errors
    /// A message for the user, if the field is invalid.
    pub fn value(&self, field: &Field<'_>) -> Result<Value, String> {
        let Target::Feature(ty) = self.wanted else { unreachable!("the column is not a feature") };
        let text = field.text();
        match ty {
            FeatureType::String if field.is_quoted() && !(text.is_empty() && self.missing_in_quotes) => {
                return Ok(Value::String(text.into_owned()));
            }
            FeatureType::String if text.is_empty() || self.is_null(field) => return Ok(Value::Null),
            FeatureType::String => return Ok(Value::String(text.into_owned())),
            // `null` is a JSON value.
            FeatureType::Json if text.trim() == "null" => return Ok(Value::String(text.into_owned())),
            FeatureType::Binary if is_empty_binary(text.trim()) => return Ok(Value::Binary(Vec::new())),
            _ => {}
        }
        let trimmed = text.trim();
        let is_float = matches!(ty, FeatureType::Float32 | FeatureType::Float64);
        if is_missing(trimmed) && !(is_float && is_not_a_number(trimmed)) {
            return Ok(Value::Null);
        }
        let read = match ty {
            FeatureType::Bool => parse_bool(trimmed).map(Value::Bool).ok_or(ParseError::Invalid),
            FeatureType::Int8 | FeatureType::Int16 | FeatureType::Int32 | FeatureType::Int64 => {
                self.integer(trimmed).map(Value::Int)
            }
            FeatureType::Float32 => self.float(trimmed, f32::INFINITY).map(Value::Float32),
            FeatureType::Float64 => self.float(trimmed, f64::INFINITY).map(Value::Float64),
            FeatureType::Decimal128 { scale } => self.decimal(trimmed, scale).map(Value::Decimal128),
            FeatureType::Date => self.day(trimmed).map(Value::Date),
            FeatureType::Timestamp => self.us(trimmed).map(Value::Timestamp),
            FeatureType::Json => Ok(Value::String(text.clone().into_owned())),
            FeatureType::Array(_) | FeatureType::FixedArray { .. } => lists::parse(ty, trimmed),
            FeatureType::Binary | FeatureType::String => return plain::parse_value(ty, without_hex_prefix(trimmed)),
        };
        read.map_err(|error| describe_error(error, trimmed, || format!("not a value of type {ty}")))
    }

    /// Parses the value of a key column.
    ///
    /// # Errors
    /// As [`Self::value`], or if the key is null.
    pub fn key(&self, field: &Field<'_>) -> Result<KeyValue, String> {
        let Target::Key(ty) = self.wanted else { unreachable!("the column is not a key") };
        let text = field.text();
        let trimmed = text.trim();
        if self.is_null_key(field) {
            return Err("the key is null".into());
        }
        let read = match ty {
            KeyType::Bool => parse_bool(trimmed).map(KeyValue::Bool).ok_or(ParseError::Invalid),
            KeyType::Int8 | KeyType::Int16 | KeyType::Int32 | KeyType::Int64 => {
                self.integer(trimmed).map(KeyValue::Int)
            }
            KeyType::Date => self.day(trimmed).map(KeyValue::Date),
            KeyType::Timestamp => self.us(trimmed).map(KeyValue::Timestamp),
            // Rounding would merge many distinct keys into one.
            KeyType::String if !field.is_quoted() && is_spreadsheet_rounded(trimmed) => {
                Err(ParseError::Because(format!("{ROUNDED}; if the key is correct, quote it")))
            }
            KeyType::String => Ok(KeyValue::String(text.clone().into_owned())),
            KeyType::Binary if is_empty_binary(trimmed) => Ok(KeyValue::Binary(Vec::new())),
            KeyType::Binary => return plain::parse_key(ty, without_hex_prefix(trimmed)),
        };
        read.map_err(|error| describe_error(error, trimmed, || format!("not a key of type {ty}")))
    }

    /// Parses an event time to microseconds since the Unix epoch. A date is read as midnight UTC.
    ///
    /// # Errors
    /// As [`Self::value`], or if the event time is null.
    pub fn event_time(&self, field: &Field<'_>) -> Result<i64, String> {
        let text = field.text();
        let text = text.trim();
        if is_missing(text) {
            return Err("the event time is null".into());
        }
        self.us(text)
            .map_err(|error| describe_error(error, text, || "not an event time, such as 2017-12-31T23:59:59Z".into()))
    }

    /// Whether the column is a key and the field has no value.
    #[inline]
    pub(crate) fn is_null_key(&self, field: &Field<'_>) -> bool {
        match self.wanted {
            Target::Key(KeyType::String) => field.is_blank() || self.is_null(field),
            Target::Key(_) => is_missing(field.text().trim()),
            Target::EventTime | Target::Feature(_) => false,
        }
    }

    /// Whether a field of a string column is a null marker.
    fn is_null(&self, field: &Field<'_>) -> bool {
        let is_word = |text: &str| text == NULL_MARK || (self.null_words && is_null(text));
        !field.is_quoted() && field.unescaped().is_some_and(is_word)
    }

    fn integer(&self, text: &str) -> Result<i64, ParseError> {
        match text.parse() {
            Ok(number) => Ok(number),
            Err(_) => integer(&self.parts(text)?),
        }
    }

    fn decimal(&self, text: &str, scale: u8) -> Result<i128, ParseError> {
        check_not_rounded(text)?;
        let is_plain = self.decimal == DecimalSign::Point || !text.contains(['.', ',']);
        let number = if is_plain { scaled(text, i32::from(scale)) } else { None };
        let number = match number {
            Some(number) => number,
            None => scaled(&self.parts(text)?, i32::from(scale))
                .ok_or_else(|| ParseError::because("it does not fit in 128 bits"))?,
        };
        match number {
            (number, true) => Ok(number),
            (_, false) => Err(ParseError::Because(format!("it has more than {scale} decimal places"))),
        }
    }

    /// A float of either width.
    fn float<F: std::str::FromStr + PartialEq + Copy + std::ops::Neg<Output = F>>(
        &self,
        text: &str,
        infinity: F,
    ) -> Result<F, ParseError> {
        let is_infinite = |number: F| number == infinity || number == -infinity;
        let is_plain = self.decimal == DecimalSign::Point || !text.contains('.');
        let number = match text.parse::<F>() {
            // With a decimal comma, a dot separates thousands.
            Ok(number) if is_plain => number,
            _ if text.ends_with('∞') => match text.trim_end_matches('∞') {
                "" | "+" => return Ok(infinity),
                "-" | "\u{2212}" => return Ok(-infinity),
                _ => return Err(ParseError::Invalid),
            },
            _ => self.parts(text)?.parse().map_err(|_| ParseError::Invalid)?,
        };
        match is_infinite(number) && text.bytes().any(|byte| byte.is_ascii_digit()) {
            true => Err(ParseError::because("it is out of range for the type")),
            false => Ok(number),
        }
    }

    /// Checks the currency of a number, and normalizes it to machine format.
    fn parts(&self, text: &str) -> Result<String, ParseError> {
        let parts = NumberParts::of(text)?;
        if let (Some(currency), Some(first)) = (parts.currency, self.currency)
            && currency != first
        {
            return Err(ParseError::Because(format!(
                "it is in {currency}, but the first amount in the column is in {first}"
            )));
        }
        parts.plain(self.decimal).ok_or(ParseError::Invalid)
    }

    fn us(&self, text: &str) -> Result<i64, ParseError> {
        if let Some(date_time) = DateTime::iso(text) {
            return date_time.us(self.order);
        }
        match is_number(text) {
            true => self.number_us(text),
            false => DateTime::parse(text)?.us(self.order),
        }
    }

    /// Converts a numeric time to microseconds. It can have a fraction, such as 1709337600.123 seconds.
    fn number_us(&self, text: &str) -> Result<i64, ParseError> {
        check_not_rounded(text)?;
        let scale = match self.unit {
            Unit::Seconds => 6,
            Unit::Millis => 3,
            Unit::Micros => 0,
            Unit::Nanos => -3,
            Unit::Date => return us_of(self.unit, integer(text)?).ok_or(ParseError::Invalid),
        };
        let number = scaled(text, scale).and_then(|(number, _)| i64::try_from(number).ok());
        number.ok_or_else(|| ParseError::because("it is outside the supported time range"))
    }

    fn day(&self, text: &str) -> Result<i32, ParseError> {
        let timed = || ParseError::because("it has a time of day, which a Date cannot store");
        if is_number(text) {
            let us = self.number_us(text)?;
            return if us % DAY_US == 0 {
                i32::try_from(us / DAY_US).map_err(|_| ParseError::Invalid)
            } else {
                Err(timed())
            };
        }
        let date_time = DateTime::parse(text)?;
        match date_time.time_of_day_us {
            None | Some(0) => date_time.day(self.order),
            Some(_) => Err(timed()),
        }
    }
}

/// Whether the text is a machine-formatted number.
pub(super) fn is_number(text: &str) -> bool {
    let bytes = text.as_bytes();
    bytes.last().is_some_and(u8::is_ascii_digit)
        && bytes.iter().all(|byte| byte.is_ascii_digit() || b".eE+-".contains(byte))
        && text.parse::<f64>().is_ok()
}

/// Whether a field could be a value of the type, before the format of its column is known.
pub(crate) fn may_be_value(ty: FeatureType, field: &Field<'_>) -> bool {
    let wanted = Target::Feature(ty);
    let reads = |decimal| ValueFormat { decimal, ..ValueFormat::plain(wanted) }.value(field).is_ok();
    (wanted.is_time() && is_number(field.text().trim())) || reads(DecimalSign::Point) || reads(DecimalSign::Comma)
}

fn is_not_a_number(text: &str) -> bool {
    text.trim_start_matches('-').eq_ignore_ascii_case("nan")
}

/// Whether the text is only a hexadecimal prefix, which is how databases write empty binary values.
fn is_empty_binary(text: &str) -> bool {
    matches!(text, "\\x" | "0x")
}

/// Removes the prefix that databases put before hexadecimal bytes.
fn without_hex_prefix(text: &str) -> &str {
    text.strip_prefix("\\x").or_else(|| text.strip_prefix("0x")).unwrap_or(text)
}

fn describe_error(error: ParseError, text: &str, wanted: impl Fn() -> String) -> String {
    match error {
        ParseError::Invalid if is_spreadsheet_error(text) => {
            format!("{} is a spreadsheet error, not a value", shown(text))
        }
        ParseError::Invalid => format!("{} is {}", shown(text), wanted()),
        ParseError::Because(why) => format!("{} is {}: {why}", shown(text), wanted()),
    }
}
