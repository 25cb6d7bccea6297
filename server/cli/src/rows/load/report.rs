//! The final report of `stoa load`, which accounts for every row.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use stoa_files::TableRead;
use stoa_load::{LoadFailure, LoadReport, Replaced};
use stoa_protocol::Value as Stamp;
use stoa_protocol::checks::{CheckOutcome, CheckResult};
use stoa_protocol::escape;

/// The outcome of loading one file.
pub(super) struct FileOutcome {
    pub file: PathBuf,
    pub report: LoadReport,
    /// The time since the file was opened.
    pub seconds: f64,
    pub has_history: bool,
    pub table: Option<TableRead>,
    /// Why the load ended early.
    pub failure: Option<LoadFailure>,
}

impl FileOutcome {
    /// The outcome of a failed load.
    pub fn failed(file: &Path, failure: LoadFailure, seconds: f64) -> Self {
        let report = failure.report().cloned().unwrap_or_default();
        Self { file: file.to_owned(), report, seconds, has_history: false, table: None, failure: Some(failure) }
    }

    /// Whether the load got far enough to have a report besides its failure.
    pub fn has_report(&self) -> bool {
        self.failure.as_ref().is_none_or(|failure| failure.report().is_some())
    }

    /// A table without changes is no cause for a warning.
    fn warning(&self) -> Option<&'static str> {
        self.report
            .warning()
            .filter(|_| self.report.rows_read > 0 || self.table.is_none_or(|read| read.since.is_none()))
            .or(self.report.difference())
    }

    fn rows_history_only(&self) -> u64 {
        if self.has_history { self.report.rows_not_served() } else { 0 }
    }

    /// The throughput of this run, excluding rows that an earlier run wrote.
    fn rows_per_s(&self) -> f64 {
        (self.report.rows_acknowledged - self.report.rows_before) as f64 / self.seconds.max(1e-9)
    }
}

/// Whether the files had rows, but none of them is readable.
pub(super) fn is_nothing_readable(reports: &[&LoadReport]) -> bool {
    let sum = |of: fn(&LoadReport) -> u64| reports.iter().map(|report| of(report)).sum::<u64>();
    sum(|report| report.rows_read) > 0 && sum(|report| report.fates.readable()) == 0
}

/// The text report.
pub(super) fn text(outcome: &[FileOutcome], verbose: bool) -> String {
    let mut lines = Vec::new();
    for load in outcome.iter().filter(|load| load.has_report()) {
        if outcome.len() > 1 {
            lines.push(format!("{}:", load.file.display()));
        }
        add_lines(load, verbose, &mut lines);
    }
    escape::join_lines(lines)
}

/// The last line of the report of a replacement.
pub(super) fn replaced(rows: Option<Replaced>, verb: &str) -> String {
    rows.map(|rows| format!("\n{verb} {} live rows with {}", rows.rows_before, rows.rows_after)).unwrap_or_default()
}

pub(super) fn with_replaced(mut report: Value, rows: Option<Replaced>) -> Value {
    report["replaced"] = json!(rows);
    report
}

/// A line for each check, except that those which no row has failed share one. Each line starts with a line break.
pub(crate) fn describe_checks(results: &[CheckResult]) -> String {
    let (clean, others): (Vec<_>, Vec<_>) = results.iter().partition(|of| of.checked > 0 && of.failed == 0);
    let line =
        |of: &CheckResult| format!("\n{}{of}", if of.outcome() == CheckOutcome::Warned { "warning: " } else { "" });
    let passed = (!clean.is_empty())
        .then(|| format!("\n{} passed for all rows", stoa_erasure::count(clean.len() as u64, "check")));
    passed.into_iter().chain(others.into_iter().map(line)).collect()
}

pub(super) fn with_checks(mut report: Value, results: &[CheckResult]) -> Value {
    report["checks"] = json!(stoa_runtime::operator::checks::CheckResult::all(results));
    report
}

fn add_lines(load: &FileOutcome, verbose: bool, lines: &mut Vec<String>) {
    let report = &load.report;
    add_file_lines(load, lines);
    lines.push(format!("{}; {:.1} s, {:.0} rows/s", summary_line(load), load.seconds, load.rows_per_s()));
    if load.failure.is_none() {
        lines.extend(remarks(load));
        lines.extend(load.warning().map(|why| format!("warning: {why}")));
    }
    if let rows @ 1.. = load.rows_history_only() {
        let subject = if rows == 1 { "1 row is".into() } else { format!("{rows} rows are") };
        lines.push(format!("{subject} not served; history keeps such rows for training sets"));
    }
    if verbose || load.failure.is_some() {
        lines.extend(report.acknowledged.iter().map(|(partition, done)| {
            format!(
                "  partition {partition}: batches 1 to {} acknowledged ({} before this run), {} rows between lines {} and {}",
                done.batches, done.batches_before, done.rows, done.first_line, done.last_line
            )
        }));
    }
}

/// Appends the lines about the file itself: table version, notes, invalid rows and ignored columns.
fn add_file_lines(FileOutcome { report, table, .. }: &FileOutcome, lines: &mut Vec<String>) {
    if let Some(TableRead { version, since, rows_removed, .. }) = table {
        let keys = stoa_erasure::count(*rows_removed, "key");
        let changes = since.map(|since| format!(": the changes since version {since} remove {keys}"));
        lines.push(format!("table version {version}{}", changes.unwrap_or_default()));
    }
    lines.extend(
        report.notes.iter().filter(|note| Some(*note) != report.check_refusal()).map(|note| format!("note: {note}")),
    );
    lines.extend(super::causes::lines(&report.bad));
    let more = report.rows_bad - report.bad.len() as u64;
    if more > 0 {
        lines.push(format!("… and {more} more invalid rows; --bad-rows FILE lists them all"));
    }
    if !report.ignored_columns.is_empty() {
        lines.push(format!("ignored columns: {}", report.ignored_columns.join(", ")));
    }
}

/// The report of a dry run, or the error if the file cannot be read.
pub(super) fn dry_run_text(load: &FileOutcome) -> String {
    let LoadReport { rows_read, rows_bad, fates, .. } = &load.report;
    if let (false, Some(failure)) = (load.has_report(), &load.failure) {
        return escape::message(&failure.to_string());
    }
    let mut lines = Vec::new();
    add_file_lines(load, &mut lines);
    let parts = [(fates.expired, "expired"), (*rows_bad, "rejected")];
    let others = parts.iter().filter(|(rows, _)| *rows > 0).map(|(rows, what)| format!(", {rows} {what}"));
    let others: String = others.collect();
    lines
        .push(format!("{rows_read} rows read: {} can be written{others}; dry run, nothing was written", fates.written));
    lines.extend(load.warning().map(|why| format!("warning: {why}")));
    escape::join_lines(lines)
}

/// The summary line, which counts every row in exactly one category.
fn summary_line(FileOutcome { report, failure, .. }: &FileOutcome) -> String {
    let rest = match failure {
        Some(LoadFailure::Write { .. }) => "unconfirmed (some may be written)",
        _ => "not written",
    };
    let fates = &report.fates;
    let repeated = fates.unchanged.min(report.rows_before);
    let parts = [
        (repeated, "unchanged"),
        (fates.unchanged - repeated, "older"),
        (fates.deleted, "superseded by a delete"),
        (fates.expired, "expired"),
        (report.rows_bad, "rejected"),
        (report.rows_read.saturating_sub(report.rows_acknowledged + report.rows_bad), rest),
    ];
    let others = parts.iter().filter(|(rows, _)| *rows > 0).map(|(rows, what)| format!(", {rows} {what}"));
    format!("{} rows read: {} written{}", report.rows_read, fates.written, others.collect::<String>())
}

/// Explanations of the counts, with advice.
fn remarks(FileOutcome { report, table, .. }: &FileOutcome) -> Vec<String> {
    let (fates, mut lines) = (&report.fates, Vec::new());
    if report.was_loaded_before() {
        let when = report.began_us.map_or(String::new(), |began_us| format!(", on {}", time_text(began_us)));
        lines.push(match table {
            Some(_) => format!("this version was loaded before{when}, and was not written again"),
            None => format!(
                "this file was loaded before{when}, and was not written again. Use a new --name NAME to load it \
                 again (aggregates without event IDs also need --accept count-twice)"
            ),
        });
    } else if report.rows_before > 0 {
        let when =
            report.began_us.map_or(String::new(), |began_us| format!(", which began on {}", time_text(began_us)));
        lines.push(format!("{} rows were written by an earlier run of this load{when}", report.rows_before));
    } else if fates.unchanged > 0 && !report.has_erased() {
        lines.push(
            "older: these keys already have rows with newer event times, or with equal times and a sequence, as rows \
             from Kafka have. With an `event_id`, this includes duplicates"
                .to_owned(),
        );
    }
    // Erased keys stay blocked after their tombstones have expired, as the report's note says.
    if let Some(until_us) = fates.deleted_until_us.filter(|_| !report.has_erased()) {
        let until = time_text(until_us);
        lines.push(format!(
            "superseded by a delete: until {until}, only events newer than the delete can restore these rows"
        ));
    }
    if fates.expired > 0 {
        lines.push(
            "expired: these event times are older than the feature group's ttl, so reads do not return the values"
                .to_owned(),
        );
    }
    lines
}

/// The JSON report: one object for a single file, or the totals and a list for several.
pub(super) fn json(outcome: &[FileOutcome]) -> Value {
    json_of_all(outcome.iter().map(json_of).collect())
}

/// Combines the JSON reports of all files.
pub(super) fn json_of_all(each: Vec<Value>) -> Value {
    let [one] = &each[..] else {
        let sum = |name: &str| -> u64 { each.iter().filter_map(|load| load[name].as_u64()).sum() };
        let sums = COUNTS.iter().map(|name| ((*name).to_owned(), sum(name).into()));
        let mut all: serde_json::Map<String, Value> = sums.collect();
        all.insert("error".into(), each.iter().map(|load| &load["error"]).find(|e| !e.is_null()).cloned().into());
        all.insert("files".into(), each.into());
        return all.into();
    };
    one.clone()
}

/// The row counts that are summed across files.
const COUNTS: [&str; 10] = [
    "rows_read",
    "rows_acknowledged",
    "rows_before",
    "rows_bad",
    "rows_older",
    "rows_written",
    "rows_unchanged",
    "rows_deleted",
    "rows_expired",
    "rows_history_only",
];

/// The JSON report of one file.
pub(super) fn json_of(load: &FileOutcome) -> Value {
    let FileOutcome { file, report, seconds, failure, .. } = load;
    let bad = report.bad.iter().map(|bad| json!({"line": bad.line, "reason": bad.reason}));
    let acknowledged = report.acknowledged.iter().map(|(partition, done)| (partition.to_string(), json!(done)));
    json!({
        "file": file.display().to_string(),
        "rows_read": report.rows_read,
        "rows_acknowledged": report.rows_acknowledged,
        "rows_bad": report.rows_bad,
        "rows_older": report.rows_older,
        "rows_before": report.rows_before,
        "rows_written": report.fates.written,
        "rows_unchanged": report.fates.unchanged,
        "rows_deleted": report.fates.deleted,
        "deleted_until": report.fates.deleted_until_us.map(time_text),
        "rows_expired": report.fates.expired,
        "rows_history_only": load.rows_history_only(),
        "rows_removed": load.table.map_or(0, |read| read.rows_removed),
        "table_version": load.table.map(|read| read.version),
        "loaded_before": report.was_loaded_before(),
        "began": report.began_us.map(time_text),
        "warning": failure.is_none().then(|| load.warning()).flatten(),
        "seconds": seconds,
        "rows_per_s": load.rows_per_s(),
        "ignored_columns": report.ignored_columns,
        "notes": report.notes,
        "bad": bad.collect::<Vec<_>>(),
        "acknowledged": acknowledged.collect::<serde_json::Map<_, _>>(),
        "error": failure.as_ref().map(ToString::to_string),
    })
}

/// Formats a time to the second.
fn time_text(us: i64) -> String {
    Stamp::Timestamp(us.div_euclid(1_000_000).saturating_mul(1_000_000)).to_string()
}
