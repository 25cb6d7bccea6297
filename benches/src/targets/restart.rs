//! P7: kills and restarts a node under load, and measures the time until it serves correct and fresh rows on its own.

#![allow(clippy::disallowed_methods)] // benchmarks use the real clock

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use stoa_client::{OnLostAnswer, ReadOptions, ViewAnswer, WriterOptions};
use stoa_env::JoinSet;

use super::large_cluster::{WRITE_ROWS, WRITERS, node_a};
use super::plan::Plan;
use crate::data::rows::RandomIds;
use crate::harness::fixture::{BenchTransport, Fixture};
use crate::host::profile::profile;
use crate::host::usage;
use crate::loadgen::{Pace, Schedule, Summary, closed_loop, open_loop};
use crate::workload::dataset::Dataset;
use crate::workload::writes::{Ledger, OPTIONS, Writes};
use crate::workload::{Keys, Reads};

/// The number of keys that must be correct.
const KEYS: usize = 1_000;
/// The maximum staleness of those rows.
const AGE_MAX: Duration = Duration::from_secs(1);
/// The deadline of one attempt to read them.
const ATTEMPT: Duration = Duration::from_millis(500);
/// The measurement is aborted after this long.
pub const RECOVERY_LIMIT: Duration = Duration::from_secs(30);
/// How long to wait for latency to recover once the keys are correct.
pub const LATENCY_RECOVERY_LIMIT: Duration = Duration::from_secs(10);
/// How long the node is profiled after its start.
const PROFILED: Duration = Duration::from_secs(4);
/// The requests per second and the duration of each latency measurement.
const RATE: u32 = 100;
const WINDOW: Duration = Duration::from_secs(2);

/// The state of the page cache at the restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PageCache {
    /// The node's files are cached. They are read once before the writes start, because some kernels evict pages after
    /// a minute without use.
    Warm,
    /// The node's files are only on disk, as after a reboot.
    Dropped,
}

/// The results of one restart.
#[derive(Debug, Clone)]
pub struct Restart {
    /// The time until the keys were correct and at most one second stale, or the last error on timeout.
    pub correct: Result<Duration, String>,
    /// The time until p99 was at most twice that before the restart, or `None` on timeout.
    pub latency_recovered: Option<Duration>,
    /// The bytes that the node read from disk until the keys were correct.
    pub disk_read_bytes: u64,
    /// The node's CPU time until then.
    pub cpu: Duration,
    /// Reads before the restart, under the same write load.
    pub before: Summary,
    /// The CPU profile of the node's first seconds.
    pub profile: Vec<String>,
}

/// Kills the node of zone a during writes, and measures its recovery.
pub async fn measure_restart(
    plan: Plan,
    fixture: &mut Fixture,
    dataset: &Dataset,
    cache: PageCache,
) -> anyhow::Result<Restart> {
    let node = node_a(fixture)?;
    let reads = reads_of(fixture, dataset, node).await?;
    if cache == PageCache::Warm {
        let dir = fixture.cluster.data_dir(node);
        tokio::task::spawn_blocking(move || read_files(&dir)).await?.context("warming the page cache")?;
    }
    // Without resending, all writers would wait for the killed node, and it would restart without load.
    let options = WriterOptions { on_lost_answer: OnLostAnswer::Resend, ..OPTIONS };
    let ledger = Ledger::new(dataset, Keys::Uniform(dataset.rows), WRITE_ROWS);
    let writes = Writes::new(&dataset.clients[..1], ledger, options).await?;
    let mut in_flight = JoinSet::new();
    let time = plan.repetition() * 2 + RECOVERY_LIMIT + LATENCY_RECOVERY_LIMIT;
    in_flight.spawn(closed_loop(writes, WRITERS, Duration::ZERO, time));
    tokio::time::sleep(plan.repetition()).await;
    let before = measure_latency(&reads).await;
    fixture.cluster.kill(&[node]).await?;
    if cache == PageCache::Dropped {
        drop_page_cache()?;
    }
    let start = Instant::now();
    fixture.start_node(node)?;
    let process = fixture.cluster.process_id(node)?;
    let correct =
        async { (until_correct(&reads, dataset, start).await, usage::bytes_read(process), usage::cpu_time(process)) };
    let ((correct, disk_read_bytes, cpu), profile) = tokio::join!(correct, plan.profile(profile(process, PROFILED)));
    let latency_recovered = match &correct {
        Ok(_) => until_latency_recovers(&reads, before.p99, start).await,
        Err(_) => None,
    };
    drop(in_flight);
    // If the node has exited, the read error is more informative than the missing process statistics.
    let (disk_read_bytes, cpu) = if correct.is_ok() { (disk_read_bytes?, cpu?) } else { Default::default() };
    Ok(Restart { correct, latency_recovered, disk_read_bytes, cpu, before, profile })
}

async fn reads_of(fixture: &Fixture, dataset: &Dataset, node: u64) -> anyhow::Result<Arc<Reads<BenchTransport>>> {
    let client = fixture.client_of_node(node).await?;
    let options = ReadOptions { deadline: ATTEMPT, ..ReadOptions::default() }.at_most_behind(AGE_MAX);
    Ok(Arc::new(Reads::new(&client, dataset.shape, Keys::Uniform(dataset.rows), options).await?))
}

/// Polls with a client that predates the restart, as a service would. A new client would have to fetch the view from
/// the metadata group, and this one can reach only one node.
async fn until_correct(reads: &Reads<BenchTransport>, dataset: &Dataset, start: Instant) -> Result<Duration, String> {
    let ids: Vec<u64> = RandomIds::new(start.elapsed().as_nanos() as u64, dataset.rows).take(KEYS).collect();
    let mut last = "nothing was asked yet".to_owned();
    while start.elapsed() < RECOVERY_LIMIT {
        match reads.get(&ids).await {
            Ok(answer) if !answer.is_complete() || answer.is_stale() => last = describe_gaps(&answer),
            Ok(answer) => match dataset.shape.compare(&ids, &answer) {
                Ok(()) => return Ok(start.elapsed()),
                Err(what) => last = what,
            },
            Err(error) => last = error.to_string(),
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Err(last)
}

async fn until_latency_recovers(
    reads: &Arc<Reads<BenchTransport>>,
    before: Duration,
    start: Instant,
) -> Option<Duration> {
    let watched = Instant::now();
    while watched.elapsed() < LATENCY_RECOVERY_LIMIT {
        let result = measure_latency(reads).await;
        if result.p99 <= before * 2 && result.failed + result.dropped == 0 {
            return Some(start.elapsed());
        }
    }
    None
}

/// Measures read latency with a short open loop.
async fn measure_latency(reads: &Arc<Reads<BenchTransport>>) -> Summary {
    let schedule = Schedule { rate: RATE, warm_up: Duration::ZERO, measured: WINDOW };
    open_loop(reads.clone(), schedule, Pace::Exact).await
}

/// Describes the missing and stale rows of a response.
fn describe_gaps(answer: &ViewAnswer) -> String {
    let rows = || 0..answer.rows();
    let unanswered = rows().filter(|row| answer.schema_version(*row, 0).is_none()).count();
    let fresh = rows().filter(|row| answer.age(*row, 0).is_some_and(|age| age <= AGE_MAX)).count();
    let (all, old) = (answer.rows(), answer.rows() - unanswered - fresh);
    format!("of {all} rows {unanswered} were not answered, and {old} were too old")
}

/// Reads a file, or a directory recursively. Files that the running node removes meanwhile are skipped.
fn read_files(path: &Path) -> std::io::Result<()> {
    let read = || match path.is_dir() {
        true => std::fs::read_dir(path)?.try_for_each(|entry| read_files(&entry?.path())),
        false => std::io::copy(&mut std::fs::File::open(path)?, &mut std::io::sink()).map(drop),
    };
    read().or_else(|error| if error.kind() == std::io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

fn drop_page_cache() -> anyhow::Result<()> {
    rustix::fs::sync();
    std::fs::write("/proc/sys/vm/drop_caches", "3").context("dropping the page cache needs root")
}
