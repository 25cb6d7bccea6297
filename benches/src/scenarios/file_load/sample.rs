//! Generates realistic feature files: customers with a few numbers, a balance, a flag, a segment, an email address and
//! a birthday.
//!
//! Each row is derived from its index, so files of the same size are identical. CSV is formatted as pandas and DuckDB
//! write it. Parquet uses pyarrow's defaults: Snappy, dictionaries, and row groups of a million rows.

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use arrow_array::{
    ArrayRef, BooleanArray, Date32Array, Decimal128Array, Float32Array, Float64Array, Int32Array, Int64Array,
    RecordBatch, StringArray, TimestampMicrosecondArray,
};
use parquet::arrow::ArrowWriter;
use parquet::basic::Compression;
use parquet::file::properties::WriterProperties;
use stoa_protocol::calendar::date_of;
use stoa_protocol::map::{PartitionInfo, PartitionSet};
use stoa_protocol::{FeatureGroup, FeatureType, KeyType, PartitionId};

use crate::data::rows::mix;

/// Part of the file name. Increment it when the rows change, so that old files are not reused.
const VERSION: u32 = 1;
/// Rows per Arrow batch when writing Parquet.
const PART_ROWS: u64 = 65_536;
/// 2026-01-01, in days and in seconds since the Unix epoch.
const FIRST_DAY: i32 = 20_454;
const FIRST_SECOND: i64 = FIRST_DAY as i64 * 24 * 3_600;
/// The load time, which is later than all event times.
pub const LOADED_US: i64 = (FIRST_SECOND + 400 * 24 * 3_600) * 1_000_000;
const SEGMENTS: [&str; 6] = ["new", "bronze", "silver", "gold", "platinum", "lapsed"];

/// The name and SQL type of each column.
pub const COLUMNS: [(&str, &str); 11] = [
    ("customer_id", "BIGINT"),
    ("seen_at", "TIMESTAMP"),
    ("visits", "INTEGER"),
    ("last_product", "BIGINT"),
    ("spend", "DOUBLE"),
    ("score", "FLOAT"),
    ("balance", "DECIMAL(12,2)"),
    ("is_member", "BOOLEAN"),
    ("segment", "VARCHAR"),
    ("email", "VARCHAR"),
    ("birthday", "DATE"),
];

/// The feature group that the files are loaded into.
pub fn group() -> FeatureGroup {
    let features = [
        ("visits", FeatureType::Int32),
        ("last_product", FeatureType::Int64),
        ("spend", FeatureType::Float64),
        ("score", FeatureType::Float32),
        ("balance", FeatureType::Decimal128 { scale: 2 }),
        ("is_member", FeatureType::Bool),
        ("segment", FeatureType::String),
        ("email", FeatureType::String),
        ("birthday", FeatureType::Date),
    ];
    let group = FeatureGroup::simple(1, "customers", &[("customer_id", KeyType::Int64)], &features);
    FeatureGroup { event_time: Some("seen_at".into()), ..group }
}

/// A partition set with `count` equal hash ranges.
pub fn partitions(count: usize) -> PartitionSet {
    let partitions = PartitionSet::even_ranges(count).enumerate().map(|(at, first_hash)| PartitionInfo {
        id: PartitionId(at as u64 + 2),
        first_hash,
        replicas: Vec::new(),
    });
    PartitionSet { id: group().set, name: "bench".into(), incarnation: 0, partitions: partitions.collect() }
}

/// A file format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Csv,
    Parquet,
}

impl Kind {
    pub const ALL: [Self; 2] = [Self::Csv, Self::Parquet];

    /// The file extension.
    pub fn name(self) -> &'static str {
        match self {
            Self::Csv => "csv",
            Self::Parquet => "parquet",
        }
    }
}

/// Returns the path of the file with `rows` rows in `dir`, and generates the file if it does not exist.
pub fn file(dir: &Path, kind: Kind, rows: u64) -> anyhow::Result<PathBuf> {
    let path = dir.join(format!("customers-{VERSION}-{rows}.{}", kind.name()));
    if !path.exists() {
        let partial = path.with_extension("begun");
        let file = File::create(&partial).with_context(|| partial.display().to_string())?;
        match kind {
            Kind::Csv => write_csv(BufWriter::with_capacity(1 << 20, file), rows)?,
            Kind::Parquet => write_parquet(file, rows)?,
        }
        std::fs::rename(&partial, &path)?;
    }
    Ok(path)
}

/// One row.
struct Customer {
    id: i64,
    seen_at_s: i64,
    visits: Option<i32>,
    last_product: i64,
    spend: f64,
    score: f32,
    balance_cents: i64,
    is_member: bool,
    segment: &'static str,
    email: String,
    birthday: Option<i32>,
}

impl Customer {
    fn new(row: u64) -> Self {
        let random = |column: u64| mix(row ^ column << 56);
        let below = |column: u64, bound: u64| random(column) % bound;
        Self {
            // IDs are unique and unsorted.
            id: (row ^ (mix(row >> 20) & 0xf_ffff)) as i64 + 10_000_000,
            seen_at_s: FIRST_SECOND + below(1, 360 * 24 * 3_600) as i64,
            visits: (below(2, 20) > 0).then(|| below(3, 500) as i32),
            last_product: below(4, 90_000_000) as i64 + 1_000_000,
            spend: below(5, 500_000) as f64 / 100.0,
            score: (random(6) >> 40) as f32 / (1 << 24) as f32,
            balance_cents: below(7, 2_000_000) as i64 - 500_000,
            is_member: below(8, 3) == 0,
            segment: SEGMENTS[below(9, SEGMENTS.len() as u64) as usize],
            email: format!("customer{}@example.com", below(10, 1 << 34)),
            birthday: (below(11, 20) > 0).then(|| FIRST_DAY - 6_000 - below(12, 25_000) as i32),
        }
    }
}

fn write_csv(mut out: impl Write, rows: u64) -> std::io::Result<()> {
    writeln!(out, "{}", COLUMNS.map(|(name, _)| name).join(","))?;
    let or_none = |value: Option<String>| value.unwrap_or_default();
    for row in (0..rows).map(Customer::new) {
        let (year, month, day) = date_of((row.seen_at_s / 86_400) as i32);
        let second = row.seen_at_s % 86_400;
        let (hour, minute, second) = (second / 3_600, second / 60 % 60, second % 60);
        let sign = if row.balance_cents < 0 { "-" } else { "" };
        let cents = row.balance_cents.unsigned_abs();
        let birthday = row.birthday.map(date_of).map(|(year, month, day)| format!("{year:04}-{month:02}-{day:02}"));
        writeln!(
            out,
            "{},{year:04}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02},{},{},{:?},{:?},{sign}{}.{:02},{},{},{},{}",
            row.id,
            or_none(row.visits.map(|visits| visits.to_string())),
            row.last_product,
            row.spend,
            row.score,
            cents / 100,
            cents % 100,
            row.is_member,
            row.segment,
            row.email,
            or_none(birthday)
        )?;
    }
    out.flush()
}

fn write_parquet(out: File, rows: u64) -> anyhow::Result<()> {
    let properties = WriterProperties::builder().set_compression(Compression::SNAPPY).build();
    let mut writer = None;
    for first in (0..rows).step_by(PART_ROWS as usize) {
        let part: Vec<Customer> = (first..rows.min(first + PART_ROWS)).map(Customer::new).collect();
        let part = batch(&part)?;
        let writer = match &mut writer {
            Some(writer) => writer,
            None => writer.insert(ArrowWriter::try_new(out.try_clone()?, part.schema(), Some(properties.clone()))?),
        };
        writer.write(&part)?;
    }
    writer.context("a file has rows")?.close()?;
    Ok(())
}

fn batch(rows: &[Customer]) -> anyhow::Result<RecordBatch> {
    let rows = || rows.iter();
    let seen_at = TimestampMicrosecondArray::from_iter_values(rows().map(|row| row.seen_at_s * 1_000_000));
    let balance = Decimal128Array::from_iter_values(rows().map(|row| row.balance_cents.into()));
    let columns: [ArrayRef; COLUMNS.len()] = [
        Arc::new(Int64Array::from_iter_values(rows().map(|row| row.id))),
        Arc::new(seen_at),
        Arc::new(rows().map(|row| row.visits).collect::<Int32Array>()),
        Arc::new(Int64Array::from_iter_values(rows().map(|row| row.last_product))),
        Arc::new(Float64Array::from_iter_values(rows().map(|row| row.spend))),
        Arc::new(Float32Array::from_iter_values(rows().map(|row| row.score))),
        Arc::new(balance.with_precision_and_scale(12, 2)?),
        Arc::new(rows().map(|row| Some(row.is_member)).collect::<BooleanArray>()),
        Arc::new(StringArray::from_iter_values(rows().map(|row| row.segment))),
        Arc::new(StringArray::from_iter_values(rows().map(|row| &row.email))),
        Arc::new(rows().map(|row| row.birthday).collect::<Date32Array>()),
    ];
    // Data frame libraries mark every column as nullable.
    let columns = COLUMNS.iter().zip(columns).map(|((name, _), column)| (*name, column, true));
    Ok(RecordBatch::try_from_iter_with_nullable(columns)?)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_customer_comes_once() {
        let rows = 3 << 20;
        let ids: BTreeSet<i64> = (0..rows).step_by(7).map(|row| Customer::new(row).id).collect();
        assert_eq!(ids.len() as u64, rows.div_ceil(7));
    }
}
