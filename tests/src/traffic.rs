//! Steady reads and writes that verify every result, for tests that change a cluster under load.
//!
//! Each write updates the hot rows and inserts new rows. Those are never written again, so a later write cannot hide
//! the loss of an earlier one.

use std::io::Write;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use anyhow::{Context, ensure};
use stoa::local_cluster::{LocalCluster, ZONES};
use stoa_client::{Client, View};
use stoa_env::{BootTime, Clock, JoinSet, QuicTransport, RealClock};
use stoa_protocol::Position;

use crate::items::{VIEW, define, position, read, read_view, rows, writer};
use crate::replicas::{self, equal_digests};
use crate::wait::until;

const HOT: Range<i64> = 0..20;
/// Rows that are written once before the reads start.
const COLD: Range<i64> = HOT.end..4_020;
const READ_ROWS: i64 = 100;
const INSERTS_PER_WRITE: i64 = 10;
const WRITE_EVERY: Duration = Duration::from_millis(200);
const READERS_PER_ZONE: u32 = 8;
/// One read in this many passes the position of the last write; the others use the default consistency.
const READ_YOUR_WRITES_EVERY: i64 = 10;

#[derive(Default)]
struct State {
    /// The number of acknowledged writes. At most one more is in flight.
    writes: i64,
    position: Position,
    reads: u64,
    failures: Vec<String>,
    stopping: bool,
}

#[derive(Clone, Default)]
struct Shared(Arc<Mutex<State>>);

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no task panics while it holds the lock")
    }
}

/// Readers in every zone and one writer. They keep the clients that they started with.
pub struct Traffic {
    shared: Shared,
    tasks: JoinSet<()>,
    started: BootTime,
}

impl Traffic {
    /// Applies the catalog, writes the initial rows and starts the traffic. Readers catch up after a delay, so the
    /// average rate holds as long as the machine can sustain it.
    pub async fn start(cluster: &LocalCluster, reads_per_s: u32) -> anyhow::Result<Self> {
        let client = cluster.client(ZONES[0]).await?;
        define(&client).await?;
        let written = writer(&client).await?.write_rows(&rows(0..COLD.end, 1)).await?;
        let (shared, mut tasks) = (Shared::default(), JoinSet::new());
        shared.lock().position = position(&client, &written)?;
        equal_digests(&client).await?;

        let every = Duration::from_secs(1) * READERS_PER_ZONE * ZONES.len() as u32 / reads_per_s;
        for zone in ZONES {
            let view = Arc::new(cluster.client(zone).await?.view(VIEW).await?);
            for number in 0..READERS_PER_ZONE {
                tasks.spawn(keep_reading(view.clone(), shared.clone(), (zone, number), every));
            }
        }
        let state = shared.clone();
        tasks.spawn(async move {
            if let Err(error) = keep_writing(&client, &state).await {
                state.lock().failures.push(format!("write: {error:#}"));
            }
        });
        Ok(Self { shared, tasks, started: RealClock.boot() })
    }

    /// Waits for further reads and writes, prints the counts, and fails if any request has failed so far.
    pub async fn checkpoint(&self, stage: &str) -> anyhow::Result<()> {
        let reads = self.shared.lock().reads + 100;
        let writes = self.shared.lock().writes + 3;
        until("further reads and writes", async || {
            let state = self.shared.lock();
            ensure!(state.reads >= reads && state.writes >= writes || !state.failures.is_empty(), "stalled: {stage}");
            Ok(())
        })
        .await?;
        self.report(stage)
    }

    fn report(&self, stage: &str) -> anyhow::Result<()> {
        let State { reads, writes, failures, .. } = &*self.shared.lock();
        let seconds = RealClock.boot().since(self.started).as_secs_f64();
        let (rate, failed) = (*reads as f64 / seconds, failures.len());
        // Bypasses the harness's output capture, so that the counts appear in the CI log.
        writeln!(
            std::io::stderr(),
            "{seconds:.0} s, {stage}: {reads} reads of {READ_ROWS} rows ({rate:.0}/s), {writes} writes, {failed} failed or wrong"
        )?;
        ensure!(failed == 0, "{stage}: the first failures:\n{}", failures[..failed.min(5)].join("\n"));
        Ok(())
    }

    /// Lets the requests in flight finish, and fails if any request has failed.
    pub async fn stop(&mut self) -> anyhow::Result<()> {
        self.shared.lock().stopping = true;
        while let Some(ended) = self.tasks.join_next().await {
            ended?;
        }
        self.report("traffic stopped")
    }

    /// After [`Self::stop`]: all replicas are equal, and hold exactly the acknowledged rows.
    pub async fn verify(&self, cluster: &LocalCluster) -> anyhow::Result<()> {
        self.verify_with_other_rows(cluster, 0).await
    }

    /// [`Self::verify`] for a cluster that also has this many rows in other feature groups.
    pub async fn verify_with_other_rows(&self, cluster: &LocalCluster, other_rows: u64) -> anyhow::Result<()> {
        let writes = self.shared.lock().writes;
        let items: Vec<i64> = (0..inserts(writes).start).collect();
        for zone in ZONES {
            let client = cluster.client(zone).await?;
            let stored = replicas::rows(&equal_digests(&client).await?);
            let acknowledged = items.len() as u64 + other_rows;
            ensure!(stored == acknowledged, "{stored} rows are stored, {acknowledged} were acknowledged");
            for (item, units) in read(&client, &items, None).await? {
                ensure!(units == expected(item, writes), "zone {zone}: item {item} is {units} after {writes} writes");
            }
        }
        Ok(writeln!(std::io::stderr(), "all {} acknowledged rows are correct in every zone", items.len())?)
    }
}

/// The rows that the next write inserts.
fn inserts(writes: i64) -> Range<i64> {
    let first = COLD.end + writes * INSERTS_PER_WRITE;
    first..first + INSERTS_PER_WRITE
}

/// The value of an existing row after this many writes.
fn expected(item: i64, writes: i64) -> i64 {
    if HOT.contains(&item) { writes + 1 } else { 1 }
}

async fn keep_writing(client: &Client<QuicTransport>, shared: &Shared) -> anyhow::Result<()> {
    let writer = writer(client).await?;
    let mut ticks = tokio::time::interval(WRITE_EVERY);
    while !shared.lock().stopping {
        ticks.tick().await;
        let writes = shared.lock().writes;
        let mut batch = rows(HOT, expected(HOT.start, writes + 1));
        batch.extend(rows(inserts(writes), 1));
        let written = position(client, &writer.write_rows(&batch).await?)?;
        let mut state = shared.lock();
        (state.writes, state.position) = (writes + 1, written);
    }
    Ok(())
}

async fn keep_reading(view: Arc<View<QuicTransport>>, shared: Shared, (zone, number): (&str, u32), every: Duration) {
    let mut ticks = tokio::time::interval(every);
    ticks.reset_after(every * number / READERS_PER_ZONE);
    let mut turn = i64::from(number);
    while !shared.lock().stopping {
        ticks.tick().await;
        turn += 1;
        let result = read_once(&view, &shared, turn).await;
        let mut state = shared.lock();
        state.reads += 1;
        state.failures.extend(result.err().map(|error| format!("zone {zone}: {error:#}")));
    }
}

async fn read_once(view: &View<QuicTransport>, shared: &Shared, turn: i64) -> anyhow::Result<()> {
    let (oldest, at_least) = match &*shared.lock() {
        state if turn % READ_YOUR_WRITES_EVERY == 0 => (state.writes, Some(state.position.clone())),
        _ => (0, None),
    };
    let cold = (turn * READ_ROWS..).map(|at| COLD.start + at % (COLD.end - COLD.start));
    let items: Vec<i64> = HOT.chain(cold).take(READ_ROWS as usize).collect();
    let found = read_view(view, &items, at_least.as_ref()).await.context("failed read")?;
    let newest = shared.lock().writes + 1;
    for (item, units) in found {
        let allowed = expected(item, oldest)..=expected(item, newest);
        ensure!(allowed.contains(&units), "wrong value: item {item} is {units}, expected {allowed:?}");
    }
    Ok(())
}
