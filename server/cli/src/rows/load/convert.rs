//! `stoa load --convert`: reads a file for the Python package's backfill, so that it uses the loader's formats and
//! rules.
//!
//! Standard output has JSON lines: the fingerprints and row count, then `{"bytes": N}` followed by N raw bytes for each
//! row batch, then the report. That of a table has its `table_state`.

use std::io::{self, Write};
use std::path::Path;

use serde_json::json;
use stoa_files::TableRead;
use stoa_load::Conversion;

use super::bar::LoadProgress;
use super::report::{FileOutcome, json_of, with_checks};
use super::table::{Tables, format_state};

pub(super) fn run(
    conversion: &Conversion<'_>,
    file: &Path,
    Tables { interrupted, is_settled, .. }: &Tables,
    progress: &LoadProgress,
) -> anyhow::Result<()> {
    let table = conversion.table().map(|TableRead { version, reading, rows_removed, .. }| {
        json!({
            "version": version,
            "reading": reading,
            "rows_removed": rows_removed,
            "interrupted": interrupted,
            "is_settled": is_settled,
        })
    });
    let (fingerprints, mut out) = (conversion.fingerprints()?, io::stdout().lock());
    writeln!(out, "{}", json!({"fingerprints": fingerprints, "rows": conversion.rows_total(), "table": table}))?;
    let mut written = Ok(());
    let result = conversion.run(progress, |batch| {
        written =
            writeln!(out, "{}", json!({"bytes": batch.bytes().len()})).and_then(|()| out.write_all(batch.bytes()));
        written.is_ok()
    });
    written?;
    let outcome = match result {
        Ok(report) => FileOutcome {
            file: file.to_owned(),
            report,
            seconds: 0.0,
            has_history: false,
            table: conversion.table(),
            failure: None,
        },
        Err(failure) => FileOutcome::failed(file, failure, 0.0),
    };
    let mut report = with_checks(json_of(&outcome), &progress.checks().all);
    report["table_state"] = json!(conversion.table_state().map(format_state));
    writeln!(out, "{report}")?;
    outcome.failure.map_or(Ok(()), |failure| Err(failure.into()))
}
