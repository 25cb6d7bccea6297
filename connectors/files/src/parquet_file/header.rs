//! The metadata in the footer of a Parquet file.
//!
//! Columns are the fields at the root of the Parquet schema, found by name. The `parquet` crate's Arrow schema cannot
//! supply their positions: it omits groups without fields, which parquet-go writes for empty structs, and it fails
//! entirely if one column has a type that Arrow lacks. So the metadata is projected to the needed columns before the
//! file is read ([`ParquetHeader::only`]).

use std::collections::BTreeSet;
use std::path::Path;
use std::slice::Iter;
use std::sync::Arc;

use arrow_array::BooleanArray;
use arrow_array::cast::AsArray;
use arrow_buffer::{BooleanBuffer, BooleanBufferBuilder};
use arrow_schema::extension::EXTENSION_TYPE_NAME_KEY;
use arrow_schema::{DataType, Field, FieldRef, Schema, TimeUnit};
use parquet::arrow::arrow_reader::{
    ArrowReaderMetadata, ArrowReaderOptions, ParquetRecordBatchReaderBuilder, RowSelection,
};
use parquet::arrow::parquet_to_arrow_schema;
use parquet::basic::{LogicalType, Type as PhysicalType};
use parquet::errors::ParquetError;
use parquet::file::metadata::{FileMetaData, ParquetMetaData, ParquetMetaDataReader, RowGroupMetaData};
use parquet::schema::types::{ColumnDescPtr, SchemaDescriptor, Type, TypePtr};

use super::guard::guarded;
use super::shared::SharedFile;
use crate::columns::{Columns, FileColumns};
use crate::convert::UUID_EXTENSION;
use crate::error::LoadError;
use crate::origin::File;
use crate::table::Shape;

/// The key of pandas' metadata in the footer.
const PANDAS: &str = "pandas";

/// The parsed footer of a Parquet file.
pub(crate) struct ParquetHeader {
    pub(super) metadata: ParquetMetaData,
    pub columns: FileColumns,
    pub rows: u64,
    /// The rows to read, or `None` for all.
    pub(super) selection: Option<BooleanBuffer>,
    /// The types that a table gives to nested columns, by position.
    pub nested: Vec<(usize, Shape)>,
}

/// The reader metadata for a subset of the columns.
pub(super) struct Projected {
    pub reader: ArrowReaderMetadata,
    /// For each column, whether it holds UUIDs.
    pub uuids: Vec<bool>,
}

type Builder = ParquetRecordBatchReaderBuilder<SharedFile>;

impl ParquetHeader {
    pub fn read(path: &Path, file: &File) -> Result<Self, LoadError> {
        guarded(path, || {
            let file = SharedFile::new(file.clone());
            let metadata = ParquetMetaDataReader::new().parse_and_finish(&file).map_err(|error| error.to_string())?;
            let declared = metadata.file_metadata().num_rows();
            let parts: i64 = metadata.row_groups().iter().fold(0, |sum, group| sum.saturating_add(group.num_rows()));
            let rows = u64::try_from(declared).ok().filter(|_| declared == parts);
            let rows = rows
                .ok_or_else(|| format!("the metadata declares {declared} rows, but the row groups contain {parts}"))?;
            let fields = metadata.file_metadata().schema_descr().root_schema().get_fields();
            let names: Vec<String> = fields.iter().map(|field| field.name().to_owned()).collect();
            let (index, range_indexes) = pandas_index(&metadata);
            // `stoa dump` writes `_event_time` for a feature group that has no column for it.
            let added =
                (0..names.len()).filter(|at| index.contains(&names[*at]) || names[*at] == "_event_time").collect();
            let columns = FileColumns { names, added, range_indexes, folders: 0, is_text: false };
            Ok(Self { metadata, columns, rows, selection: None, nested: Vec::new() })
        })
    }

    /// The name and the field ID of each column.
    pub fn fields(&self) -> Vec<(&str, Option<i32>)> {
        let roots = self.metadata.file_metadata().schema_descr().root_schema().get_fields().iter();
        roots.map(|root| root.get_basic_info()).map(|info| (info.name(), info.has_id().then(|| info.id()))).collect()
    }

    /// The positions of the columns to read, without partition columns, in ascending order.
    pub fn read_of(&self, columns: &Columns) -> Vec<usize> {
        let mut read = columns.read();
        read.truncate(read.partition_point(|column| *column < self.columns.names.len()));
        read
    }

    /// For each column, returns its Arrow field and whether it holds UUIDs, or why Arrow cannot represent it.
    pub fn types(&self, columns: &[usize]) -> Vec<Result<(FieldRef, bool), String>> {
        let file = self.metadata.file_metadata();
        let roots = file.schema_descr().root_schema().get_fields();
        // Arrow writers embed their own schema, which has types that Parquet lacks.
        let of_writer = parquet_to_arrow_schema(file.schema_descr(), file.key_value_metadata()).ok();
        let field = |at: &usize| {
            let root = &roots[*at];
            let written = of_writer.as_ref().and_then(|schema| schema.field_with_name(root.name()).ok());
            let uuid = matches!(root.get_basic_info().logical_type_ref(), Some(LogicalType::Uuid));
            Ok((Arc::new(arrow_field(root, written)?), uuid))
        };
        columns.iter().map(field).collect()
    }

    /// Projects the metadata to these columns, which must be in ascending order.
    pub(super) fn only(&self, columns: &[usize]) -> Result<Projected, String> {
        let types: Vec<(FieldRef, bool)> = self.types(columns).into_iter().collect::<Result<_, _>>()?;
        let uuids = types.iter().map(|(_, uuid)| *uuid).collect();
        let fields: Vec<FieldRef> = types.into_iter().map(|(field, _)| field).collect();
        let metadata = self.reduced(columns).map_err(|error| error.to_string())?;
        let options = ArrowReaderOptions::new().with_schema(Arc::new(Schema::new(fields)));
        let reader = ArrowReaderMetadata::try_new(Arc::new(metadata), options).map_err(|error| error.to_string())?;
        Ok(Projected { reader, uuids })
    }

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

    fn reduced(&self, columns: &[usize]) -> Result<ParquetMetaData, ParquetError> {
        let file = self.metadata.file_metadata();
        let full = file.schema_descr();
        let roots = full.root_schema().get_fields();
        let schema = Arc::new(schema_of(columns.iter().map(|at| roots[*at].clone()).collect())?);
        let leaves = (0..full.num_columns()).filter(|leaf| {
            let root = full.get_column_root_idx(*leaf);
            columns.binary_search(&root).is_ok()
        });
        let leaves: Vec<usize> = leaves.collect();
        let groups = self.metadata.row_groups().iter().map(|group| {
            let chunks = leaves.iter().map(|leaf| group.column(*leaf).clone()).collect();
            let builder = RowGroupMetaData::builder(schema.clone()).set_num_rows(group.num_rows());
            builder.set_total_byte_size(group.total_byte_size()).set_column_metadata(chunks).build()
        });
        let groups = groups.collect::<Result<_, _>>()?;
        let created_by = file.created_by().map(str::to_owned);
        let file = FileMetaData::new(file.version(), file.num_rows(), created_by, None, schema, None);
        Ok(ParquetMetaData::new(file, groups))
    }
}

fn schema_of(fields: Vec<TypePtr>) -> Result<SchemaDescriptor, ParquetError> {
    Ok(SchemaDescriptor::new(Arc::new(Type::group_type_builder("schema").with_fields(fields).build()?)))
}

/// The Arrow field for a column. `written` is its field in the writer's embedded schema.
fn arrow_field(root: &TypePtr, written: Option<&Field>) -> Result<Field, String> {
    let schema = schema_of(vec![root.clone()]).map_err(|error| error.to_string())?;
    let arrow = parquet_to_arrow_schema(&schema, None).map_err(|error| error.to_string())?;
    let field = arrow.fields().first().ok_or("a Parquet group without fields")?;
    Ok(read_as(field, written, &mut schema.columns().iter()))
}

/// Chooses the Arrow type for a column or a nested field. It consumes the field's Parquet columns from `leaves`.
fn read_as(found: &Field, written: Option<&Field>, leaves: &mut Iter<'_, ColumnDescPtr>) -> Field {
    use DataType as D;
    let written = written.map(Field::data_type);
    let mut child = |found: &Field, at: usize| {
        let written = match written {
            Some(D::List(item) | D::LargeList(item) | D::FixedSizeList(item, _) | D::Map(item, _)) => Some(item),
            Some(D::Struct(fields)) => fields.get(at),
            _ => None,
        };
        Arc::new(read_as(found, written.map(Arc::as_ref), leaves))
    };
    let ty = match found.data_type() {
        D::List(item) => D::List(child(item, 0)),
        D::Map(entries, sorted) => D::Map(child(entries, 0), *sorted),
        D::Struct(fields) => D::Struct(fields.iter().enumerate().map(|(at, field)| child(field, at)).collect()),
        _ => return read_leaf_as(found, written, leaves.next()),
    };
    found.clone().with_data_type(ty)
}

fn read_leaf_as(found: &Field, written: Option<&DataType>, leaf: Option<&ColumnDescPtr>) -> Field {
    use DataType as D;
    let int96 = leaf.is_some_and(|leaf| leaf.physical_type() == PhysicalType::INT96);
    let mut field = found.clone().with_data_type(match (found.data_type(), written) {
        // INT96 covers all years, but 64-bit nanoseconds cover only 1677 to 2262.
        (D::Timestamp(TimeUnit::Nanosecond, zone), _) if int96 => D::Timestamp(TimeUnit::Microsecond, zone.clone()),
        (D::Int64, Some(written @ (D::Timestamp(..) | D::Duration(_) | D::Date64 | D::Time64(_)))) => written.clone(),
        // Parquet records only that times are in UTC, not their zone.
        (D::Timestamp(unit, Some(_)), Some(D::Timestamp(_, zone @ Some(_)))) => D::Timestamp(*unit, zone.clone()),
        (D::Int32, Some(written @ D::Time32(_))) => written.clone(),
        // The strings of a few thousand rows can overflow 32-bit offsets.
        (D::Utf8, _) => D::LargeUtf8,
        (D::Binary, _) => D::LargeBinary,
        (found, _) => found.clone(),
    });
    if leaf.is_some_and(|leaf| leaf.logical_type_ref() == Some(&LogicalType::Uuid)) {
        field.metadata_mut().insert(EXTENSION_TYPE_NAME_KEY.to_owned(), UUID_EXTENSION.to_owned());
    }
    field
}

/// Returns the names of the stored index columns of a pandas frame, and the names of range indexes, which are not
/// stored.
fn pandas_index(metadata: &ParquetMetaData) -> (BTreeSet<String>, Vec<String>) {
    #[derive(serde::Deserialize)]
    struct Pandas {
        /// A name for each stored index, and an object for each range index.
        index_columns: Vec<serde_json::Value>,
    }
    let pairs = metadata.file_metadata().key_value_metadata().into_iter().flatten();
    let text = pairs.filter(|pair| pair.key == PANDAS).find_map(|pair| pair.value.as_deref());
    let Some(Ok(pandas)) = text.map(serde_json::from_str::<Pandas>) else { return Default::default() };
    let names = pandas.index_columns.iter().filter_map(|name| name.as_str().map(str::to_owned)).collect();
    let counts = pandas.index_columns.iter().filter_map(|index| index.get("name")?.as_str().map(str::to_owned));
    (names, counts.collect())
}
