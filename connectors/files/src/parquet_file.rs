//! Rows of a Parquet file.
//!
//! Its columns lie apart, and each must be read in its order; so threads follow one another from column to column
//! ([`crate::ahead`]), and each makes rows of what it has from all of them.

mod guard;
mod header;
mod shared;
mod survey;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use arrow_array::cast::AsArray;
use arrow_array::types::TimestampMicrosecondType;
use arrow_array::{Array, ArrayRef};
use parquet::arrow::arrow_reader::{ParquetRecordBatchReader, ParquetRecordBatchReaderBuilder};
use parquet::file::metadata::RowGroupMetaData;
use stoa_protocol::key::{KeyType, KeyValue, encode_number};
use stoa_protocol::types::FeatureType;
use stoa_protocol::value::Value;
use stoa_protocol::{RowColumns, Slices, ValueColumn};

use self::guard::guarded;
pub use self::guard::panic_is_told;
pub(super) use self::header::ParquetHeader;
use self::shared::SharedFile;
pub(super) use self::survey::Look;
use super::ahead::{Ahead, Turn};
use super::columns::Columns;
use super::convert::{Faults, Source, constant, convert, fits, laid_out, of_key, spelled};
use super::error::LoadError;
use super::origin::File;
use super::row::{ColumnChunk, RowCheck};
use super::units::{Role, Units};

/// Rows of one chunk, and bytes of it, by what the file says: what the caches of a core hold.
const CHUNK_ROWS: u64 = 16_384;
const CHUNK_BYTES: u64 = 4 << 20;
/// Parts that the columns are read in. Each has a schema to itself, which costs the more the wider a file is.
const GROUPS_MAX: usize = 16;

/// A Parquet file that is being read.
struct ParquetRows {
    path: PathBuf,
    /// Readers of some columns each, of the same rows.
    groups: Vec<Mutex<ParquetRecordBatchReader>>,
    /// The columns that are read, ascending, as the groups have them.
    read: Vec<usize>,
    /// Which of them are UUIDs.
    uuids: Vec<bool>,
    /// Columns of the file; those after them stand in the names of its folders.
    in_file: usize,
    folders: Vec<Option<String>>,
    rows_per_chunk: u64,
    rows_total: u64,
    columns: Arc<Columns>,
    units: Arc<Units>,
    check: Arc<RowCheck>,
}

/// Refuses columns of which no value can be what it is read as.
pub(super) fn check_types(path: &Path, header: &ParquetHeader, columns: &Columns) -> Result<(), LoadError> {
    let read = header.read_of(columns);
    let types = header.types(&read);
    let check = |name: &str, column: usize, ty: FeatureType, wanted: String| {
        // What stands in a folder's name is text, from which every type is read.
        let Ok(at) = read.binary_search(&column) else { return Ok(()) };
        let found = match &types[at] {
            Ok((field, uuid)) if fits(field.data_type(), *uuid, ty) => return Ok(()),
            Ok((field, _)) => field.data_type().to_string(),
            Err(why) => why.clone(),
        };
        Err(LoadError::ColumnType {
            path: path.to_owned(),
            column: name.to_owned(),
            found,
            wanted,
            allowed: allowed(ty),
        })
    };
    for key in &columns.keys {
        check(&key.name, key.column, of_key(key.ty), format!("a key of type {}", key.ty))?;
    }
    if let Some((name, column)) = &columns.event_time {
        check(name, *column, FeatureType::Timestamp, "an event time".to_owned())?;
    }
    for feature in &columns.features {
        check(&feature.name, feature.column, feature.ty, feature.ty.to_string())?;
    }
    Ok(())
}

/// The file types of which values can be ones of a type, in words.
fn allowed(ty: FeatureType) -> String {
    match ty {
        FeatureType::Bool => "booleans, the numbers 0 and 1, or strings".into(),
        FeatureType::Int8 | FeatureType::Int16 | FeatureType::Int32 | FeatureType::Int64 => {
            "integers, floats and decimals with no fractional part, or strings".into()
        }
        FeatureType::Float32 | FeatureType::Float64 => "numbers of any type, or strings".into(),
        FeatureType::Decimal128 { scale } => {
            format!("numbers of any type with up to {scale} decimal places, or strings")
        }
        FeatureType::Date => "dates, timestamps at midnight, numbers such as 20240302, or strings".into(),
        FeatureType::Timestamp => "timestamps of any unit, dates, Unix times, or strings".into(),
        FeatureType::String | FeatureType::Json => "strings of any type; cast the column when writing the file".into(),
        FeatureType::Binary => "bytes of any binary type".into(),
        FeatureType::Array(item) => format!("a list of {}", allowed(item.as_feature_type())),
        FeatureType::FixedArray { items } => format!("a list of {items} numbers per row"),
    }
}

/// The rows of a file. `folders` are the values of the columns that follow those of the file.
pub(super) fn rows(
    path: &Path,
    file: File,
    folders: Vec<Option<String>>,
    columns: Arc<Columns>,
    units: Arc<Units>,
    check: Arc<RowCheck>,
) -> Result<Ahead<ColumnChunk>, LoadError> {
    let header = ParquetHeader::read(path, &file)?;
    let (read, in_file) = (header.read_of(&columns), header.columns.names.len());
    let file = SharedFile::new(file);
    let rows_per_chunk = rows_per_chunk(&header, read.len());
    let (mut groups, mut uuids) = (Vec::new(), Vec::new());
    for some in read.chunks(read.len().div_ceil(GROUPS_MAX).max(1)) {
        let reader = guarded(path, || {
            let projected = header.only(some)?;
            uuids.extend(projected.uuids);
            let builder = ParquetRecordBatchReaderBuilder::new_with_metadata(file.clone(), projected.reader);
            builder.with_batch_size(rows_per_chunk as usize).build().map_err(|error| error.to_string())
        });
        groups.push(Mutex::new(reader?));
    }
    let (path, rows_total, stations) = (path.to_owned(), header.rows, groups.len());
    let rows =
        ParquetRows { path, groups, read, uuids, in_file, folders, rows_per_chunk, rows_total, columns, units, check };
    Ahead::new(parquet::file::reader::Length::len(&file), stations, move |turn| rows.chunk(turn))
}

fn rows_per_chunk(header: &ParquetHeader, columns: usize) -> u64 {
    let bytes: u64 = header.metadata.row_groups().iter().fold(0, |sum, group| sum.saturating_add(bytes_of(group)));
    // Numbers that repeat take next to nothing in the file, and more in memory.
    let bytes_of_row = bytes / header.rows.max(1) + 8 * columns as u64;
    (CHUNK_BYTES / bytes_of_row.max(1)).clamp(64, CHUNK_ROWS)
}

/// Bytes of some rows in the file, or in memory, if it says how long its texts are: one that repeats stands in the file once.
fn bytes_of(group: &RowGroupMetaData) -> u64 {
    let texts = group.columns().iter().filter_map(|column| column.unencoded_byte_array_data_bytes());
    let texts = texts.fold(0_i64, i64::saturating_add);
    u64::try_from(group.total_byte_size().max(texts)).unwrap_or(0)
}

impl ParquetRows {
    fn chunk(&self, turn: &Turn<'_, ColumnChunk>) -> Option<Result<ColumnChunk, LoadError>> {
        let first_row = turn.number.saturating_mul(self.rows_per_chunk);
        let mut arrays = Vec::with_capacity(self.read.len());
        let mut lengths = Vec::with_capacity(self.groups.len());
        for (station, group) in self.groups.iter().enumerate() {
            let batch = turn.at(station, || {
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
        (wanted > 0).then(|| Ok(self.rows(&arrays, first_row, wanted as usize)))
    }

    /// The columns of some rows as the group has them.
    fn rows(&self, arrays: &[ArrayRef], first_row: u64, rows: usize) -> ColumnChunk {
        let (columns, mut faults) = (&self.columns, Faults::new(rows));
        let mut read = |place: String, role: Role, column: usize, ty: FeatureType| -> (ArrayRef, ValueColumn) {
            faults.begin(place);
            let spelling = &self.units[&role];
            let array = match column.checked_sub(self.in_file) {
                Some(folder) => constant(self.folders[folder].as_deref(), spelling, ty, &mut faults),
                None => {
                    let at = self.read.binary_search(&column).expect("every column that is read is listed");
                    spelled(&arrays[at], spelling, ty, &mut faults).unwrap_or_else(|| {
                        let (array, unit) = (arrays[at].clone(), Some(spelling.unit()));
                        let source = Source { array, uuid: self.uuids[at], unit };
                        convert(&source, ty, &mut faults).expect("check_types has seen that the type fits")
                    })
                }
            };
            let laid_out = laid_out(&array, ty, &mut faults);
            (array, laid_out)
        };
        let keys: Vec<ValueColumn> = (columns.keys.iter().enumerate())
            .map(|(at, key)| read(format!("key column {}: ", key.name), Role::Key(at), key.column, of_key(key.ty)).1)
            .collect();
        let event_times = columns
            .event_time
            .as_ref()
            .map(|(name, column)| read(format!("column {name}: "), Role::EventTime, *column, FeatureType::Timestamp).0);
        let features = columns.features.iter().map(|feature| {
            let place = format!("column {}: ", feature.name);
            read(place, Role::Feature(feature.feature), feature.column, feature.ty).1
        });
        let features = features.collect();
        let keys = self.keys(&keys, rows, &mut faults);
        let event_times = match (&columns.event_time, event_times) {
            (Some((name, _)), Some(times)) => {
                faults.begin(format!("column {name}: "));
                for row in (0..rows).filter(|row| times.null_count() > 0 && times.is_null(*row)) {
                    faults.note(row, "the event time is null");
                }
                times.as_primitive::<TimestampMicrosecondType>().values().to_vec()
            }
            _ => vec![self.check.load_time_us; rows],
        };
        let lines = (first_row + 1..).take(rows).collect();
        self.check.finish(lines, RowColumns { keys, event_times, columns: features }, faults, Vec::new())
    }

    /// The canonical keys; that of a bad row is empty.
    fn keys(&self, columns: &[ValueColumn], rows: usize, faults: &mut Faults) -> Slices {
        if let ([key], [values]) = (&*self.columns.keys, columns)
            && let Some(keys) = numbers(key.ty, values)
        {
            return keys;
        }
        let (mut ends, mut bytes) = (Vec::with_capacity(rows + 1), Vec::with_capacity(rows * 9));
        let mut key: Vec<KeyValue> = Vec::with_capacity(columns.len());
        faults.begin(String::new());
        ends.push(0);
        for row in 0..rows {
            key.clear();
            for (column, values) in self.columns.keys.iter().zip(columns) {
                match values.get(row) {
                    Some(value) => key.push(key_value(column.ty, value)),
                    None => faults.note(row, &format!("key column {}: the key is null", column.name)),
                }
            }
            if key.len() == columns.len()
                && let Err(why) = self.check.key(&key, &mut bytes)
            {
                faults.note(row, &why);
            }
            ends.push(bytes.len());
        }
        Slices::new(ends, bytes)
    }
}

/// The keys of nearly all groups, one whole number each; `None` if these are others, or one is missing or out of its range.
fn numbers(ty: KeyType, values: &ValueColumn) -> Option<Slices> {
    if !matches!(ty, KeyType::Int8 | KeyType::Int16 | KeyType::Int32 | KeyType::Int64) {
        return None;
    }
    let values = values.all_fixed()?.as_chunks().0.iter().map(|value| i64::from_le_bytes(*value));
    let (mut keys, mut fit) = (Vec::with_capacity(values.len() * 9), true);
    for value in values {
        let key = encode_number(ty, value);
        fit &= key.is_some();
        keys.extend_from_slice(&key.unwrap_or_default());
    }
    fit.then(|| Slices::new((0..=keys.len()).step_by(9).collect(), keys))
}

/// A value of a key column, laid out as [`of_key`] says.
fn key_value(ty: KeyType, bytes: &[u8]) -> KeyValue {
    if let (KeyType::Int8 | KeyType::Int16 | KeyType::Int32 | KeyType::Int64, Some(bytes)) = (ty, bytes.first_chunk()) {
        return KeyValue::Int(i64::from_le_bytes(*bytes));
    }
    match Value::decode(of_key(ty), bytes).expect("the column has values of the type") {
        Value::Bool(value) => KeyValue::Bool(value),
        Value::Date(value) => KeyValue::Date(value),
        Value::Timestamp(value) => KeyValue::Timestamp(value),
        Value::String(value) => KeyValue::String(value),
        Value::Binary(value) => KeyValue::Binary(value),
        other => unreachable!("{other:?} is not a key of type {ty}"),
    }
}

#[cfg(test)]
mod tests;
