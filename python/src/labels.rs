//! Label files, parsed by the loader.

use std::path::PathBuf;

use pyo3::prelude::*;
use stoa_client::arrow::ArrowColumn;
use stoa_files::{CsvLabels, LoadOptions, UnknownColumns};
use stoa_protocol::catalog::parse_full_name;
use stoa_protocol::{Feature, FeatureGroup, FeatureType, KeyColumn, KeyType, ValueColumn};

use crate::arrow::{NamedBuffers, named_columns};
use crate::error::invalid;
use crate::frame::with_frame;
use crate::load::Options;

/// The name of a view, and the keys, the time and the inputs that its labels must have.
#[derive(FromPyObject)]
#[pyo3(crate = "crate::fork_safe::derive")]
pub struct Wanted(String, Vec<[String; 2]>, Option<String>, Vec<[String; 2]>);

/// The fields of a `LabelColumn`.
type Column = (String, String, bool, usize);

/// Passes each chunk of rows to `take`. Returns the columns and the notes, or `None` for Parquet.
#[pyfunction]
pub fn read_csv_labels(
    path: PathBuf,
    wanted: Wanted,
    options: &Bound<'_, PyAny>,
    take: Py<PyAny>,
) -> PyResult<Option<(Vec<Column>, Vec<String>)>> {
    let (py, group, options) = (options.py(), wanted.group()?, load_options(options)?);
    let Some(labels) = py.detach(|| CsvLabels::open(&path, &group, &options)).map_err(invalid)? else {
        return Ok(None);
    };
    let mut taken = Ok(());
    let read = py.detach(|| {
        labels.read(|chunk| {
            taken = Python::attach(|py| take.call1(py, (buffers(py, &chunk),)).map(drop));
            taken.is_ok()
        })
    });
    taken.and(read.map_err(invalid))?;
    let columns = labels.columns.into_iter().map(|one| (one.name, one.ty.to_string(), one.is_naive, one.in_chunk));
    Ok(Some((columns.collect(), labels.notes)))
}

/// Parses columns of Parquet labels. Returns the time, if it is wanted, and then the inputs.
#[pyfunction]
pub fn parse_label_columns<'py>(
    path: PathBuf,
    wanted: Wanted,
    options: &Bound<'py, PyAny>,
    batch: &Bound<'py, PyAny>,
) -> PyResult<NamedBuffers<'py>> {
    let (py, group, options) = (batch.py(), wanted.group()?, load_options(options)?);
    with_frame(batch, |frame| {
        let columns = py.detach(|| stoa_files::parse_label_columns(&frame, &path, &group, &options));
        Ok(buffers(py, &columns.map_err(invalid)?))
    })
}

impl Wanted {
    fn group(self) -> PyResult<FeatureGroup> {
        let Self(view, keys, event_time, inputs) = self;
        let (project, name, version) = parse_full_name("the name of a view", &view).map_err(invalid)?;
        let mut group = FeatureGroup { project, version, event_time, ..FeatureGroup::simple(0, &name, &[], &[]) };
        for [name, ty] in keys {
            group.entity.keys.push(KeyColumn { name, ty: KeyType::parse(&ty).map_err(invalid)? });
        }
        for [name, ty] in inputs {
            group.features.push(Feature::new(&name, FeatureType::parse(&ty).map_err(invalid)?));
        }
        Ok(group)
    }
}

fn load_options(options: &Bound<'_, PyAny>) -> PyResult<LoadOptions> {
    Ok(LoadOptions { unknown_columns: UnknownColumns::Ignore, ..Options::reading(options)? })
}

fn buffers<'py>(py: Python<'py>, columns: &[ValueColumn]) -> NamedBuffers<'py> {
    let rows = columns.first().map_or(0, ValueColumn::len);
    let arrow = columns.iter().map(|values| {
        let mut column = ArrowColumn::new(values.ty());
        (0..rows).for_each(|row| column.push(values.get(row)));
        (String::new(), column)
    });
    named_columns(py, rows, py.detach(|| arrow.collect()))
}
