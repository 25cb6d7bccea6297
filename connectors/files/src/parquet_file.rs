//! Reads the rows of a Parquet file.
//!
//! Each column must be decoded sequentially, so the columns are divided among pipeline stages ([`crate::read_ahead`]).
//! A thread passes through all stages to decode one chunk, and then converts it to rows.

mod guard;
mod header;
mod inference;
mod shared;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use arrow_array::ArrayRef;
use parquet::arrow::arrow_reader::{ParquetRecordBatchReader, ParquetRecordBatchReaderBuilder};
use parquet::file::metadata::RowGroupMetaData;

use self::guard::guarded;
pub use self::guard::is_panic_caught;
pub(super) use self::header::ParquetHeader;
pub(super) use self::inference::ScanDepth;
use self::shared::SharedFile;
use super::arrow_rows::{ArrowRows, chunk_rows};
use super::column_formats::ColumnFormats;
use super::columns::Columns;
use super::error::LoadError;
use super::origin::File;
use super::read_ahead::{ReadAhead, Task};
use super::row::{ColumnChunk, RowCheck};
use super::table::Shape;

/// The maximum number of pipeline stages. Each needs its own projected schema, which is expensive for wide files.
const GROUPS_MAX: usize = 16;

/// A Parquet file that is being read.
struct ParquetRows {
    path: PathBuf,
    /// One reader per stage, each for a subset of the columns.
    groups: Vec<Mutex<ParquetRecordBatchReader>>,
    rows_per_chunk: u64,
    rows_total: u64,
    /// The line of each row, if only some are read.
    lines: Option<Vec<u64>>,
    nested: Vec<(usize, Shape)>,
    arrow: ArrowRows,
}

/// Starts reading the rows of a file. `folders` has the values of the partition columns.
pub(super) fn rows(
    path: &Path,
    file: File,
    header: ParquetHeader,
    folders: Vec<Option<String>>,
    columns: Arc<Columns>,
    formats: Arc<ColumnFormats>,
    check: Arc<RowCheck>,
) -> Result<ReadAhead<ColumnChunk>, LoadError> {
    let (read, in_file) = (header.read_of(&columns), header.columns.names.len());
    let file = SharedFile::new(file);
    let rows_per_chunk = rows_per_chunk(&header, read.len());
    let (mut groups, mut uuids) = (Vec::new(), Vec::new());
    for some in read.chunks(read.len().div_ceil(GROUPS_MAX).max(1)) {
        let reader = guarded(path, || {
            let projected = header.only(some)?;
            uuids.extend(projected.uuids);
            let builder = ParquetRecordBatchReaderBuilder::new_with_metadata(file.clone(), projected.reader);
            header.selected(builder).with_batch_size(rows_per_chunk as usize).build().map_err(|error| error.to_string())
        });
        groups.push(Mutex::new(reader?));
    }
    let lines = header.selection.map(|rows| Vec::from_iter(rows.set_indices().map(|row| row as u64 + 1)));
    let rows_total = lines.as_ref().map_or(header.rows, |lines| lines.len() as u64);
    let (path, stages) = (path.to_owned(), groups.len());
    let arrow = ArrowRows { read, uuids, in_file, folders, columns, formats, check };
    let rows = ParquetRows { path, groups, rows_per_chunk, rows_total, lines, nested: header.nested, arrow };
    ReadAhead::new(parquet::file::reader::Length::len(&file), stages, move |task| rows.chunk(task))
}

fn rows_per_chunk(header: &ParquetHeader, columns: usize) -> u64 {
    let bytes: u64 = header.metadata.row_groups().iter().fold(0, |sum, group| sum.saturating_add(bytes_of(group)));
    // Repeated numbers take almost no space in the file, so add their size in memory.
    let bytes_of_row = bytes / header.rows.max(1) + 8 * columns as u64;
    chunk_rows(bytes_of_row)
}

/// Estimates the size of a row group in memory. It uses the unencoded size of strings if the footer has it, because the
/// file stores a repeated string only once.
fn bytes_of(group: &RowGroupMetaData) -> u64 {
    let texts = group.columns().iter().filter_map(|column| column.unencoded_byte_array_data_bytes());
    let texts = texts.fold(0_i64, i64::saturating_add);
    u64::try_from(group.total_byte_size().max(texts)).unwrap_or(0)
}

impl ParquetRows {
    fn chunk(&self, task: &Task<'_, ColumnChunk>) -> Option<Result<ColumnChunk, LoadError>> {
        let first_row = task.number.saturating_mul(self.rows_per_chunk);
        let mut arrays = Vec::with_capacity(self.arrow.read.len());
        let mut lengths = Vec::with_capacity(self.groups.len());
        for (stage, group) in self.groups.iter().enumerate() {
            let batch = task.in_order(stage, || {
                guarded(&self.path, || {
                    let next = group.lock().unwrap_or_else(PoisonError::into_inner).next();
                    next.transpose().map_err(|error| format!("after row {first_row}: {error}"))
                })
            })?;
            match batch {
                Ok(Some(batch)) => {
                    lengths.push(batch.num_rows() as u64);
                    arrays.extend(batch.columns().iter().cloned());
                }
                Ok(None) => lengths.push(0),
                Err(error) => return Some(Err(error)),
            }
        }
        let wanted = self.rows_total.saturating_sub(first_row).min(self.rows_per_chunk);
        if let Some(found) = lengths.into_iter().find(|length| *length != wanted) {
            let (rows, total) = (first_row.min(self.rows_total) + found, self.rows_total);
            let why = format!("the metadata declares {total} rows, but {rows} were found");
            return Some(Err(LoadError::Damaged { path: self.path.clone(), kind: "Parquet", why }));
        }
        (wanted > 0).then(|| Ok(self.convert(arrays, first_row, wanted as usize)))
    }

    fn convert(&self, mut arrays: Vec<ArrayRef>, first_row: u64, rows: usize) -> ColumnChunk {
        for (array, column) in arrays.iter_mut().zip(&self.arrow.read) {
            if let Some((_, shape)) = self.nested.iter().find(|(nested, _)| nested == column) {
                *array = shape.conform(array);
            }
        }
        let mut chunk = self.arrow.rows(&arrays, first_row, rows);
        if let Some(lines) = &self.lines {
            let all = chunk.lines.iter_mut().chain(chunk.bad.iter_mut().map(|bad| &mut bad.line));
            all.for_each(|line| *line = lines[*line as usize - 1]);
        }
        chunk
    }
}

#[cfg(test)]
mod tests;
