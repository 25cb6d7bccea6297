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
use stoa_tests::direct::Direct;
use stoa_tests::items::{GROUP, define, partition_of};
use stoa_tests::ledger::Ledger;
use stoa_tests::replicas::{leader, partitions, serves, terms};
use stoa_tests::wait::{LIMIT, until};
use stoa_tests::zones::{ZoneNetwork, impossible};

use crate::PROGRAM;
use crate::faults::{self, ApiKey};

const PARTITIONS: u64 = 4;
/// Batches that every partition acknowledges in each stage.
const BATCHES: u64 = 5;
/// Leaders must be stable for this many batches while two zones are disconnected. That takes many election timeouts.
const CALM_BATCHES: u64 = 500;
/// How far terms may rise in that time. A busy machine may lose a leader once.
const CALM_TERMS: u64 = 2;
/// The first item that is written directly to the isolated leader. The background writers use lower ones.
const FIRST_DIRECT: i64 = 1_000;
/// The number of writes to the isolated leader.
const DIRECT: usize = 5;
/// The deadline of each of those writes.
const PATIENCE: Duration = Duration::from_secs(2);

/// The state that all stages share.
struct Stage {
    network: ZoneNetwork,
    cluster: LocalCluster,
    client: Client<QuicTransport>,
    group: FeatureGroup,
    ledger: Arc<Ledger>,
    next_item: i64,
}

#[test]
fn zones_are_cut_from_each_other_and_joined_again() -> anyhow::Result<()> {
    if let Some(why) = impossible() {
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
    let ledger = Arc::new(Ledger::default());
    let writers = ledger.start_writers(&clients);
    let client = clients.swap_remove(0);
    let group = client.group(GROUP).await?.definition().clone();
    let mut stage = Stage { network, cluster, client, group, ledger, next_item: FIRST_DIRECT };
    stage.progress(BATCHES).await?;
    stage.one_zone_is_cut("in both directions", |network, zone, other| network.cut(zone, other)).await?;
    stage.one_zone_is_cut("outward", |network, zone, other| network.cut_way(zone, other)).await?;
    stage.one_zone_is_cut("inward", |network, zone, other| network.cut_way(other, zone)).await?;
    stage.two_zones_do_not_see_each_other().await?;
    writers.abort_all();
    stage.ledger.judge(&stage.cluster).await
}

impl Stage {
    async fn progress(&self, batches: u64) -> anyhow::Result<()> {
        self.ledger.progress(&partitions(&self.client), batches).await
    }

    /// Isolates the zone of a leader from both other zones.
    async fn one_zone_is_cut(
        &mut self,
        how: &str,
        cut: impl Fn(&ZoneNetwork, &str, &str) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let key = ApiKey::create(&self.cluster, "app").await?;
        let partition = partitions(&self.client).pop_first().context("a cluster has a partition")?;
        let node = leader(&self.client, partition).await?;
        let zone = self.cluster.zone(node)?.to_owned();
        let direct = Direct::to(&self.cluster, &self.client, node)?;
        direct.connect().await?;
        for other in ZONES.into_iter().filter(|other| *other != zone) {
            cut(&self.network, &zone, other)?;
        }
        println!("zone {zone}, whose node leads partition {partition}, is cut {how}");
        // Clients can reach the leader, but it cannot reach a quorum.
        for _ in 0..DIRECT {
            let item = self.item_of(partition)?;
            self.ledger.attempt(item, 1);
            match direct.write(&self.group, partition, item, 1, PATIENCE).await {
                Ok(answer) => bail!("node {node} is alone and acknowledges item {item}: {answer:?}"),
                Err(error) if error.excludes_it() => self.ledger.exclude(item),
                Err(_) => {}
            }
        }
        self.progress(BATCHES).await?;
        let now = leader(&self.client, partition).await?;
        ensure!(now != node, "node {node} still leads partition {partition} with the highest term");
        faults::reported(&self.cluster, node, Cause::Unreachable, "unreachable").await?;
        faults::only_it_can_stop(&self.cluster, node).await?;
        // It may be the only node that the clients in its zone can reach.
        faults::readiness(&self.cluster, node, 200, "").await?;
        self.ledger.check_fresh(&self.cluster.client(&zone).await?).await?;
        let deleted = key.delete(&self.cluster).await?;
        ensure!(deleted.says(&format!("node {node}")), "node {node} is isolated and is not named: {deleted:?}");
        self.heal().await?;
        key.rejected_by(&self.cluster, node).await
    }

    async fn heal(&self) -> anyhow::Result<()> {
        self.network.heal()?;
        for node in self.cluster.nodes() {
            serves(&self.cluster, &self.client, node).await?;
        }
        faults::recovered(&self.cluster).await?;
        self.progress(BATCHES).await
    }

    /// Disconnects the first zone from the last. The middle one still reaches both.
    async fn two_zones_do_not_see_each_other(&self) -> anyhow::Result<()> {
        self.network.cut(ZONES[0], ZONES[2])?;
        self.progress(BATCHES).await?;
        // Any elections that the fault caused have finished by now.
        let before = terms(&self.client).await?;
        self.progress(CALM_BATCHES).await?;
        let after = terms(&self.client).await?;
        println!("terms before and after {CALM_BATCHES} batches with two zones cut: {before:?} {after:?}");
        for (partition, term) in &after {
            let risen = term - before.get(partition).copied().unwrap_or(0);
            ensure!(risen <= CALM_TERMS, "partition {partition}: its term has risen by {risen}");
        }
        // Every quorum now depends on the node in the middle.
        until("a reported cut", async || {
            let status = run(&self.cluster, &["status"]).await?;
            ensure!(
                status.code == Some(1) && (status.says("cannot reach") || status.says("unreachable")),
                "{status:?}"
            );
            Ok(())
        })
        .await?;
        faults::cannot_stop(&self.cluster, 2, "no quorum").await?;
        for zone in ZONES {
            self.ledger.check_fresh(&self.cluster.client(zone).await?).await?;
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
