//! `stoa load`: files into a feature group.

mod bad_rows;
mod bar;
mod buckets;
mod convert;
pub(crate) mod options;
mod output;
mod preview;
mod progress_file;
mod report;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;
use clap::{Args, ValueEnum};
use stoa_client::Client;
use stoa_env::{Clock, QuicTransport, RealClock};

use self::bad_rows::BadRowsFile;
use self::bar::Bar;
use self::buckets::Buckets;
use self::options::ReadingArgs;
use self::preview::Previewed;
use self::progress_file::ProgressFile;
use self::report::Ended;
use super::{Connect, say};
use crate::failure::FailedLoad;
use stoa_load::{self as load, LoadFailure, LoadReport, LoadRequest, OnBad, OpenLoad, UnknownColumns};

/// The exit status when bad rows were left out and the user wants to be told so.
const ROWS_LEFT_OUT: u8 = 3;
/// The exit status when the files had rows, and no read shows any of them.
const NOTHING_READABLE: u8 = 4;

const MORE: &str = "Examples:
  stoa load shop/household_activity@1 household_activity.parquet
  stoa load crm/orders@1 orders.csv --dry-run
  stoa load crm/orders@1 orders.csv --map \"Customer ID=customer_id\" --dates day-first
  stoa load crm/orders@1 s3://exports/orders/

Exit status: 0 if every row was written or already present, or was skipped by --on-bad skip; 1 if the load failed or \
did not start because of invalid rows; 3 if invalid rows were skipped by --on-bad report; 4 if none of the rows is \
readable afterwards.";

/// Load Parquet and CSV files, matching columns by name. Each batch is applied atomically and exactly once. Rerunning
/// the command resumes an interrupted load and has no effect after a completed one.
#[derive(Debug, Args)]
#[command(after_help = MORE)]
pub struct LoadCommand {
    /// Feature group, as PROJECT/NAME@VERSION.
    group: String,
    /// Files (.parquet or .csv) or directories of them, as local paths or s3://BUCKET/PATH. Each is loaded separately,
    /// in the order given.
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Name of the load. The same name, file and options resume a load; a different name loads the file again.
    #[arg(long)]
    name: Option<String>,
    /// Show the column mapping, the first rows as they would be stored, and any invalid rows, without writing. The exit
    /// status is the same as for a real load.
    #[arg(long)]
    dry_run: bool,
    /// Write the first file's rows to standard output, for a backfill.
    #[arg(long, hide = true, conflicts_with = "dry_run")]
    convert: bool,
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
    /// Event time for rows without one, in microseconds since 1970. Default: the start time of the load, which is kept
    /// when it resumes.
    #[arg(long)]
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
    reading: ReadingArgs,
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
    /// Runs the command; the number is the exit status.
    pub async fn run(self) -> anyhow::Result<u8> {
        let buckets = Buckets::open(&self.files)?;
        let client = crate::locate::client_for(&self.connect, &self.group).await?;
        let bad_rows = self
            .bad_rows
            .as_deref()
            .map(|path| BadRowsFile::create(path, self.bad_rows_max, &self.files))
            .transpose()?;
        let progress = self.progress_file.as_deref().map(|path| ProgressFile::create(path, &self.files)).transpose()?;
        let bar = Arc::new(Bar::new(bad_rows, progress));
        let status = match self.dry_run {
            _ if self.convert => self.convert(&client, &buckets, &bar).await,
            true => self.preview_all(&client, &buckets, &bar).await,
            false => self.load_and_report(&client, &buckets, &bar).await,
        };
        bar.finish()?;
        status
    }

    async fn convert(&self, client: &Client<QuicTransport>, buckets: &Buckets, bar: &Bar) -> anyhow::Result<u8> {
        let (group, file) = (client.group(&self.group).await?, &self.files[0]);
        bar.begin(file);
        convert::run(buckets.of(file), group.definition(), &self.request(file), bar)
    }

    async fn load_and_report(
        &self,
        client: &Client<QuicTransport>,
        buckets: &Buckets,
        bar: &Arc<Bar>,
    ) -> anyhow::Result<u8> {
        let ended = self.load_all(client, buckets, bar).await;
        bar.clear();
        match self.json {
            _ if !ended.iter().any(Ended::has_report) => {}
            true => say(&report::json(&ended).to_string())?,
            false => say(&report::text(&ended, self.verbose))?,
        }
        let status = self.status(&ended.iter().map(|load| &load.report).collect::<Vec<_>>());
        match ended.into_iter().find_map(|load| load.failure) {
            Some(failure) => Err(FailedLoad { failure, code: bar.error_code() }.into()),
            None => Ok(status),
        }
    }

    /// Loads file after file, up to the first that fails. All are checked before the first row of any is written.
    async fn load_all(&self, client: &Client<QuicTransport>, buckets: &Buckets, bar: &Arc<Bar>) -> Vec<Ended> {
        let mut opened = Vec::with_capacity(self.files.len());
        for file in &self.files {
            let start = RealClock.boot();
            let load = self.open(client, buckets, file, bar).await;
            let seconds = RealClock.boot().since(start).as_secs_f64();
            match load {
                Ok(load) => opened.push((file, load, seconds)),
                Err(failure) => return vec![Ended::failed(file, failure, seconds)],
            }
        }
        let mut ended = Vec::with_capacity(opened.len());
        for (file, load, checked_s) in opened {
            let start = RealClock.boot();
            bar.begin(file);
            let result = load.write(bar.clone()).await;
            let seconds = checked_s + RealClock.boot().since(start).as_secs_f64();
            match result {
                Ok(report) => ended.push(Ended { file: file.clone(), report, seconds, failure: None }),
                Err(failure) => {
                    ended.push(Ended::failed(file, failure, seconds));
                    break;
                }
            }
        }
        ended
    }

    /// The exit status when nothing has failed.
    fn status(&self, reports: &[&LoadReport]) -> u8 {
        if report::is_in_vain(reports) {
            return NOTHING_READABLE;
        }
        match reports.iter().any(|report| report.rows_bad > 0) && self.on_bad == OnBadArg::Report {
            true => ROWS_LEFT_OUT,
            false => 0,
        }
    }

    async fn open(
        &self,
        client: &Client<QuicTransport>,
        buckets: &Buckets,
        file: &Path,
        bar: &Arc<Bar>,
    ) -> Result<OpenLoad<QuicTransport>, LoadFailure> {
        let request = self.request(file);
        let mut load = OpenLoad::open_from(buckets.of(file), client, &request).await?;
        load.set_history_timeout((!self.no_wait_for_history).then(|| Duration::from_secs(self.history_timeout)));
        if request.on_bad == OnBad::Abort {
            bar.begin(file);
            load.check(bar.clone()).await?;
        }
        Ok(load)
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

    /// Reads all files, also behind one that cannot be loaded, and writes nothing.
    async fn preview_all(
        &self,
        client: &Client<QuicTransport>,
        buckets: &Buckets,
        bar: &Arc<Bar>,
    ) -> anyhow::Result<u8> {
        let group = client.group(&self.group).await?;
        let group = group.definition();
        let mut files = Vec::with_capacity(self.files.len());
        for file in &self.files {
            let start = RealClock.boot();
            let request = self.request(file);
            bar.begin(file);
            let found = load::preview_from(buckets.of(file), group, &request, bar.clone()).await;
            let seconds = RealClock.boot().since(start).as_secs_f64();
            files.push(Previewed::new(file, found, request.on_bad, seconds));
        }
        bar.clear();
        let failed = files.iter().filter(|file| file.ended.failure.is_some()).count();
        // A file alone whose columns do not fit has nothing to show beside the error.
        match self.json {
            _ if files.len() == 1 && !files[0].ended.has_report() => {}
            true => say(&preview::json(group, &files).to_string())?,
            false => say(&preview::text(group, &files))?,
        }
        let status = self.status(&files.iter().map(|file| &file.ended.report).collect::<Vec<_>>());
        match files.into_iter().find_map(|file| file.ended.failure) {
            Some(failure) if failed == 1 => Err(failure.into()),
            Some(_) => bail!("{failed} of {} files cannot be loaded; see the errors above", self.files.len()),
            None => Ok(status),
        }
    }
}

impl From<OnBadArg> for OnBad {
    fn from(arg: OnBadArg) -> Self {
        match arg {
            OnBadArg::Skip | OnBadArg::Report => Self::Skip,
            OnBadArg::Abort => Self::Abort,
        }
    }
}
