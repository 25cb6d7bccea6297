//! Background writers that record what was sent and acknowledged, and checks of reads against that record.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use anyhow::{Context, bail, ensure};
use stoa::local_cluster::{LocalCluster, ZONES};
use stoa_client::Client;
use stoa_env::{QuicTransport, TaskGroup};
use stoa_protocol::PartitionId;

use crate::items::{define, read, rows, writer};
use crate::replicas::{self, equal_digests, serving};
use crate::wait::until;

/// Each writer repeatedly writes this many items, all in one call.
pub const ITEMS_PER_WRITER: i64 = 16;
/// Checks also read this many items that were never written, and expect no rows.
const UNWRITTEN: i64 = 50;

/// For each item, the highest write count that was sent and the highest that was acknowledged.
#[derive(Default)]
pub struct WriteTracker(Mutex<State>);

#[derive(Default)]
struct State {
    attempted: BTreeMap<i64, i64>,
    acknowledged: BTreeMap<i64, i64>,
    /// The number of acknowledged batches per partition.
    batches: BTreeMap<PartitionId, u64>,
    /// The error of the last batch that failed.
    last_failure: String,
}

impl WriteTracker {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no task panics while it holds the lock")
    }

    /// Connects a client in each zone, applies the definitions and starts a writer per client. Returns once every
    /// partition has acknowledged `batches` batches.
    pub async fn start(
        cluster: &LocalCluster,
        batches: u64,
    ) -> anyhow::Result<(Vec<Client<QuicTransport>>, Arc<Self>, TaskGroup)> {
        let mut clients = Vec::new();
        for zone in ZONES {
            clients.push(cluster.client(zone).await?);
        }
        define(&clients[0]).await?;
        let tracker = Arc::new(Self::default());
        let writers = tracker.start_writers(&clients);
        tracker.wait_for_batches(&replicas::partitions(&clients[0]), batches).await?;
        Ok((clients, tracker, writers))
    }

    /// Starts one writer per client, each with its own fixed range of items. They run until the returned task group is
    /// dropped or aborted.
    pub fn start_writers(self: &Arc<Self>, clients: &[Client<QuicTransport>]) -> TaskGroup {
        let tasks = TaskGroup::new();
        for (number, client) in clients.iter().enumerate() {
            tasks.spawn("writer", write(client.clone(), number as i64, self.clone()));
        }
        tasks
    }

    /// Records that the `units`-th write of an item is being sent.
    pub fn attempt(&self, item: i64, units: i64) {
        let mut state = self.lock();
        let attempted = state.attempted.entry(item).or_default();
        *attempted = units.max(*attempted);
    }

    /// Records that the `units`-th write of an item was acknowledged.
    pub fn acknowledge(&self, item: i64, units: i64) {
        let mut state = self.lock();
        let acknowledged = state.acknowledged.entry(item).or_default();
        *acknowledged = units.max(*acknowledged);
    }

    /// Records that an item's only write was definitely rejected, so no read may return it.
    pub fn exclude(&self, item: i64) {
        self.lock().attempted.insert(item, 0);
    }

    /// The total number of acknowledged batches.
    pub fn batches(&self) -> u64 {
        self.lock().batches.values().sum()
    }

    /// Waits until every partition has acknowledged `more` further batches.
    pub async fn wait_for_batches(&self, partitions: &BTreeSet<PartitionId>, more: u64) -> anyhow::Result<()> {
        let before = self.lock().batches.clone();
        until("acknowledged batches in every partition", async || {
            let state = self.lock();
            let of = |batches: &BTreeMap<_, _>, partition| batches.get(partition).copied().unwrap_or(0);
            let behind: Vec<_> = partitions
                .iter()
                .map(|partition| (partition, of(&state.batches, partition) - of(&before, partition)))
                .filter(|(_, done)| *done < more)
                .collect();
            ensure!(behind.is_empty(), "{behind:?} of {more}; the last failure: {}", state.last_failure);
            Ok(())
        })
        .await
    }

    /// Waits until reads return every write that was acknowledged before this call. Fails at once if a read returns a
    /// write that was never sent.
    pub async fn check(&self, client: &Client<QuicTransport>, what: &str) -> anyhow::Result<()> {
        let acknowledged = self.lock().acknowledged.clone();
        let mut unsent = None;
        until("the acknowledged writes", async || {
            let found = self.read_all(client).await?;
            unsent = self.find_unsent(&found);
            if unsent.is_some() {
                return Ok(());
            }
            ensure_not_older(&found, &acknowledged).with_context(|| what.to_owned())
        })
        .await?;
        unsent.map_or(Ok(()), |unsent| bail!("{what}: {unsent}"))
    }

    /// Waits for new writes in every partition, and then until default reads return them many times in a row. A single
    /// fresh result could come from a hedged request.
    pub async fn check_fresh(&self, client: &Client<QuicTransport>) -> anyhow::Result<()> {
        self.wait_for_batches(&replicas::partitions(client), 5).await?;
        let acknowledged = self.lock().acknowledged.clone();
        until("fresh default reads", async || {
            for _ in 0..20 {
                ensure_not_older(&self.read_all(client).await?, &acknowledged)?;
            }
            Ok(())
        })
        .await
    }

    /// Like [`Self::check`], but the first complete response must be correct. After a restart of all nodes, replicas
    /// know that they lag and must not serve old rows.
    pub async fn check_first(&self, client: &Client<QuicTransport>, what: &str) -> anyhow::Result<()> {
        let acknowledged = self.lock().acknowledged.clone();
        let found = until("a complete response", async || self.read_all(client).await).await?;
        ensure_not_older(&found, &acknowledged).with_context(|| what.to_owned())?;
        self.find_unsent(&found).map_or(Ok(()), |unsent| bail!("{what}: {unsent}"))
    }

    /// Reads all items that were ever sent, and some that were not.
    pub async fn read_all(&self, client: &Client<QuicTransport>) -> anyhow::Result<BTreeMap<i64, i64>> {
        let sent: Vec<i64> = self.lock().attempted.keys().copied().collect();
        let last = sent.last().copied().context("nothing was sent: there is nothing to verify")?;
        let items: Vec<i64> = sent.into_iter().chain(last + 1..=last + UNWRITTEN).collect();
        read(client, &items, None).await
    }

    /// Describes an item whose write count is higher than any that was sent, if there is one.
    pub fn find_unsent(&self, found: &BTreeMap<i64, i64>) -> Option<String> {
        let state = self.lock();
        let sent = |item| state.attempted.get(item).copied().unwrap_or(0);
        let (item, found) = found.iter().find(|(item, found)| **found > sent(item))?;
        Some(format!("item {item} was sent {} times, and says {found}", sent(item)))
    }

    /// The final check, after all writers have stopped and all nodes are running again. Every node must serve, all
    /// replicas must be equal, every zone must read the acknowledged writes, and no row may exist that was not sent.
    pub async fn verify(&self, cluster: &LocalCluster) -> anyhow::Result<()> {
        let mut clients = Vec::new();
        for zone in ZONES {
            clients.push(until("a client", async || cluster.client(zone).await).await?);
        }
        for node in cluster.nodes() {
            serving(cluster, &clients[0], node).await?;
        }
        let rows = replicas::rows(&equal_digests(&clients[0]).await?);
        let (acknowledged, attempted) = {
            let state = self.lock();
            let possible = state.attempted.values().filter(|units| **units > 0).count();
            (state.acknowledged.len() as u64, possible as u64)
        };
        ensure!((acknowledged..=attempted).contains(&rows), "{rows} rows, and {acknowledged} to {attempted} are right");
        // All replicas are equal now, so no zone may return an old row.
        for (client, zone) in clients.iter().zip(ZONES) {
            self.check_first(client, &format!("zone {zone}, in the end")).await?;
        }
        Ok(())
    }
}

/// Fails if an item is older than its last acknowledged write.
fn ensure_not_older(found: &BTreeMap<i64, i64>, acknowledged: &BTreeMap<i64, i64>) -> anyhow::Result<()> {
    ensure!(!acknowledged.is_empty(), "nothing was acknowledged: there is nothing to verify");
    for (item, acknowledged) in acknowledged {
        let found = found.get(item).copied().unwrap_or(0);
        ensure!(found >= *acknowledged, "item {item} was acknowledged {acknowledged} times, and says {found}");
    }
    Ok(())
}

async fn write(client: Client<QuicTransport>, number: i64, tracker: Arc<WriteTracker>) -> anyhow::Result<()> {
    let items: Vec<i64> = (number * ITEMS_PER_WRITER..(number + 1) * ITEMS_PER_WRITER).collect();
    let writer = writer(&client).await?;
    loop {
        let units = {
            let mut state = tracker.lock();
            let units = state.attempted.get(&items[0]).copied().unwrap_or(0) + 1;
            state.attempted.extend(items.iter().map(|item| (*item, units)));
            units
        };
        let results = writer.write_rows(&rows(items.iter().copied(), units)).await?;
        let mut state = tracker.lock();
        for batch in results {
            match batch.result {
                Ok(_) => {
                    *state.batches.entry(batch.partition).or_default() += 1;
                    state.acknowledged.extend(batch.rows.iter().map(|at| (items[*at as usize], units)));
                }
                Err(error) => state.last_failure = error.to_string(),
            }
        }
    }
}
