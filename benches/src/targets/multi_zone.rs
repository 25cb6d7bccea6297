//! Measurements with latency between zones: the loss of a zone (P2), the time until a write is readable in all zones
//! (P10), rolling restarts (P11), a slow replica, and read latency between each pair of zones.

#![allow(clippy::disallowed_methods)] // benchmarks use the real clock

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use hdrhistogram::Histogram;
use stoa_client::{Hedging, ReadOptions};
use stoa_protocol::NodeId;
use stoa_runtime::local_cluster::ZONES;

use super::large_cluster::{READERS, node_a, shape, single_node_options};
use super::plan::Plan;
use crate::baselines::echo::{Echo, Over};
use crate::harness::fixture::{BenchTransport, Fixture, FixtureOptions};
use crate::harness::health::wait_until_healthy;
use crate::host::machine::Cores;
use crate::host::process::log_progress;
use crate::loadgen::measure::micros;
use crate::loadgen::stalls::{StallMonitor, Stalls};
use crate::loadgen::{
    Pace, Schedule, Service, Summary, closed_loop, histogram, open_loop, open_loop_observed, open_loop_until,
};
use crate::report::model::{Event, Run, Timeline, ZoneRow};
use crate::workload::dataset::Dataset;
use crate::workload::preload::write_one;
use crate::workload::writes::versions;
use crate::workload::{Keys, Reads, RoundRobin};

/// The one-way latency between zones, and its jitter.
pub const ZONE_LATENCY: (Duration, Duration) = (Duration::from_micros(500), Duration::from_micros(50));
/// The minimum request rate of P2, per second.
const RATE_MIN: u32 = 5_000;
/// P11 runs at this fraction of the peak rate, up to the maximum below. It measures failed calls, not capacity.
const ROLLING_SHARE: f64 = 0.5;
const ROLLING_RATE_MAX: u32 = 2_000;
/// The fraction of the peak rate at which zone latency and the slow replica are measured.
const LOW_LOAD_SHARE: f64 = 0.1;
/// How long the load runs before the first restart, and after each round of restarts.
const LEAD: Duration = Duration::from_secs(3);
/// The maximum duration of P11.
const ROLLING_LIMIT: Duration = Duration::from_secs(600);
/// How long a killed zone stays down in P11.
const ZONE_DOWNTIME: Duration = Duration::from_secs(5);
/// The timeouts for a graceful shutdown, and for the cluster to become healthy again.
const SHUTDOWN_LIMIT: Duration = Duration::from_secs(20);
const HEALTH_LIMIT: Duration = Duration::from_secs(60);
/// The slow replica is paused for this long in each second, which affects 5% of requests.
const REPLICA_PAUSE: Duration = Duration::from_millis(50);
/// The read deadline while measuring the peak rate and zone latency.
const LONG_DEADLINE: Duration = Duration::from_secs(1);
/// The number of small requests from which the round-trip time is measured.
const PINGS: usize = 200;
/// The timeout for a write to become readable in a zone.
const VISIBLE_LIMIT: Duration = Duration::from_secs(5);

pub struct MultiZoneResults {
    /// The peak reads per second of all zones together.
    pub peak: f64,
    /// The run that P2 evaluates.
    pub loss: ZoneLossRun,
    /// The same fault at the lower of two rates: half of the peak, and [`RATE_MIN`]. P2 uses the higher one.
    pub lower: ZoneLossRun,
    /// A run at that lower rate in which the zone is killed instead of paused.
    pub killed: ZoneLossRun,
    /// P2's load on an echo server with the same message sizes, which shows the limit of the machine.
    pub echo: anyhow::Result<(Summary, Stalls)>,
    /// The run that P11 evaluates, or the reason why it did not finish.
    pub rolling: anyhow::Result<Summary>,
    /// Machine stalls during P11.
    pub rolling_stalls: Stalls,
    /// P11's requests per second.
    pub rolling_rate: u32,
    /// The longest time from SIGTERM until a node exited, during P11.
    pub longest_shutdown: Duration,
    /// Nanoseconds from a write's acknowledgment until it was readable in every zone. A write that did not appear
    /// counts as [`VISIBLE_LIMIT`].
    pub visible: anyhow::Result<Histogram<u64>>,
    /// The CPU profile of the node in zone a at the peak rate.
    pub profile: Vec<String>,
    /// The timelines of the zone losses and of P11.
    pub timelines: Vec<Timeline>,
    /// Read latency for each pair of zones.
    pub zones: Vec<ZoneRow>,
    /// The runs with a slow replica, with and without hedging.
    pub slow: Vec<Run>,
}

/// How a zone fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ZoneFault {
    /// The process is paused, while its sockets keep accepting data.
    Pause,
    /// The process receives SIGKILL.
    Kill,
}

/// A run in which a zone fails at the midpoint.
#[derive(Debug, Clone)]
pub struct ZoneLossRun {
    /// Offered requests per second.
    pub rate: u32,
    /// The duration of the run.
    pub time: Duration,
    /// The time of the failure, since the start of the run.
    pub at: Duration,
    pub run: Summary,
    /// The p99 latency of the requests that were scheduled before the failure.
    pub p99_before: Duration,
    /// Machine stalls during the run.
    pub stalls: Stalls,
    fault: ZoneFault,
}

impl ZoneLossRun {
    fn timeline(&self) -> Timeline {
        let what = if self.fault == ZoneFault::Pause { "is silent" } else { "is killed" };
        let event = Event { at_s: self.at.as_secs_f64(), what: format!("zone {} {what}", ZONES[0]) };
        let name = format!("Zone {} {what}, at {} requests/s", ZONES[0], self.rate);
        Timeline { name, events: vec![event], slots: self.run.slots.clone() }
    }
}

/// Starts a cluster with zone latency, and takes all measurements of this module.
pub async fn measure(plan: Plan, cores: &Cores) -> anyhow::Result<MultiZoneResults> {
    let options = FixtureOptions::default().with_zone_latency(ZONE_LATENCY.0, ZONE_LATENCY.1);
    Dataset::with(options, cores, (shape(), plan.small_rows()), async |fixture, dataset| {
        let readers = round_robin(dataset, ReadOptions { deadline: LONG_DEADLINE, ..ReadOptions::default() }).await?;
        let peak = closed_loop(readers.clone(), READERS, plan.repetition() / 5, plan.repetition()).await.rate;
        let server = fixture.cluster.process_id(node_a(fixture)?)?;
        let during = closed_loop(readers, READERS, Duration::ZERO, plan.repetition());
        let profile = plan.profile_under(server, during).await;
        let round_robin = round_robin(dataset, ReadOptions::default()).await?;
        let share = |of: f64| (peak * of).max(1.0) as u32;
        log_progress("latencies by zone");
        let zones = by_zone(plan, fixture, dataset, share(LOW_LOAD_SHARE)).await.unwrap_or_else(|error| {
            log_progress(&format!("failed, and left out: {error:#}"));
            Vec::new()
        });
        log_progress("writes until they are read everywhere");
        let visible = visible(plan, fixture, dataset).await;
        log_progress("a slow replica, with and without hedging");
        let mut slow = Vec::new();
        for hedging in [Hedging::On, Hedging::Off] {
            match slow_replica(plan, fixture, dataset, hedging, share(LOW_LOAD_SHARE)).await {
                Ok(run) => slow.push(run),
                Err(error) => log_progress(&format!("failed, and left out: {error:#}")),
            }
        }
        log_progress("a zone is killed, and one goes silent");
        let (short, low) = (plan.loss_run() / 3, share(0.5).min(RATE_MIN));
        let killed = lose_zone((fixture, cores), round_robin.clone(), low, short, ZoneFault::Kill).await?;
        let lower = lose_zone((fixture, cores), round_robin.clone(), low, short, ZoneFault::Pause).await?;
        let rate = share(0.5).max(RATE_MIN);
        let loss = lose_zone((fixture, cores), round_robin.clone(), rate, plan.loss_run(), ZoneFault::Pause).await?;
        log_progress("the same load on an echo");
        let echo = on_echo(plan, fixture, dataset, cores, rate).await;
        log_progress("a rolling restart, then the loss of a zone");
        let rolling_rate = share(ROLLING_SHARE).min(ROLLING_RATE_MAX);
        let watch = StallMonitor::begin(cores);
        let rolling = rolling(fixture, round_robin, rolling_rate, plan.rolling_calls()).await;
        let rolling_stalls = watch.end();
        let mut timelines = vec![killed.timeline(), lower.timeline(), loss.timeline()];
        let longest_shutdown = rolling.as_ref().map_or(Duration::ZERO, |(_, _, longest)| *longest);
        let rolling = rolling.map(|(run, events, _)| {
            let name = format!("Rolling restarts and losses of a zone, at {rolling_rate} requests/s");
            timelines.push(Timeline { name, events, slots: run.slots.clone() });
            run
        });
        Ok(MultiZoneResults {
            peak,
            loss,
            lower,
            killed,
            echo,
            rolling,
            rolling_stalls,
            rolling_rate,
            longest_shutdown,
            visible,
            profile,
            timelines,
            zones,
            slow,
        })
    })
    .await
}

async fn round_robin(dataset: &Dataset, options: ReadOptions) -> anyhow::Result<Arc<RoundRobin>> {
    let mut all = Vec::new();
    for zone in 0..ZONES.len() {
        all.push(dataset.reads(zone, Keys::Uniform(dataset.rows), options.clone()).await?);
    }
    Ok(Arc::new(RoundRobin(all)))
}

async fn by_zone(plan: Plan, fixture: &Fixture, dataset: &Dataset, rate: u32) -> anyhow::Result<Vec<ZoneRow>> {
    let mut rows = Vec::new();
    for here in ZONES {
        for there in ZONES {
            rows.push(zone_row(plan, fixture, dataset, rate, (here, there)).await?);
        }
    }
    Ok(rows)
}

async fn zone_row(
    plan: Plan,
    fixture: &Fixture,
    dataset: &Dataset,
    rate: u32,
    (here, there): (&str, &str),
) -> anyhow::Result<ZoneRow> {
    let client = fixture.client_of(here, there).await?;
    let node = NodeId(fixture.node_in(there)?);
    let mut pings = histogram();
    for _ in 0..PINGS {
        let start = Instant::now();
        client.fetch_map(node, Duration::from_secs(1)).await?;
        pings.saturating_record(start.elapsed().as_nanos() as u64);
    }
    // Disable hedging, because a hedged request would be served by another zone.
    let options = ReadOptions { hedging: Hedging::Off, deadline: LONG_DEADLINE, ..ReadOptions::default() };
    let reads = Arc::new(Reads::new(&client, dataset.shape, Keys::Uniform(dataset.rows), options).await?);
    let schedule = Schedule { rate, warm_up: plan.repetition() / 8, measured: plan.repetition() / 4 };
    let result = open_loop(reads, schedule, Pace::Exact).await;
    Ok(ZoneRow {
        client: here.to_owned(),
        replica: there.to_owned(),
        round_trip_us: pings.value_at_quantile(0.5) as f64 / 1_000.0,
        p50_us: micros(result.p50),
        p99_us: micros(result.p99),
        p999_us: micros(result.p999),
    })
}

/// Writes one row at a time, and polls all zones concurrently until each returns it.
async fn visible(plan: Plan, fixture: &Fixture, dataset: &Dataset) -> anyhow::Result<Histogram<u64>> {
    let versions = versions();
    let mut result = histogram();
    let mut readers = Vec::new();
    for node in fixture.cluster.nodes() {
        let client = fixture.client_of_node(node).await?;
        let options = ReadOptions { deadline: Duration::from_secs(1), ..ReadOptions::default() };
        readers.push(Reads::new(&client, dataset.shape, Keys::Uniform(dataset.rows), options).await?);
    }
    for n in 0..plan.visible_writes() as u64 {
        let id = crate::data::rows::mix(n) % dataset.rows;
        let version = versions.fetch_add(1, std::sync::atomic::Ordering::Relaxed) as i64;
        write_one(&dataset.clients[0], &dataset.by_partition, dataset.shape, id, version).await?;
        let acknowledged = Instant::now();
        let waits = readers.iter().map(|reads| until_seen(reads, id, version, acknowledged));
        let all = futures_util::future::join_all(waits).await;
        let slowest = all.into_iter().max().unwrap_or_default();
        result.saturating_record(slowest.as_nanos() as u64);
    }
    Ok(result)
}

/// Returns the time from a write's acknowledgment until a read returned it, or [`VISIBLE_LIMIT`] on timeout.
async fn until_seen(reads: &Reads<BenchTransport>, id: u64, version: i64, acknowledged: Instant) -> Duration {
    while acknowledged.elapsed() < VISIBLE_LIMIT {
        // A failed read counts as not having seen the write.
        let seen = reads.get(&[id]).await.ok().and_then(|answer| answer.event_time(0, 0));
        if seen.is_some_and(|seen| seen >= version) {
            return acknowledged.elapsed();
        }
        // This pause is included in the result. Without it, the high-priority reads would starve replication on the
        // nodes' shared core.
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    VISIBLE_LIMIT
}

/// Measures reads while the replica in the client's zone is paused periodically, as on an overcommitted machine.
async fn slow_replica(
    plan: Plan,
    fixture: &Fixture,
    dataset: &Dataset,
    hedging: Hedging,
    rate: u32,
) -> anyhow::Result<Run> {
    let options = ReadOptions { hedging, ..ReadOptions::default() };
    let reads = Arc::new(dataset.reads(0, Keys::Uniform(dataset.rows), options).await?);
    let time = plan.repetition() * 2;
    let schedule = Schedule { rate, warm_up: Duration::from_secs(1), measured: time };
    let node = node_a(fixture)?;
    let stalls = async {
        loop {
            tokio::time::sleep(Duration::from_secs(1) - REPLICA_PAUSE).await;
            fixture.cluster.pause(node)?;
            tokio::time::sleep(REPLICA_PAUSE).await;
            fixture.cluster.resume(node)?;
        }
        #[allow(unreachable_code)] // determines the result type
        anyhow::Ok(())
    };
    let result = tokio::select! {
        biased;
        result = open_loop(reads, schedule, Pace::Exact) => result,
        failed = stalls => return Err(failed.expect_err("it never ends by itself")),
    };
    fixture.cluster.resume(node)?;
    let on = if hedging == Hedging::On { "hedging on" } else { "hedging off" };
    Ok(Run {
        rate: result.rate,
        rows_per_s: result.rate * dataset.shape.rows as f64,
        p50_us: Some(micros(result.p50)),
        p99_us: Some(micros(result.p99)),
        p999_us: Some(micros(result.p999)),
        answered: result.answered,
        checked: result.checked,
        failed: result.failed + result.dropped,
        void: result.void,
        ..Run::named(&format!("vectors, a replica stands still {REPLICA_PAUSE:?} of each second, {on}"))
    })
}

/// Fails the node of zone a at the midpoint of a run, and brings it back afterward.
async fn lose_zone(
    (fixture, cores): (&mut Fixture, &Cores),
    round_robin: Arc<RoundRobin>,
    rate: u32,
    time: Duration,
    fault: ZoneFault,
) -> anyhow::Result<ZoneLossRun> {
    let (node, at) = (node_a(fixture)?, time / 2);
    let schedule = Schedule { rate, warm_up: Duration::ZERO, measured: time };
    let mut before_failure = histogram();
    let (_never, stop) = tokio::sync::watch::channel(false);
    let load = open_loop_observed(round_robin, schedule, Pace::Exact, stop, |due, latency, _| {
        if due < at {
            before_failure.saturating_record(latency.as_nanos() as u64);
        }
    });
    let loss = async {
        tokio::time::sleep(at).await;
        match fault {
            ZoneFault::Pause => fixture.cluster.pause(node),
            ZoneFault::Kill => fixture.cluster.kill(&[node]).await,
        }
    };
    let watch = StallMonitor::begin(cores);
    let (run, lost) = tokio::join!(load, loss);
    let stalls = watch.end();
    lost?;
    match fault {
        ZoneFault::Pause => fixture.cluster.resume(node)?,
        ZoneFault::Kill => fixture.start_node(node)?,
    }
    wait_until_healthy(fixture, HEALTH_LIMIT).await?;
    let p99_before = Duration::from_nanos(before_failure.value_at_quantile(0.99));
    Ok(ZoneLossRun { rate, time, at, run, p99_before, stalls, fault })
}

async fn on_echo(
    plan: Plan,
    fixture: &Fixture,
    dataset: &Dataset,
    cores: &Cores,
    rate: u32,
) -> anyhow::Result<(Summary, Stalls)> {
    let (client, counts) = fixture.counted_client_of_node(node_a(fixture)?).await?;
    let reads = Reads::new(&client, dataset.shape, Keys::Uniform(dataset.rows), single_node_options()).await?;
    counts.take();
    let _sample_read = reads.call(0).await;
    let bytes = counts.take();
    anyhow::ensure!(bytes.calls > 0, "the read that tells its bytes has failed");
    let echo = cores.start_server(Echo::start(Over::Tls, bytes.down)).await?;
    let calls = Arc::new(echo.calls(bytes.up, READERS).await?);
    let (watch, schedule) =
        (StallMonitor::begin(cores), Schedule { rate, warm_up: Duration::ZERO, measured: plan.loss_run() / 2 });
    Ok((open_loop(calls, schedule, Pace::Exact).await, watch.end()))
}

/// Restarts each node in turn, waiting for a healthy cluster in between, and then kills and restarts a zone. Repeats
/// until `calls` requests were scheduled.
///
/// Returns the read results, the timeline events and the longest shutdown time.
async fn rolling(
    fixture: &mut Fixture,
    round_robin: Arc<RoundRobin>,
    rate: u32,
    calls: u32,
) -> anyhow::Result<(Summary, Vec<Event>, Duration)> {
    let (start, mut longest_shutdown) = (Instant::now(), Duration::ZERO);
    // The schedule is only an upper limit. The load is stopped when the restarts are done.
    let (stop, stopped) = tokio::sync::watch::channel(false);
    let schedule = Schedule { rate, warm_up: Duration::ZERO, measured: ROLLING_LIMIT };
    let load = open_loop_until(round_robin, schedule, Pace::Exact, stopped);
    let restarts = async {
        let mut events = Vec::new();
        let mut note = |what: String| events.push(Event { at_s: start.elapsed().as_secs_f64(), what });
        tokio::time::sleep(LEAD).await;
        loop {
            for node in fixture.cluster.nodes() {
                note(format!("node {node} ends"));
                let signaled_at = Instant::now();
                fixture.cluster.terminate(node, SHUTDOWN_LIMIT).await?;
                longest_shutdown = longest_shutdown.max(signaled_at.elapsed());
                fixture.start_node(node)?;
                wait_until_healthy(fixture, HEALTH_LIMIT)
                    .await
                    .with_context(|| format!("after node {node} restarted"))?;
            }
            note(format!("zone {} is killed", ZONES[0]));
            fixture.cluster.kill_zone(ZONES[0]).await?;
            tokio::time::sleep(ZONE_DOWNTIME).await;
            fixture.start_node(node_a(fixture)?)?;
            note(format!("zone {} starts", ZONES[0]));
            wait_until_healthy(fixture, HEALTH_LIMIT).await?;
            tokio::time::sleep(LEAD).await;
            if start.elapsed() > ROLLING_LIMIT.min(Duration::from_secs(calls.div_ceil(rate).into())) {
                break;
            }
        }
        anyhow::Ok(events)
    };
    let restarts = async {
        let events = restarts.await;
        let _load_has_ended = stop.send(true);
        events
    };
    let (result, events) = tokio::join!(load, restarts);
    Ok((result, events?, longest_shutdown))
}
