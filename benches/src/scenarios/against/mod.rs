//! `stoa-bench against CLUSTER --view VIEW`: load-tests a user's view on a running cluster.
//!
//! It prints latency while it runs and can write an HTML report. The expected values are unknown, so it only counts
//! complete responses and the rows that were found.

mod keys;
mod live;
mod service;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Args;
use serde_json::json;
use stoa_client::ReadOptions;
use stoa_env::JoinSet;
use stoa_runtime::cli::Connect;

use crate::host::machine::{self, Cores};
use crate::host::process::print_line;
use crate::loadgen::measure::micros;
use crate::loadgen::{Pace, Schedule, Summary, open_loop_observed};
use crate::report::model::{Curve, CurvePoint, Event, Report, Run, Slot, Timeline};
use crate::report::{charts, html, tables::runs_table};
use keys::Keys;
use live::Live;
use service::ViewReads;

/// The maximum number of rates in one run.
const RATES_MAX: usize = 20;

/// Load-test a view on a running cluster.
#[derive(Debug, Args)]
pub struct AgainstCommand {
    /// Comma-separated seed nodes (IP:PORT). One reachable node is enough.
    #[arg(value_name = "CLUSTER", required = true, value_delimiter = ',')]
    seeds: Vec<SocketAddr>,
    /// The view, PROJECT/NAME@VERSION.
    #[arg(long)]
    view: String,
    /// A key column and its values: NAME=FROM..TO for integers (TO is exclusive), or NAME=VALUE,VALUE,… for any type.
    /// Repeat for each column.
    #[arg(long = "key", value_name = "NAME=VALUES", conflicts_with = "keys")]
    key: Vec<String>,
    /// Read keys from a CSV file instead, one per row. The header names the key columns.
    #[arg(long, value_name = "FILE")]
    keys: Option<PathBuf>,
    /// Key columns that have the same value in all rows of a request, such as the user ID.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    one: Vec<String>,
    /// Rows per request.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    rows: u16,
    /// Requests per second (open loop). Comma-separated rates run in sequence.
    #[arg(long, default_value = "100", value_delimiter = ',', value_parser = clap::value_parser!(u32).range(1..=100_000))]
    rate: Vec<u32>,
    /// Seconds to measure each rate. Warm-up adds 20%.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..=14_400))]
    seconds: u64,
    /// Request deadline in milliseconds. Responses that are still incomplete count as failures.
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u64).range(1..=60_000))]
    deadline_ms: u64,
    /// Write a self-contained HTML report to this file.
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// Write the results to this JSON file.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// The client's zone. Reads prefer replicas in this zone.
    #[arg(long, env = "STOA_ZONE", default_value = "")]
    zone: String,
    /// The directory with ca.pem, client-PRINCIPAL.pem and client-PRINCIPAL.key.
    #[arg(long, env = "STOA_CERTS", default_value = "certs")]
    certs: PathBuf,
    /// The principal whose certificate is used.
    #[arg(long, env = "STOA_PRINCIPAL", default_value = "admin")]
    principal: String,
    /// The project to send requests as.
    #[arg(long, env = "STOA_PROJECT", default_value = "")]
    project: String,
}

impl AgainstCommand {
    /// Exit status 1 if some rate got no complete response.
    pub fn run(&self) -> anyhow::Result<ExitCode> {
        anyhow::ensure!(self.rate.len() <= RATES_MAX, "--rate has {} rates; give up to {RATES_MAX}", self.rate.len());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let report = runtime.block_on(self.measure())?;
        if let Some(file) = &self.json {
            report.save(file)?;
        }
        if let Some(file) = &self.html {
            std::fs::write(file, html(&report, &charts(&report)?))
                .map_err(|error| anyhow::anyhow!("{}: {error}", file.display()))?;
        }
        print_line(&runs_table(&report).terminal());
        let nothing = report.runs.iter().any(|run| run.answered == 0);
        Ok(if nothing { ExitCode::FAILURE } else { ExitCode::SUCCESS })
    }

    #[allow(clippy::disallowed_methods)] // benchmarks use the real clock
    async fn measure(&self) -> anyhow::Result<Report> {
        let connect = Connect {
            seeds: self.seeds.iter().copied().map(Into::into).collect(),
            zone: self.zone.clone(),
            certs: Some(self.certs.clone()),
            principal: self.principal.clone(),
            project: self.project.clone(),
            api_key: None,
            token: None,
        };
        let client = connect.client().await?;
        let view = client.view(&self.view).await?;
        let keys = match &self.keys {
            Some(file) => Keys::from_csv(&view.plan().keys, file, &self.one)?,
            None => Keys::from_arguments(&view.plan().keys, &self.key, &self.one)?,
        };
        let options = ReadOptions { deadline: Duration::from_millis(self.deadline_ms), ..ReadOptions::default() };
        let reads = Arc::new(ViewReads::new(view, keys, usize::from(self.rows), options));
        let start = Instant::now();
        let mut report = Report {
            run: "against".to_owned(),
            machine: machine::describe(&Cores::of_this_process()?),
            options: json!({
                "view": self.view, "rows": self.rows, "rates": self.rate, "seconds": self.seconds,
                "deadline_ms": self.deadline_ms, "zone": self.zone, "optimised": !cfg!(debug_assertions),
            }),
            day: machine::today(),
            ..Report::default()
        };
        let (mut points, mut slots, mut events) = (Vec::new(), Vec::new(), Vec::new());
        let mut live = Live::start(self.rate.len());
        // Ctrl-C stops the load but still produces the report.
        let (stop, stopped) = tokio::sync::watch::channel(false);
        let mut interrupts = JoinSet::new();
        interrupts.spawn(async move {
            if tokio::signal::ctrl_c().await.is_ok() {
                let _already_over = stop.send(true);
            }
        });
        for rate in &self.rate {
            if *stopped.borrow() {
                break;
            }
            let measured = Duration::from_secs(self.seconds);
            let schedule = Schedule { rate: *rate, warm_up: measured / 5, measured };
            live.begin(*rate);
            let summary =
                open_loop_observed(reads.clone(), schedule, Pace::Exact, stopped.clone(), |due, latency, answered| {
                    live.take(due, latency, answered);
                });
            let summary = summary.await;
            live.end();
            let at_s = slots.last().map_or(0.0, |slot: &Slot| slot.at_s + live::SLOT.as_secs_f64());
            events.push(Event { at_s, what: format!("{rate} requests/s") });
            slots.extend(live.slots().into_iter().map(|slot| Slot { at_s: slot.at_s + at_s, ..slot }));
            points.push(point(*rate, &summary));
            report.runs.push(self.run_of(*rate, &summary, &reads));
        }
        report.curves.push(Curve { name: self.view.clone(), points });
        report.timelines.push(Timeline { name: self.view.clone(), events, slots });
        report.took_s = start.elapsed().as_secs_f64();
        Ok(report)
    }

    fn run_of(&self, rate: u32, summary: &Summary, reads: &ViewReads<stoa_env::QuicTransport>) -> Run {
        let mut run = Run {
            rate: summary.rate,
            rows_per_s: summary.rate * f64::from(self.rows),
            p50_us: Some(micros(summary.p50)),
            p99_us: Some(micros(summary.p99)),
            p999_us: Some(micros(summary.p999)),
            answered: summary.answered,
            checked: summary.checked,
            failed: summary.failed + summary.dropped,
            void: (summary.answered == 0)
                .then(|| summary.first_failure.clone().unwrap_or("nothing was answered".into())),
            ..Run::named(&format!("{} at {rate} requests/s", self.view))
        };
        let counts = reads.take_counts();
        run.more.insert("rows_found_percent".to_owned(), counts.found_percent());
        run.more.insert("hedges".to_owned(), counts.hedges as f64);
        run.more.insert("age_max_ms".to_owned(), counts.age_max.as_secs_f64() * 1e3);
        run
    }
}

fn point(rate: u32, summary: &Summary) -> CurvePoint {
    CurvePoint {
        rate: rate.into(),
        answered: summary.rate,
        p50_us: micros(summary.p50),
        p99_us: micros(summary.p99),
        p999_us: micros(summary.p999),
    }
}
