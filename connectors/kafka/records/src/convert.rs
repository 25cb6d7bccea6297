//! Converts a value on a tape to the type of its column, by the rules of `stoa load`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use stoa_files::value_format::{SingleError, exact_number, single_time, single_value};
use stoa_files::{TimesOf, UnitProblem};
use stoa_protocol::calendar::DAY_US;
use stoa_protocol::limits::VALUE_BYTES_MAX;
use stoa_protocol::{FeatureType, Unit, Value};

use crate::extreme_time::{self, FIRST_US, LAST_US};
use crate::render::{self, shown};
use crate::tape::{Datum, NodeId, Tape};

/// From these on, a float may stand for several integers: 2^24 and 2^53.
pub const FLOAT32_EXACT_END: f64 = 16_777_216.0;
pub const FLOAT64_EXACT_END: f64 = 9_007_199_254_740_992.0;
/// The days from 1970 to the end of the year 9999. Dates written as digits, such as 20241231, are larger.
const DAYS_MAX: u64 = 2_932_896;
/// Bytes of a string that is parsed into another type: enough for the longest array that a feature can store.
const PARSED_BYTES_MAX: usize = 8 * VALUE_BYTES_MAX;

/// What a column needs.
#[derive(Debug, Clone, Copy)]
pub struct Target {
    pub ty: FeatureType,
    pub times: TimesOf,
    pub unit: Option<Unit>,
    /// The option that sets `unit`, if the column has one.
    pub unit_option: Option<&'static str>,
    pub dialect: Dialect,
}

/// How a producer writes values for which JSON has no type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    /// As in files.
    Plain,
    /// Dates are days since 1970. Bytes, and by default decimals, are base64.
    Debezium,
}

impl Target {
    /// Converts into `out`, reusing its string. The result is in the type's range, but its length is unchecked.
    #[inline]
    pub fn convert(&self, tape: &Tape, id: NodeId, out: &mut Value) -> Result<(), String> {
        match (self.ty, tape.datum(id), &mut *out) {
            (FeatureType::String, Datum::Text(text), Value::String(reused)) => tape.text(text).clone_into(reused),
            _ => *out = self.value(tape, id)?,
        }
        Ok(())
    }

    fn value(&self, tape: &Tape, id: NodeId) -> Result<Value, String> {
        use FeatureType as T;
        let value = match (self.ty, tape.datum(id)) {
            (_, Datum::Null | Datum::Absent) => Value::Null,
            (_, Datum::Invalid(why)) => return Err(why.to_owned()),
            (T::Float64, Datum::Float64(value)) => Value::Float64(value),
            (T::Float32, Datum::Float32(value)) => Value::Float32(value),
            (T::Float64, Datum::Float32(value)) => Value::Float64(value.into()),
            (T::Float32, Datum::Float64(value)) if (value as f32).is_finite() == value.is_finite() => {
                Value::Float32(value as f32)
            }
            // pandas writes NaN for a missing value of any type.
            (_, Datum::Float64(value)) if value.is_nan() => Value::Null,
            (_, Datum::Float32(value)) if value.is_nan() => Value::Null,
            (T::Json, _) => json(tape, id)?,
            (T::String, _) => self.string(tape, id)?,
            (T::Binary, _) => self.binary(tape, id)?,
            (T::Date | T::Timestamp, _) => self.time(tape, id)?,
            (_, Datum::Text(text) | Datum::Json(text)) => self.parse(tape.text(text))?,
            (T::Array(_) | T::FixedArray { .. }, _) => self.array(tape, id)?,
            _ => self.number(tape, id).ok_or_else(|| self.mismatch(tape, id))?,
        };
        check_range(&value, self.ty)?;
        Ok(value)
    }

    fn string(&self, tape: &Tape, id: NodeId) -> Result<Value, String> {
        let text = match tape.datum(id) {
            Datum::Bytes(bytes) => str::from_utf8(tape.bytes(bytes)).map_err(|_| "the bytes are not UTF-8")?.into(),
            _ => render::scalar(tape, id).map_err(|_| self.mismatch(tape, id))?,
        };
        Ok(Value::String(text.into_owned()))
    }

    fn binary(&self, tape: &Tape, id: NodeId) -> Result<Value, String> {
        let text = match tape.datum(id) {
            Datum::Bytes(bytes) | Datum::Uuid(bytes) => return Ok(Value::Binary(tape.bytes(bytes).to_vec())),
            Datum::Text(text) => tape.text(text),
            _ => return Err(self.mismatch(tape, id)),
        };
        let is_uuid = text.split('-').map(str::len).eq([8, 4, 4, 4, 12]);
        match self.dialect {
            _ if is_uuid => self.parse(&text.replace('-', "")),
            Dialect::Plain => self.parse(text).map_err(|why| format!("{why}; expected hexadecimal digits")),
            Dialect::Debezium => match BASE64.decode(text) {
                Ok(_) if is_hexadecimal(text) => {
                    Err(format!("{} could be hexadecimal or base64{BYTES_HINT}", shown(text)))
                }
                Ok(bytes) => Ok(Value::Binary(bytes)),
                Err(_) => Err(format!("{} is not base64{BYTES_HINT}", shown(text))),
            },
        }
    }

    /// A Bool, integer, float or decimal.
    fn number(&self, tape: &Tape, id: NodeId) -> Option<Value> {
        use FeatureType as T;
        let text = || render::scalar(tape, id).ok();
        let datum = tape.datum(id);
        let is_fraction =
            matches!(datum, Datum::Number(_) | Datum::Float32(_) | Datum::Float64(_) | Datum::Decimal { .. });
        Some(match (self.ty, datum) {
            (T::Float64, _) if is_fraction => Value::Float64(text()?.parse().ok().filter(|v: &f64| v.is_finite())?),
            (T::Float32, _) if is_fraction => Value::Float32(text()?.parse().ok().filter(|v: &f32| v.is_finite())?),
            (T::Decimal128 { scale }, Datum::Decimal { bytes, scale: given }) if i32::from(scale) == given => {
                Value::Decimal128(render::unscaled(tape.bytes(bytes)).ok()?)
            }
            (T::Decimal128 { scale }, _) if is_fraction => Value::Decimal128(exact_number(&text()?, scale)?),
            (T::Float64, _) => Value::Float64(integer(tape, id)? as f64),
            (T::Float32, _) => Value::Float32(integer(tape, id)? as f32),
            (T::Decimal128 { scale }, _) => {
                Value::Decimal128(i128::from(integer(tape, id)?).checked_mul(10_i128.checked_pow(scale.into())?)?)
            }
            (T::Bool, _) => Value::Bool(integer(tape, id).filter(|number| matches!(number, 0 | 1))? == 1),
            _ => Value::Int(integer(tape, id)?),
        })
    }

    fn time(&self, tape: &Tape, id: NodeId) -> Result<Value, String> {
        let is_date = self.ty == FeatureType::Date;
        let is_debezium = self.dialect == Dialect::Debezium;
        let us = match tape.datum(id) {
            Datum::Text(text) if let Some(us) = extreme_time::of_text(tape.text(text)) => us,
            Datum::Text(text) | Datum::Json(text) => {
                // With time.precision.mode=isostring, dates have a zone.
                let text = tape.text(text);
                return self
                    .parse(text.strip_suffix('Z').filter(|date| is_debezium && date.len() == 10).unwrap_or(text));
            }
            Datum::Timestamp(us) => us,
            Datum::Date(days) if is_debezium => i64::from(days).saturating_mul(DAY_US),
            Datum::Date(days) => i64::from(days).checked_mul(DAY_US).ok_or("the date is out of range")?,
            Datum::Int(days) if is_date && is_debezium && days.unsigned_abs() <= DAYS_MAX => days * DAY_US,
            Datum::Int(days) if is_debezium && let Some(days) = extreme_time::of_days(days) => days * DAY_US,
            Datum::Int(number) if let Some(us) = extreme_time::of_number(number) => us,
            Datum::Int(number) => {
                single_time(self.times, self.unit, number).map_err(|error| self.explain(error, &number.to_string()))?
            }
            Datum::Number(_) | Datum::Float32(_) | Datum::Float64(_) | Datum::Decimal { .. } => {
                return self.parse(&render::scalar(tape, id)?);
            }
            _ => return Err(self.mismatch(tape, id)),
        };
        // Rejecting the value would lose the changes to the row's other columns.
        let us = if is_debezium { us.clamp(FIRST_US, LAST_US) } else { us };
        match is_date {
            false => Ok(Value::Timestamp(us)),
            true if us % DAY_US == 0 || us == LAST_US => Ok(Value::Date((us / DAY_US) as i32)),
            true => Err(format!("{} has a time of day, which a Date cannot store", stoa_protocol::text::timestamp(us))),
        }
    }

    fn array(&self, tape: &Tape, id: NodeId) -> Result<Value, String> {
        if tape.datum(id) != Datum::Array {
            return Err(self.mismatch(tape, id));
        }
        if tape.children(id).nth(VALUE_BYTES_MAX).is_some() {
            return Err(format!("the array is over the limit of {VALUE_BYTES_MAX} bytes"));
        }
        let ty = if let FeatureType::Array(item) = self.ty { item.as_feature_type() } else { FeatureType::Float32 };
        let target = Self { ty, unit_option: None, ..*self };
        let items = tape.children(id).enumerate().map(|(at, item)| match target.value(tape, item) {
            Ok(Value::Null) => Err(format!("item {at}: array items cannot be null")),
            other => other.map_err(|why| format!("item {at}: {why}")),
        });
        if let FeatureType::Array(_) = self.ty {
            return items.collect::<Result<_, _>>().map(Value::Array);
        }
        let float = |item| if let Value::Float32(float) = item { float } else { unreachable!("it is a Float32") };
        items.map(|item| item.map(float)).collect::<Result<_, _>>().map(Value::FixedArray)
    }

    fn parse(&self, text: &str) -> Result<Value, String> {
        if text.len() > PARSED_BYTES_MAX {
            return Err(format!("a string of {} bytes is too long for {}", text.len(), self.ty));
        }
        // The lenient rules for files would take some base64, such as "Ft12", for an amount.
        if self.may_be_base64_decimal() && !text.is_empty() && text.parse::<f64>().is_err() {
            return Err(format!("{} is not a number{DECIMAL_HINT}", shown(text)));
        }
        single_value(self.ty, self.times, self.unit, text).map_err(|error| self.explain(error, text))
    }

    fn may_be_base64_decimal(&self) -> bool {
        use FeatureType as T;
        self.dialect == Dialect::Debezium
            && matches!(
                self.ty,
                T::Int8 | T::Int16 | T::Int32 | T::Int64 | T::Float32 | T::Float64 | T::Decimal128 { .. }
            )
    }

    #[cold]
    fn explain(&self, error: SingleError, number: &str) -> String {
        let number = shown(number);
        match (error, self.unit_option) {
            (SingleError::Invalid(why), _) => why,
            (SingleError::Unit(UnitProblem::Defined(_, defined, found)), Some(option)) => {
                format!("{number} looks like a time in unit {found}, but {option} is {defined}")
            }
            (_, Some(option)) => {
                format!("the time unit of {number} is ambiguous; set {option} to s, ms, us, ns or date")
            }
            (_, None) => format!("the time unit of {number} is ambiguous; write it as text, such as 2026-12-24"),
        }
    }

    #[cold]
    fn mismatch(&self, tape: &Tape, id: NodeId) -> String {
        let ty = self.ty;
        match (render::scalar(tape, id), tape.datum(id)) {
            (Ok(text), _) => format!("{} cannot be stored as {ty} without loss", shown(&text)),
            (Err(found), Datum::Object | Datum::Bytes(_)) if self.may_be_base64_decimal() => {
                format!("expected {ty}, {found}{DECIMAL_HINT}")
            }
            (Err(found), Datum::Object | Datum::Array) => {
                format!("expected {ty}, {found}; select a part of it with a path in `fields`, or use a Json feature")
            }
            (Err(found), _) => format!("expected {ty}, {found}"),
        }
    }
}

const DECIMAL_HINT: &str = "; if it is a decimal in base64, set the connector's decimal.handling.mode to string, or \
                            enable schemas in its converter";

const BYTES_HINT: &str = "; set the connector's binary.handling.mode to bytes, enable schemas in its converter, and take \
                          a snapshot";

/// Encoders write all letters in the same case.
fn is_hexadecimal(text: &str) -> bool {
    let has_only = |digits: &str| text.chars().all(|digit| digits.contains(digit));
    !text.is_empty() && (has_only("0123456789abcdef") || has_only("0123456789ABCDEF"))
}

/// The integer that a number is exactly.
#[inline]
fn integer(tape: &Tape, id: NodeId) -> Option<i64> {
    let whole = |value: f64, end: f64| (value.abs() < end && value.fract() == 0.0).then_some(value as i64);
    match tape.datum(id) {
        Datum::Int(value) => Some(value),
        Datum::Bool(value) => Some(value.into()),
        Datum::Enum { number, .. } => Some(number.into()),
        Datum::Float32(value) => whole(value.into(), FLOAT32_EXACT_END),
        Datum::Float64(value) => whole(value, FLOAT64_EXACT_END),
        // With a point or an exponent, it may have been a float that lost its last digits.
        Datum::Number(text) => whole(exact_number(tape.text(text), 0)? as f64, FLOAT64_EXACT_END),
        Datum::Decimal { .. } => exact_number(&render::scalar(tape, id).ok()?, 0)?.try_into().ok(),
        _ => None,
    }
}

/// A string that holds a JSON object or array is stored as that document, and any other as a JSON string.
fn json(tape: &Tape, id: NodeId) -> Result<Value, String> {
    let text = match tape.datum(id) {
        Datum::Text(text) => tape.text(text),
        Datum::Bytes(bytes) => str::from_utf8(tape.bytes(bytes)).unwrap_or_default(),
        _ => "",
    };
    if text.trim_start().starts_with(['{', '[']) && render::is_json(text) {
        return Ok(Value::String(text.to_owned()));
    }
    let mut out = String::new();
    render::json(tape, id, &mut out)?;
    Ok(Value::String(out))
}

#[inline]
fn check_range(value: &Value, ty: FeatureType) -> Result<(), String> {
    let fits = match (ty, value) {
        (FeatureType::Int8, Value::Int(number)) => i8::try_from(*number).is_ok(),
        (FeatureType::Int16, Value::Int(number)) => i16::try_from(*number).is_ok(),
        (FeatureType::Int32, Value::Int(number)) => i32::try_from(*number).is_ok(),
        (FeatureType::FixedArray { items }, Value::FixedArray(values)) if values.len() != usize::from(items) => {
            return Err(format!("found {} items, but {ty} requires {items}", values.len()));
        }
        (FeatureType::Array(item), Value::Array(items)) => {
            return items.iter().try_for_each(|value| check_range(value, item.as_feature_type()));
        }
        _ => true,
    };
    if fits { Ok(()) } else { Err(format!("{value} is out of range for {ty}")) }
}
