//! `stoa demo`: a half-minute demonstration of a zone failure.
//!
//! It starts six node processes in three zones, loads retail features, and sends a ranking service's requests in an
//! open loop. Halfway through, it kills one zone. At the end, it verifies that no write was lost and no value was
//! wrong.
//!
//! On a machine that is short of CPU, it lowers its rate, and tolerates the reads that were late for that reason.

mod cpu_monitor;
mod cpu_waits;
mod failures;
mod pace;
mod report;
mod workload;
mod writers;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use stoa_client::Client;
use stoa_env::{Clock, QuicTransport, RealClock};
use stoa_protocol::PartitionId;
use stoa_runtime::demo::shop::{self, ShopData};
use stoa_runtime::demo::truth::Truth;
use stoa_runtime::local_cluster::{Files, LocalCluster, LocalClusterOptions, ZONES};

use self::cpu_monitor::CpuMonitor;
use self::pace::Pace;
use self::report::Report;
use self::workload::{Phases, Workload};
use self::writers::Writers;
use crate::common::terminal::{note, print_line, print_text};

/// The zone that is killed.
const LOST_ZONE: &str = "a";
/// How long forming the cluster may take.
const FORM_LIMIT: Duration = Duration::from_secs(60);
/// How long the replicas may take to converge after the run.
const SETTLE_LIMIT: Duration = Duration::from_secs(60);

/// Run a ranking workload through a zone failure.
#[derive(Debug, Args)]
pub struct DemoCommand {
    /// Duration of the ranking workload. One zone is killed halfway through.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(12..=3_600))]
    seconds: u64,
    /// Requests per second, sent on a fixed schedule (open loop). It is lowered if the machine is short of CPU.
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u64).range(1..=20_000))]
    rate: u64,
    /// Number of partitions.
    #[arg(long, default_value_t = 12, value_parser = clap::value_parser!(u64).range(1..=256))]
    partitions: u64,
    /// Directory with a custom catalog and data, laid out like `examples/demo` in the repository.
    #[arg(long)]
    data: Option<PathBuf>,
    /// Print one JSON object instead of the table.
    #[arg(long)]
    json: bool,
    /// Keep the cluster's files and print their location.
    #[arg(long = "keep-files", alias = "keep")]
    keep: bool,
}

impl DemoCommand {
    /// Runs the demo; exit status 1 unless it [passed](Report::passed).
    pub async fn run(self) -> anyhow::Result<u8> {
        let data = ShopData::open(self.data.as_deref())?;
        let mut cluster = LocalCluster::start(self.cluster()?, FORM_LIMIT).await?;
        let result = self.run_on(&mut cluster, data.path()).await;
        if result.is_err() {
            note(&cluster.log_tails());
        }
        cluster.stop().await;
        let report = result?;
        match self.json {
            true => print_line(&report.json().to_string())?,
            false => print_text(&report.table().to_string())?,
        }
        Ok(u8::from(!report.passed()))
    }

    fn cluster(&self) -> anyhow::Result<LocalClusterOptions> {
        Ok(LocalClusterOptions {
            nodes_per_zone: 2,
            partitions: self.partitions,
            files: if self.keep { Files::Keep } else { Files::Remove },
            ..LocalClusterOptions::new("demo", std::env::current_exe()?)
        })
    }

    async fn run_on(&self, cluster: &mut LocalCluster, data: &Path) -> anyhow::Result<Report> {
        let mut clients = Vec::new();
        for zone in ZONES {
            clients.push(cluster.client(zone).await?);
        }
        let admin = clients[0].clone();
        let map = admin.map();
        note(&format!(
            "{} nodes in {} zones formed a cluster of {} partitions, each with a voter in every zone",
            map.nodes.len(),
            ZONES.len(),
            map.sets.iter().map(|set| set.partitions.len()).sum::<usize>()
        ));
        let mut report = Report::new(self.rate, self.seconds);
        let start = RealClock.boot();
        report.rows_loaded = shop::load_shop(&admin, data).await?;
        report.load_seconds = RealClock.boot().since(start).as_secs_f64();
        note(&format!("{} rows loaded, {:.0} rows/s", report.rows_loaded, report.rows_per_s()));
        let truth = Arc::new(Truth::read(&admin, data).await?);
        // Reads are local, so a replica that is still applying the load would lack rows.
        wait_for_equal_digests(&admin, &mut Report::default()).await;
        note(&format!(
            "{} requests/s: one household and 100 candidate products each, {} features per row",
            self.rate,
            truth.features()
        ));
        let pace = Pace::new(self.rate);
        let monitor = CpuMonitor::start(processes(cluster), pace.clone())?;
        let start = RealClock.boot();
        let half = Duration::from_secs(self.seconds) / 2;
        // The zone stays down for at least the five-second window that the report evaluates separately.
        let downtime = (Duration::from_secs(self.seconds) / 4).max(Duration::from_millis(5_500));
        let phases = Phases { start, loss: start.plus(half), back: start.plus(half + downtime) };
        let writers = Writers::start(&clients, truth.clone(), &pace).await?;
        let workload = Workload::start(&clients, truth.clone(), phases, pace.clone(), self.seconds).await?;
        sleep_until(phases.loss).await;
        note(&format!("killing all nodes in zone {LOST_ZONE} (kill -9)"));
        let killed = RealClock.boot();
        cluster.kill_zone(LOST_ZONE).await?;
        writers.note_zone_gone();
        sleep_until(phases.back).await;
        note(&format!("restarting zone {LOST_ZONE}"));
        cluster.start_zone(LOST_ZONE)?;
        monitor.watch(processes(cluster));
        let reads = workload.finish().await?;
        let acknowledged = writers.finish(killed, &mut report).await;
        reads.fill_in(&monitor.finish()?, &mut report);
        (report.short_of_cpu, report.final_rate) = (pace.is_short_of_cpu(), pace.rate());
        wait_for_equal_digests(&admin, &mut report).await;
        let (checked, wrong) = truth.compare_acknowledged(&clients, &acknowledged).await?;
        report.values_checked += checked;
        report.values_wrong += wrong;
        Ok(report)
    }
}

/// The process IDs of the running nodes.
fn processes(cluster: &LocalCluster) -> Vec<u32> {
    cluster.nodes().into_iter().filter_map(|node| cluster.process_id(node).ok()).collect()
}

/// Waits until all three replicas of every partition have equal digests at equal positions.
async fn wait_for_equal_digests(client: &Client<QuicTransport>, report: &mut Report) {
    let start = RealClock.boot();
    let mut pending: Vec<PartitionId> = client.map().partitions_in_use().map(|p| p.id).collect();
    report.partitions = pending.len();
    let limit = Duration::from_secs(2);
    while !pending.is_empty() && RealClock.boot().since(start) < SETTLE_LIMIT {
        let mut unequal = Vec::new();
        for id in pending {
            // Balancing moves replicas while the demo runs.
            let replicas = client.map().partition(id).map(|p| p.replicas.clone()).unwrap_or_default();
            let mut digests = Vec::new();
            for replica in &replicas {
                digests.push(client.digest(replica.node, id, limit).await.ok());
            }
            let equal = !digests.is_empty() && digests.iter().all(|d| d.is_some() && *d == digests[0]);
            match equal {
                true => report.digests.push((id, digests[0].clone().expect("all of them are there"))),
                false => unequal.push(id),
            }
        }
        pending = unequal;
        if !pending.is_empty() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
    report.digests_unequal = pending;
    report.settled_ms = RealClock.boot().since(start).as_millis() as u64;
}

async fn sleep_until(when: stoa_env::BootTime) {
    tokio::time::sleep(when.since(RealClock.boot())).await;
}
