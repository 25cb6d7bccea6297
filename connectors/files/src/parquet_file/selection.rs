//! Reads only some rows of a Parquet file.

use std::path::Path;

use arrow_array::BooleanArray;
use arrow_array::cast::AsArray;
use arrow_buffer::{BooleanBuffer, BooleanBufferBuilder};
use parquet::arrow::arrow_reader::{ParquetRecordBatchReaderBuilder, RowSelection};

use super::ParquetHeader;
use super::guard::guarded;
use super::shared::SharedFile;
use crate::error::LoadError;
use crate::origin::File;

type Builder = ParquetRecordBatchReaderBuilder<SharedFile>;

impl ParquetHeader {
    /// Restricts reads and format inference to the rows whose bits are set.
    pub fn select(&mut self, rows: &BooleanBuffer) {
        self.selection = (rows.count_set_bits() < rows.len()).then(|| rows.clone());
    }

    /// The rows in which a string column has one of these values.
    pub fn rows_with(&self, path: &Path, file: &File, name: &str, values: &[&str]) -> Result<BooleanBuffer, LoadError> {
        guarded(path, || {
            let missing = || format!("it has no string column {name}");
            let column = self.columns.names.iter().position(|found| found == name).ok_or_else(missing)?;
            let builder = Builder::new_with_metadata(SharedFile::new(file.clone()), self.only(&[column])?.reader);
            let mut rows = BooleanBufferBuilder::new(0);
            for batch in builder.build().map_err(|error| error.to_string())? {
                let batch = batch.map_err(|error| error.to_string())?;
                let found = batch.column(0).as_string_opt::<i64>().ok_or_else(missing)?;
                found.iter().for_each(|value| rows.append(value.is_some_and(|value| values.contains(&value))));
            }
            Ok(rows.finish())
        })
    }

    pub(super) fn selected(&self, builder: Builder) -> Builder {
        match self.selection.clone() {
            Some(rows) => builder.with_row_selection(RowSelection::from_filters(&[BooleanArray::new(rows, None)])),
            None => builder,
        }
    }
}
