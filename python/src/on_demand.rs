//! Request inputs, and the evaluator of on-demand features for training sets.

use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::{PyDict, PyList};
use stoa_client::arrow::ArrowColumn;
use stoa_client::inputs::InputColumn;
use stoa_protocol::encoders::ConstantTable;
use stoa_protocol::expression::{Program, Source, Vector};
use stoa_protocol::on_demand::{OnDemand, OnDemandFeature, RequestInput};
use stoa_protocol::{FeatureType, KeyColumn, Value};

use crate::arrow::{NamedBuffers, named_columns};
use crate::error::invalid;
use crate::values::value;

/// The on-demand features of a view. Saved training sets keep it as JSON.
#[derive(FromPyObject)]
#[pyo3(crate = "crate::fork_safe::derive", from_item_all)]
pub struct OnDemandDefinition {
    /// Names and types.
    inputs: Vec<[String; 2]>,
    features: Vec<FeatureDefinition>,
    /// The names and types of the keys that expressions use.
    #[pyo3(default)]
    keys: Vec<[String; 2]>,
    /// The names and texts of all entries of the definition, if it has more than `features`, such as tables.
    #[pyo3(default)]
    entries: Vec<[String; 2]>,
}

impl<'py> IntoPyObject<'py> for OnDemandDefinition {
    type Target = PyDict;
    type Output = Bound<'py, PyDict>;
    type Error = PyErr;

    /// Omits empty `keys` and `entries`, so that it equals what older releases have saved.
    fn into_pyobject(self, py: Python<'py>) -> PyResult<Self::Output> {
        let dict = PyDict::new(py);
        dict.set_item("inputs", self.inputs)?;
        dict.set_item("features", self.features)?;
        if !self.keys.is_empty() {
            dict.set_item("keys", self.keys)?;
        }
        if !self.entries.is_empty() {
            dict.set_item("entries", self.entries)?;
        }
        Ok(dict)
    }
}

#[derive(IntoPyObject, FromPyObject)]
#[pyo3(crate = "crate::fork_safe::derive")]
struct FeatureDefinition {
    #[pyo3(item)]
    name: String,
    #[pyo3(item("type"))]
    ty: String,
    #[pyo3(item)]
    expression: String,
    /// The names of the stored features that it depends on.
    #[pyo3(item)]
    stored: Vec<String>,
}

impl OnDemandDefinition {
    pub fn of(definition: &OnDemand, stored: &[(&str, FeatureType)], keys: &[KeyColumn]) -> PyResult<Self> {
        let program = Program::compile_with_keys(definition, stored.iter().copied(), keys).map_err(invalid)?;
        let name_of = |source| if let &Source::Stored(at) = source { Some(stored[at].0.to_owned()) } else { None };
        let features = definition.returned().zip(program.outputs()).map(|(feature, output)| FeatureDefinition {
            name: feature.name.clone(),
            ty: output.ty.to_string(),
            expression: feature.expression.clone(),
            stored: output.sources.iter().filter_map(name_of).collect(),
        });
        let inputs = definition.inputs.iter().map(|input| [input.name.clone(), input.ty.to_string()]);
        let sources = program.outputs().iter().flat_map(|output| &output.sources);
        let used = keys.iter().filter(|key| sources.clone().any(|source| program.key(*source) == Some(key)));
        let keys = used.map(|key| [key.name.clone(), key.ty.to_string()]).collect();
        // The record of the fit does not affect the values, and names features that the evaluator may not be given.
        let tables = definition.tables().map_err(invalid)?;
        let entries = definition.expressions().cloned().chain(tables.iter().map(ConstantTable::to_entry));
        let mut entries = Vec::from_iter(entries.map(|entry| [entry.name, entry.expression]));
        if entries.len() == program.outputs().len() {
            entries.clear();
        }
        Ok(Self { inputs: inputs.collect(), features: features.collect(), keys, entries })
    }

    fn parse(self) -> PyResult<OnDemand> {
        let input = |[name, ty]: [String; 2]| Ok(RequestInput { name, ty: FeatureType::parse(&ty).map_err(invalid)? });
        let entries = match self.entries.is_empty() {
            true => self.features.into_iter().map(|of| [of.name, of.expression]).collect(),
            false => self.entries,
        };
        let feature =
            |[name, expression]: [String; 2]| OnDemandFeature { name, expression, description: String::new() };
        Ok(OnDemand {
            inputs: self.inputs.into_iter().map(input).collect::<PyResult<_>>()?,
            features: entries.into_iter().map(feature).collect(),
        })
    }
}

/// Converts the values of an input, for reads and training sets alike. A string is parsed as the input's type.
pub fn input_values(input: &RequestInput, given: &Bound<'_, PyList>) -> PyResult<Vec<Value>> {
    let convert = |item: Bound<'_, PyAny>| {
        input_value(input.ty, &item).ok_or_else(|| {
            invalid(format!("input {}: {:.60} is not a value of type {}", input.name, format!("{item:?}"), input.ty))
        })
    };
    given.iter().map(convert).collect()
}

fn input_value(ty: FeatureType, given: &Bound<'_, PyAny>) -> Option<Value> {
    if let (FeatureType::Array(item), Ok(items)) = (ty, given.cast::<PyList>()) {
        let items = items.iter().map(|given| input_value(item.as_feature_type(), &given));
        return items.collect::<Option<_>>().map(Value::Array);
    }
    let date = || given.extract().ok().filter(|_| ty == FeatureType::Date).map(Value::Date);
    value(ty, given).or_else(date).or_else(|| stoa_files::parse_value(ty, given.extract().ok()?).ok())
}

/// A stored feature or key: its name, its type, the length of each value as an i32 (-1 for null), and the values.
#[derive(FromPyObject)]
#[pyo3(crate = "crate::fork_safe::derive")]
pub struct StoredColumn(String, String, PyBackedBytes, PyBackedBytes);

impl StoredColumn {
    fn values(&self) -> impl Iterator<Item = Option<&[u8]>> {
        let mut rest = &self.3[..];
        self.2
            .as_chunks()
            .0
            .iter()
            .map(move |length| rest.split_off(..usize::try_from(i32::from_le_bytes(*length)).ok()?))
    }
}

/// The values of an input as a column of its type.
#[pyfunction]
pub fn input_column<'py>(name: String, r#type: &str, given: &Bound<'py, PyList>) -> PyResult<NamedBuffers<'py>> {
    let input = RequestInput { name, ty: FeatureType::parse(r#type).map_err(invalid)? };
    let (mut column, mut bytes) = (ArrowColumn::new(input.ty), Vec::new());
    for value in input_values(&input, given)? {
        if value == Value::Null {
            column.push(None);
            continue;
        }
        bytes.clear();
        value.encode(input.ty, &mut bytes).map_err(invalid)?;
        column.push(Some(&bytes[..]));
    }
    Ok(named_columns(given.py(), given.len(), vec![(input.name, column)]))
}

/// Computes on-demand features for one row per item of `times`, which are the values of `now()` in microseconds.
#[pyfunction]
pub fn evaluate<'py>(
    py: Python<'py>,
    definition: OnDemandDefinition,
    stored: Vec<StoredColumn>,
    inputs: Vec<Bound<'py, PyList>>,
    times: Vec<Option<i64>>,
) -> PyResult<NamedBuffers<'py>> {
    let (definition, rows) = (definition.parse()?, times.len());
    let types = stored.iter().map(|column| Ok((column.0.as_str(), FeatureType::parse(&column.1).map_err(invalid)?)));
    let types: Vec<_> = types.collect::<PyResult<_>>()?;
    let program = Program::compile(&definition, types.iter().copied()).map_err(invalid)?;
    let input = |(input, given)| InputColumn::new(input, &input_values(input, given)?, rows).map_err(invalid);
    let inputs: Vec<_> = definition.inputs.iter().zip(&inputs).map(input).collect::<PyResult<_>>()?;
    let results = program.evaluate(rows, |source| match source {
        Source::Stored(at) => Vector::decode(types[at].1, stored[at].values()),
        Source::Input(at) => inputs[at].vector(),
        Source::Now => Vector::Int(times.clone()),
    });
    let columns = program.outputs().iter().zip(results.map_err(invalid)?).map(|(output, values)| {
        let mut column = ArrowColumn::new(output.ty);
        (0..rows).for_each(|row| column.push(values.value(row)));
        (output.name.clone(), column)
    });
    Ok(named_columns(py, rows, columns.collect()))
}
