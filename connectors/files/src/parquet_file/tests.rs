//! Tests with files from writers other than the `parquet` crate's Arrow writer.

use std::sync::Arc;

use arrow_array::builder::StringDictionaryBuilder;
use arrow_array::types::Int32Type;
use arrow_array::{ArrayRef, DurationNanosecondArray, Int64Array, RecordBatch, StringArray, TimestampSecondArray};
use parquet::arrow::ArrowWriter;
use parquet::basic::{BrotliLevel, Compression, GzipLevel, Repetition, ZstdLevel};
use parquet::data_type::{
    FixedLenByteArrayType, Int32Type as PhysicalInt32, Int64Type as PhysicalInt64, Int96, Int96Type,
};
use parquet::file::metadata::KeyValue;
use parquet::file::properties::WriterProperties;
use parquet::file::writer::{SerializedFileWriter, SerializedRowGroupWriter};
use parquet::schema::parser::parse_message_type;
use parquet::schema::types::Type;
use stoa_protocol::key::KeyType;
use stoa_protocol::value::Value;

use crate::source::tests::{NOW, group, parquet, read, write};
use crate::{LoadOptions, SourceFile};

/// Writes a file with this schema and one row group.
fn file_of(schema: Type, mut columns: impl FnMut(&mut SerializedRowGroupWriter<'_, &mut Vec<u8>>)) -> Vec<u8> {
    let mut bytes = Vec::new();
    let properties = Arc::new(WriterProperties::builder().build());
    let mut writer = SerializedFileWriter::new(&mut bytes, Arc::new(schema), properties).unwrap();
    let mut rows = writer.next_row_group().unwrap();
    columns(&mut rows);
    rows.close().unwrap();
    writer.close().unwrap();
    bytes
}

fn put<T: parquet::data_type::DataType>(rows: &mut SerializedRowGroupWriter<'_, &mut Vec<u8>>, values: &[T::T]) {
    let mut column = rows.next_column().unwrap().expect("the schema has one more column");
    column.typed::<T>().write_batch(values, None, None).unwrap();
    column.close().unwrap();
}

#[test]
fn a_group_without_fields_shifts_no_column() {
    let fields =
        parse_message_type("message m { required int32 clicks; required int64 id; required int32 orders; }").unwrap();
    let [clicks, id, orders] = fields.get_fields() else { panic!("three fields") };
    let empty = Arc::new(Type::group_type_builder("meta").with_repetition(Repetition::REQUIRED).build().unwrap());
    let fields = vec![empty, clicks.clone(), id.clone(), orders.clone()];
    let schema = Type::group_type_builder("m").with_fields(fields).build().unwrap();
    let bytes = file_of(schema, |rows| {
        put::<PhysicalInt32>(rows, &[10, 20]);
        put::<PhysicalInt64>(rows, &[1, 2]);
        put::<PhysicalInt32>(rows, &[7, 8]);
    });
    let dir = tempfile::tempdir().unwrap();
    let path = write(&dir, "go.parquet", bytes);
    let read_as = |name: &str| {
        let group = group(&[("id", KeyType::Int64)], &[(name, "Int32")], None);
        let options = LoadOptions { unknown_columns: crate::UnknownColumns::Ignore, ..LoadOptions::new(NOW) };
        let source = SourceFile::open(&path, &group, options)?;
        let chunk = source.chunks(10)?.next().unwrap()?;
        Ok::<_, crate::LoadError>(chunk.rows.into_iter().map(|row| row.values[0].clone()).collect::<Vec<_>>())
    };
    assert_eq!(read_as("orders").unwrap(), [Value::Int(7), Value::Int(8)]);
    assert_eq!(read_as("clicks").unwrap(), [Value::Int(10), Value::Int(20)]);
    let message = read_as("meta").unwrap_err().to_string();
    assert!(message.contains("column meta is a Parquet group without fields, expected Int32"), "{message}");
}

/// Encodes a timestamp with a Julian day, as Spark does by default.
fn int96(days_since_1970: i64, nanoseconds: u64) -> Int96 {
    let mut value = Int96::new();
    value.set_data(nanoseconds as u32, (nanoseconds >> 32) as u32, (days_since_1970 + 2_440_588) as u32);
    value
}

#[test]
fn int96_times_keep_their_century() {
    let schema = parse_message_type("message spark_schema { required int64 id; required int96 at; }").unwrap();
    let days = [0, 20_788, -719_162, 2_932_896, -141_428];
    let bytes = file_of(schema, |rows| {
        put::<PhysicalInt64>(rows, &[1, 2, 3, 4, 5]);
        put::<Int96Type>(rows, &days.map(|day| int96(day, 3_600_000_001_999)));
    });
    let dir = tempfile::tempdir().unwrap();
    let group = group(&[("id", KeyType::Int64)], &[("at", "Timestamp")], None);
    let (rows, bad) = read(&write(&dir, "part-00000", bytes), &group, 10).unwrap();
    assert_eq!(bad, []);
    let wanted = days.map(|day| Value::Timestamp(day * 86_400_000_000 + 3_600_000_001));
    assert_eq!(rows.iter().map(|row| row.values[0].clone()).collect::<Vec<_>>(), wanted);
}

#[test]
fn nested_columns_are_skipped_unless_they_are_needed() {
    let schema = "message m {
        required group place { required int64 x; required group deep { required int32 y; } }
        required int64 id;
        required group pairs (MAP) { repeated group odd { required int32 key; required int32 value; required int32 more; } }
        required int32 a;
    }";
    let bytes = file_of(parse_message_type(schema).unwrap(), |rows| {
        put::<PhysicalInt64>(rows, &[0]);
        put::<PhysicalInt32>(rows, &[0]);
        put::<PhysicalInt64>(rows, &[5]);
        for _ in 0..3 {
            let mut column = rows.next_column().unwrap().unwrap();
            column.typed::<PhysicalInt32>().write_batch(&[], Some(&[0]), Some(&[0])).unwrap();
            column.close().unwrap();
        }
        put::<PhysicalInt32>(rows, &[6]);
    });
    let dir = tempfile::tempdir().unwrap();
    let path = write(&dir, "f.parquet", bytes);
    let open = |features: &[(&str, &str)]| {
        let options = LoadOptions { unknown_columns: crate::UnknownColumns::Ignore, ..LoadOptions::new(NOW) };
        SourceFile::open(&path, &group(&[("id", KeyType::Int64)], features, None), options)
    };
    let source = open(&[("a", "Int32")]).unwrap();
    let chunk = source.chunks(10).unwrap().next().unwrap().unwrap();
    assert_eq!(chunk.rows[0].values, [Value::Int(6)]);
    let chunk = open(&[("place", "Json")]).unwrap().chunks(10).unwrap().next().unwrap().unwrap();
    assert_eq!(chunk.rows[0].values, [Value::String(r#"{"x": 0, "deep": {"y": 0}}"#.into())]);
    let message = open(&[("pairs", "Json")]).unwrap_err().to_string();
    assert!(message.contains("column pairs is") && message.contains("expected Json"), "{message}");
}

#[test]
fn uuids_and_int96_times_keep_their_types_inside_a_struct() {
    let schema = "message m {
        required int64 id;
        required group doc { required int96 at; required fixed_len_byte_array(16) by (UUID); required fixed_len_byte_array(16) raw; }
    }";
    let bytes = file_of(parse_message_type(schema).unwrap(), |rows| {
        put::<PhysicalInt64>(rows, &[1]);
        put::<Int96Type>(rows, &[int96(2_932_896, 0)]);
        put::<FixedLenByteArrayType>(rows, &[vec![0xab; 16].into()]);
        put::<FixedLenByteArrayType>(rows, &[vec![0; 16].into()]);
    });
    let dir = tempfile::tempdir().unwrap();
    let group = group(&[("id", KeyType::Int64)], &[("doc", "Json")], None);
    let (rows, _) = read(&write(&dir, "f.parquet", bytes), &group, 10).unwrap();
    let wanted = r#"{"at": "9999-12-31T00:00:00Z", "by": "abababab-abab-abab-abab-abababababab", "raw": "AAAAAAAAAAAAAAAAAAAAAA=="}"#;
    assert_eq!(rows[0].values, [Value::String(wanted.into())]);
}

#[test]
fn every_codec_of_common_writers_is_read() {
    let dir = tempfile::tempdir().unwrap();
    let group = group(&[("id", KeyType::Int64)], &[("city", "String")], None);
    let texts: Vec<String> = (0..1_000).map(|n| format!("Graz {}", n % 7)).collect();
    for compression in [
        Compression::UNCOMPRESSED,
        Compression::SNAPPY,
        Compression::GZIP(GzipLevel::default()),
        Compression::ZSTD(ZstdLevel::default()),
        Compression::BROTLI(BrotliLevel::default()),
        Compression::LZ4_RAW,
        Compression::LZ4,
    ] {
        let columns: [(&str, ArrayRef); 2] = [
            ("id", Arc::new(Int64Array::from_iter_values(0..1_000))),
            ("city", Arc::new(StringArray::from(texts.clone()))),
        ];
        let batch = RecordBatch::try_from_iter(columns).unwrap();
        let properties = WriterProperties::builder().set_compression(compression).build();
        let mut bytes = Vec::new();
        let mut writer = ArrowWriter::try_new(&mut bytes, batch.schema(), Some(properties)).unwrap();
        writer.write(&batch).unwrap();
        writer.close().unwrap();
        let (rows, bad) = read(&write(&dir, "f.parquet", bytes), &group, 300).unwrap();
        assert_eq!((rows.len(), bad.len()), (1_000, 0), "{compression}");
        assert!(
            rows.iter().zip(&texts).all(|(row, text)| row.values == [Value::String(text.clone())]),
            "{compression}"
        );
    }
}

#[test]
fn a_pandas_index_is_skipped_unless_it_is_a_key() {
    let columns: [(&str, ArrayRef); 3] = [
        ("a", Arc::new(Int64Array::from(vec![2]))),
        ("id", Arc::new(Int64Array::from(vec![1]))),
        ("__index_level_0__", Arc::new(Int64Array::from(vec![9]))),
    ];
    let batch = RecordBatch::try_from_iter(columns).unwrap();
    let file = |index: &str| {
        let pandas = KeyValue::new("pandas".to_owned(), format!("{{\"index_columns\": {index}, \"columns\": []}}"));
        let properties = WriterProperties::builder().set_key_value_metadata(Some(vec![pandas])).build();
        let mut bytes = Vec::new();
        let mut writer = ArrowWriter::try_new(&mut bytes, batch.schema(), Some(properties)).unwrap();
        writer.write(&batch).unwrap();
        writer.close().unwrap();
        bytes
    };
    let dir = tempfile::tempdir().unwrap();
    let group = group(&[("id", KeyType::Int64)], &[("a", "Int32"), ("missing", "Int32")], None);
    let path = write(&dir, "f.parquet", file("[\"__index_level_0__\", \"id\"]"));
    assert_eq!(read(&path, &group, 10).unwrap().0[0].values, [Value::Int(2)]);
    let path = write(&dir, "f.parquet", file("[{\"kind\": \"range\", \"start\": 0}]"));
    assert!(read(&path, &group, 10).unwrap_err().to_string().contains("no columns __index_level_0__"));
    let path = write(&dir, "f.parquet", file("[{\"kind\": \"range\", \"name\": \"nr\", \"start\": 0}]"));
    let numbered = self::group(&[("nr", KeyType::Int64)], &[("a", "Int32")], None);
    let message = read(&path, &numbered, 10).unwrap_err().to_string();
    assert!(message.contains("pandas omitted nr because it is a range index"), "{message}");
}

#[test]
fn types_from_the_embedded_arrow_schema_are_used() {
    let dir = tempfile::tempdir().unwrap();
    let mut colors = StringDictionaryBuilder::<Int32Type>::new();
    colors.append("red").unwrap();
    let columns: Vec<(&str, ArrayRef)> = vec![
        ("id", Arc::new(Int64Array::from(vec![1]))),
        ("at", Arc::new(TimestampSecondArray::from(vec![5]).with_timezone("UTC"))),
        ("color", Arc::new(colors.finish())),
        ("took", Arc::new(DurationNanosecondArray::from(vec![7]))),
    ];
    let path = write(&dir, "f.parquet", parquet(columns));
    let features = [("at", "Timestamp"), ("color", "String")];
    let options = LoadOptions { unknown_columns: crate::UnknownColumns::Ignore, ..LoadOptions::new(NOW) };
    let source = SourceFile::open(&path, &group(&[("id", KeyType::Int64)], &features, None), options.clone()).unwrap();
    let chunk = source.chunks(10).unwrap().next().unwrap().unwrap();
    assert_eq!(chunk.rows[0].values, [Value::Timestamp(5_000_000), Value::String("red".into())]);
    let took = group(&[("id", KeyType::Int64)], &[("took", "Int64")], None);
    let message = SourceFile::open(&path, &took, options).unwrap_err().to_string();
    assert!(message.contains("column took is Duration"), "{message}");
}

#[test]
fn chunk_sizes_count_every_repeat_of_a_string() {
    let ids: ArrayRef = Arc::new(Int64Array::from_iter_values(0..4_000));
    let texts: ArrayRef = Arc::new(StringArray::from_iter_values((0..4_000).map(|_| "x".repeat(4_096))));
    let dir = tempfile::tempdir().unwrap();
    let path = write(&dir, "f.parquet", parquet(vec![("id", ids), ("a", texts)]));
    let header = super::ParquetHeader::read(&path, &crate::origin::Origin::Local.open(&path).unwrap()).unwrap();
    assert!(std::fs::metadata(&path).unwrap().len() < 1 << 20);
    let rows = super::rows_per_chunk(&header, 2);
    assert!((512..=1_024).contains(&rows), "{rows}");
}
