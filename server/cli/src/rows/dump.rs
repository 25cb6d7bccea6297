//! `stoa dump`: the rows of a feature group as a Parquet file.

pub(crate) mod file;

use std::io::IsTerminal;
use std::path::PathBuf;

use anyhow::{Context, bail};
use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::json;
use stoa_client::Scan;
use stoa_client::arrow::ArrowBatch;
use stoa_env::{Clock, QuicTransport, RealClock};
use stoa_protocol::scan::HashRange;
use stoa_protocol::{Wire, text};
use stoa_runtime::cli::Connect;
use tokio::signal::unix::{SignalKind, signal};

use self::file::{Destination, DumpFile};
use crate::common::terminal::{note, print_line};

const EXAMPLES: &str = "Example:
  stoa dump shop/product_activity@1 product_activity.parquet";

/// Write the keys, event times and features of a feature group to a Parquet file that `stoa load` can read. It includes
/// every write acknowledged before the command began. The file appears only when it is complete.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct DumpCommand {
    /// Feature group, as PROJECT/NAME@VERSION.
    group: String,
    /// Local output file, ending in .parquet.
    file: PathBuf,
    /// Replace the file if it exists.
    #[arg(long)]
    overwrite: bool,
    /// Read the mirror or fenced copy in the cluster of --seeds, which may lack writes. Needs the owner role.
    #[arg(long)]
    mirror: bool,
    /// Print the report as JSON, including the change stream position at the start of the dump.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

impl DumpCommand {
    pub(crate) async fn run(self) -> anyhow::Result<u8> {
        let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
        let bar = if std::io::stderr().is_terminal() { ProgressBar::new_spinner() } else { ProgressBar::hidden() };
        let style = ProgressStyle::with_template("{spinner} {human_pos} rows {per_sec} {elapsed}");
        bar.set_style(style.expect("the template is a constant that parses"));
        // Dropping the dump removes its temporary file.
        let report = tokio::select! {
            biased;
            _ = interrupt.recv() => None,
            _ = terminate.recv() => None,
            report = self.dump(&bar) => Some(report),
        };
        bar.finish_and_clear();
        let Some(report) = report else { bail!("interrupted; {} was not written", self.file.display()) };
        print_line(&report?).map(|()| 0)
    }

    async fn dump(&self, bar: &ProgressBar) -> anyhow::Result<String> {
        let (start, writing) = (RealClock.boot(), || format!("cannot write {}", self.file.display()));
        let destination = if self.overwrite { Destination::Replace } else { Destination::New };
        destination.check(&self.file).with_context(writing)?;
        let client = match self.mirror {
            true => self.connect.client().await?,
            false => crate::common::locate::primary_for(&self.connect, &self.group).await?,
        };
        let mut scan = if self.mirror { self.scan_mirror(&client).await? } else { client.scan(&self.group).await? };
        let mut file = DumpFile::create(&self.file, ArrowBatch::empty(scan.definition())).with_context(writing)?;
        let mut rows = 0;
        while let Some(page) = scan.next().await? {
            let batch = ArrowBatch::of_page(scan.definition(), &page)?;
            rows += batch.rows() as u64;
            file.write(batch).with_context(writing)?;
            bar.set_position(rows);
        }
        let bytes = file.finish(destination).with_context(writing)?;

        let (group, file) = (&self.group, self.file.display().to_string());
        let seconds = RealClock.boot().since(start).as_secs_f64();
        if !self.json {
            return Ok(format!("wrote {rows} rows of {group} to {file} ({bytes} bytes) in {seconds:.1} s"));
        }
        let position = text::binary(&scan.position().to_bytes());
        let report = json!({"group": group, "file": file, "rows": rows, "bytes": bytes, "seconds": seconds, "position": position});
        Ok(report.to_string())
    }

    /// The scan has only the features that were copied.
    async fn scan_mirror(&self, client: &stoa_client::Client<QuicTransport>) -> anyhow::Result<Scan<QuicTransport>> {
        let mut group = client.group(&self.group).await?.definition().clone();
        if let Some(why) = client.unserved(&self.group).await? {
            bail!(why.explain(&self.group));
        }
        let copies = client.project_copy(&group.project).await?.groups;
        let copy = copies.iter().find(|copy| copy.name.to_string() == group.full_name() && !copy.features.is_empty());
        let copy = copy.with_context(|| format!("this cluster has no complete mirror of {}", self.group))?;
        note(&format!("warning: {copy}"));
        (0..).zip(&mut group.features).for_each(|(at, feature)| feature.dropped |= !copy.features.contains(at));
        Ok(client.scan_for_backup(&group, &client.committed_position(&group).await?, HashRange::ALL))
    }
}
