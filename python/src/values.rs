//! Converts Python objects to feature values. Timestamps arrive as microseconds.

use pyo3::prelude::*;
use pyo3::types::{PyBool, PyBytes, PyFloat, PyList};
use stoa_protocol::{FeatureType, Value};

/// The magnitude from which an `f64` no longer identifies a single integer.
const FLOAT_EXACT_END: f64 = (1_u64 << 53) as f64;

pub fn value(ty: FeatureType, given: &Bound<'_, PyAny>) -> Option<Value> {
    use FeatureType as T;
    Some(match ty {
        _ if given.is_none() => Value::Null,
        T::Bool => Value::Bool(given.extract().ok()?),
        T::Int8 | T::Int16 | T::Int32 | T::Int64 => Value::Int(extract_integer(given)?),
        T::Float32 => Value::Float32(narrow(given.extract().ok()?)?),
        T::Float64 => Value::Float64(given.extract().ok()?),
        T::Timestamp => Value::Timestamp(given.extract().ok()?),
        T::String | T::Json => Value::String(given.extract().ok()?),
        T::FixedArray { items } => {
            let numbers = given.extract().ok().filter(|all: &Vec<f64>| all.len() == usize::from(items))?;
            Value::FixedArray(numbers.into_iter().map(narrow).collect::<Option<_>>()?)
        }
        T::Binary => Value::Binary(given.cast::<PyBytes>().ok()?.as_bytes().to_vec()),
        T::Array(item) => {
            let items = given.cast::<PyList>().ok()?.iter().map(|given| value(item.as_feature_type(), &given));
            Value::Array(items.collect::<Option<_>>()?)
        }
        // Only loads write these types, because the conversion rules live there.
        T::Date | T::Decimal128 { .. } => return None,
    })
}

/// Rounds to the nearest `f32`. `None` if the number is too large for that.
fn narrow(number: f64) -> Option<f32> {
    Some(number as f32).filter(|narrow| narrow.is_finite() || !number.is_finite())
}

/// Extracts an integer. Integral floats are accepted, because pandas readily converts integer columns to floats.
pub fn extract_integer(given: &Bound<'_, PyAny>) -> Option<i64> {
    if given.is_exact_instance_of::<PyBool>() {
        return None;
    }
    given.extract().ok().or_else(|| {
        let number = given.cast::<PyFloat>().ok()?.value();
        (number.fract() == 0.0 && number.abs() < FLOAT_EXACT_END).then_some(number as i64)
    })
}
