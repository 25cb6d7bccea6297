//! `stoa-bench logging`: the CPU time that logging adds to a read of 100 rows of 48 features.

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{bail, ensure};
use clap::{Args, value_parser};
use stoa_client::{After, LogEntry, LogOptions, Logger, View};
use stoa_protocol::change::ChangeRequest;
use stoa_protocol::extension::{Extended, ExtensionMap, Extensions};
use stoa_protocol::history::HISTORY_CONSUMER;
use stoa_protocol::logging::Logging;

use super::encoders::{CALLERS, LIMIT, NAME, ROWS, definitions, feature_names, key_of, load, read};
use crate::harness::fixture::{BenchClient, BenchTransport, Fixture, FixtureOptions};
use crate::host::machine::{self, Cores};
use crate::host::process::interruptible;
use crate::loadgen::measure::{Measurement, Repetitions, closed};
use crate::loadgen::{Outcome, Service, median_and_spread};
use crate::report::targets::{Target, print_targets};
use crate::workload::PROJECT;

/// The rows that each side logs.
const SHOWN: [usize; 3] = [0, 10, ROWS as usize];
/// A caller waits for a flush after this many logged rows. Otherwise the callers outrun the logger, which drops rows.
const FLUSH_ROWS: usize = 3_000;
const ACKNOWLEDGE_EVERY: Duration = Duration::from_millis(100);

/// Measures reads that log none, 10 and all of their rows.
#[derive(Debug, Args)]
pub struct LoggingBench {
    /// Seconds to measure each repetition.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u64).range(1..=60))]
    seconds: u64,
    /// Number of interleaved repetitions.
    #[arg(long, default_value_t = 7, value_parser = value_parser!(u64).range(1..=20))]
    repetitions: u64,
}

impl LoggingBench {
    /// Prints the results. Exit status 1 if a target is missed.
    pub fn run(&self) -> anyhow::Result<ExitCode> {
        let cores = Cores::of_this_process()?;
        println!("machine  {}\noptions  {self:?}", machine::describe(&cores));
        let measure = Fixture::with(FixtureOptions::default(), &cores, async |fixture| self.measure(fixture).await);
        let all =
            tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(interruptible(measure))?;
        for (shown, side) in SHOWN.into_iter().zip(&all) {
            if let Some(why) = side.void().or_else(|| side.failures().map(|(_, first)| first)) {
                bail!("{shown} logged rows: {why}");
            }
            let (client, server) = (side.median(Measurement::client_us), side.median(Measurement::server_us));
            println!("{shown:>3} logged rows  {client:.1} us of client and {server:.1} us of all nodes' CPU per read");
        }
        let paired = |side: usize, of: &dyn Fn(&Measurement, &Measurement) -> f64| {
            median_and_spread(&Vec::from_iter(
                all[0].0.iter().zip(&all[side].0).map(|(plain, logged)| of(plain, logged)),
            ))
            .0
        };
        let rate =
            |us: fn(&Measurement) -> f64| paired(2, &|plain, logged| 1e6 * ROWS as f64 / (us(logged) - us(plain)));
        let (client, nodes) = (rate(Measurement::client_us), rate(Measurement::server_us));
        println!(
            "logged rows per second and core: {client:.0} in the caller, {nodes:.0} in the nodes (three replicas)"
        );
        let ratio = |side| paired(side, &|plain, logged| logged.client_us() / plain.client_us());
        let is_met = print_targets(&[
            ("caller's CPU, 10 rows logged / plain", ratio(1), Target::AtMost(1.1)),
            ("caller's CPU, all rows logged / plain", ratio(2), Target::AtMost(1.1)),
        ]);
        Ok(if is_met { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }

    async fn measure(&self, fixture: &Fixture) -> anyhow::Result<[Repetitions; 3]> {
        let client = fixture.client("a").await?;
        load(&client).await?;
        let view = turn_on_logging(&client).await?;
        let logger = Arc::new(view.logger(LogOptions::default()).await?);
        let sides = SHOWN.map(|shown| Arc::new(Reads { view: view.clone(), logger: logger.clone(), shown }));
        let nodes = ["a", "b", "c"].map(|zone| fixture.cluster.process_id(fixture.node_in(zone)?));
        let nodes = nodes.into_iter().collect::<anyhow::Result<Vec<_>>>()?;
        let repeat = async {
            let mut all = <[Repetitions; 3]>::default();
            for _ in 0..self.repetitions {
                for (side, results) in sides.iter().zip(&mut all) {
                    results.0.push(closed(side.clone(), CALLERS, Duration::from_secs(self.seconds), &nodes).await?);
                    let counts = logger.flush().await;
                    ensure!(counts.dropped == 0, "rows were dropped: {counts:?}");
                }
            }
            Ok(all)
        };
        tokio::select! {
            all = repeat => all,
            failure = acknowledge(&client) => failure,
        }
    }
}

async fn turn_on_logging(client: &BenchClient) -> anyhow::Result<View<BenchTransport>> {
    let plain = definitions(&feature_names())?.into_iter().find(|definition| definition.view().is_some());
    let mut options = Extensions::default();
    options.set(&Logging::default());
    let extensions = ExtensionMap::from_iter(plain.iter().filter_map(|view| Some((view.subject()?, options.clone()))));
    let request = ChangeRequest { definitions: Vec::from_iter(plain), gone: Vec::new(), seen: Vec::new() };
    client.change_extended(&Extended::new(request, extensions), LIMIT).await?;
    Ok(client.view(&format!("{PROJECT}/{NAME}@1")).await?)
}

/// Releases the logged rows as an archiver would, without reading them.
async fn acknowledge<V>(client: &BenchClient) -> anyhow::Result<V> {
    loop {
        let changes = client.changes(&format!("{PROJECT}/{NAME}_log@1"), After::Now).await?;
        client.acknowledge_changes(HISTORY_CONSUMER, changes.position(), LIMIT).await?;
        tokio::time::sleep(ACKNOWLEDGE_EVERY).await;
    }
}

struct Reads {
    view: View<BenchTransport>,
    logger: Arc<Logger<BenchTransport>>,
    shown: usize,
}

impl Reads {
    async fn read(&self, n: u64) -> anyhow::Result<Outcome> {
        let (rows, answer) = read(&self.view, n).await?;
        if self.shown > 0 {
            let (request, scores) = (format!("{n:036}"), (0..ROWS as u32).map(f64::from));
            let entry = LogEntry::new(&request).model("ranker@3").prediction("prediction", scores);
            self.logger.log(&rows, &answer, &entry.shown(0..self.shown))?;
            if n.is_multiple_of((FLUSH_ROWS / self.shown) as u64) {
                self.logger.flush().await;
            }
        }
        let is_right = answer.column("f0").and_then(|column| column.f32(0)) == Some(key_of(n, 0) as f32);
        Ok(if is_right { Outcome::Answered { checked: true } } else { Outcome::Wrong(format!("read {n}")) })
    }
}

impl Service for Reads {
    async fn call(&self, n: u64) -> Outcome {
        self.read(n).await.unwrap_or_else(|error| Outcome::Failed(format!("{error:#}")))
    }
}
