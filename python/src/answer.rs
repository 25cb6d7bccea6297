//! The result of a read. Each representation is built on demand, in memory that numpy then owns.

use numpy::ndarray::Array2;
use numpy::{IntoPyArray, PyArray2};
use pyo3::prelude::*;
use stoa_client::{Column, Rows, ValueStatus, ViewAnswer};
use stoa_protocol::FeatureType as T;

use crate::arrow::{Batch, Buffers};
use crate::feast;

#[pyclass(frozen)]
pub struct Answer {
    /// One for each multi-get; never none.
    pub parts: Vec<ViewAnswer>,
    /// The keys and inputs of each, for a logger.
    pub keys: Vec<Rows>,
}

#[pymethods]
impl Answer {
    fn rows(&self) -> usize {
        self.parts.iter().map(ViewAnswer::rows).sum()
    }

    /// The name of each, and the place of its group.
    fn columns(&self) -> Vec<(&str, usize)> {
        self.parts[0].columns().map(|column| (column.name(), column.group())).collect()
    }

    /// Why values are unavailable, if any are.
    fn failure(&self) -> Option<String> {
        let part = self.parts.iter().find(|part| !part.is_complete())?;
        Some(part.failure().map_or_else(|| "no replica answered in time".into(), ToString::to_string))
    }

    /// Whether Float32 holds every value that these columns can have.
    fn is_narrow(&self, places: Option<Vec<usize>>) -> bool {
        let mut columns = self.parts.iter().flat_map(|part| chosen(part, places.as_deref()));
        columns.all(|of| matches!(of.ty(), T::Bool | T::Int8 | T::Int16 | T::Float32 | T::FixedArray { .. }))
    }

    fn matrix<'py>(
        &self,
        py: Python<'py>,
        places: Option<Vec<usize>>,
        missing: f32,
    ) -> Option<Bound<'py, PyArray2<f32>>> {
        let (mut all, mut width) = (Vec::new(), 0);
        for part in &self.parts {
            width = part.append_matrix(&chosen(part, places.as_deref()), missing, &mut all).ok()?;
        }
        Some(Array2::from_shape_vec((self.rows(), width), all).ok()?.into_pyarray(py))
    }

    fn buffers<'py>(&self, py: Python<'py>) -> Vec<Buffers<'py>> {
        let of_part = |part: &ViewAnswer| {
            let Batch { body, spans } = Batch::of(part);
            (part.rows(), part.columns().map(|column| column.ty().to_string()).collect(), body.into_pyarray(py), spans)
        };
        self.parts.iter().map(of_part).collect()
    }

    fn feast_vectors(&self, selection: feast::Selection) -> feast::Vectors {
        feast::vectors(&self.parts, &selection)
    }

    /// Of the rows in a group, as places in `stoa.Status`.
    fn statuses(&self, group: usize) -> Vec<u8> {
        self.each(|part, row| match part.status(row, group) {
            ValueStatus::Present => 0,
            ValueStatus::Null => 1,
            ValueStatus::NotFound => 2,
            ValueStatus::Expired => 3,
            ValueStatus::Stale => 4,
            ValueStatus::Unavailable => 5,
        })
    }

    fn event_times(&self, group: usize) -> Vec<Option<i64>> {
        self.each(|part, row| part.event_time(row, group))
    }

    fn ages(&self, group: usize) -> Vec<Option<i64>> {
        self.each(|part, row| part.age(row, group).map(|age| age.as_micros() as i64))
    }
}

impl Answer {
    fn each<V>(&self, of: impl Fn(&ViewAnswer, usize) -> V + Copy) -> Vec<V> {
        self.parts.iter().flat_map(|part| (0..part.rows()).map(move |row| of(part, row))).collect()
    }
}

fn chosen<'a>(answer: &'a ViewAnswer, places: Option<&[usize]>) -> Vec<Column<'a>> {
    let all: Vec<Column> = answer.columns().collect();
    match places {
        Some(places) => places.iter().map(|place| all[*place]).collect(),
        None => all,
    }
}
