//! Arrow data in memory as the input of a load, under the same rules as a Parquet file.

mod digest;

use std::path::Path;
use std::sync::Arc;

use arrow_array::{Array, ArrayRef, RecordBatch};
use arrow_schema::DataType;

use crate::arrow_rows::{ArrowRows, check_types, chunk_rows};
use crate::column_formats::{ColumnFormats, FormatInferences, read_columns};
use crate::columns::{Columns, FileColumns};
use crate::convert::{UUID_EXTENSION, observe_numbers, observe_texts};
use crate::error::LoadError;
use crate::read_ahead::ReadAhead;
use crate::row::{ColumnChunk, RowCheck};
use crate::value_format::DeclaredUnit;

/// Rows in memory. Clones share the data.
#[derive(Debug, Clone)]
pub struct Frame(RecordBatch);

impl Frame {
    /// Wraps a batch without copying it. Strings must be `LargeUtf8` and variable-length bytes `LargeBinary`. Columns
    /// of other encodings, such as dictionaries and views, are rejected when the frame is opened.
    pub fn new(batch: RecordBatch) -> Self {
        Self(batch)
    }

    /// The number of rows.
    pub fn rows(&self) -> u64 {
        self.0.num_rows() as u64
    }

    pub(crate) fn batch(&self) -> &RecordBatch {
        &self.0
    }

    /// Approximate size. A slice of a larger array counts only its own rows.
    pub(crate) fn bytes(&self) -> u64 {
        let size = |array: &ArrayRef| array.to_data().get_slice_memory_size().unwrap_or_default() as u64;
        self.0.columns().iter().map(size).sum()
    }

    pub(crate) fn columns(&self) -> FileColumns {
        let names: Vec<String> = self.0.schema_ref().fields().iter().map(|field| field.name().clone()).collect();
        // A scan adds `_event_time` if the feature group has no column for it.
        let added = (0..names.len()).filter(|at| names[*at] == "_event_time").collect();
        FileColumns { names, added, ..FileColumns::default() }
    }

    pub(crate) fn check_types(&self, name: &Path, columns: &Columns) -> Result<(), LoadError> {
        let (read, fields) = (columns.read(), self.0.schema_ref().fields());
        let types: Vec<_> = read.iter().map(|at| Ok((fields[*at].clone(), self.is_uuid(*at)))).collect();
        check_types(name, &read, &types, columns)
    }

    /// Runs format inference on string columns and numeric time columns.
    pub(crate) fn infer_formats(&self, columns: &Columns, inferences: &mut FormatInferences) {
        for column in read_columns(columns) {
            let values = self.0.column(column.column);
            let needs_unit =
                column.wanted.is_time() && !matches!(column.declared_unit, Some(DeclaredUnit::ByCaller(_)));
            match values.data_type() {
                DataType::LargeUtf8 if column.wanted.needs_inference() => {
                    observe_texts(values, 1, inferences.of(&column))
                }
                ty if needs_unit && ty.is_numeric() => observe_numbers(values, 1, inferences.of(&column).units_mut()),
                _ => {}
            }
        }
    }

    pub(crate) fn chunks(
        &self,
        columns: Arc<Columns>,
        formats: Arc<ColumnFormats>,
        check: Arc<RowCheck>,
    ) -> Result<ReadAhead<ColumnChunk>, LoadError> {
        let (read, bytes, total) = (columns.read(), self.bytes(), self.rows());
        let arrays: Vec<ArrayRef> = read.iter().map(|at| self.0.column(*at).clone()).collect();
        let uuids = read.iter().map(|at| self.is_uuid(*at)).collect();
        let arrow =
            ArrowRows { read, uuids, in_file: self.0.num_columns(), folders: Vec::new(), columns, formats, check };
        let per_chunk = chunk_rows(bytes / total.max(1));
        ReadAhead::new(bytes, 0, move |task| {
            let first = Some(task.number * per_chunk).filter(|first| *first < total)?;
            let rows = per_chunk.min(total - first) as usize;
            let slices: Vec<ArrayRef> = arrays.iter().map(|array| array.slice(first as usize, rows)).collect();
            Some(Ok(arrow.rows(&slices, first, rows)))
        })
    }

    pub(crate) fn digest(&self) -> u128 {
        digest::of(&self.0)
    }

    fn is_uuid(&self, column: usize) -> bool {
        self.0.schema_ref().field(column).extension_type_name() == Some(UUID_EXTENSION)
    }
}
