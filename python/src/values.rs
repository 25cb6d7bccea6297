//! Objects of Python as keys and values. Dates come as days and times as microseconds.

use pyo3::prelude::*;
use pyo3::types::{PyBool, PyBytes, PyFloat, PyList};
use stoa_protocol::{FeatureType, KeyColumn, KeyType, KeyValue, Value};

use crate::error::invalid;

/// From here on a float stands for several whole numbers.
const FLOAT_EXACT_END: f64 = (1_u64 << 53) as f64;

/// A list for each key column, all of one length.
pub type Keys<'py> = Vec<Bound<'py, PyList>>;

pub fn put_key(columns: &[KeyColumn], keys: &Keys<'_>, row: usize, out: &mut Vec<KeyValue>) -> PyResult<()> {
    for (KeyColumn { name, ty }, list) in columns.iter().zip(keys) {
        let given = list.get_item(row)?;
        let unfit = || invalid(format!("row {row}, key column {name}: {given:?} is not a key of type {ty}"));
        out.push(key(*ty, &given).ok_or_else(unfit)?);
    }
    Ok(())
}

fn key(ty: KeyType, given: &Bound<'_, PyAny>) -> Option<KeyValue> {
    Some(match ty {
        KeyType::Bool => KeyValue::Bool(given.extract().ok()?),
        KeyType::Int8 | KeyType::Int16 | KeyType::Int32 | KeyType::Int64 => KeyValue::Int(whole(given)?),
        KeyType::Date => KeyValue::Date(given.extract().ok()?),
        KeyType::Timestamp => KeyValue::Timestamp(given.extract().ok()?),
        KeyType::String => KeyValue::String(given.extract().ok()?),
        KeyType::Binary => KeyValue::Binary(given.cast::<PyBytes>().ok()?.as_bytes().to_vec()),
    })
}

pub fn value(ty: FeatureType, given: &Bound<'_, PyAny>) -> Option<Value> {
    use FeatureType as T;
    Some(match ty {
        _ if given.is_none() => Value::Null,
        T::Bool => Value::Bool(given.extract().ok()?),
        T::Int8 | T::Int16 | T::Int32 | T::Int64 => Value::Int(whole(given)?),
        T::Float32 => Value::Float32(given.extract().ok()?),
        T::Float64 => Value::Float64(given.extract().ok()?),
        T::Timestamp => Value::Timestamp(given.extract().ok()?),
        T::String => Value::String(given.extract().ok()?),
        T::Binary => Value::Binary(given.cast::<PyBytes>().ok()?.as_bytes().to_vec()),
        T::Array(item) => {
            let items = given.cast::<PyList>().ok()?.iter().map(|given| value(item.as_feature_type(), &given));
            Value::Array(items.collect::<Option<_>>()?)
        }
        // These are written by loads alone, which have the rules for them.
        T::Date | T::Json | T::Decimal128 { .. } | T::FixedArray { .. } => return None,
    })
}

/// pandas makes floats of whole numbers at the first occasion.
fn whole(given: &Bound<'_, PyAny>) -> Option<i64> {
    if given.is_exact_instance_of::<PyBool>() {
        return None;
    }
    given.extract().ok().or_else(|| {
        let number = given.cast::<PyFloat>().ok()?.value();
        (number.fract() == 0.0 && number.abs() < FLOAT_EXACT_END).then_some(number as i64)
    })
}
