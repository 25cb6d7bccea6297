//! P7: a node is killed under load and started again; how long until it serves right and fresh rows by itself.

#![allow(clippy::disallowed_methods)] // a measurement is in true time

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use stoa_client::{OnLostAnswer, ReadOptions, ViewAnswer, WriterOptions};
use stoa_env::JoinSet;

use super::big::{WRITE_ROWS, WRITERS, node_a};
use super::plan::Plan;
use crate::cpu;
use crate::fixture::{BenchTransport, Fixture};
use crate::load::{Pace, Schedule, Summary, closed_loop, open_loop};
use crate::profile::profile;
use crate::rows::Picks;
use crate::scene::Scene;
use crate::workload::{Keys, Reads};
use crate::writes::{Ledger, OPTIONS, Writes};

/// Keys that must be right.
const KEYS: usize = 1_000;
/// How old what they are may be.
const AGE_MAX: Duration = Duration::from_secs(1);
/// How long one attempt to read them may take.
const ATTEMPT: Duration = Duration::from_millis(500);
/// After so long the measurement is given up.
pub const GIVE_UP: Duration = Duration::from_secs(30);
/// How long latencies are watched after the keys were right.
pub const FAST_LIMIT: Duration = Duration::from_secs(10);
/// How long the node is profiled after its start.
const PROFILED: Duration = Duration::from_secs(4);
/// Requests a second while latencies are compared, and how long each comparison is.
const RATE: u32 = 100;
const WINDOW: Duration = Duration::from_secs(2);

/// Where the files of a node are while it is away.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PageCache {
    /// In the kernel's memory. They are read once before the writes begin: some kernels drop what was not used for a minute.
    Warm,
    /// On the device alone, as after a restart of the machine.
    Dropped,
}

/// How a node came back.
#[derive(Debug, Clone)]
pub struct Restart {
    /// Until the keys were right and no older than a second; what was wrong at last, if they were not within the time given.
    pub right: Result<Duration, String>,
    /// Until the 99th percentile was within twice that before; `None` if it was not within the time given.
    pub fast: Option<Duration>,
    /// Bytes that the node read from its device until the keys were right.
    pub from_device: u64,
    /// CPU time of the node until then.
    pub cpu: Duration,
    /// Reads before, under the same writes.
    pub before: Summary,
    /// What the node spent its first seconds on.
    pub profile: Vec<String>,
}

/// Kills the node of zone a under writes and measures its return.
pub async fn measure_restart(
    plan: Plan,
    fixture: &mut Fixture,
    scene: &Scene,
    cache: PageCache,
) -> anyhow::Result<Restart> {
    let node = node_a(fixture)?;
    let reads = reads_of(fixture, scene, node).await?;
    if cache == PageCache::Warm {
        let dir = fixture.cluster.data_dir(node);
        tokio::task::spawn_blocking(move || read_files(&dir)).await?.context("warming the page cache")?;
    }
    // Without resending, all writers would wait for the killed node, and it would restart without load.
    let options = WriterOptions { on_lost_answer: OnLostAnswer::Resend, ..OPTIONS };
    let ledger = Ledger::new(scene, Keys::Uniform(scene.rows), WRITE_ROWS);
    let writes = Writes::new(&scene.clients[..1], ledger, options).await?;
    let mut under_way = JoinSet::new();
    let time = plan.repetition() * 2 + GIVE_UP + FAST_LIMIT;
    under_way.spawn(closed_loop(writes, WRITERS, Duration::ZERO, time));
    tokio::time::sleep(plan.repetition()).await;
    let before = watch(&reads).await;
    fixture.cluster.kill(&[node]).await?;
    if cache == PageCache::Dropped {
        drop_page_cache()?;
    }
    let start = Instant::now();
    fixture.start_node(node)?;
    let process = fixture.cluster.process_id(node)?;
    let right = async { (until_right(&reads, scene, start).await, cpu::bytes_read(process), cpu::of_process(process)) };
    let ((right, from_device, cpu), profile) = tokio::join!(right, plan.profile(profile(process, PROFILED)));
    let fast = match &right {
        Ok(_) => until_fast(&reads, before.p99, start).await,
        Err(_) => None,
    };
    drop(under_way);
    // Of a node that has ended, what was wrong says more.
    let (from_device, cpu) = if right.is_ok() { (from_device?, cpu?) } else { Default::default() };
    Ok(Restart { right, fast, from_device, cpu, before, profile })
}

async fn reads_of(fixture: &Fixture, scene: &Scene, node: u64) -> anyhow::Result<Arc<Reads<BenchTransport>>> {
    let client = fixture.client_of_node(node).await?;
    let options = ReadOptions { deadline: ATTEMPT, ..ReadOptions::default() }.at_most_behind(AGE_MAX);
    Ok(Arc::new(Reads::new(&client, scene.shape, Keys::Uniform(scene.rows), options).await?))
}

/// By a client that was there before, as that of a service is. A new one would ask the root group for the view, and this one may ask one node alone.
async fn until_right(reads: &Reads<BenchTransport>, scene: &Scene, start: Instant) -> Result<Duration, String> {
    let ids: Vec<u64> = Picks::new(start.elapsed().as_nanos() as u64, scene.rows).take(KEYS).collect();
    let mut last = "nothing was asked yet".to_owned();
    while start.elapsed() < GIVE_UP {
        match reads.get(&ids).await {
            Ok(answer) if !answer.is_complete() || answer.is_stale() => last = lacks(&answer),
            Ok(answer) => match scene.shape.compare(&ids, &answer) {
                Ok(()) => return Ok(start.elapsed()),
                Err(what) => last = what,
            },
            Err(error) => last = error.to_string(),
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Err(last)
}

async fn until_fast(reads: &Arc<Reads<BenchTransport>>, before: Duration, start: Instant) -> Option<Duration> {
    let watched = Instant::now();
    while watched.elapsed() < FAST_LIMIT {
        let found = watch(reads).await;
        if found.p99 <= before * 2 && found.failed + found.dropped == 0 {
            return Some(start.elapsed());
        }
    }
    None
}

/// Reads by a schedule, for a short time.
async fn watch(reads: &Arc<Reads<BenchTransport>>) -> Summary {
    let schedule = Schedule { rate: RATE, warm_up: Duration::ZERO, measured: WINDOW };
    open_loop(reads.clone(), schedule, Pace::Exact).await
}

/// What a read lacks that is not whole and fresh.
fn lacks(answer: &ViewAnswer) -> String {
    let rows = || 0..answer.rows();
    let unanswered = rows().filter(|row| answer.schema_version(*row, 0).is_none()).count();
    let fresh = rows().filter(|row| answer.age(*row, 0).is_some_and(|age| age <= AGE_MAX)).count();
    let (all, old) = (answer.rows(), answer.rows() - unanswered - fresh);
    format!("of {all} rows {unanswered} were not answered, and {old} were too old")
}

/// Reads a file, or all below a directory. What a running node removes meanwhile is left out.
fn read_files(path: &Path) -> std::io::Result<()> {
    let read = || match path.is_dir() {
        true => std::fs::read_dir(path)?.try_for_each(|entry| read_files(&entry?.path())),
        false => std::io::copy(&mut std::fs::File::open(path)?, &mut std::io::sink()).map(drop),
    };
    read().or_else(|error| if error.kind() == std::io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

/// Has the kernel forget what files hold.
fn drop_page_cache() -> anyhow::Result<()> {
    rustix::fs::sync();
    std::fs::write("/proc/sys/vm/drop_caches", "3").context("dropping the page cache needs root")
}
