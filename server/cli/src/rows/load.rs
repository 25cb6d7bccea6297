//! `stoa load`: loads files into a feature group.

mod bad_rows;
mod bar;
pub(crate) mod buckets;
mod causes;
mod convert;
mod offline;
mod output;
mod preview;
mod progress_file;
mod report;
pub(crate) mod table;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;
use clap::{Args, ValueEnum};
use stoa_client::{Accepted, Client};
use stoa_env::{BootTime, Clock, QuicTransport, RealClock};
use stoa_load::{
    self as load, Conversion, JobOptions, JobOutcome, JobReport, LoadFailure, LoadReport, LoadRequest, OnBad, OpenLoad,
    PreviewInput, TableInput, Tolerance, UnknownColumns,
};
use stoa_runtime::cli::Connect;

use self::bad_rows::BadRowsFile;
use self::bar::LoadProgress;
use self::buckets::Buckets;
use self::preview::FilePreview;
use self::progress_file::ProgressFile;
use self::report::FileOutcome;
pub(crate) use self::report::describe_checks;
use self::table::{TableArgs, Tables};
use crate::common::accept::{self, AcceptArgs};
use crate::common::file_format::FileFormatArgs;
use crate::common::load_error::FailedLoad;
use crate::common::terminal::{print_line, print_text};

/// The exit status when `--on-bad report` has skipped invalid rows.
const ROWS_SKIPPED: u8 = 3;
/// The exit status when the files had rows, but none of them is readable afterward.
const NOTHING_READABLE: u8 = 4;

const MORE: &str = "Examples:
  stoa load shop/household_activity@1 household_activity.parquet
  stoa load crm/orders@1 orders.csv --dry-run
  stoa load crm/orders@1 orders.csv --map \"Customer ID=customer_id\" --dates day-first
  stoa load crm/orders@1 s3://exports/orders/
  stoa load crm/customers@1 s3://lake/customers --changes
  stoa load shop/prices@1 prices.parquet --replace

Exit status: 0 if every row was written or already present, or was skipped by --on-bad skip; 1 if the load failed or \
did not start because of invalid rows; 3 if invalid rows were skipped by --on-bad report; 4 if none of the rows is \
readable afterwards.";

/// Load Parquet and CSV files, matching columns by name. Each batch is applied atomically and exactly once. Rerunning
/// the command resumes an interrupted load and skips a completed one only if it would change nothing.
#[derive(Debug, Args)]
#[command(after_help = MORE)]
pub struct LoadCommand {
    /// Feature group, as PROJECT/NAME@VERSION.
    group: String,
    /// Files (.parquet or .csv), directories of them or Delta tables, as local paths or s3://BUCKET/PATH. They are loaded
    /// in the order given.
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Name of the load. A load with the same name, file and options applies only once, unless it was rolled back.
    #[arg(long)]
    name: Option<String>,
    /// Replace all rows with those of the files, in one switch. `stoa rollback` undoes it.
    #[arg(long, conflicts_with = "convert", group = "removes_rows")]
    replace: bool,
    /// With --replace or --changes, losing more than this fraction of the rows is the consequence delete-rows. From 0
    /// to 1. Default: 0.5.
    #[arg(long, value_name = "FRACTION", requires = "removes_rows", value_parser = fraction)]
    max_shrink: Option<f64>,
    #[command(flatten)]
    accept: AcceptArgs,
    /// Load events even if they overlap those that aggregates have counted, like `--accept count-twice`.
    #[arg(long)]
    force: bool,
    /// Write a completed load again even if that changes nothing, as Python does.
    #[arg(long, hide = true)]
    rewrite: bool,
    /// What `stoa loads` shows in place of the paths.
    #[arg(long, hide = true)]
    input: Option<String>,
    /// Show the column mapping, the first rows as they would be stored, and any invalid rows, without writing. The exit
    /// status is the same as for a real load.
    #[arg(long)]
    dry_run: bool,
    /// Write the first file's rows to standard output, for a backfill.
    #[arg(long, hide = true, conflicts_with = "dry_run")]
    convert: bool,
    /// The converted rows are for a replacement.
    #[arg(long, hide = true, requires = "convert")]
    for_replacement: bool,
    /// How to handle invalid rows.
    #[arg(long, value_enum, default_value = "abort")]
    on_bad: OnBadArg,
    /// Write every invalid row's file, line and reason to FILE as JSON Lines. The report shows only the first 20.
    #[arg(long, value_name = "FILE")]
    bad_rows: Option<PathBuf>,
    /// Write at most this many rows to the --bad-rows file.
    #[arg(long, value_name = "ROWS", requires = "bad_rows")]
    bad_rows_max: Option<usize>,
    /// Write progress to FILE as JSON Lines with the fields `file`, `phase` (checking, loading or waiting for history),
    /// `rows` and `total` (null if unknown).
    #[arg(long, value_name = "FILE")]
    progress_file: Option<PathBuf>,
    /// Ignore columns that are not in the feature group even if the file lacks some features. By default, such a file
    /// is rejected, because a column may be misspelled.
    #[arg(long)]
    ignore_unknown: bool,
    /// Number of rows per batch.
    #[arg(long, default_value_t = 1_000)]
    rows_per_batch: usize,
    /// Event time for a feature group with `event_time: none`, such as 2027-03-01T02:00:00Z. It does not fill in empty
    /// times. Default: the start time of the load, which is kept when it resumes.
    #[arg(long, value_name = "TIME", value_parser = crate::common::time::parse_event_time)]
    at: Option<i64>,
    /// Do not wait for history to be archived. If the archiver falls too far behind, the history gets a gap.
    #[arg(long)]
    no_wait_for_history: bool,
    /// How long to wait for an archiver that makes no progress.
    #[arg(long, value_name = "SECONDS", default_value_t = load::HISTORY_TIMEOUT.as_secs())]
    history_timeout: u64,
    /// Show the batches that each partition acknowledged.
    #[arg(long, short)]
    verbose: bool,
    /// Print the report as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
    #[command(flatten)]
    reading: FileFormatArgs,
    #[command(flatten)]
    table: TableArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum OnBadArg {
    /// Write the valid rows and list the invalid ones.
    Skip,
    /// Like skip, but exit with status 3 if any row is invalid.
    Report,
    /// Write nothing.
    Abort,
}

impl LoadCommand {
    pub async fn run(self) -> anyhow::Result<u8> {
        let buckets = Buckets::open(&self.files)?;
        let client = crate::common::locate::client_for(&self.connect, &self.group).await?;
        if self.run_offline_step(&client).await? {
            return Ok(0);
        }
        // The load reports a failed lookup itself.
        if !self.convert && client.is_offline(&self.group).await.unwrap_or(false) {
            return self.load_offline();
        }
        let bad_rows = self
            .bad_rows
            .as_deref()
            .map(|path| BadRowsFile::create(path, self.bad_rows_max, &self.files))
            .transpose()?;
        let progress = self.progress_file.as_deref().map(|path| ProgressFile::create(path, &self.files)).transpose()?;
        let bar = Arc::new(LoadProgress::new(bad_rows, progress));
        let status = match self.dry_run {
            _ if self.convert => self.convert(&client, &buckets, &bar).await,
            true => self.preview_all(&client, &buckets, &bar).await,
            false => {
                let load = async |accepted| {
                    self.exclusively(&client, Box::pin(self.load_and_report(&client, &buckets, &bar, accepted))).await
                };
                accept::asking(self.accept.accepted(), load).await
            }
        };
        bar.finish()?;
        status
    }

    async fn convert(
        &self,
        client: &Client<QuicTransport>,
        buckets: &Buckets,
        bar: &LoadProgress,
    ) -> anyhow::Result<u8> {
        let (group, file) = (client.group(&self.group).await?, &self.files[0]);
        bar.begin(file);
        let (tables, request) = (self.tables(client, buckets).await?, self.request(file));
        let mut conversion = match &tables.inputs[0] {
            Some(table) => Conversion::of_table(table, group.definition(), &request)?,
            None => Conversion::of_file(buckets.of(file), group.definition(), &request)?,
        };
        if let Some((table, read)) = tables.inputs[0].as_ref().zip(conversion.table()) {
            self.tolerance().check_changes(group.definition(), table, read)?;
        }
        conversion.set_checker(load::load_checker(&group, self.for_replacement));
        convert::run(&conversion, file, &tables, bar)?;
        if let Some(table) = tables.inputs[0].as_ref().filter(|_| self.table.mark_pending) {
            table.begin(&group).await?;
        }
        Ok(0)
    }

    async fn load_and_report(
        &self,
        client: &Client<QuicTransport>,
        buckets: &Buckets,
        bar: &Arc<LoadProgress>,
        accepted: Accepted,
    ) -> anyhow::Result<u8> {
        let started = RealClock.boot();
        let tables = self.tables_or_refusal(client, buckets).await?;
        let (mut outcome, mut job) = self.load_all(client, buckets, &tables, bar, started, accepted).await;
        if let Some(version) = tables.interrupted.filter(|_| outcome[0].failure.is_none()) {
            let later = self.tables_or_refusal(client, buckets).await?;
            if later.inputs.iter().flatten().any(|input| input.table.version != version) {
                let LoadReport { rows_read, rows_bad, .. } = outcome[0].report;
                (outcome, job) = self.load_all(client, buckets, &later, bar, started, accepted).await;
                let counts = format!("{rows_read} rows, {rows_bad} of them rejected");
                outcome[0]
                    .report
                    .notes
                    .push(format!("first completed the interrupted load of version {version}: {counts}"));
            }
        }
        bar.clear();
        let checks = bar.checks().all;
        match self.json {
            _ if !outcome.iter().any(FileOutcome::has_report) => {}
            true => print_line(
                &report::with_replaced(report::with_checks(report::json(&outcome), &checks), job.replaced).to_string(),
            )?,
            false => print_text(
                &(report::text(&outcome, self.verbose)
                    + &describe_checks(&checks)
                    + &report::replaced(job.replaced, "replaced")),
            )?,
        }
        let status = self.status(&outcome.iter().map(|load| &load.report).collect::<Vec<_>>());
        match outcome.into_iter().find_map(|load| load.failure) {
            Some(failure) => Err(FailedLoad { failure, code: bar.error_code() }.into()),
            None => Ok(status),
        }
    }

    async fn tables_or_refusal(&self, client: &Client<QuicTransport>, buckets: &Buckets) -> anyhow::Result<Tables> {
        let tables = self.tables(client, buckets).await;
        if tables.is_err() {
            self.record_refusal(client).await;
        }
        tables
    }

    /// Loads the files in order, and stops at the first failure. All files are validated before any row is written.
    async fn load_all(
        &self,
        client: &Client<QuicTransport>,
        buckets: &Buckets,
        tables: &Tables,
        bar: &Arc<LoadProgress>,
        command_start: BootTime,
        accepted: Accepted,
    ) -> (Vec<FileOutcome>, JobReport) {
        let (start, mut inputs) = (RealClock.boot(), Vec::with_capacity(self.files.len()));
        let elapsed_s = || RealClock.boot().since(start).as_secs_f64();
        for (file, table) in self.files.iter().zip(&tables.inputs) {
            match self.open(client, buckets, file, table.as_ref()).await {
                Ok(input) => inputs.push(input),
                Err(failure) => {
                    self.record_refusal(client).await;
                    return (vec![FileOutcome::failed(file, failure, elapsed_s())], JobReport::default());
                }
            }
        }
        let reads = Vec::from_iter(inputs.iter().map(|input| input.source().table()));
        let mut options = self.job_options();
        options.tolerance.accepted = accepted;
        options.prepared_for = RealClock.boot().since(command_start);
        let JobOutcome { written, result, .. } = load::run_job(inputs, &options, bar.clone()).await;
        let other_s = elapsed_s() - written.iter().map(|(_, time)| time.as_secs_f64()).sum::<f64>();
        let has_history = result.as_ref().is_ok_and(|job| job.has_history);
        let mut outcome =
            Vec::from_iter(self.files.iter().zip(reads).zip(written).map(|((file, table), (report, time))| {
                let seconds = time.as_secs_f64() + other_s / self.files.len() as f64;
                FileOutcome { file: file.clone(), report, seconds, has_history, table, failure: None }
            }));
        let job = result.unwrap_or_else(|(at, failure)| {
            // The rows of a failed replacement are not served.
            outcome.retain(|_| !self.replace);
            outcome.push(FileOutcome::failed(&self.files[at.unwrap_or(0)], failure, other_s));
            JobReport::default()
        });
        (outcome, job)
    }

    /// The exit status when nothing has failed.
    fn status(&self, reports: &[&LoadReport]) -> u8 {
        if report::is_nothing_readable(reports) {
            return NOTHING_READABLE;
        }
        match reports.iter().any(|report| report.rows_bad > 0) && self.on_bad == OnBadArg::Report {
            true => ROWS_SKIPPED,
            false => 0,
        }
    }

    async fn open(
        &self,
        client: &Client<QuicTransport>,
        buckets: &Buckets,
        file: &Path,
        table: Option<&TableInput>,
    ) -> Result<OpenLoad<QuicTransport>, LoadFailure> {
        let request = self.request(file);
        let mut load = match table {
            Some(table) => OpenLoad::of_table(client, table, &request).await?,
            None => OpenLoad::open_from(buckets.of(file), client, &request).await?,
        };
        load.set_history_timeout((!self.no_wait_for_history).then(|| Duration::from_secs(self.history_timeout)));
        Ok(load)
    }

    /// `None` if the load cannot be opened. The rest of a dry run needs no leaders, and no permission to write.
    async fn try_open_all(
        &self,
        client: &Client<QuicTransport>,
        buckets: &Buckets,
        tables: &Tables,
    ) -> Option<Vec<OpenLoad<QuicTransport>>> {
        let mut inputs = Vec::with_capacity(self.files.len());
        for (file, table) in self.files.iter().zip(&tables.inputs) {
            inputs.push(self.open(client, buckets, file, table.as_ref()).await.ok()?);
        }
        Some(inputs)
    }

    fn tolerance(&self) -> Tolerance {
        Tolerance { max_shrink: self.max_shrink.unwrap_or(load::MAX_SHRINK), accepted: self.accept.accepted() }
    }

    fn job_options(&self) -> JobOptions {
        let mut options = JobOptions::default();
        options.replace = self.replace;
        options.tolerance = self.tolerance();
        (options.rewrite, options.force, options.input) = (self.rewrite, self.force, self.input.clone());
        options
    }

    fn request(&self, file: &Path) -> LoadRequest {
        LoadRequest {
            group: self.group.clone(),
            name: self.name.clone(),
            file: file.to_owned(),
            on_bad: self.on_bad.into(),
            unknown_columns: if self.ignore_unknown { UnknownColumns::Ignore } else { UnknownColumns::Refuse },
            map: self.reading.map.clone(),
            text: self.reading.text(),
            rows_per_batch: self.rows_per_batch,
            at_us: self.at,
        }
    }

    /// The dry run. It reads all files, even after one that cannot be loaded, and writes nothing.
    async fn preview_all(
        &self,
        client: &Client<QuicTransport>,
        buckets: &Buckets,
        bar: &Arc<LoadProgress>,
    ) -> anyhow::Result<u8> {
        let group = client.group(&self.group).await?;
        let (checker, group) = (load::load_checker(&group, self.replace), group.definition());
        let mut files = Vec::with_capacity(self.files.len());
        let tables = self.tables(client, buckets).await?;
        for (file, table) in self.files.iter().zip(&tables.inputs) {
            let start = RealClock.boot();
            let request = self.request(file);
            bar.begin(file);
            let input = match table {
                Some(table) => PreviewInput::Table(table.clone().into()),
                None => PreviewInput::File(buckets.of(file).cloned()),
            };
            let found = load::preview_checked(input, group, checker.clone(), &request, bar.clone()).await;
            let seconds = RealClock.boot().since(start).as_secs_f64();
            let read = found.as_ref().ok().and_then(|(_, read)| *read);
            let mut file_preview = FilePreview::new(file, found.map(|(preview, _)| preview), request.on_bad, seconds);
            file_preview.outcome.table = read;
            files.push(file_preview);
        }
        bar.clear();
        let checks = bar.checks();
        let first = files.iter().position(|file| file.outcome.failure.is_some()).unwrap_or(0);
        if let Some(refusal) = LoadFailure::of_checks(&checks, self.replace, &files[first].outcome.report)
            .filter(|_| files[first].outcome.has_report())
        {
            files[first].outcome.failure = Some(refusal);
        }
        let failed = files.iter().filter(|file| file.outcome.failure.is_some()).count();
        if self.table.changes && failed == 0 {
            self.open(client, buckets, &self.files[0], tables.inputs[0].as_ref())
                .await?
                .check_changes(self.tolerance())
                .await?;
        }
        let mut replaced = None;
        if self.replace && failed == 0 {
            let mut inputs = Vec::with_capacity(self.files.len());
            for (file, table) in self.files.iter().zip(&tables.inputs) {
                inputs.push(self.open(client, buckets, file, table.as_ref()).await?);
            }
            replaced = Some(load::preview_replacement(inputs, self.tolerance()).await?);
        }
        let mut memory = None;
        if failed == 0
            && let Some(inputs) = self.try_open_all(client, buckets, &tables).await
        {
            load::preview_overlap(&inputs, &self.job_options()).await?;
            memory = load::MemoryEstimate::of_inputs(inputs, self.replace).await;
        }
        let missing = if self.replace { "cleared" } else { "left unchanged" };
        // A single file whose columns do not match has nothing to show but the error.
        match self.json {
            _ if files.len() == 1 && !files[0].outcome.has_report() => {}
            true => {
                let mut json =
                    report::with_replaced(report::with_checks(preview::json(group, &files), &checks.all), replaced);
                json["memory"] = serde_json::json!(memory);
                print_line(&json.to_string())?;
            }
            false => {
                let mut text = preview::text(group, &files, missing)
                    + &describe_checks(&checks.all)
                    + &report::replaced(replaced, "would replace");
                text.extend(memory.map(|memory| format!("\n{memory}")));
                print_text(&text)?;
            }
        }
        let status = self.status(&files.iter().map(|file| &file.outcome.report).collect::<Vec<_>>());
        match files.into_iter().find_map(|file| file.outcome.failure) {
            Some(failure) if failed == 1 => Err(failure.into()),
            Some(_) => bail!("{failed} of {} files cannot be loaded; see the errors above", self.files.len()),
            None => Ok(status),
        }
    }
}

fn fraction(text: &str) -> Result<f64, &'static str> {
    text.parse().ok().filter(|value| (0.0..=1.0).contains(value)).ok_or("expected a fraction from 0 to 1, such as 0.8")
}

impl From<OnBadArg> for OnBad {
    fn from(arg: OnBadArg) -> Self {
        match arg {
            OnBadArg::Skip | OnBadArg::Report => Self::Skip,
            OnBadArg::Abort => Self::Abort,
        }
    }
}
