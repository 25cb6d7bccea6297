//! What is measured on the cluster with the most rows: durable writes (P4), reads beside writes (P5), and the return of
//! a node that was killed (P7). Redis comes after it, when its nodes no longer take time.

#![allow(clippy::disallowed_methods)] // a measurement is in true time

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use stoa::local_cluster::ZONES;
use stoa_client::{Hedging, ReadOptions};

use super::plan::Plan;
use super::resident::resident_bytes;
use super::restart::{PageCache, Restart, measure_restart};
use crate::cpu;
use crate::fixture::{BenchTransport, Fixture, FixtureOptions};
use crate::health::wait_until_healthy;
use crate::load::{Pace, Schedule, Summary, closed_loop, open_loop};
use crate::machine::Cores;
use crate::measure::{Repetitions, closed};
use crate::process::step;
use crate::profile::profile;
use crate::scene::Scene;
use crate::stalls::{Stalls, Watch};
use crate::workload::{Keys, Reads, Shape, Workload};
use crate::writes::{Load, PreparedWrites, Writes, versions};

/// Reads under way at once, of every system that is asked for them.
pub const READERS: usize = 32;
/// Rows of a write, and writes under way at once: the same on both sides.
pub const WRITES: [(usize, usize); 3] = [(1, 64), (100, 32), (1_000, 16)];
/// Partitions: as many as a cluster has by default.
pub const PARTITIONS: u64 = 64;
/// How long an answer may take before it has failed.
const DEADLINE: Duration = Duration::from_secs(1);
/// How long the cluster may take to be whole after a restart.
const HEALTH_LIMIT: Duration = Duration::from_secs(120);
/// Share of the peak of reads, and of the rate of writes, in P5.
const P5_PERCENT: f64 = 25.0;

/// What was found.
pub struct Big {
    /// Rows loaded a second.
    pub load_rate: f64,
    /// Bytes of a node's memory by its rows.
    pub node_bytes_per_row: f64,
    /// Writes by the rows of a batch.
    pub writes: BTreeMap<usize, Repetitions>,
    /// Bytes that a node sent to its device for each byte of a batch, while all rows were written twice.
    pub amplification: f64,
    /// Rows a second meanwhile.
    pub sustained: f64,
    /// What the node of zone a spent its time on during writes of 1,000 rows.
    pub writes_profile: Vec<String>,
    /// Reads by a schedule, alone and beside writes.
    pub beside: (Summary, Summary),
    /// Writes of these, and the rate at which they were due.
    pub beside_writes: (Summary, u32),
    /// When the machine stood still during both.
    pub beside_stalls: (Stalls, Duration),
    /// The return of a killed node, its files in the page cache or not.
    pub restarts: Vec<anyhow::Result<Restart>>,
}

/// The shape of all rows here.
pub fn shape() -> Shape {
    Workload::Vectors.shape(0)
}

/// How one node is read at its peak.
pub fn alone() -> ReadOptions {
    ReadOptions { deadline: DEADLINE, hedging: Hedging::Off, ..ReadOptions::default() }
}

/// Measures all of it.
pub async fn measure(plan: Plan, cores: &Cores) -> anyhow::Result<Big> {
    let rows = (shape(), plan.rows());
    Scene::with(FixtureOptions::new(PARTITIONS), cores, rows, async |fixture, scene| {
        let node = node_a(fixture)?;
        let server = fixture.cluster.process_id(node)?;
        let client = fixture.client_of_node(node).await?;
        let reads = Arc::new(Reads::new(&client, scene.shape, Keys::Uniform(scene.rows), alone()).await?);
        let node_bytes_per_row = resident_bytes(server)? as f64 / scene.rows as f64;
        let peak = closed(reads.clone(), READERS, plan.repetition(), &[server]).await?.summary.rate;
        step("durable writes");
        let versions = versions();
        let mut writes = BTreeMap::new();
        for (batch, writers) in WRITES {
            let service = Arc::new(writes_of(scene, batch, &versions));
            let mut repetitions = Repetitions::default();
            for _ in 0..plan.repetitions() {
                repetitions.0.push(closed(service.clone(), writers, plan.repetition(), &fixture.processes()?).await?);
            }
            writes.insert(batch, repetitions);
        }
        let service = Arc::new(writes_of(scene, 1_000, &versions));
        let during = closed_loop(service, WRITES[2].1, Duration::ZERO, plan.repetition());
        let (writes_profile, _) = tokio::join!(profile(server, plan.repetition()), during);
        step("all rows twice");
        let (sustained, amplification) = sustain(fixture, scene, &versions).await?;
        step("reads beside writes");
        // What the writes before have left to do is not to be measured as reads alone.
        scene.wait_until_quiet(fixture).await?;
        let (watch, start, peaks) =
            (Watch::begin(cores), Instant::now(), (peak, writes[&1_000].median(|one| one.summary.rate)));
        let (beside, beside_writes) = beside_writes(plan, scene, &reads, peaks, &versions).await;
        let beside_stalls = (watch.end(), start.elapsed());
        let mut restarts = Vec::new();
        for dropped in [false, true] {
            step(if dropped { "a node is killed, its page cache dropped" } else { "a node is killed" });
            let cache = if dropped { PageCache::Dropped } else { PageCache::Warm };
            restarts.push(measure_restart(plan, fixture, scene, &versions, cache).await);
            // After the last one nothing more is asked of the cluster.
            if !dropped {
                wait_until_healthy(fixture, HEALTH_LIMIT).await?;
            }
        }
        Ok(Big {
            load_rate: scene.load_rate(),
            node_bytes_per_row,
            writes,
            writes_profile,
            amplification,
            sustained,
            beside,
            beside_writes,
            beside_stalls,
            restarts,
        })
    })
    .await
}

/// Rows a second and write amplification, for long enough that every partition merges its snapshots.
async fn sustain(fixture: &Fixture, scene: &Scene, versions: &Arc<AtomicU64>) -> anyhow::Result<(f64, f64)> {
    let (nodes, rows) = (fixture.processes()?, &scene.by_partition);
    let (start, before) = (Instant::now(), cpu::bytes_written(&nodes)?);
    for _ in 0..2 {
        let version = versions.fetch_add(1, std::sync::atomic::Ordering::Relaxed) as i64;
        Load::run_in(&scene.clients[0], rows.clone(), scene.shape, version).await?;
    }
    let (written, count) = (cpu::bytes_written(&nodes)? - before, 2.0 * scene.rows as f64);
    let row_bytes = rows.batch(scene.shape, 0..1_000, 0).bytes().len() as f64 / 1_000.0;
    Ok((count / start.elapsed().as_secs_f64(), written as f64 / nodes.len() as f64 / (count * row_bytes)))
}

/// Writes to the rows of a scene.
pub fn writes_of(scene: &Scene, batch: usize, versions: &Arc<AtomicU64>) -> Writes<BenchTransport> {
    Writes::new(&scene.clients[0], scene.by_partition.clone(), scene.shape, batch, versions.clone())
}

async fn beside_writes(
    plan: Plan,
    scene: &Scene,
    reads: &Arc<Reads<BenchTransport>>,
    (peak, written): (f64, f64),
    versions: &Arc<AtomicU64>,
) -> ((Summary, Summary), (Summary, u32)) {
    let time = plan.repetition() * 2;
    let rate = |of: f64| (of * P5_PERCENT / 100.0).max(1.0) as u32;
    let schedule = |rate| Schedule { rate, warm_up: time / 5, measured: time };
    let alone = open_loop(reads.clone(), schedule(rate(peak)), Pace::Exact).await;
    let writes = PreparedWrites::new(&scene.clients[0], &scene.by_partition, scene.shape, 1_000, versions);
    let writes = Arc::new(writes);
    let (beside, writes) = tokio::join!(
        open_loop(reads.clone(), schedule(rate(peak)), Pace::Exact),
        // Two that look at the clock all the time would wait for each other.
        open_loop(writes, schedule(rate(written)), Pace::Timer)
    );
    ((alone, beside), (writes, rate(written)))
}

/// The node of the first zone: that which is measured where it is one.
pub fn node_a(fixture: &Fixture) -> anyhow::Result<u64> {
    fixture.node_in(ZONES[0])
}
