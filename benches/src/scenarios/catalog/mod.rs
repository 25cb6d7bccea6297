//! `stoa-bench catalog`: measures a local cluster with a large catalog.
//!
//! It reports search latency, the time until a change reaches all nodes, the effect of changes and of a noisy project
//! on reads, and a node's startup time and memory.

#![allow(clippy::disallowed_methods)] // benchmarks use the real clock

pub mod noisy_neighbor;

use std::ops::Range;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::ensure;
use clap::Args;
use serde_json::json;
use stoa_client::{Client, ReadOptions, View};
use stoa_env::QuicTransport;
use stoa_protocol::about::{About, DefinitionId, FullName, Subject};
use stoa_protocol::catalog::{
    Definition, Entity, Feature, GroupDefinition, KeyColumn, ProjectDefinition, ViewDefinition, ViewFeatureDefinition,
};
use stoa_protocol::change::ChangeRequest;
use stoa_protocol::search::SearchRequest;
use stoa_protocol::versions::CATALOG_VERSION;
use stoa_protocol::{FeatureType, KeyType, MapVersion, NodeId};
use stoa_runtime::local_cluster::{LocalCluster, LocalClusterOptions, ZONES};

use crate::host::machine::{self, Cores};
use crate::host::process::stoa_program;

const LIMIT: Duration = Duration::from_secs(60);
/// The pause between catalog changes, which models many teams that make changes by hand.
const PAUSE: Duration = Duration::from_millis(100);
/// Feature groups per change request, which comes to a few hundred KiB.
const GROUPS_PER_CHANGE: usize = 500;
const PROJECTS: usize = 50;
/// The number and duration of the alternating idle and busy phases in which reads are measured.
const ROUNDS: usize = 10;
const ROUND: Duration = Duration::from_secs(3);
/// The vocabulary for the names and descriptions of feature groups and features.
const WORDS: [&str; 40] = [
    "basket",
    "order",
    "return",
    "visit",
    "click",
    "search",
    "size",
    "colour",
    "brand",
    "price",
    "margin",
    "stock",
    "delivery",
    "payment",
    "voucher",
    "season",
    "store",
    "region",
    "email",
    "session",
    "wishlist",
    "review",
    "rating",
    "category",
    "material",
    "supplier",
    "campaign",
    "loyalty",
    "device",
    "weather",
    "holiday",
    "discount",
    "shipping",
    "invoice",
    "complaint",
    "subscription",
    "recommendation",
    "conversion",
    "dwell",
    "revenue",
];

/// The upper limits for: search p99 in ms, change propagation p99 in ms, the read p99 ratio during changes, startup in
/// seconds, node memory in MiB, and the read p99 ratio next to a noisy project.
const LIMITS: [f64; 6] = [20.0, 200.0, 1.1, 2.0, 200.0, 1.5];

/// Options of `stoa-bench catalog`.
#[derive(Debug, Args)]
pub struct CatalogBench {
    /// Path to the stoa binary. Default: next to this binary.
    #[arg(long)]
    program: Option<PathBuf>,
    /// Number of feature groups, with ten features each.
    #[arg(long, default_value_t = 10_000)]
    groups: usize,
    /// Number of views, each with five features from one feature group.
    #[arg(long, default_value_t = 5_000)]
    views: usize,
    /// Number of searches and of catalog updates.
    #[arg(long, default_value_t = 200)]
    count: usize,
    /// Print one JSON object instead of lines.
    #[arg(long)]
    json: bool,
}

impl CatalogBench {
    /// Prints the results. Exit status 1 if a target is missed.
    pub fn run(&self) -> anyhow::Result<ExitCode> {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
        let result = runtime.block_on(self.measure())?;
        let holds: Vec<bool> = result.iter().zip(LIMITS).map(|(result, bar)| *result <= bar).collect();
        let names = [
            "search_p99_ms",
            "change_known_everywhere_p99_ms",
            "reads_beside_changes_x",
            "start_seconds",
            "node_memory_mib",
            "reads_beside_noisy_project_x",
        ];
        if self.json {
            let figures = names.iter().zip(&result).zip(LIMITS).zip(&holds);
            let figures = figures
                .map(|(((name, result), bar), holds)| (*name, json!({"found": result, "bar": bar, "holds": holds})));
            let figures: serde_json::Map<_, _> = figures.map(|(name, value)| (name.to_owned(), value)).collect();
            let machine = machine::describe(&Cores::of_this_process()?);
            let of = json!({"groups": self.groups, "features": 10 * self.groups, "views": self.views});
            println!(
                "{}",
                serde_json::to_string_pretty(&json!({"machine": machine, "catalog": of, "figures": figures}))?
            );
        } else {
            for (((name, result), bar), holds) in names.iter().zip(&result).zip(LIMITS).zip(&holds) {
                println!("{name}: {result:.2}, bar {bar}: {}", if *holds { "holds" } else { "missed" });
            }
        }
        Ok(if holds.iter().all(|holds| *holds) { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }

    async fn measure(&self) -> anyhow::Result<[f64; 6]> {
        let program = stoa_program(self.program.as_deref())?;
        let options = LocalClusterOptions { partitions: 16, ..LocalClusterOptions::new("catalog", program) };
        let mut cluster = LocalCluster::start(options, LIMIT).await?;
        let client = cluster.client(ZONES[0]).await?;
        while client.status(NodeId(1), LIMIT).await?.cluster_version < CATALOG_VERSION {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        self.define(&client).await?;
        let view = noisy_neighbor::define_and_load(&client, "quiet", "").await?;

        let searches = self.search(&client).await?;
        let (mut baseline, mut busy, mut changes) = (Vec::new(), Vec::new(), Vec::new());
        for round in 0..ROUNDS {
            baseline.extend(measure_reads(&view, ROUND).await?);
            let stop = Arc::new(AtomicBool::new(false));
            let readers = tokio::spawn(read_until(view.clone(), stop.clone()));
            changes.extend(self.change(&client, self.count * round / ROUNDS..self.count * (round + 1) / ROUNDS).await?);
            stop.store(true, Ordering::Relaxed);
            busy.extend(readers.await??);
        }
        let (baseline, busy) = (p99(baseline), p99(busy));
        eprintln!("p99 of reads: {baseline:.2} ms, and {busy:.2} ms beside changes");

        let mut memory: f64 = 0.0;
        for node in 1..=3 {
            memory = memory.max(client.memory_usage(NodeId(node), LIMIT).await?.own as f64 / f64::from(1 << 20));
        }
        let noisy = noisy_neighbor::measure(&cluster, &client, &view).await?;
        let version = client.map().version;
        ensure!(cluster.terminate(3, LIMIT).await?.success(), "{}", cluster.log_tails());
        let start = Instant::now();
        cluster.start_node(3)?;
        while !serves(&client, version).await {
            ensure!(start.elapsed() < LIMIT, "the node does not come back");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let started = start.elapsed().as_secs_f64();
        cluster.stop().await;
        Ok([p99(searches), p99(changes), busy / baseline, started, memory, noisy])
    }

    async fn define(&self, client: &Client<QuicTransport>) -> anyhow::Result<()> {
        let entity = Entity {
            name: "customer".into(),
            keys: vec![KeyColumn { name: "customer_id".into(), ty: KeyType::Int64 }],
            partition_by: 1,
            description: String::new(),
        };
        let projects = (0..PROJECTS).map(|at| ProjectDefinition { name: project(at), description: "A team".into() });
        let first = projects.map(Definition::Project).chain([Definition::Entity(entity)]).collect();
        change(client, first).await?;
        let groups: Vec<usize> = (0..self.groups).collect();
        for some in groups.chunks(GROUPS_PER_CHANGE) {
            let about = |at: usize| {
                let name = FullName { project: project(at), name: group_name(at), version: 1 };
                let owner = format!("team-{}", at % PROJECTS);
                Definition::About(About { owner, ..About::nothing(Subject::Group(name)) })
            };
            change(client, some.iter().flat_map(|at| [group(*at, ""), about(*at)]).collect()).await?;
        }
        let views: Vec<usize> = (0..self.views).collect();
        for some in views.chunks(GROUPS_PER_CHANGE) {
            change(client, some.iter().map(|at| view(*at)).collect()).await?;
        }
        Ok(())
    }

    async fn search(&self, client: &Client<QuicTransport>) -> anyhow::Result<Vec<f64>> {
        let mut took = Vec::new();
        for at in 0..self.count + 1 {
            // Each query has two words. In every third query, one is misspelled.
            let (one, other) = (word(at), word(at * 7 + 3));
            let one = if at % 3 == 0 { one[..one.len() - 1].to_owned() + "x" } else { one.to_owned() };
            // Every second query has a filter.
            let (owner, ty) = ((at % 4 == 1).then(|| "team-7".to_owned()), (at % 4 == 3).then(|| "Float32".to_owned()));
            let request =
                SearchRequest { text: format!("{one} {other}"), owner, ty, limit: 20, ..SearchRequest::default() };
            let start = Instant::now();
            client.search(&request).await?;
            took.push(start.elapsed().as_secs_f64() * 1_000.0);
        }
        // The first search builds the index, so it is reported separately.
        eprintln!("the first search took {:.0} ms", took[0]);
        Ok(took.split_off(1))
    }

    /// Changes one feature group at a time. Returns the milliseconds until each change had reached all nodes.
    async fn change(&self, client: &Client<QuicTransport>, changes: Range<usize>) -> anyhow::Result<Vec<f64>> {
        let mut took = Vec::new();
        for at in changes {
            let changed = group(at * 31 % self.groups, &format!("change {at}"));
            let start = Instant::now();
            let version = change(client, vec![changed]).await?;
            for node in 1..=3 {
                while client.status(NodeId(node), LIMIT).await?.map_version < version {
                    ensure!(start.elapsed() < LIMIT, "node {node} never hears of version {version}");
                    tokio::time::sleep(Duration::from_millis(2)).await;
                }
            }
            took.push(start.elapsed().as_secs_f64() * 1_000.0);
            tokio::time::sleep(PAUSE).await;
        }
        Ok(took)
    }
}

async fn change(client: &Client<QuicTransport>, definitions: Vec<Definition>) -> anyhow::Result<MapVersion> {
    let request = ChangeRequest { definitions, gone: Vec::<DefinitionId>::new(), seen: Vec::new() };
    Ok(client.change(&request, LIMIT).await?.version)
}

async fn serves(client: &Client<QuicTransport>, version: MapVersion) -> bool {
    let Ok(status) = client.status(NodeId(3), Duration::from_millis(200)).await else { return false };
    let serves = status.replicas.iter().filter(|replica| replica.trouble.is_empty()).count();
    status.map_version >= version && serves > 16
}

async fn measure_reads(view: &View<QuicTransport>, time: Duration) -> anyhow::Result<Vec<f64>> {
    let stop = Arc::new(AtomicBool::new(false));
    let reads = tokio::spawn(read_until(view.clone(), stop.clone()));
    tokio::time::sleep(time).await;
    stop.store(true, Ordering::Relaxed);
    reads.await?
}

/// Reads 100 rows a few hundred times per second, and returns the latencies in milliseconds.
async fn read_until(view: View<QuicTransport>, stop: Arc<AtomicBool>) -> anyhow::Result<Vec<f64>> {
    let mut took = Vec::new();
    let options = ReadOptions { deadline: Duration::from_secs(5), ..ReadOptions::default() };
    while !stop.load(Ordering::Relaxed) {
        let rows = noisy_neighbor::keys(took.len())?;
        let start = Instant::now();
        ensure!(view.get(&rows, &options).await?.is_complete(), "a read has lost values");
        took.push(start.elapsed().as_secs_f64() * 1_000.0);
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    Ok(took)
}

fn p99(mut all: Vec<f64>) -> f64 {
    all.sort_by(f64::total_cmp);
    all[all.len() * 99 / 100]
}

fn word(at: usize) -> &'static str {
    WORDS[at % WORDS.len()]
}

fn project(at: usize) -> String {
    format!("team_{}", at % PROJECTS)
}

fn group_name(at: usize) -> String {
    format!("{}_{}_{at}", word(at), word(at / WORDS.len()))
}

fn group(at: usize, more: &str) -> Definition {
    let feature = |place: usize| Feature {
        description: format!("{} of the last {place} weeks, by {}", word(at + place), word(at / 3 + place)),
        ..Feature::new(&format!("{}_{}_{place}w", word(at + place), word(place * 3)), FeatureType::Float32)
    };
    Definition::Group(GroupDefinition {
        project: project(at),
        name: group_name(at),
        version: 1,
        entity: "customer".into(),
        event_time: None,
        event_time_unit: None,
        ttl: None,
        late_horizon_us: 0,
        features: (0..10).map(feature).collect(),
        description: format!("What is known of {} and {}. {more}", word(at), word(at / 2)),
    })
}

fn view(at: usize) -> Definition {
    let feature = |place: usize| ViewFeatureDefinition {
        project: project(at),
        group: group_name(at),
        version: 1,
        feature: format!("{}_{}_{place}w", word(at + place), word(place * 3)),
        of: None,
        alias: None,
    };
    Definition::View(ViewDefinition {
        project: project(at),
        name: format!("v{at}"),
        version: 1,
        entities: vec!["customer".into()],
        features: (0..5).map(feature).collect(),
        description: String::new(),
    })
}
