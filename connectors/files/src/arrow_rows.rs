//! Converts Arrow arrays, from a Parquet file or a frame, into rows of a feature group.

use std::path::Path;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::TimestampMicrosecondType;
use arrow_array::{Array, ArrayRef};
use arrow_schema::FieldRef;
use stoa_protocol::key::{KeyType, KeyValue, encode_number};
use stoa_protocol::{FeatureType, RowColumns, Slices, Value, ValueColumn};

use super::column_formats::{ColumnFormats, Role};
use super::columns::Columns;
use super::convert::{
    JSON_DEPTH_MAX, RowErrors, Source, constant, convert, convert_key, fits, fits_key, has_variant, of_key,
    parse_strings, to_value_column,
};
use super::error::LoadError;
use super::row::{ColumnChunk, RowCheck};

/// The maximum rows and estimated bytes of a chunk, chosen so that it fits in the caches of one core.
const CHUNK_ROWS: u64 = 16_384;
const CHUNK_BYTES: u64 = 4 << 20;

/// How messages describe a column that is or contains a variant.
pub(super) const OF_VARIANT_TYPE: &str = "of the variant type";
const CONVERT_VARIANT: &str = "Cast the variant, or convert it to JSON text with to_json in DuckDB or Spark";

/// How the columns of one input are converted.
pub(super) struct ArrowRows {
    /// The positions of the columns to read, in ascending order.
    pub read: Vec<usize>,
    /// For each column in `read`, whether it holds UUIDs.
    pub uuids: Vec<bool>,
    /// The number of columns stored in the file. Higher positions refer to partition columns in directory names.
    pub in_file: usize,
    pub folders: Vec<Option<String>>,
    pub columns: Arc<Columns>,
    pub formats: Arc<ColumnFormats>,
    pub check: Arc<RowCheck>,
}

/// How many rows of this size to convert at a time.
pub(super) fn chunk_rows(row_bytes: u64) -> u64 {
    (CHUNK_BYTES / row_bytes.max(1)).clamp(64, CHUNK_ROWS)
}

/// Rejects columns whose Arrow type can never be converted to the target type.
///
/// For each column in `read`, `types` has its field and whether it holds UUIDs.
pub(super) fn check_types(
    path: &Path,
    read: &[usize],
    types: &[Result<(FieldRef, bool), String>],
    columns: &Columns,
) -> Result<(), LoadError> {
    let check = |name: &str, column: usize, ty: FeatureType, key: Option<KeyType>, wanted: String| {
        // Partition columns are strings, which can be parsed as any type.
        let Ok(at) = read.binary_search(&column) else { return Ok(()) };
        let (found, allowed) = match &types[at] {
            Ok((field, uuid)) if key.is_some_and(|key| fits_key(field.data_type(), *uuid, key)) => return Ok(()),
            Ok((field, uuid)) if key.is_none() && fits(field.data_type(), *uuid, ty) => return Ok(()),
            Ok((field, _)) if has_variant(field.data_type()) => {
                (OF_VARIANT_TYPE.to_owned(), format!("{}. {CONVERT_VARIANT}", allowed(ty)))
            }
            Ok((field, _)) => (field.data_type().to_string(), allowed(ty)),
            Err(why) => (why.clone(), allowed(ty)),
        };
        Err(LoadError::ColumnType { path: path.to_owned(), column: name.to_owned(), found, wanted, allowed })
    };
    for key in &columns.keys {
        check(&key.name, key.column, of_key(key.ty), Some(key.ty), format!("a key of type {}", key.ty))?;
    }
    if let Some((name, column)) = &columns.event_time {
        check(name, *column, FeatureType::Timestamp, None, "an event time".to_owned())?;
    }
    for feature in &columns.features {
        check(&feature.name, feature.column, feature.ty, None, feature.ty.to_string())?;
    }
    Ok(())
}

/// Describes the input types that can be converted to `ty`, for an error message.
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
        FeatureType::String => {
            "strings of any type, UUIDs, or integers for a key; cast the column when writing the file".into()
        }
        FeatureType::Json => {
            format!(
                "JSON text, or structs, maps and lists of up to {JSON_DEPTH_MAX} levels, without intervals or unions"
            )
        }
        FeatureType::Binary => "bytes of any binary type".into(),
        FeatureType::Array(item) => format!("a list of {}", allowed(item.as_feature_type())),
        FeatureType::FixedArray { items } => format!("a list of {items} numbers per row"),
    }
}

impl ArrowRows {
    /// Converts a batch of Arrow arrays to the types of the feature group.
    pub fn rows(&self, arrays: &[ArrayRef], first_row: u64, rows: usize) -> ColumnChunk {
        let (columns, mut errors) = (&self.columns, RowErrors::new(rows));
        let mut read = |prefix: String, role: Role, column: usize, ty: FeatureType| -> (ArrayRef, ValueColumn) {
            errors.set_prefix(prefix);
            let value_format = &self.formats[&role];
            let array = match column.checked_sub(self.in_file) {
                Some(folder) => constant(self.folders[folder].as_deref(), value_format, ty, &mut errors),
                None => {
                    let at = self.read.binary_search(&column).expect("every column that is read is listed");
                    parse_strings(&arrays[at], value_format, ty, &mut errors).unwrap_or_else(|| {
                        let (array, unit) = (arrays[at].clone(), Some(value_format.unit()));
                        let source = Source { array, uuid: self.uuids[at], unit };
                        let converted = match role {
                            Role::Key(at) => convert_key(&source, columns.keys[at].ty, &mut errors),
                            Role::EventTime | Role::Feature(_) => convert(&source, ty, &mut errors),
                        };
                        converted.expect("check_types has seen that the type fits")
                    })
                }
            };
            let to_value_column = to_value_column(&array, ty, &mut errors);
            (array, to_value_column)
        };
        let keys: Vec<ValueColumn> = (columns.keys.iter().enumerate())
            .map(|(at, key)| read(format!("key column {}: ", key.name), Role::Key(at), key.column, of_key(key.ty)).1)
            .collect();
        let event_times = columns
            .event_time
            .as_ref()
            .map(|(name, column)| read(format!("column {name}: "), Role::EventTime, *column, FeatureType::Timestamp).0);
        let features = columns.features.iter().map(|feature| {
            let prefix = format!("column {}: ", feature.name);
            read(prefix, Role::Feature(feature.feature), feature.column, feature.ty).1
        });
        let features = features.collect();
        let keys = self.keys(&keys, rows, &mut errors);
        let event_times = match (&columns.event_time, event_times) {
            (Some((name, _)), Some(times)) => {
                errors.set_prefix(format!("column {name}: "));
                for row in (0..rows).filter(|row| times.null_count() > 0 && times.is_null(*row)) {
                    errors.record(row, "the event time is null");
                }
                times.as_primitive::<TimestampMicrosecondType>().values().to_vec()
            }
            _ => vec![self.check.load_time_us; rows],
        };
        let lines = (first_row + 1..).take(rows).collect();
        self.check.finish(lines, RowColumns { keys, event_times, columns: features }, errors, Vec::new())
    }

    /// Encodes the canonical key of each row. An invalid row gets an empty key.
    fn keys(&self, columns: &[ValueColumn], rows: usize, errors: &mut RowErrors) -> Slices {
        if let ([key], [values]) = (&*self.columns.keys, columns)
            && let Some(keys) = numbers(key.ty, values)
        {
            return keys;
        }
        let (mut ends, mut bytes) = (Vec::with_capacity(rows + 1), Vec::with_capacity(rows * 9));
        let mut key: Vec<KeyValue> = Vec::with_capacity(columns.len());
        errors.set_prefix(String::new());
        ends.push(0);
        for row in 0..rows {
            key.clear();
            for (column, values) in self.columns.keys.iter().zip(columns) {
                match values.get(row) {
                    Some(value) => key.push(key_value(column.ty, value)),
                    None => errors.record(row, &format!("key column {}: the key is null", column.name)),
                }
            }
            if key.len() == columns.len()
                && let Err(why) = self.check.key(&key, &mut bytes)
            {
                errors.record(row, &why);
            }
            ends.push(bytes.len());
        }
        Slices::new(ends, bytes)
    }
}

/// The fast path for the common case of a single integer key column. Returns `None` for other types, or if a key is
/// null or out of range.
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

/// Decodes a key value that is stored as the type [`of_key`] returns.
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
