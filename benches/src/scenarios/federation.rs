//! `stoa-bench federation`: a mirror's first copy and lag, API key revocation, and the write pause of a promotion.
//!
//! One member has the project, another mirrors it, and the home cluster has no rows. The harness's clients never follow a
//! project to another cluster, so each read shows what its own cluster has.

#![allow(clippy::disallowed_methods)] // benchmarks use the real clock

use std::cell::Cell;
use std::ops::Range;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail, ensure};
use clap::Args;
use futures_util::future::try_join_all;
use serde_json::{Value, json};
use stoa_client::{Hedging, ReadError, ReadOptions, ViewAnswer};
use stoa_federation::{Join, JoiningCluster};
use stoa_protocol::ErrorCode;
use stoa_protocol::access::{KeyName, KeysRequest, Role};
use stoa_protocol::catalog::Definition;
use stoa_protocol::federation::{FederationCommand, LocationDefinition};
use stoa_protocol::federation_status::MirrorState;
use stoa_protocol::message::Caller;
use stoa_runtime::local_cluster::ZONES;
use tokio::sync::mpsc;

use crate::harness::fixture::{BenchClient, BenchTransport, Fixture, FixtureOptions};
use crate::host::machine::{self, Cores, Place};
use crate::host::process::{interruptible, log_progress, print_line};
use crate::loadgen::{Outcome, Pace, Schedule, Service, open_loop};
use crate::scenarios::workloads::void_reason;
use crate::workload::dataset::Dataset;
use crate::workload::preload::{RowsByPartition, write_one};
use crate::workload::writes::Writes;
use crate::workload::{Keys, PROJECT, Reads, Shape, VERSION, rows_of};

type Admin = stoa_client::Client<stoa_env::QuicTransport>;

const SOURCE: &str = "source";
const MIRROR: &str = "mirror";
const SHAPE: Shape = Shape { rows: 1_000, floats: 48, array: false };
const BATCH_ROWS: u32 = 100;
/// Enough to have rows in every partition.
const ROWS_MIN: u64 = 2_000;
const MARKERS_PER_S: u32 = 50;
const POLL_PAUSE: Duration = Duration::from_millis(5);
/// The benchmark fails if anything makes no progress for this long.
const LIMIT: Duration = Duration::from_secs(60);

/// Options of `stoa-bench federation`.
#[derive(Debug, Args)]
pub struct FederationBench {
    /// Rows of the first copy, with 48 Float32 each.
    #[arg(long, default_value_t = 200_000, value_parser = clap::value_parser!(u64).range(ROWS_MIN..=100_000_000))]
    rows: u64,
    /// Rows written per second while the lag is measured, rounded up to batches of 100.
    #[arg(long, default_value_t = 20_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    rate: u32,
    /// Seconds to measure the lag.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    seconds: u64,
    /// Number of API keys to revoke.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=1_000))]
    revocations: u64,
}

impl FederationBench {
    /// Prints the results as JSON.
    pub fn run(&self) -> anyhow::Result<ExitCode> {
        let (cores, options) = (Cores::of_this_process()?, FixtureOptions::default);
        let work = Dataset::with(options(), &cores, (SHAPE, self.rows), async |source, dataset| {
            Box::pin(Fixture::with(options(), &cores, async |mirror| {
                let measure = async |home: &mut Fixture| self.measure([home, source, mirror], dataset, &cores).await;
                Box::pin(Fixture::with(options(), &cores, measure)).await
            }))
            .await
        });
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        print_line(&format!("{:#}", runtime.block_on(interruptible(work))?));
        Ok(ExitCode::SUCCESS)
    }

    async fn measure(&self, clusters: [&Fixture; 3], dataset: &Dataset, cores: &Cores) -> anyhow::Result<Value> {
        for cluster in clusters {
            cluster.processes()?.into_iter().try_for_each(|node| cores.place(node, Place::All))?;
        }
        let [home, source, mirror] = clusters;
        log_progress("joining");
        for (member, name) in [(source, SOURCE), (mirror, MIRROR)] {
            Join::plan(joining(home, "home").await?, joining(member, name).await?).await?.apply().await?;
        }
        let (home, target) = (admin(home).await?, mirror.client(ZONES[0]).await?);
        synchronize(&home).await?;
        log_progress("first copy");
        let copy_s = first_copy(&home, &target).await?.as_secs_f64();
        let reader = Reader::open(&target).await?;
        reader.verify(0..self.rows).await.context("after the first copy")?;
        log_progress("mirror lag");
        let lag = self.lag(dataset, &reader).await?;
        log_progress("revocations");
        let revocations = self.revoke(&home, [source, mirror]).await?;
        log_progress("promotion");
        let first_unused = self.rows + (self.seconds + 1) * u64::from(MARKERS_PER_S);
        let pause = promote(&home, dataset, &target, first_unused).await?;
        Ok(json!({
            "machine": machine::describe(cores),
            "optimized": !cfg!(debug_assertions),
            "first_copy": {"rows": self.rows, "seconds": copy_s, "rows_per_s": self.rows as f64 / copy_s},
            "mirror_lag": lag,
            "revocation": percentiles(revocations),
            "promotion_write_pause_ms": millis(pause),
        }))
    }

    async fn lag(&self, dataset: &Dataset, mirror: &Reader) -> anyhow::Result<Value> {
        let (client, rows) = (dataset.clients[0].clone(), dataset.by_partition.clone());
        let writes = Writes::uniform(&client, dataset, BATCH_ROWS as usize).await?;
        let (acknowledged, markers) = mpsc::channel(self.seconds as usize * MARKERS_PER_S as usize);
        let marking = Markers { client, rows, first: self.rows, acknowledged };
        let measured = Duration::from_secs(self.seconds);
        let (schedule, start) = (|rate| Schedule { rate, warm_up: Duration::ZERO, measured }, Instant::now());
        let writing = open_loop(writes.clone(), schedule(self.rate.div_ceil(BATCH_ROWS)), Pace::Timer);
        let ((written, elapsed), marked, lags) = tokio::join!(
            async { (writing.await, start.elapsed().max(measured)) },
            open_loop(Arc::new(marking), schedule(MARKERS_PER_S), Pace::Timer),
            mirror.await_markers(markers)
        );
        let lags = lags?;
        if let Some(why) = void_reason(&written).or(void_reason(&marked)) {
            bail!("writing to the source: {why}");
        }
        let mut figures = percentiles(lags);
        figures["verified_rows"] = json!(retry(async || writes.ledger.verify_with(&mirror.0).await).await?);
        figures["offered_rows_per_s"] = json!(self.rate.next_multiple_of(BATCH_ROWS));
        figures["achieved_rows_per_s"] = json!(written.answered as f64 * f64::from(BATCH_ROWS) / elapsed.as_secs_f64());
        Ok(figures)
    }

    /// For each key, the time from sending its revocation until the last node rejects it.
    async fn revoke(&self, home: &Admin, members: [&Fixture; 2]) -> anyhow::Result<Vec<Duration>> {
        let nodes = members.iter().flat_map(|of| of.cluster.nodes().into_iter().map(|node| of.client_of_node(node)));
        let (nodes, mut times) = (try_join_all(nodes).await?, Vec::new());
        for at in 0..self.revocations {
            let name = format!("key_{at}");
            let (principal, key) = stoa_runtime::api_key::make(PROJECT.into(), name.clone(), Role::Reader, None);
            home.keys(&KeysRequest::Add(key)).await?;
            synchronize(home).await?;
            let (caller, mut readers) = (Caller { project: PROJECT.into(), principal }, Vec::new());
            for node in &nodes {
                let reader = Reader::open(&node.on_behalf(caller.clone())).await?;
                reader.verify(0..1).await.context("before the revocation")?;
                readers.push(reader);
            }
            // Spreads the revocations over the members' long poll, which lasts a second.
            tokio::time::sleep(Duration::from_millis(1_000 * at / self.revocations)).await;
            let start = Instant::now();
            home.keys(&KeysRequest::Remove(KeyName { project: PROJECT.into(), name })).await?;
            try_join_all(readers.iter().map(Reader::await_rejection)).await?;
            times.push(start.elapsed());
        }
        Ok(times)
    }
}

async fn admin(fixture: &Fixture) -> anyhow::Result<Admin> {
    let credentials = stoa_client::credentials(fixture.cluster.certs(), "admin")?;
    Ok(Admin::connect(fixture.cluster.seeds(), ZONES[0], PROJECT, credentials).await?)
}

async fn joining(fixture: &Fixture, name: &str) -> anyhow::Result<JoiningCluster> {
    let seeds: Vec<String> = fixture.cluster.seeds().iter().map(ToString::to_string).collect();
    // A new cluster takes a moment to reach its cluster version.
    retry(async || JoiningCluster::read(admin(fixture).await?, name, seeds.clone()).await).await
}

async fn synchronize(home: &Admin) -> anyhow::Result<()> {
    retry(async || match home.unconfirmed_clusters(LIMIT).await?.first() {
        Some((name, why)) => bail!("cluster {name} has not synchronized: {why}"),
        None => Ok(()),
    })
    .await
}

/// The time from defining the mirror until it is readable.
async fn first_copy(home: &Admin, target: &BenchClient) -> anyhow::Result<Duration> {
    let location = LocationDefinition { mirrors: vec![MIRROR.into()], ..LocationDefinition::new(PROJECT, SOURCE) };
    let (start, mut percent) = (Instant::now(), 0);
    home.apply(vec![Definition::Location(location)], LIMIT).await?;
    loop {
        let progress = async || match target.federation().await?.mirrors.pop() {
            Some(mirror) if mirror.state == MirrorState::Streaming || mirror.scanned_percent > percent => Ok(mirror),
            other => bail!("the first copy makes no progress: {other:?}"),
        };
        let mirror = retry(progress).await?;
        if mirror.state == MirrorState::Streaming {
            return Ok(start.elapsed());
        }
        percent = mirror.scanned_percent;
    }
}

/// The longest interval between the acknowledgements of a writer that adds rows from `first` on while the project moves.
async fn promote(home: &Admin, dataset: &Dataset, target: &BenchClient, first: u64) -> anyhow::Result<Duration> {
    let target_rows = RowsByPartition::of(target, ROWS_MIN).await?;
    let (start, next) = (Instant::now(), Cell::new(first));
    let write = async {
        let (mut last, mut longest) = (start, Duration::ZERO);
        while write_one(&dataset.clients[0], &dataset.by_partition, SHAPE, next.get(), VERSION).await.is_ok() {
            ensure!(start.elapsed() < LIMIT, "the source still accepts writes");
            (longest, last) = (longest.max(last.elapsed()), Instant::now());
            next.set(next.get() + 1);
        }
        // The failed write may have been applied, so this one is newer.
        retry(async || write_one(target, &target_rows, SHAPE, next.get(), VERSION + 1).await).await?;
        Ok(longest.max(last.elapsed()))
    };
    let request = async {
        retry(async || (next.get() > first).then_some(()).context("the source accepts no writes")).await?;
        Ok(home.federate(&FederationCommand::Promote((PROJECT.into(), MIRROR.into()))).await?)
    };
    let (pause, _) = tokio::try_join!(write, request)?;
    Reader::open(target).await?.verify(first..next.get() + 1).await.context("after the promotion")?;
    Ok(pause)
}

/// Writes new rows, and reports when each was acknowledged.
struct Markers {
    client: BenchClient,
    rows: Arc<RowsByPartition>,
    first: u64,
    acknowledged: mpsc::Sender<(u64, Instant)>,
}

impl Service for Markers {
    async fn call(&self, n: u64) -> Outcome {
        let id = self.first + n;
        if let Err(error) = write_one(&self.client, &self.rows, SHAPE, id, VERSION).await {
            return Outcome::Failed(format!("{error:#}"));
        }
        Outcome::Answered { checked: self.acknowledged.send((id, Instant::now())).await.is_ok() }
    }
}

struct Reader(Reads<BenchTransport>);

impl Reader {
    async fn open(client: &BenchClient) -> anyhow::Result<Self> {
        Reads::new(client, SHAPE, Keys::Uniform(ROWS_MIN), read_options()).await.map(Self)
    }

    async fn get(&self, ids: &[u64]) -> anyhow::Result<ViewAnswer> {
        self.0.get(ids).await.map_err(|error| anyhow!(error))
    }

    /// Checks every value. It retries, because the local replica may be behind its leader.
    async fn verify(&self, ids: Range<u64>) -> anyhow::Result<()> {
        for first in ids.clone().step_by(SHAPE.rows) {
            let ids: Vec<u64> = (first..ids.end).take(SHAPE.rows).collect();
            retry(async || SHAPE.compare(&ids, &self.get(&ids).await?).map_err(anyhow::Error::msg)).await?;
        }
        Ok(())
    }

    /// One read covers all pending markers, so that a growing lag adds little load.
    async fn await_markers(&self, mut markers: mpsc::Receiver<(u64, Instant)>) -> anyhow::Result<Vec<Duration>> {
        let (mut pending, mut lags) = (Vec::new(), Vec::new());
        while !pending.is_empty() || markers.recv_many(&mut pending, 1).await > 0 {
            pending.extend(std::iter::from_fn(|| markers.try_recv().ok()));
            let answer = self.get(&pending.iter().map(|(id, _)| *id).collect::<Vec<_>>()).await?;
            ensure!(answer.is_complete(), "reading the mirror: {:?}", answer.failure());
            for (row, (id, acknowledged)) in std::mem::take(&mut pending).into_iter().enumerate() {
                ensure!(acknowledged.elapsed() < LIMIT, "row {id} has not reached the mirror within {LIMIT:?}");
                match answer.event_time(row, 0) {
                    Some(VERSION) => lags.push(acknowledged.elapsed()),
                    _ => pending.push((id, acknowledged)),
                }
            }
            tokio::time::sleep(POLL_PAUSE).await;
        }
        Ok(lags)
    }

    async fn await_rejection(&self) -> anyhow::Result<()> {
        retry(async || match self.0.view.get(&rows_of(&[0])?, &read_options()).await {
            Err(ReadError::Rejected { error, .. }) if error.code == ErrorCode::Forbidden => Ok(()),
            other => bail!("a node does not reject the revoked key: {:?}", other.err()),
        })
        .await
    }
}

fn read_options() -> ReadOptions {
    ReadOptions { deadline: LIMIT, hedging: Hedging::Off, ..ReadOptions::default() }
}

async fn retry<V>(attempt: impl AsyncFn() -> anyhow::Result<V>) -> anyhow::Result<V> {
    let start = Instant::now();
    loop {
        match attempt().await {
            Err(_) if start.elapsed() < LIMIT => tokio::time::sleep(POLL_PAUSE).await,
            outcome => return outcome,
        }
    }
}

fn percentiles(mut times: Vec<Duration>) -> Value {
    times.sort_unstable();
    let at = |percent: usize| millis(times[(times.len() * percent).div_ceil(100) - 1]);
    json!({"samples": times.len(), "p50_ms": at(50), "p99_ms": at(99), "max_ms": at(100)})
}

fn millis(time: Duration) -> f64 {
    time.as_micros() as f64 / 1e3
}
