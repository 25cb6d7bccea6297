//! Files written by pandas, polars, DuckDB, pyarrow and PySpark, with their default and common options, load with the
//! original values. `tests/writers/write_files.py` writes them. `STOA_TEST_PYTHON` must name a Python that has those
//! packages.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use stoa::load::{LoadOptions, LoadRow, SourceFile};
use stoa_protocol::{FeatureGroup, FeatureType, ItemType, KeyType, Value};
use stoa_tests::{repository, skip};

/// As in write_files.py.
const ROWS: i64 = 300;
const SECOND: i64 = 1_000_000;
/// 2026-01-01T00:00:00Z in microseconds, and in days, since 1970.
const BEGIN: i64 = 1_767_225_600 * SECOND;
const BEGIN_DAY: i32 = 20_454;
const NOW: i64 = BEGIN + 400 * 24 * 3_600 * SECOND;

fn group() -> FeatureGroup {
    let features = [
        ("flag", FeatureType::Bool),
        ("small", FeatureType::Int32),
        ("big", FeatureType::Int64),
        ("ratio", FeatureType::Float64),
        ("rate", FeatureType::Float32),
        ("price", FeatureType::Decimal128 { scale: 2 }),
        ("day", FeatureType::Date),
        ("seen", FeatureType::Timestamp),
        ("name", FeatureType::String),
        ("tags", FeatureType::Array(ItemType::String)),
        ("vec", FeatureType::FixedArray { items: 4 }),
    ];
    FeatureGroup { event_time: Some("at".into()), ..FeatureGroup::simple(1, "t", &[("id", KeyType::Int64)], &features) }
}

/// What write_files.py puts into row `i`, in the order of the features.
fn values(i: i64) -> Vec<Value> {
    let or_null = |every: i64, value: Value| if i % every == 0 { Value::Null } else { value };
    vec![
        or_null(7, Value::Bool(i % 2 == 0)),
        or_null(5, Value::Int(i - 150)),
        Value::Int(i * 1_000_000_007),
        or_null(11, Value::Float64(i as f64 / 3.0)),
        Value::Float32(i as f32 / 8.0),
        Value::Decimal128(i128::from(i * 7 - 500)),
        Value::Date(BEGIN_DAY + i as i32),
        or_null(13, Value::Timestamp((i - 150) * 10_000_000 * SECOND)),
        or_null(19, Value::String(format!("wort {i} ü, \"q\""))),
        Value::Array((0..i % 3).map(|n| Value::String(format!("t{n}"))).collect()),
        Value::FixedArray(vec![i as f32, -0.5, 0.0, 1.5]),
    ]
}

fn options() -> LoadOptions {
    LoadOptions { unknown_columns: stoa::load::UnknownColumns::Ignore, ..LoadOptions::new(NOW) }
}

/// Checks each row of a file or directory against the values that were written.
fn check(path: &Path, group: &FeatureGroup) -> anyhow::Result<()> {
    let source = SourceFile::open(path, group, options())?;
    let features = source.features();
    ensure!(features.len() >= 9, "it has {} features", features.len());
    let mut seen = vec![false; ROWS as usize];
    for chunk in source.chunks(100)? {
        let chunk = chunk?;
        ensure!(chunk.bad.is_empty(), "{:?}", chunk.bad);
        for LoadRow { key, event_time, values: found, .. } in &chunk.rows {
            let id = i64::from_be_bytes(*key.last_chunk().context("a key of eight bytes")?) ^ i64::MIN;
            let first = !std::mem::replace(seen.get_mut(id as usize).with_context(|| format!("row {id}"))?, true);
            ensure!(first, "row {id} comes twice");
            let at = BEGIN + id * SECOND + if id % 4 == 1 { SECOND / 4 } else { 0 };
            ensure!(*event_time == at, "row {id} is of {event_time}, not {at}");
            let wanted = values(id);
            for (feature, found) in features.iter().zip(found) {
                let wanted = &wanted[usize::from(*feature)];
                let name = &group.features[usize::from(*feature)].name;
                ensure!(found == wanted, "row {id}, {name}: {found:?}, not {wanted:?}");
            }
        }
    }
    ensure!(seen.iter().all(|seen| *seen), "rows are missing");
    Ok(())
}

#[test]
fn files_from_common_libraries_load_with_their_original_values() -> anyhow::Result<()> {
    let Some(python) = std::env::var_os("STOA_TEST_PYTHON") else {
        return skip("STOA_TEST_PYTHON names no Python with pandas, polars, duckdb, pyarrow and pyspark");
    };
    let dir = tempfile::tempdir()?;
    let script = repository("tests/writers/write_files.py");
    let written = Command::new(python).arg(script).arg(dir.path()).output()?;
    ensure!(written.status.success(), "{}", String::from_utf8_lossy(&written.stderr));
    let mut files: Vec<PathBuf> =
        std::fs::read_dir(dir.path())?.map(|entry| Ok(entry?.path())).collect::<std::io::Result<_>>()?;
    files.sort();
    ensure!(files.len() >= 25, "{files:?}");
    let group = group();
    let wrong = files.iter().filter_map(|file| Some(format!("{}: {:#}", file.display(), check(file, &group).err()?)));
    let wrong: Vec<String> = wrong.collect();
    ensure!(wrong.is_empty(), "{} of {} files:\n{}", wrong.len(), files.len(), wrong.join("\n"));

    files.retain(|file| file.file_name().is_some_and(|name| name.to_string_lossy().contains("variant")));
    ensure!(!files.is_empty(), "no file has a variant");
    let documents = FeatureGroup::simple(1, "t", &[("id", KeyType::Int64)], &[("doc", FeatureType::Json)]);
    for file in files {
        let error = SourceFile::open(&file, &documents, options()).err().map(|error| error.to_string());
        let is_refused = error.as_ref().is_some_and(|error| error.contains("column doc is of the variant type"));
        ensure!(is_refused, "{}: {error:?}", file.display());
    }
    Ok(())
}
