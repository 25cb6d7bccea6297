//! Converts Python objects to keys. Dates arrive as days and timestamps as microseconds.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyFloat, PyList};
use stoa_files::{KeyLiteral, read_key_column};
use stoa_protocol::{KeyColumn, KeyType, KeyValue};

use crate::error::invalid;
use crate::values::extract_integer;

/// A list for each key column, all of one length.
pub type Keys<'py> = Vec<Bound<'py, PyList>>;

/// A key value, or the reason it is invalid. The reason is `None` if the value simply has the wrong type.
type Converted = Result<KeyValue, Option<String>>;

/// Reads keys row by row. It accepts what a write accepts.
pub struct KeyReader<'a, 'py> {
    columns: &'a [KeyColumn],
    keys: &'a Keys<'py>,
    /// The columns in which a value of another type was found. They are converted as a whole, like the columns of a write.
    converted: BTreeMap<usize, Vec<Converted>>,
}

impl<'a, 'py> KeyReader<'a, 'py> {
    pub fn new(columns: &'a [KeyColumn], keys: &'a Keys<'py>) -> Self {
        Self { columns, keys, converted: BTreeMap::new() }
    }

    /// Appends the values of a row's key.
    pub fn put(&mut self, row: usize, out: &mut Vec<KeyValue>) -> PyResult<()> {
        for (at, (column, list)) in self.columns.iter().zip(self.keys).enumerate() {
            let given = list.get_item(row)?;
            out.push(match plain(column.ty, &given) {
                Some(key) => key,
                None => self.convert(at, row, &given)?,
            });
        }
        Ok(())
    }

    /// Like [`Self::put`], but a value may be null or an empty string, which only reads allow.
    pub fn put_nullable(&mut self, row: usize, out: &mut Vec<Option<KeyValue>>) -> PyResult<()> {
        for (at, (column, list)) in self.columns.iter().zip(self.keys).enumerate() {
            let given = list.get_item(row)?;
            out.push(match plain(column.ty, &given) {
                Some(key) => Some(key),
                None if self.is_null(at, row, &given)? => None,
                None => Some(self.convert(at, row, &given)?),
            });
        }
        Ok(())
    }

    /// Calls Python only for the nulls of other libraries, and for values that have not been converted.
    #[cold]
    fn is_null(&self, at: usize, row: usize, given: &Bound<'_, PyAny>) -> PyResult<bool> {
        if given.is_none() || given.cast::<PyFloat>().is_ok_and(|number| number.value().is_nan()) {
            return Ok(true);
        }
        if self.converted.get(&at).and_then(|keys| keys.get(row)).is_some_and(Result::is_ok) {
            return Ok(false);
        }
        if given.extract::<String>().is_ok_and(|text| text.is_empty()) {
            return Ok(true);
        }
        given.py().import("stoa._values")?.call_method1("is_null", (given,))?.extract()
    }

    #[cold]
    fn convert(&mut self, at: usize, row: usize, given: &Bound<'_, PyAny>) -> PyResult<KeyValue> {
        let KeyColumn { name, ty } = &self.columns[at];
        let converted = match self.converted.entry(at) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(convert_column(*ty, &self.keys[at])?),
        };
        converted.get(row).cloned().unwrap_or(Err(None)).map_err(|why| {
            // Text such as "NA" is null only in files.
            let why = why.filter(|why| why != "the key is null");
            let why = why.unwrap_or_else(|| format!("{given:?} is not a key of type {ty}"));
            invalid(format!("row {row}, key column {name}: {why}"))
        })
    }
}

/// A column of keys in their own type, as a read converts them. In place of the first that is no key, the list ends and a reason follows.
#[pyfunction]
pub fn convert_keys<'py>(r#type: &str, values: &Bound<'py, PyList>) -> PyResult<(Bound<'py, PyList>, Option<String>)> {
    let ty = KeyType::parse(r#type).map_err(invalid)?;
    let keys = PyList::empty(values.py());
    for (given, key) in values.iter().zip(convert_column(ty, values)?) {
        match key {
            Ok(KeyValue::Bool(value)) => keys.append(value)?,
            Ok(KeyValue::Int(value) | KeyValue::Timestamp(value)) => keys.append(value)?,
            Ok(KeyValue::Date(days)) => keys.append(days)?,
            Ok(KeyValue::String(text)) => keys.append(text)?,
            Ok(KeyValue::Binary(bytes)) => keys.append(PyBytes::new(values.py(), &bytes))?,
            Err(why) => return Ok((keys, Some(why.unwrap_or_else(|| format!("{given:?} is not of type {ty}"))))),
        }
    }
    Ok((keys, None))
}

fn convert_column(ty: KeyType, list: &Bound<'_, PyList>) -> PyResult<Vec<Converted>> {
    let simplify = list.py().import("stoa._keys")?.getattr("simple_keys")?;
    let simple = simplify.call1((list, ty.to_string()))?.cast_into::<PyList>()?;
    let mut converted: Vec<Converted> = simple.iter().map(|given| plain(ty, &given).ok_or(None)).collect();
    let others = simple.iter().enumerate().filter(|(row, _)| converted[*row].is_err());
    let (rows, literals): (Vec<usize>, Vec<KeyLiteral>) =
        others.filter_map(|(row, given)| Some((row, literal(ty, &given)?))).unzip();
    for (row, key) in rows.into_iter().zip(read_key_column(ty, &literals)) {
        converted[row] = key.map_err(Some);
    }
    Ok(converted)
}

/// Converts a value that already has the column's type.
fn plain(ty: KeyType, given: &Bound<'_, PyAny>) -> Option<KeyValue> {
    Some(match ty {
        KeyType::Bool => KeyValue::Bool(given.extract().ok()?),
        KeyType::Int8 | KeyType::Int16 | KeyType::Int32 | KeyType::Int64 => KeyValue::Int(extract_integer(given)?),
        KeyType::Date => KeyValue::Date(given.extract().ok()?),
        KeyType::Timestamp => KeyValue::Timestamp(given.extract().ok()?),
        KeyType::String => KeyValue::String(given.extract().ok()?),
        KeyType::Binary => KeyValue::Binary(given.cast::<PyBytes>().ok()?.as_bytes().to_vec()),
    })
}

fn literal(ty: KeyType, given: &Bound<'_, PyAny>) -> Option<KeyLiteral> {
    match (ty, given.cast::<PyFloat>()) {
        // A string could stand for its UTF-8 or be hexadecimal.
        (KeyType::Binary, _) => None,
        (KeyType::Date | KeyType::Timestamp, Ok(number)) => Some(KeyLiteral::Time(number.value())),
        _ => given.extract().ok().map(KeyLiteral::Text),
    }
}
