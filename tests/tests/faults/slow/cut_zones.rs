//! Network partitions between zones: one zone is isolated in both directions or in one, or two zones are disconnected
//! while the third reaches both.
//!
//! The minority acknowledges nothing, the majority accepts writes, leaders stay where they can, and all replicas are
//! equal afterwards. Every fault is reported, and readers in an isolated zone get fresh rows from the other zones.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use stoa::local_cluster::{LocalCluster, LocalClusterOptions, ZONES};
use stoa_client::Client;
use stoa_env::QuicTransport;
use stoa_protocol::health::Cause;
use stoa_protocol::{FeatureGroup, PartitionId};
use stoa_tests::command::run;
use stoa_tests::direct::DirectClient;
use stoa_tests::items::{GROUP, define, partition_of};
use stoa_tests::replicas::{leader, partitions, serving, terms};
use stoa_tests::wait::{LIMIT, until};
use stoa_tests::write_tracker::WriteTracker;
use stoa_tests::zones::{ZoneNetwork, unavailable_reason};

use crate::PROGRAM;
use crate::faults::reporting::{self, ApiKey};

const PARTITIONS: u64 = 4;
/// Batches that every partition acknowledges in each stage.
const BATCHES: u64 = 5;
/// Leaders must be stable for this many batches while two zones are disconnected. That takes many election timeouts.
const STABLE_BATCHES: u64 = 500;
/// How far terms may rise in that time. A busy machine may lose a leader once.
const ELECTIONS_MAX: u64 = 2;
/// The first item that is written directly to the isolated leader. The background writers use lower ones.
const FIRST_DIRECT: i64 = 1_000;
/// The number of writes to the isolated leader.
const DIRECT_WRITES: usize = 5;
/// The deadline of each of those writes.
const DEADLINE: Duration = Duration::from_secs(2);

/// The state that all stages share.
struct Stage {
    network: ZoneNetwork,
    cluster: LocalCluster,
    client: Client<QuicTransport>,
    group: FeatureGroup,
    tracker: Arc<WriteTracker>,
    next_item: i64,
}

#[test]
fn the_majority_stays_available_through_network_partitions() -> anyhow::Result<()> {
    if let Some(why) = unavailable_reason() {
        return stoa_tests::skip_setup(&["ip"], &why);
    }
    let network = ZoneNetwork::new()?;
    network.enter()?;
    // Use one thread, because network namespaces are per thread, and a socket belongs to that of the thread that
    // creates it.
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(all(network))
}

async fn all(network: ZoneNetwork) -> anyhow::Result<()> {
    let options = LocalClusterOptions {
        partitions: PARTITIONS,
        places: network.places(),
        // Each node listens inside its own namespace.
        config: "threads: 1\nhttp: {listen: \"0.0.0.0:0\", tls: false}\n".to_owned(),
        ..LocalClusterOptions::new("cut_zones", PROGRAM)
    };
    let cluster = LocalCluster::start(options, LIMIT).await?;
    let mut clients = Vec::new();
    for zone in ZONES {
        clients.push(cluster.client(zone).await?);
    }
    define(&clients[0]).await?;
    let tracker = Arc::new(WriteTracker::default());
    let writers = tracker.start_writers(&clients);
    let client = clients.swap_remove(0);
    let group = client.group(GROUP).await?.definition().clone();
    let mut stage = Stage { network, cluster, client, group, tracker, next_item: FIRST_DIRECT };
    stage.progress(BATCHES).await?;
    stage.isolate_one_zone("in both directions", |network, zone, other| network.disconnect(zone, other)).await?;
    stage.isolate_one_zone("outward", |network, zone, other| network.block(zone, other)).await?;
    stage.isolate_one_zone("inward", |network, zone, other| network.block(other, zone)).await?;
    stage.disconnect_two_zones().await?;
    writers.abort_all();
    stage.tracker.verify(&stage.cluster).await
}

impl Stage {
    async fn progress(&self, batches: u64) -> anyhow::Result<()> {
        self.tracker.wait_for_batches(&partitions(&self.client), batches).await
    }

    /// Isolates the zone of a leader from both other zones.
    async fn isolate_one_zone(
        &mut self,
        how: &str,
        fault: impl Fn(&ZoneNetwork, &str, &str) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let key = ApiKey::create(&self.cluster, "app").await?;
        let partition = partitions(&self.client).pop_first().context("a cluster has a partition")?;
        let node = leader(&self.client, partition).await?;
        let zone = self.cluster.zone(node)?.to_owned();
        let direct = DirectClient::to(&self.cluster, &self.client, node)?;
        direct.connect().await?;
        for other in ZONES.into_iter().filter(|other| *other != zone) {
            fault(&self.network, &zone, other)?;
        }
        println!("zone {zone}, whose node leads partition {partition}, is cut {how}");
        // Clients can reach the leader, but it cannot reach a quorum.
        for _ in 0..DIRECT_WRITES {
            let item = self.item_of(partition)?;
            self.tracker.attempt(item, 1);
            match direct.write(&self.group, partition, item, 1, DEADLINE).await {
                Ok(answer) => bail!("node {node} is alone and acknowledges item {item}: {answer:?}"),
                Err(error) if error.rules_out_write() => self.tracker.exclude(item),
                Err(_) => {}
            }
        }
        self.progress(BATCHES).await?;
        let now = leader(&self.client, partition).await?;
        ensure!(now != node, "node {node} still leads partition {partition} with the highest term");
        reporting::reported(&self.cluster, node, Cause::Unreachable, "unreachable").await?;
        reporting::only_it_can_stop(&self.cluster, node).await?;
        // It may be the only node that the clients in its zone can reach.
        reporting::readiness(&self.cluster, node, 200, "").await?;
        self.tracker.check_fresh(&self.cluster.client(&zone).await?).await?;
        let deleted = key.delete(&self.cluster).await?;
        ensure!(deleted.printed(&format!("node {node}")), "node {node} is isolated and is not named: {deleted:?}");
        self.heal().await?;
        key.rejected_by(&self.cluster, node).await
    }

    async fn heal(&self) -> anyhow::Result<()> {
        self.network.heal()?;
        for node in self.cluster.nodes() {
            serving(&self.cluster, &self.client, node).await?;
        }
        reporting::recovered(&self.cluster).await?;
        self.progress(BATCHES).await
    }

    /// Disconnects the first zone from the last. The middle one still reaches both.
    async fn disconnect_two_zones(&self) -> anyhow::Result<()> {
        self.network.disconnect(ZONES[0], ZONES[2])?;
        self.progress(BATCHES).await?;
        // Any elections that the fault caused have finished by now.
        let before = terms(&self.client).await?;
        self.progress(STABLE_BATCHES).await?;
        let after = terms(&self.client).await?;
        println!("terms before and after {STABLE_BATCHES} batches with two zones cut: {before:?} {after:?}");
        for (partition, term) in &after {
            let increase = term - before.get(partition).copied().unwrap_or(0);
            ensure!(increase <= ELECTIONS_MAX, "partition {partition}: its term has risen by {increase}");
        }
        // Every quorum now depends on the node in the middle.
        until("a reported cut", async || {
            let status = run(&self.cluster, &["status"]).await?;
            ensure!(
                status.code == Some(1) && (status.printed("cannot reach") || status.printed("unreachable")),
                "{status:?}"
            );
            Ok(())
        })
        .await?;
        reporting::cannot_stop(&self.cluster, 2, "no quorum").await?;
        for zone in ZONES {
            self.tracker.check_fresh(&self.cluster.client(zone).await?).await?;
        }
        self.heal().await
    }

    /// An unused item that belongs to this partition.
    fn item_of(&mut self, partition: PartitionId) -> anyhow::Result<i64> {
        loop {
            self.next_item += 1;
            if partition_of(&self.client, &self.group, self.next_item)? == partition {
                return Ok(self.next_item);
            }
        }
    }
}
