//! `stoa load --convert`: reads a file for the Python package's backfill, which so gets the loader's formats and rules.
//!
//! Standard output has JSON lines: the fingerprint and row count, then `{"bytes": N}` followed by N raw bytes for each
//! row batch, then the report.

use std::io::{self, Write};

use serde_json::json;
use stoa_files::Remote;
use stoa_load::{Conversion, LoadRequest, Progress};
use stoa_protocol::FeatureGroup;

use super::report::{Ended, json_of};

pub(super) fn run(
    remote: Option<&Remote>,
    group: &FeatureGroup,
    request: &LoadRequest,
    progress: &dyn Progress,
) -> anyhow::Result<u8> {
    let (conversion, mut out) = (Conversion::of_file(remote, group, request)?, io::stdout().lock());
    writeln!(out, "{}", json!({"fingerprint": conversion.fingerprint()?, "rows": conversion.rows_total()}))?;
    let mut written = Ok(());
    let result = conversion.run(progress, |batch| {
        written =
            writeln!(out, "{}", json!({"bytes": batch.bytes().len()})).and_then(|()| out.write_all(batch.bytes()));
        written.is_ok()
    });
    written?;
    let ended = match result {
        Ok(report) => Ended { file: request.file.clone(), report, seconds: 0.0, has_history: false, failure: None },
        Err(failure) => Ended::failed(&request.file, failure, 0.0),
    };
    writeln!(out, "{}", json_of(&ended))?;
    ended.failure.map_or(Ok(0), |failure| Err(failure.into()))
}
