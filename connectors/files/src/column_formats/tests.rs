//! Tests that strings in Parquet files are parsed as they are in CSV files.

use std::sync::Arc;

use arrow_array::{ArrayRef, StringArray};
use stoa_protocol::FeatureGroup;
use stoa_protocol::key::KeyType;
use stoa_protocol::value::Value;
use tempfile::TempDir;

use crate::source::tests::{NOW, group, parquet, read, write};
use crate::value_format::{DateOrder, DecimalSign};
use crate::{LoadOptions, SourceFile, TextOptions};

/// Writes a Parquet file with only string columns. Empty strings become null.
fn texts(columns: &[(&'static str, &[&str])]) -> Vec<u8> {
    let column = |texts: &[&str]| -> ArrayRef {
        Arc::new(texts.iter().map(|text| Some(*text).filter(|text| !text.is_empty())).collect::<StringArray>())
    };
    parquet(columns.iter().map(|(name, texts)| (*name, column(texts))).collect())
}

fn in_folder(dir: &TempDir, folder: &str, bytes: Vec<u8>) {
    std::fs::create_dir_all(dir.path().join(folder)).unwrap();
    write(dir, &format!("{folder}/0"), bytes);
}

fn born() -> FeatureGroup {
    group(&[("id", KeyType::Int64)], &[("born", "Date")], None)
}

#[test]
fn a_table_of_texts_has_the_rows_that_the_same_csv_has() {
    let features = [
        ("revenue", "Float64"),
        ("price", "Decimal128(2)"),
        ("visits", "Int32"),
        ("vip", "Bool"),
        ("born", "Date"),
        ("seen", "Timestamp"),
        ("city", "String"),
        ("sizes", "Array<Int16>"),
    ];
    let group = group(&[("id", KeyType::Int32), ("day", KeyType::Date)], &features, Some("at"));
    let columns: [(&str, &[&str]); 11] = [
        ("id", &["1", "2", "3", "x"]),
        ("day", &["13/04/2020", "01/02/2020", "01/03/2020", "01/03/2020"]),
        ("at", &["02.03.2020 10:15", "2020-03-02T10:15:00+01:00", "2020-03-02", "2020-03-02"]),
        ("revenue", &["1.234", "0,5", "1.234.567,25", "NA"]),
        ("price", &["1.234,50", "3", "", "7"]),
        ("visits", &["1.234", "5,0", "-", "7"]),
        ("vip", &["ja", "nein", "1", ""]),
        ("born", &["31/12/1980", "03/04/1981", "1982-05-06", ""]),
        ("seen", &["1583144100123", "1583144100999", "", ""]),
        ("city", &["NA", "1.234", "03/04/2020", "x"]),
        ("sizes", &["[1, 2]", "{3}", "[]", ""]),
    ];
    let line = |row: usize| columns.map(|(_, texts)| format!("\"{}\"", texts[row])).join(";");
    let names = columns.map(|(name, _)| name).join(";");
    let dir = tempfile::tempdir().unwrap();
    let csv = write(&dir, "f.csv", [names, line(0), line(1), line(2), line(3)].join("\n"));
    let (of_csv, bad_of_csv) = read(&csv, &group, 10).unwrap();
    let (of_parquet, bad) = read(&write(&dir, "f.parquet", texts(&columns)), &group, 10).unwrap();
    assert_eq!((of_csv.len(), of_parquet.len()), (2, 2), "{bad_of_csv:?} {bad:?}");
    for (csv, parquet) in of_csv.iter().zip(&of_parquet) {
        assert_eq!((&csv.key, csv.event_time, &csv.values), (&parquet.key, parquet.event_time, &parquet.values));
    }
    assert_eq!(of_parquet[0].values[..3], [Value::Float64(1234.0), Value::Decimal128(123_450), Value::Int(1_234)]);
    let reasons = |bad: &[crate::BadRow]| bad.iter().map(|bad| bad.reason.clone()).collect::<Vec<_>>();
    assert_eq!(reasons(&bad), reasons(&bad_of_csv));
}

#[test]
fn ambiguous_strings_are_reported_by_row_and_resolved_by_other_files_or_an_option() {
    let dir = tempfile::tempdir().unwrap();
    write(&dir, "0", texts(&[("id", &["1", "2"]), ("born", &["2020-01-01", ""])]));
    write(&dir, "1", texts(&[("id", &["3", "4"]), ("born", &["03/04/2020", "05/06/2020"])]));
    let message = read(dir.path(), &born(), 10).unwrap_err().to_string();
    assert!(
        message.ends_with(
            "column born: line 3: \"03/04/2020\" could be 3 April or 4 March; specify --dates day-first or month-first"
        ),
        "{message}"
    );
    let day = |dates| {
        let text = TextOptions { dates, ..TextOptions::default() };
        let source = SourceFile::open(dir.path(), &born(), LoadOptions { text, ..LoadOptions::new(NOW) }).unwrap();
        let rows = source.chunks(10).unwrap().flat_map(|chunk| chunk.unwrap().rows).nth(2).unwrap();
        (source.columns()[1].spelling.clone(), rows.values[0].clone())
    };
    let (third_of_april, fourth_of_march) = (Value::Date(18_355), Value::Date(18_325));
    assert_eq!(day(Some(DateOrder::MonthFirst)), ("month first".to_owned(), fourth_of_march));
    write(&dir, "2", texts(&[("id", &["5"]), ("born", &["31/12/2019"])]));
    assert_eq!(day(None), ("day first".to_owned(), third_of_april));
}

#[test]
fn a_comma_is_ambiguous_and_a_point_is_the_decimal_separator() {
    let dir = tempfile::tempdir().unwrap();
    let group = group(&[("id", KeyType::Int64)], &[("a", "Float64")], None);
    let read = |number: &str, decimal| {
        let path = write(&dir, "f", texts(&[("id", &["1"]), ("a", &[number])]));
        let text = TextOptions { decimal, ..TextOptions::default() };
        let source = SourceFile::open(path, &group, LoadOptions { text, ..LoadOptions::new(NOW) });
        source.map(|source| source.chunks(1).unwrap().next().unwrap().unwrap().rows[0].values[0].clone())
    };
    assert_eq!(read("1.234", None).unwrap(), Value::Float64(1.234));
    assert!(read("1,234", None).unwrap_err().to_string().contains("--decimal point or comma"));
    assert_eq!(read("1,234", Some(DecimalSign::Comma)).unwrap(), Value::Float64(1.234));
}

#[test]
fn partition_columns_are_parsed_like_strings() {
    let dir = tempfile::tempdir().unwrap();
    for (folder, id) in [("born=03-04-2020", "1"), ("born=__HIVE_DEFAULT_PARTITION__", "2")] {
        in_folder(&dir, folder, texts(&[("id", &[id])]));
    }
    let message = read(dir.path(), &born(), 10).unwrap_err().to_string();
    assert!(message.contains("column born: line 1: \"03-04-2020\" could be"), "{message}");
    in_folder(&dir, "born=13-04-2020", texts(&[("id", &["3"])]));
    let (rows, bad) = read(dir.path(), &born(), 10).unwrap();
    assert_eq!(bad, []);
    let born: Vec<_> = rows.iter().map(|row| row.values[0].clone()).collect();
    assert_eq!(born, [Value::Date(18_355), Value::Date(18_365), Value::Null]);
}
