//! Reads a user's CSV file as typed rows.

use std::path::Path;

use stoa_files::csv::Delimiter;
use stoa_files::{DateOrder, DecimalSign, LoadOptions, LoadRow, SourceFile, TextOptions, UnknownColumns};
use stoa_protocol::{FeatureGroup, FeatureType, ItemType, KeyType, Unit};

use super::Seed;

/// 2026-12-01, in microseconds.
const NOW: i64 = 1_796_083_200_000_000;

const FEATURES: [(&str, FeatureType); 9] = [
    ("n", FeatureType::Int32),
    ("x", FeatureType::Float64),
    ("money", FeatureType::Decimal128 { scale: 2 }),
    ("ok", FeatureType::Bool),
    ("name", FeatureType::String),
    ("day", FeatureType::Date),
    ("seen", FeatureType::Timestamp),
    ("tags", FeatureType::Array(ItemType::String)),
    ("vector", FeatureType::FixedArray { items: 2 }),
];

/// The input is a byte of option flags followed by the file.
pub fn run(data: &[u8]) {
    let Some((said, bytes)) = data.split_first() else { return };
    let dir = tempfile::tempdir().expect("a directory for the file");
    let path = dir.path().join("f.csv");
    let Some(rows) = read(&path, bytes, *said, 3) else { return };
    assert_eq!(read(&path, bytes, *said, 1_000), Some(rows.clone()), "chunks of another size have the same rows");
    // A valid UTF-8 file must give the same rows when it is converted to UTF-16.
    if let Ok(text) = std::str::from_utf8(bytes)
        && !text.starts_with('\u{feff}')
        && !text.contains('\0')
        && said & 3 != 3
    {
        let marked = format!("\u{feff}{text}");
        let utf16: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(read(&path, &utf16, *said, 3), Some(rows), "in UTF-16");
    }
}

/// Returns the valid rows and the lines of the invalid ones, or `None` if the file is rejected.
fn read(path: &Path, bytes: &[u8], said: u8, rows_per_chunk: usize) -> Option<(Vec<LoadRow>, Vec<u64>)> {
    std::fs::write(path, bytes).expect("the file is written");
    let mut group = FeatureGroup::simple(1, "g", &[("id", KeyType::Int64)], &FEATURES);
    group.event_time = (said & 4 == 0).then(|| "at".to_owned());
    let text = TextOptions {
        encoding: (said & 3 == 3).then(|| "shift_jis".to_owned()),
        delimiter: (said & 8 != 0).then_some(Delimiter::Semicolon),
        decimal: (said & 16 != 0).then_some(DecimalSign::Comma),
        dates: (said & 32 != 0).then_some(DateOrder::MonthFirst),
        units: if said & 64 != 0 { vec![("at".to_owned(), Unit::Seconds)] } else { Vec::new() },
    };
    let options = LoadOptions { unknown_columns: UnknownColumns::Ignore, text, ..LoadOptions::new(NOW) };
    let source = SourceFile::open(path, &group, options).ok()?;
    let (mut rows, mut bad, mut line) = (Vec::new(), Vec::new(), 1);
    for chunk in source.chunks(rows_per_chunk).ok()? {
        let chunk = chunk.ok()?;
        assert!((1..=rows_per_chunk).contains(&chunk.len()));
        for row in chunk.rows {
            assert!(row.line > line && row.values.len() == source.features().len());
            line = row.line;
            rows.push(row);
        }
        bad.extend(chunk.bad.iter().map(|bad| bad.line));
    }
    Some((rows, bad))
}

/// A table as several programs write it.
pub fn seeds() -> Vec<Seed> {
    let plain = "id,n,x,money,ok,name,day,seen,at\n1,5,1.5,2.50,true,\"a, b\",2024-03-02,2024-03-02T10:15:30Z,2024-03-02 00:00:00+00\n\
                 2,,,,,,,,1709337600\n";
    let lists =
        "id,tags,vector,at\n1,\"[\"\"a\"\", null]\",\"[0.5, 1]\",2024-03-02\n2,\"{a,b}\",[1 2],2024-03-03\n3,[],,\n";
    let german = "Kunden;;\r\n\r\nid;n;x;money;ok;name;day;at\r\n1;1.234;1,5;-1.234,50;WAHR;K\u{f6}ln;02.03.2024;02.03.2024 10:15\r\nSumme;;1,5\r\n";
    let american = "sep=,\nid,money,day,at,name\n1,\"$1,234.50\",3/13/24,3/13/2024 1:15 PM,\"say \\\"hi\\\"\"\n,-\n";
    let latin: Vec<u8> = german.chars().map(|letter| letter as u8).collect();
    let said = |said: u8, text: &[u8]| [&[said], text].concat();
    vec![
        ("plain", said(0, plain.as_bytes())),
        ("lists", said(0, lists.as_bytes())),
        ("german", said(0, german.as_bytes())),
        ("latin", said(0, &latin)),
        ("american", said(0, american.as_bytes())),
        ("said", said(0x7c, german.as_bytes())),
        ("timeless", said(4, plain.as_bytes())),
    ]
}
