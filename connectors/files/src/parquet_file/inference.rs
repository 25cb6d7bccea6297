//! Format inference for Parquet columns: numbers that represent times, and strings that represent other types.

use std::path::Path;

use arrow_array::{Array, ArrayRef, new_empty_array};
use arrow_schema::{DataType, Field};
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use parquet::basic::Type as PhysicalType;
use parquet::file::statistics::Statistics;
use stoa_protocol::Unit;

use super::ParquetHeader;
use super::guard::guarded;
use super::shared::SharedFile;
use crate::column_formats::{FormatInferences, ReadColumn, read_columns};
use crate::columns::Columns;
use crate::convert::{observe_numbers, observe_texts};
use crate::error::LoadError;
use crate::origin::File;
use crate::value_format::{DeclaredUnit, FormatInference, UnitInference};

/// The number of rows that are decoded at a time.
const ROWS: usize = 65_536;

/// How much of a numeric column unit inference reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ScanDepth {
    /// Use the footer's statistics if they determine the unit. Errors then have no row numbers.
    Statistics,
    /// Read every value, with its row number.
    AllValues,
}

impl ParquetHeader {
    /// Feeds each column that needs it to format inference. `rows_before` is the number of rows in earlier files.
    pub fn infer_formats(
        &self,
        path: &Path,
        file: &File,
        columns: &Columns,
        (rows_before, depth): (u64, ScanDepth),
        inferences: &mut FormatInferences,
    ) -> Result<(), LoadError> {
        for column in read_columns(columns).filter(|column| self.needs_inference(column)) {
            let inference = inferences.of(&column);
            if depth == ScanDepth::AllValues || !self.observe_statistics(&column, inference.units_mut()) {
                guarded(path, || self.observe_column(file, &column, rows_before, inference))?;
            }
        }
        Ok(())
    }

    /// Visits an empty array of each of these columns, which ascend, and then their values in chunks.
    pub fn scan(
        &self,
        path: &Path,
        file: &File,
        columns: &[usize],
        mut visit: impl FnMut(&Field, &ArrayRef),
    ) -> Result<(), LoadError> {
        guarded(path, || {
            let metadata = self.only(columns)?.reader;
            let fields = metadata.schema().fields().clone();
            fields.iter().for_each(|field| visit(field, &new_empty_array(field.data_type())));
            let builder = ParquetRecordBatchReaderBuilder::new_with_metadata(SharedFile::new(file.clone()), metadata);
            let rows = super::rows_per_chunk(self, columns.len()) as usize;
            for batch in builder.with_batch_size(rows).build().map_err(|error| error.to_string())? {
                let batch = batch.map_err(|error| error.to_string())?;
                fields.iter().zip(batch.columns()).for_each(|(field, array)| visit(field, array));
            }
            Ok(())
        })
    }

    /// Whether a column has numbers of an unknown unit, or strings of an unknown format.
    fn needs_inference(&self, column: &ReadColumn<'_>) -> bool {
        let roots = self.metadata.file_metadata().schema_descr().root_schema().get_fields();
        let Some(root) = roots.get(column.column) else { return false };
        let is_text = root.is_primitive() && root.get_physical_type() == PhysicalType::BYTE_ARRAY;
        let is_specified = matches!(column.declared_unit, Some(DeclaredUnit::ByCaller(_)));
        let (is_text, is_number) =
            (is_text && column.wanted.needs_inference(), column.wanted.is_time() && !is_specified);
        // Most columns are neither, which avoids computing their Arrow types.
        (is_text || is_number)
            && self.types(&[column.column])[0].as_ref().is_ok_and(|(field, _)| match field.data_type() {
                DataType::LargeUtf8 => is_text,
                other => is_number && other.is_numeric(),
            })
    }

    /// Tries to infer the unit from the minimum and maximum of each row group, and returns whether that succeeded. Any
    /// value between two plausible times in one unit is also plausible in it.
    fn observe_statistics(&self, column: &ReadColumn<'_>, inference: &mut UnitInference) -> bool {
        let schema = self.metadata.file_metadata().schema_descr();
        let Some(leaf) = (0..schema.num_columns()).find(|leaf| schema.get_column_root_idx(*leaf) == column.column)
        else {
            return false;
        };
        let mut limits = inference.clone();
        let mut least = i64::MAX;
        for group in self.metadata.row_groups() {
            let (min, max) = match group.column(leaf).statistics() {
                Some(Statistics::Int64(of)) if of.min_is_exact() && of.max_is_exact() => (of.min_opt(), of.max_opt()),
                _ => return false,
            };
            let (Some(min), Some(max)) = (min, max) else { return false };
            least = least.min(*min);
            limits.observe(*min, 0);
            limits.observe(*max, 0);
        }
        // That does not hold for dates such as 20240302, which have gaps, or for times near 1970, which fit any unit.
        let determines =
            |unit: Unit| unit != Unit::Date && unit.to_us(least).is_some_and(|us| us > 2 * 365 * 86_400_000_000);
        let is_determined = limits.finish().is_ok_and(determines);
        if is_determined {
            *inference = limits;
        }
        is_determined
    }

    fn observe_column(
        &self,
        file: &File,
        column: &ReadColumn<'_>,
        rows_before: u64,
        inference: &mut FormatInference,
    ) -> Result<(), String> {
        let file = SharedFile::new(file.clone());
        let builder = ParquetRecordBatchReaderBuilder::new_with_metadata(file, self.only(&[column.column])?.reader);
        let reader = self.selected(builder).with_batch_size(ROWS).build().map_err(|error| error.to_string())?;
        let mut line = rows_before + 1;
        for batch in reader {
            let batch = batch.map_err(|error| error.to_string())?;
            let values = batch.column(0);
            match values.data_type() {
                DataType::LargeUtf8 => observe_texts(values, line, inference),
                _ => observe_numbers(values, line, inference.units_mut()),
            }
            line += values.len() as u64;
        }
        Ok(())
    }
}
