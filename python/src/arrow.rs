//! Columns as Arrow buffers, in a single allocation that pyarrow uses without copying.

use numpy::{IntoPyArray, PyArray1};
use pyo3::prelude::*;
use stoa_client::arrow::{ArrowBatch, ArrowColumn, ArrowValues};
use stoa_client::{Columnar, ViewAnswer};
use stoa_protocol::{FeatureType, Width};

/// The alignment of the widest value type, a decimal.
const ALIGNMENT: usize = 16;

/// The offset and length of a buffer.
pub type Span = (usize, usize);

/// The row count, the column types, the bytes, and the span of each buffer in them.
pub type Buffers<'py> = (usize, Vec<String>, Bound<'py, PyArray1<u8>>, Vec<Span>);

/// The column names and their buffers.
pub type NamedBuffers<'py> = (Vec<String>, Buffers<'py>);

pub fn named_buffers(py: Python<'_>, rows: ArrowBatch) -> NamedBuffers<'_> {
    named_columns(py, rows.rows(), rows.into_columns())
}

pub fn named_columns(py: Python<'_>, count: usize, columns: Vec<(String, ArrowColumn)>) -> NamedBuffers<'_> {
    let (mut batch, mut names, mut types) = (Batch::default(), Vec::new(), Vec::new());
    for (name, column) in columns {
        batch.buffer(|out| out.extend_from_slice(&column.validity));
        batch.values(&column);
        names.push(name);
        types.push(column.ty.to_string());
    }
    (names, (count, types, batch.body.into_pyarray(py), batch.spans))
}

/// The buffers of each column: its validity bitmap (empty if there are no nulls), then the buffers of its type.
/// List items have no validity bitmap.
#[derive(Default)]
pub struct Batch {
    pub body: Vec<u8>,
    pub spans: Vec<Span>,
}

impl Batch {
    pub fn of(answer: &ViewAnswer) -> Self {
        let (mut batch, columnar) = (Self::default(), Columnar::new(answer));
        for column in answer.columns() {
            batch.buffer(|out| _ = columnar.put_validity(column, out));
            let ty = column.ty();
            if ty == FeatureType::Bool || ty.width() == Width::Variable {
                let mut values = ArrowColumn::new(ty);
                (0..answer.rows()).for_each(|row| values.push(column.value(row)));
                batch.values(&values);
            } else {
                batch.buffer(|out| columnar.put_values(column, out));
            }
        }
        batch
    }

    fn values(&mut self, column: &ArrowColumn) {
        column.offsets.iter().for_each(|offsets| self.buffer(|out| out.extend_from_slice(offsets)));
        match &column.values {
            ArrowValues::Bytes(bytes) => self.buffer(|out| out.extend_from_slice(bytes)),
            ArrowValues::Items(items) => self.values(items),
        }
    }

    fn buffer(&mut self, fill: impl FnOnce(&mut Vec<u8>)) {
        let start = self.body.len();
        fill(&mut self.body);
        self.spans.push((start, self.body.len() - start));
        self.body.resize(self.body.len().next_multiple_of(ALIGNMENT), 0);
    }
}
