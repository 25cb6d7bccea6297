//! Operations on single values whose types are known only at run time.
//!
//! Logic, comparisons and exact arithmetic are here. Everything else calls the columnar functions with one row.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::fmt;

use super::functions::{Implementation, Parameter, overloads};
use super::math::round_shortest;
use super::strings::Strings;
use super::{Decimal, Vector};
use crate::values::types::FeatureType as T;
use crate::wire::limits::VALUE_BYTES_MAX;

/// Converts a string, or the digits of a number, to microseconds since 1970.
pub type TimeParser = fn(&str) -> Option<i64>;

/// An input or result of a [`RecordExpression`](super::RecordExpression).
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum Scalar<'a> {
    /// Null, or a missing field.
    Null,
    /// A boolean.
    Bool(bool),
    /// An exact number.
    Exact(Decimal),
    /// A finite number that may have been rounded.
    Float(f64),
    /// A string.
    Text(Cow<'a, str>),
    /// The name and number of a Protobuf enum value.
    Enum(&'a str, i32),
    /// Microseconds since 1970.
    Time(i64),
    /// The caller's handle of an object, array or bytes. It can only be selected, or tested for null.
    Other(usize),
    /// An error. It reaches the result unless `AND`, `OR`, `CASE` or `coalesce` does not need the value.
    Invalid(Cow<'a, str>),
}

impl Scalar<'_> {
    /// Parses a number, exactly if possible.
    pub fn number(text: &str) -> Option<Self> {
        let float = || text.parse().ok().filter(|number: &f64| number.is_finite()).map(Self::Float);
        Decimal::parse(text).map(Self::Exact).or_else(float)
    }

    /// Its value as a condition. Headers and some databases have booleans as text or as 0 and 1.
    pub fn to_bool(&self) -> Option<bool> {
        match self {
            Self::Bool(value) => Some(*value),
            Self::Text(text) if text.eq_ignore_ascii_case("true") => Some(true),
            Self::Text(text) if text.eq_ignore_ascii_case("false") => Some(false),
            other => other.to_exact()?.to_i64().filter(|number| matches!(number, 0 | 1)).map(|number| number == 1),
        }
    }

    fn to_exact(&self) -> Option<Decimal> {
        match self {
            Self::Exact(number) => Some(*number),
            Self::Enum(_, number) => Some(i64::from(*number).into()),
            Self::Text(text) => Decimal::parse(text),
            _ => None,
        }
    }

    fn to_float(&self) -> Option<f64> {
        match self {
            Self::Float(number) => Some(*number),
            Self::Text(text) => Self::number(text)?.to_float(),
            other => other.to_exact().map(Decimal::to_f64),
        }
    }

    fn to_time(&self, parse: TimeParser) -> Option<i64> {
        match self {
            Self::Time(us) => Some(*us),
            Self::Text(text) => parse(text),
            Self::Exact(number) => parse(&number.to_string()),
            _ => None,
        }
    }

    /// Its value in a string function. A fraction has lost its trailing zeros, and only `concat` gets here with null.
    fn to_text(&self) -> Option<Cow<'_, str>> {
        match self {
            Self::Null => Some("".into()),
            Self::Exact(number) if number.parts().1 == 0 => Some(number.to_string().into()),
            other => other.as_text().map(Cow::from),
        }
    }

    fn as_text(&self) -> Option<&str> {
        match self {
            Self::Text(text) => Some(text),
            Self::Enum(name, _) => Some(name),
            _ => None,
        }
    }
}

impl fmt::Display for Scalar<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Null => f.write_str("NULL"),
            Self::Bool(value) => value.fmt(f),
            Self::Exact(number) => number.fmt(f),
            Self::Float(number) => write!(f, "{number:?}"),
            Self::Text(text) => write!(f, "'{text:.60}'"),
            Self::Enum(name, _) => write!(f, "'{name:.60}'"),
            Self::Time(us) => f.write_str(&crate::values::text::timestamp(*us)),
            Self::Other(_) => f.write_str("an object, array or bytes"),
            Self::Invalid(why) => f.write_str(why),
        }
    }
}

/// Applies an operator or function.
pub(super) fn call<'a>(name: &str, arguments: &[&Scalar<'a>], times: TimeParser) -> Scalar<'a> {
    apply(name, arguments, times).unwrap_or_else(|| {
        let given = Vec::from_iter(arguments.iter().map(ToString::to_string)).join(", ");
        Scalar::Invalid(format!("`{name}` cannot be applied to ({given})").into())
    })
}

fn apply<'a>(name: &str, arguments: &[&Scalar<'a>], times: TimeParser) -> Option<Scalar<'a>> {
    use Scalar::{Bool, Invalid, Null};
    Some(match (name, arguments) {
        ("AND" | "OR", _) if arguments.iter().any(|of| of.to_bool() == Some(name == "OR")) => Bool(name == "OR"),
        (_, &[invalid @ Invalid(_), ..]) => invalid.clone(),
        ("CASE", &[when, then, otherwise]) => if *when != Null && when.to_bool()? { then } else { otherwise }.clone(),
        ("coalesce", &[Null, chosen] | &[chosen, _])
        | (_, &[_, chosen @ Invalid(_), ..] | &[_, _, chosen @ Invalid(_)]) => chosen.clone(),
        ("IS NULL", &[a]) => Bool(*a == Null),
        ("least" | "greatest", &[Null, a] | &[a, Null]) | ("nullif", &[a, Null]) => a.clone(),
        (_, [Null, ..] | [_, Null, ..] | [_, _, Null]) if name != "concat" => Null,
        ("AND" | "OR", [a, b]) => Bool(a.to_bool().and(b.to_bool())?),
        ("NOT", [a]) => Bool(!a.to_bool()?),
        ("=" | "<>" | "!=", [a, b]) => Bool(equals(a, b, times)? == (name == "=")),
        ("<", [a, b]) => Bool(compare(a, b, times)?.is_lt()),
        ("<=", [a, b]) => Bool(compare(a, b, times)?.is_le()),
        (">", [a, b]) => Bool(compare(a, b, times)?.is_gt()),
        (">=", [a, b]) => Bool(compare(a, b, times)?.is_ge()),
        ("nullif", &[a, b]) => if equals(a, b, times)? { &Null } else { a }.clone(),
        ("least" | "greatest", &[a, b]) => {
            if compare(a, b, times)?.is_le() == (name == "least") { a } else { b }.clone()
        }
        ("round", [a, digits]) => round(a, digits.to_exact()?.to_i64()?.try_into().ok()?)?,
        _ => exact(name, arguments).map(Scalar::Exact).or_else(|| columnar(name, arguments, times))?,
    })
}

/// Two strings are equal only if their text is, so that '007' is not '7'.
fn equals(a: &Scalar<'_>, b: &Scalar<'_>, times: TimeParser) -> Option<bool> {
    match (a, b) {
        _ if let (Some(a), Some(b)) = (a.as_text(), b.as_text()) => Some(a == b),
        (Scalar::Other(_) | Scalar::Time(_), _) | (_, Scalar::Other(_) | Scalar::Time(_)) => {
            compare(a, b, times).map(Ordering::is_eq)
        }
        _ => Some(compare(a, b, times) == Some(Ordering::Equal)),
    }
}

/// JSON often has numbers and times as strings, whose alphabetical order would be wrong.
fn compare(a: &Scalar<'_>, b: &Scalar<'_>, times: TimeParser) -> Option<Ordering> {
    if matches!(a, Scalar::Bool(_)) || matches!(b, Scalar::Bool(_)) {
        return Some(a.to_bool()?.cmp(&b.to_bool()?));
    }
    (a.to_exact().zip(b.to_exact()).map(|(a, b)| a.compare(b)))
        .or_else(|| a.to_float()?.partial_cmp(&b.to_float()?))
        .or_else(|| Some(a.to_time(times)?.cmp(&b.to_time(times)?)))
        .or_else(|| Some(a.as_text()?.cmp(b.as_text()?)))
}

fn round<'a>(number: &Scalar<'_>, digits: u8) -> Option<Scalar<'a>> {
    if let Some(exact) = number.to_exact() {
        return exact.round(digits).map(Scalar::Exact);
    }
    round_shortest(number.to_float()?, digits).map(Scalar::Float)
}

fn exact(name: &str, arguments: &[&Scalar<'_>]) -> Option<Decimal> {
    match arguments {
        [a] => a.to_exact()?.unary(name),
        [a, b] => a.to_exact()?.binary(name, b.to_exact()?),
        _ => None,
    }
}

fn columnar<'a>(name: &str, arguments: &[&Scalar<'_>], times: TimeParser) -> Option<Scalar<'a>> {
    overloads(name).filter(|of| of.1.len() == arguments.len()).find_map(|(_, parameters, _, implementation)| {
        let takes_text = matches!(parameters[0], Parameter::Exact(T::String) | Parameter::StringOrInt);
        let texts = [0, 1, 2].map(|at| arguments.get(at).filter(|_| takes_text)?.to_text());
        let vector = |(at, argument): (usize, &&Scalar<'_>)| match parameters[at] {
            Parameter::Exact(T::Bool) => Some(Vector::Bool(vec![Some(argument.to_bool()?)])),
            Parameter::Exact(T::Float64) => Some(Vector::Float(vec![argument.to_float()?])),
            Parameter::Exact(T::Timestamp) => Some(Vector::Int(vec![Some(argument.to_time(times)?)])),
            // Arithmetic on integers is exact, or else done in floats.
            Parameter::Exact(T::Int64) if takes_text => Some(Vector::Int(vec![Some(argument.to_exact()?.to_i64()?)])),
            _ => Some(Vector::Bytes(vec![Some(texts[at].as_ref()?.as_bytes())])),
        };
        let vectors: Vec<_> = arguments.iter().enumerate().map(vector).collect::<Option<_>>()?;
        let vectors = [0, 1, 2].map(|at| &vectors[at % vectors.len()]);
        Some(match implementation {
            Implementation::Columns(kernel) | Implementation::Scan(kernel) => only_value(kernel(vectors)),
            Implementation::Build(builder, _) => {
                match Strings::build(builder, vectors, &mut { VALUE_BYTES_MAX }, &|| false) {
                    Ok(strings) => only_value(strings.vector()),
                    Err(_) => Scalar::Invalid(format!("the result of `{name}` exceeds {VALUE_BYTES_MAX} bytes").into()),
                }
            }
        })
    })
}

fn only_value<'a>(vector: Vector<'_>) -> Scalar<'a> {
    let value = match vector {
        Vector::Bool(one) => one[0].map(Scalar::Bool),
        Vector::Int(one) => one[0].map(|number| Scalar::Exact(number.into())),
        Vector::Float(one) => one[0].is_finite().then_some(Scalar::Float(one[0])),
        Vector::Decimal(..) => unreachable!("no function returns a decimal"),
        Vector::Bytes(one) => one[0].map(|bytes| Scalar::Text(String::from_utf8_lossy(bytes).into_owned().into())),
    };
    value.unwrap_or(Scalar::Null)
}
