//! Converts a dict to a row without the loader, if each value plainly has its column's type.
//!
//! Anything else gives `None`, and the loader converts it or explains why it cannot. So there is only one set of rules.

use pyo3::prelude::*;
use pyo3::types::{PyBool, PyBytes, PyDict, PyFloat, PyInt, PyList, PyString};
use stoa_client::{Group, WriteRow};
use stoa_env::{Clock, RealClock, RealTransport};
use stoa_protocol::aggregate::LAST_STRING_BYTES_MAX;
use stoa_protocol::{FeatureGroup, FeatureType, KeyValue, Value};

/// Later event times are compared with the cluster's clock by the loader.
const FUTURE_US_MAX: i64 = 60_000_000;
/// Integers up to this size are exact in every float type.
const EXACT_MAX: u64 = 1 << 24;

pub struct PlainRows {
    /// The index in `columns` for each name.
    names: Py<PyDict>,
    columns: Vec<Column>,
    id_features: Vec<u16>,
    limited_strings: Vec<u16>,
    datetime: Py<PyAny>,
    microseconds: Py<PyAny>,
}

/// A column can have several roles.
#[derive(Default)]
struct Column {
    key: Option<usize>,
    is_event_time: bool,
    feature: Option<u16>,
}

impl PlainRows {
    pub fn new(py: Python<'_>, group: &FeatureGroup) -> PyResult<Self> {
        let (names, mut columns) = (PyDict::new(py), std::collections::BTreeMap::<&str, Column>::new());
        group.entity.keys.iter().enumerate().for_each(|(at, key)| columns.entry(&key.name).or_default().key = Some(at));
        group.event_time.iter().for_each(|name| columns.entry(name).or_default().is_event_time = true);
        group.writable_features().for_each(|(at, of)| columns.entry(&of.name).or_default().feature = Some(at));
        columns.keys().enumerate().try_for_each(|(at, name)| names.set_item(name, at))?;
        Ok(Self {
            names: names.unbind(),
            columns: columns.into_values().collect(),
            id_features: group.event_id().map(|id| id.columns).unwrap_or_default(),
            limited_strings: group.limited_strings(),
            datetime: py.import("datetime")?.getattr("datetime")?.unbind(),
            microseconds: py.import("stoa._values")?.getattr("microseconds")?.unbind(),
        })
    }

    /// The positions of its features, and the row. An exception, such as one from a signal handler, is put in `raised`.
    pub fn row(
        &self,
        group: &Group<RealTransport>,
        given: &Bound<'_, PyAny>,
        raised: &mut Option<PyErr>,
    ) -> Option<(Vec<u16>, WriteRow)> {
        let (definition, names, given) =
            (group.definition(), self.names.bind(given.py()), given.cast::<PyDict>().ok()?);
        let (mut key, mut event_time) = (vec![None; definition.entity.keys.len()], None);
        let mut values = Vec::with_capacity(given.len());
        for (name, given) in given {
            let column = &self.columns[names.get_item(name).ok()??.extract::<usize>().ok()?];
            if let Some(at) = column.key {
                key[at] = key_of(self.value(definition.entity.keys[at].ty.as_feature_type(), &given, raised)?);
            }
            if column.is_event_time {
                event_time = self.time(&given, raised);
            }
            if let Some(at) = column.feature.filter(|_| given.is_none()) {
                values.push((at, Value::Null));
            } else if let Some(at) = column.feature {
                values.push((at, self.value(definition.features[usize::from(at)].ty, &given, raised)?));
            }
        }
        let event_time = match definition.event_time {
            Some(_) => event_time.filter(|time| *time <= RealClock.wall().0 + FUTURE_US_MAX)?,
            None => group.client().try_cluster_time_us()?,
        };
        if values.is_empty() || !self.suits_aggregates(&values) {
            return None;
        }
        values.sort_unstable_by_key(|(at, _)| *at);
        let ((features, values), key) = (values.into_iter().unzip(), key.into_iter().collect::<Option<_>>()?);
        Some((features, WriteRow { key, event_time, sequence: 0, values: Some(values) }))
    }

    fn suits_aggregates(&self, values: &[(u16, Value)]) -> bool {
        let value = |wanted: &u16| values.iter().find(|(at, _)| at == wanted).map_or(&Value::Null, |(_, value)| value);
        let is_long = |at| matches!(value(at), Value::String(text) if text.len() > LAST_STRING_BYTES_MAX);
        self.id_features.iter().all(|at| *value(at) != Value::Null) && !self.limited_strings.iter().any(is_long)
    }

    fn value(&self, ty: FeatureType, given: &Bound<'_, PyAny>, raised: &mut Option<PyErr>) -> Option<Value> {
        use FeatureType as T;
        let items = || given.cast_exact::<PyList>().ok().map(|list| list.iter());
        Some(match ty {
            T::Bool => Value::Bool(given.cast_exact::<PyBool>().ok()?.is_true()),
            T::Int8 | T::Int16 | T::Int32 | T::Int64 => Value::Int(int(given)?),
            T::Float32 => Value::Float32(float32(given)?),
            T::Float64 => Value::Float64(float(given)?),
            T::Timestamp => Value::Timestamp(self.time(given, raised)?),
            T::String => Value::String(given.cast_exact::<PyString>().ok()?.to_str().ok()?.to_owned()),
            T::Binary => Value::Binary(given.cast_exact::<PyBytes>().ok()?.as_bytes().to_vec()),
            T::FixedArray { .. } => Value::FixedArray(items()?.map(|item| float32(&item)).collect::<Option<_>>()?),
            T::Array(of) => Value::Array(
                items()?.map(|item| self.value(of.as_feature_type(), &item, raised)).collect::<Option<_>>()?,
            ),
            T::Date | T::Decimal128 { .. } | T::Json => return None,
        })
    }

    fn time(&self, given: &Bound<'_, PyAny>, raised: &mut Option<PyErr>) -> Option<i64> {
        let time = given.get_type().is(&self.datetime).then(|| self.microseconds.bind(given.py()).call1((given,)))?;
        time.map_err(|error| *raised = Some(error)).ok()?.extract().ok()
    }
}

fn key_of(value: Value) -> Option<KeyValue> {
    Some(match value {
        Value::Bool(value) => KeyValue::Bool(value),
        Value::Int(value) => KeyValue::Int(value),
        Value::Timestamp(value) => KeyValue::Timestamp(value),
        Value::String(value) => KeyValue::String(value),
        Value::Binary(value) => KeyValue::Binary(value),
        _ => return None,
    })
}

fn int(given: &Bound<'_, PyAny>) -> Option<i64> {
    given.cast_exact::<PyInt>().ok()?.extract().ok()
}

fn float(given: &Bound<'_, PyAny>) -> Option<f64> {
    match given.cast::<PyFloat>() {
        Ok(number) => Some(number.value()).filter(|number| number.is_finite()),
        Err(_) => int(given).filter(|number| number.unsigned_abs() <= EXACT_MAX).map(|number| number as f64),
    }
}

fn float32(given: &Bound<'_, PyAny>) -> Option<f32> {
    float(given).filter(|number| *number == 0.0 || (*number as f32).is_normal()).map(|number| number as f32)
}
