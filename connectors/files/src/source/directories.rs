//! Tests for directories of part files, and for format detection regardless of file names.

use std::io::Write;
use std::sync::Arc;

use arrow_array::{Float64Array, Int64Array};
use tempfile::TempDir;

use super::tests::{NOW, group, parquet, read, write};
use super::*;
use stoa_protocol::key::{KeyType, KeyValue, decode_key};
use stoa_protocol::value::Value;

fn part(ids: &[i64], spend: &[f64]) -> Vec<u8> {
    parquet(vec![
        ("id", Arc::new(Int64Array::from(ids.to_vec()))),
        ("spend", Arc::new(Float64Array::from(spend.to_vec()))),
    ])
}

fn spend() -> FeatureGroup {
    group(&[("id", KeyType::Int64)], &[("spend", "Float64")], None)
}

fn in_folder(dir: &TempDir, folder: &str, name: &str, bytes: impl AsRef<[u8]>) {
    std::fs::create_dir_all(dir.path().join(folder)).unwrap();
    write(dir, &format!("{folder}/{name}"), bytes);
}

#[test]
fn the_part_files_of_a_directory_are_one_load() {
    let dir = tempfile::tempdir().unwrap();
    write(&dir, "part-00001.gz.parquet", part(&[3, 4], &[0.75, 1.0]));
    write(&dir, "part-00000.snappy.parquet", part(&[1, 2], &[0.25, 0.5]));
    write(&dir, "part-00002.csv", "id,spend\n5,1.25\nx,1\n6,1.5\n");
    write(&dir, "part-00003", part(&[7], &[1.75]));
    write(&dir, "_SUCCESS", "");
    write(&dir, ".part-00000.snappy.parquet.crc", "crc");
    let (rows, bad) = read(dir.path(), &spend(), 1).unwrap();
    let spent: Vec<_> = rows.iter().map(|row| row.values[0].clone()).collect();
    assert_eq!(spent, [0.25, 0.5, 0.75, 1.0, 1.25, 1.5, 1.75].map(Value::Float64));
    assert_eq!(rows.iter().map(|row| row.line).collect::<Vec<_>>(), [1, 2, 3, 4, 6, 8, 9], "lines are counted on");
    assert_eq!((bad.len(), bad[0].line), (1, 7));
    assert!(bad[0].reason.starts_with("part-00002.csv, line 3: key column id"), "{}", bad[0].reason);
}

#[test]
fn folders_of_a_directory_are_columns() {
    let dir = tempfile::tempdir().unwrap();
    in_folder(&dir, "day=2020-09-01/country=S%C3%A3o", "0.parquet", part(&[1], &[1.0]));
    in_folder(&dir, "day=2020-09-02/country=__HIVE_DEFAULT_PARTITION__", "0.csv", "id,spend\n2,2.0\n");
    let keys = [("id", KeyType::Int64), ("day", KeyType::Date)];
    let group = group(&keys, &[("spend", "Float64"), ("country", "String")], Some("day"));
    let (rows, bad) = read(dir.path(), &group, 10).unwrap();
    assert_eq!(bad, []);
    let day = 18_506;
    let keys: Vec<_> = rows.iter().map(|row| decode_key(&group.entity.key_types(), &row.key).unwrap()).collect();
    assert_eq!(keys, [[KeyValue::Int(1), KeyValue::Date(day)], [KeyValue::Int(2), KeyValue::Date(day + 1)]]);
    assert_eq!(rows[0].event_time, i64::from(day) * 86_400_000_000);
    assert_eq!(rows[0].values, [Value::Float64(1.0), Value::String("São".into())]);
    assert_eq!(rows[1].values, [Value::Float64(2.0), Value::Null]);
}

#[test]
fn unknown_partition_columns_are_ignored_and_listed() {
    let dir = tempfile::tempdir().unwrap();
    in_folder(&dir, "run=7", "0.parquet", part(&[1], &[1.0]));
    let source = SourceFile::open(dir.path(), &spend(), LoadOptions::new(NOW)).unwrap();
    assert_eq!(source.ignored_columns(), ["run"]);
}

#[test]
fn the_digest_of_a_directory_tells_contents_names_and_order_apart() {
    let digest = |files: &[(&str, &[f64])]| {
        let dir = tempfile::tempdir().unwrap();
        files.iter().for_each(|(name, spend)| drop(write(&dir, name, part(&[1], spend))));
        SourceFile::open(dir.path(), &self::spend(), LoadOptions::new(NOW)).unwrap().digest().unwrap()
    };
    let first = digest(&[("a", &[1.0]), ("b", &[2.0])]);
    assert_eq!(first, digest(&[("a", &[1.0]), ("b", &[2.0])]), "wherever the directory lies");
    for other in [[("a", &[1.0][..]), ("b", &[3.0])], [("a", &[2.0]), ("b", &[1.0])], [("a", &[1.0]), ("c", &[2.0])]] {
        assert_ne!(first, digest(&other));
    }
}

#[test]
fn the_digest_of_a_directory_includes_loaded_partition_columns_above_it() {
    let dir = tempfile::tempdir().unwrap();
    let keyed = group(&[("id", KeyType::Int64), ("day", KeyType::Date)], &[("spend", "Float64")], None);
    let days = ["day=2020-09-01", "day=2020-09-02"];
    days.iter().for_each(|day| in_folder(&dir, &format!("{day}/country=DE"), "0.parquet", part(&[1], &[1.0])));
    let digests = |group: &FeatureGroup| {
        days.map(|day| {
            let path = dir.path().join(day).join("country=DE");
            SourceFile::open(path, group, LoadOptions::new(NOW)).unwrap().digest().unwrap()
        })
    };
    let [first, second] = digests(&keyed);
    assert_ne!(first, second);
    let [first, second] = digests(&spend());
    assert_eq!(first, second, "no row has the day");
}

#[test]
fn quotes_are_written_in_one_way_in_all_parts() {
    let dir = tempfile::tempdir().unwrap();
    write(&dir, "0.csv", "id,path\n1,\"a, C:\\\\dir\"\n");
    write(&dir, "1.csv", "id,path\n2,\"5\\\" wide, C:\\\\dir\"\n");
    let paths = group(&[("id", KeyType::Int64)], &[("path", "String")], None);
    let (rows, bad) = read(dir.path(), &paths, 10).unwrap();
    assert_eq!(bad, []);
    let wanted = ["a, C:\\dir", "5\" wide, C:\\dir"].map(|text| [Value::String(text.into())]);
    assert_eq!([&rows[0].values[..], &rows[1].values], wanted.each_ref().map(|values| &values[..]));
}

#[test]
fn a_part_with_other_features_is_refused_by_name_and_one_with_another_type_is_not() {
    let dir = tempfile::tempdir().unwrap();
    let ids = |ids: Vec<i64>| -> arrow_array::ArrayRef { Arc::new(Int64Array::from(ids)) };
    write(&dir, "0", part(&[1], &[1.5]));
    write(&dir, "1", parquet(vec![("spend", ids(vec![2])), ("id", ids(vec![2]))]));
    assert_eq!(read(dir.path(), &spend(), 10).unwrap().0[1].values, [Value::Float64(2.0)]);
    let wider = group(&[("id", KeyType::Int64)], &[("spend", "Float64"), ("visits", "Int64")], None);
    write(&dir, "2", parquet(vec![("id", ids(vec![3])), ("spend", ids(vec![3])), ("visits", ids(vec![3]))]));
    let message = read(dir.path(), &wider, 10).unwrap_err().to_string();
    assert!(message.contains("/2: the file has a column visits, unlike") && message.contains("/0;"), "{message}");
}

#[test]
fn numeric_times_have_one_unit_in_all_parts() {
    let timed = group(&[("id", KeyType::Int64)], &[("spend", "Float64"), ("seen", "Timestamp")], Some("at"));
    let part = |at: Vec<i64>, seen: Vec<Option<f64>>| {
        let ids = Int64Array::from_iter_values(0..at.len() as i64);
        let spend = Float64Array::from(vec![1.0; at.len()]);
        let (at, seen) = (Int64Array::from(at), Float64Array::from(seen));
        parquet(vec![("id", Arc::new(ids)), ("spend", Arc::new(spend)), ("at", Arc::new(at)), ("seen", Arc::new(seen))])
    };
    let dir = tempfile::tempdir().unwrap();
    let second = 1_599_000_000;
    // This birthday alone would fit any unit, so the other part determines it.
    write(&dir, "0", part(vec![second], vec![Some(86_400_000.0)]));
    write(&dir, "1", part(vec![second + 1, second + 2], vec![None, Some(1_599_000_000_123.0)]));
    let (rows, bad) = read(dir.path(), &timed, 10).unwrap();
    assert_eq!(bad, []);
    assert_eq!(
        rows.iter().map(|row| row.event_time).collect::<Vec<_>>(),
        [0, 1, 2].map(|more| (second + more) * 1_000_000)
    );
    let seen = [Value::Timestamp(86_400_000_000), Value::Null, Value::Timestamp(1_599_000_000_123_000)];
    assert_eq!(rows.iter().map(|row| row.values[1].clone()).collect::<Vec<_>>(), seen);
    write(&dir, "2", part(vec![(second + 3) * 1_000], vec![None]));
    let message = read(dir.path(), &timed, 10).unwrap_err().to_string();
    assert!(message.contains("column at: the values have mixed units"), "{message}");
    assert!(message.contains("in line 4 is"), "lines are counted on: {message}");
}

#[test]
fn compressed_text_is_read_whatever_its_name() {
    let text = b"id,spend\n1,0.5\n2,1.5\n";
    let compressed = |text: &[u8]| {
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
        gzip.write_all(text).unwrap();
        gzip.finish().unwrap()
    };
    let gzip = compressed(text);
    let dir = tempfile::tempdir().unwrap();
    for (name, bytes) in [
        ("f.csv.gz", gzip.clone()),
        ("f.csv", gzip.clone()),
        ("two members.gz", [compressed(&text[..15]), compressed(&text[15..])].concat()),
        ("f.csv.zst", zstd::encode_all(&text[..], 3).unwrap()),
        ("f.txt", text.to_vec()),
    ] {
        let (rows, bad) = read(&write(&dir, name, bytes), &spend(), 10).unwrap();
        assert_eq!((rows.len(), bad.len()), (2, 0), "{name}");
    }
    let cut = read(&write(&dir, "cut.csv.gz", &gzip[..gzip.len() - 9]), &spend(), 10).unwrap_err().to_string();
    assert!(cut.contains("cut.csv.gz"), "{cut}");
}

#[test]
fn unsupported_formats_are_named_with_a_remedy() {
    let dir = tempfile::tempdir().unwrap();
    for (name, bytes, wanted) in [
        (
            "f.xlsx",
            &b"PK\x03\x04 xl/workbook.xml"[..],
            "expected CSV or Parquet, but this is an Excel workbook; save the sheet",
        ),
        ("f.csv", b"PK\x03\x04 [Content_Types].xml", "an Excel workbook"),
        ("f.zip", b"PK\x03\x04 f.csv", "a zip archive"),
        ("f.avro", b"Obj\x01", "an Avro file"),
        ("f.orc", b"ORC", "an ORC file"),
        ("f.csv.bz2", b"BZh91AY", "bunzip2"),
        ("f.csv", b"\n{\"id\": 1}", "a JSON file"),
        ("f.csv", b"<!DOCTYPE html>", "the download probably returned"),
        ("f.csv", b"version https://git-lfs.github.com/spec/v1\n", "git lfs pull"),
    ] {
        let message = read(&write(&dir, name, bytes), &spend(), 10).unwrap_err().to_string();
        assert!(message.contains(wanted), "{message}");
    }
    let compressed = zstd::encode_all(&part(&[1], &[1.0])[..], 3).unwrap();
    let message = read(&write(&dir, "f.zst", compressed), &spend(), 10).unwrap_err().to_string();
    assert!(message.contains("a compressed file containing a Parquet file"), "{message}");
}
