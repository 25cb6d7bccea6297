//! A change stream consumer gets every batch once despite node failures, is told about gaps, and gets nothing that it
//! may not read.

use std::collections::BTreeMap;

use anyhow::{Context, bail, ensure};
use stoa::definitions::parse_definitions;
use stoa::local_cluster::{LocalCluster, LocalClusterOptions, ZONES};
use stoa_client::{After, Change, ChangePosition, Changes, ChangesError, Droppable, WriteOptions};
use stoa_env::QuicTransport;
use stoa_protocol::message::SessionSequence;
use stoa_protocol::{FeatureGroup, LogIndex, PartitionId, RowBatch, RowBatchBuilder, Value, Wire};
use stoa_tests::command::{command, finish};
use stoa_tests::items::{FIRST_EVENT_US, GROUP, define, key, partition_of};
use stoa_tests::replicas::{at_latest_version, equal_digests, files_in, leader, partitions};
use stoa_tests::wait::{LIMIT, until};

use crate::PROGRAM;

type Client = stoa_client::Client<QuicTransport>;
/// Batches by partition and log index.
type Written = BTreeMap<(PartitionId, LogIndex), RowBatch>;

const CONSUMER: &str = "history";
/// More batches than the log retains without a registered consumer.
const MANY: usize = 100;

pub async fn start(name: &str, partitions: u64) -> anyhow::Result<(LocalCluster, Client)> {
    let options = LocalClusterOptions::new(name, PROGRAM);
    let config = "log: {replay_mib_max: 1}\n".into();
    let cluster = LocalCluster::start(LocalClusterOptions { partitions, config, ..options }, LIMIT).await?;
    let client = cluster.client(ZONES[0]).await?;
    at_latest_version(&client).await?;
    Ok((cluster, client))
}

/// Writes large batches in a session. Between them, it creates duplicate and rejected log entries.
struct Writer {
    client: Client,
    group: FeatureGroup,
    steps: BTreeMap<PartitionId, u64>,
    item: i64,
}

impl Writer {
    async fn open(client: &Client) -> anyhow::Result<Self> {
        let group = client.group(GROUP).await?.definition().clone();
        Ok(Self { client: client.clone(), group, steps: BTreeMap::new(), item: 0 })
    }

    async fn write(&mut self, batches: usize) -> anyhow::Result<Written> {
        let mut written = Written::new();
        for number in 0..batches {
            self.item += 1;
            let mut batch = RowBatchBuilder::new(&self.group, &[0, 1]);
            let values = [Value::Int(self.item), Value::String("n".repeat(50_000))];
            ensure!(batch.upsert(&key(&self.group, self.item)?, FIRST_EVENT_US, 0, &values).is_ok());
            let batch = batch.finish().context("it has a row")?;
            let partition = partition_of(&self.client, &self.group, self.item)?;
            let step = *self.steps.entry(partition).and_modify(|step| *step += 1).or_insert(1);
            let at = |sequence| WriteOptions {
                deadline: LIMIT,
                step: Some(SessionSequence { session: 1, sequence }),
                ..WriteOptions::default()
            };
            let index = self.client.write(partition, &batch, &at(step)).await?.index;
            if number % 10 == 0 {
                ensure!(self.client.write(partition, &batch, &at(step)).await?.repeated);
                ensure!(self.client.write(partition, &batch, &at(step + 2)).await.is_err());
            }
            written.insert((partition, index), batch);
        }
        Ok(written)
    }
}

/// Checks that the stream returns exactly these batches, in order within each partition.
async fn expect_batches(changes: &mut Changes<QuicTransport>, mut written: Written) -> anyhow::Result<()> {
    while !written.is_empty() {
        let (partition, batch) = match changes.next(LIMIT).await? {
            Some(Change::Batch { partition, batch }) => (partition, batch),
            other => bail!("{other:?}, and {:?} have not come", written.keys()),
        };
        let expected = written.keys().find(|(of, _)| *of == partition).copied();
        ensure!(expected == Some((partition, batch.index)), "{} came, and due was {expected:?}", batch.index);
        ensure!(written.remove(&(partition, batch.index)).is_some_and(|rows| rows.bytes() == batch.rows.bytes()));
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_batch_comes_once_through_the_death_of_a_leader_and_a_restart_of_all() -> anyhow::Result<()> {
    let (mut cluster, client) = start("changes_once", 2).await?;
    define(&client).await?;
    client.register_consumer(GROUP, CONSUMER, 64 << 20, LIMIT).await?;
    let mut writer = Writer::open(&client).await?;
    let killed = leader(&client, partitions(&client).pop_first().context("a partition")?).await?;
    let mut changes = cluster.client(cluster.zone(killed)?).await?.changes(GROUP, After::Now).await?;
    expect_batches(&mut changes, writer.write(5).await?).await?;
    cluster.kill(&[killed]).await?;
    expect_batches(&mut changes, writer.write(5).await?).await?;
    let kept = changes.position().to_bytes();
    client.acknowledge_changes(CONSUMER, changes.position(), LIMIT / 20).await?;

    cluster.start_node(killed)?;
    equal_digests(&client).await?;
    let mut written = writer.write(MANY).await?;
    until("snapshots on every node", async || {
        for node in cluster.nodes() {
            ensure!(files_in(&cluster.data_dir(node))?.iter().any(|file| file.ends_with("manifest")));
        }
        Ok(())
    })
    .await?;
    cluster.kill(&cluster.nodes()).await?;
    cluster.start_all(LIMIT).await?;
    writer.client = cluster.client(ZONES[0]).await?;
    written.extend(writer.write(5).await?);
    for zone in ZONES {
        let after = After::Position(ChangePosition::from_bytes(&kept)?);
        expect_batches(&mut cluster.client(zone).await?.changes(GROUP, after).await?, written.clone()).await?;
    }
    let foreign = writer.client.changes("shop/person_visits@1", After::Position(changes.position().clone())).await;
    ensure!(matches!(foreign, Err(ChangesError::Position(_))));
    Ok(())
}

/// Waits until a stream from the start reports a gap up to at least `least`, followed by all later batches. Returns the
/// gap's last index.
async fn gap(client: &Client, written: &Written, least: LogIndex) -> anyhow::Result<LogIndex> {
    until("a gap", async || {
        let mut changes = client.changes(GROUP, After::Start).await?;
        let Some(Change::Gap { partition, first, last }) = changes.next(LIMIT).await? else { bail!("there is none") };
        ensure!(first == LogIndex(1) && last >= least, "{first} to {last}");
        expect_batches(&mut changes, written.clone().split_off(&(partition, LogIndex(last.0 + 1)))).await.map(|()| last)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_or_excess_changes_are_compacted_and_reported_as_a_gap() -> anyhow::Result<()> {
    let (cluster, client) = start("changes_gap", 1).await?;
    define(&client).await?;
    client.register_consumer(GROUP, CONSUMER, 64 << 20, LIMIT).await?;
    let written = Writer::open(&client).await?.write(MANY).await?;
    let mut changes = client.changes(GROUP, After::Start).await?;
    expect_batches(&mut changes, written.clone().into_iter().take(10).collect()).await?;
    // Use a new client, which does not avoid any node yet.
    cluster.client(ZONES[0]).await?.acknowledge_changes(CONSUMER, changes.position(), LIMIT).await?;
    let released = changes.position().ranges[0].index;
    ensure!(gap(&client, &written, released).await? == released);

    // This retention limit holds 80 entries, but not 81.
    client.register_consumer(GROUP, CONSUMER, 4_040_000, LIMIT).await?;
    let beyond = LogIndex(released.0 + 1);
    let last = gap(&client, &written, beyond).await?;
    ensure!(written.keys().next_back().is_some_and(|(_, end)| end.0 - last.0 >= 80), "{last}");
    client.remove_consumer(GROUP, CONSUMER, LIMIT).await?;
    ensure!(client.consumers(GROUP).await?.is_empty());
    gap(&client, &written, LogIndex(last.0 + 1)).await.map(drop)
}

pub const CLOSED: &str = "kind: project
name: shop
access: {owners: [app], readers: [plain, anna, bert], personal: [anna, bert], audit_reads: 1}
quota: {rows_per_s: 2}
---
kind: entity
name: item
keys: [{name: item_id, type: Int64}]
---
kind: feature_group
project: shop
name: item_stock
version: 1
entity: item
event_time: event_time
features: [{name: units, type: Int64}, {name: note, type: String, personal: true}]
";

pub async fn administer(cluster: &LocalCluster, args: &[&str]) -> anyhow::Result<String> {
    let mut command = command(cluster, ZONES[0], args);
    command.env("STOA_PRINCIPAL", "admin");
    Ok(finish(command).await?.succeeded()?.out)
}

pub async fn client_of(cluster: &LocalCluster, who: &str) -> anyhow::Result<Client> {
    if who != "admin" {
        administer(cluster, &["certificate", who]).await?;
    }
    Ok(Client::connect(cluster.seeds(), ZONES[0], "shop", stoa_client::credentials(cluster.certs(), who)?).await?)
}

pub fn is_refused<V, E: ToString>(result: Result<V, E>, words: &str) -> bool {
    result.is_err_and(|error| error.to_string().contains(words))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_have_the_permissions_quota_and_audit_of_reads() -> anyhow::Result<()> {
    let (cluster, owner) = start("changes_rights", 1).await?;
    let admin = client_of(&cluster, "admin").await?;
    admin.apply(parse_definitions("closed", CLOSED)?, LIMIT).await?;
    let written = Writer::open(&owner).await?.write(3).await?;
    let (plain, anna) = (client_of(&cluster, "plain").await?, client_of(&cluster, "anna").await?);
    ensure!(is_refused(plain.changes(GROUP, After::Start).await?.next(LIMIT).await, "personal"));
    ensure!(is_refused(plain.register_consumer(GROUP, CONSUMER, 1, LIMIT).await, "personal"));
    ensure!(is_refused(admin.changes(GROUP, After::Now).await, "consume the change stream"));

    anna.register_consumer(GROUP, CONSUMER, 1, LIMIT).await?;
    ensure!(is_refused(
        anna.register_consumer(GROUP, CONSUMER, u64::MAX, LIMIT).await,
        "retention limit must be between 1 and"
    ));
    let mut changes = anna.changes(GROUP, After::Start).await?;
    expect_batches(&mut changes, written.clone()).await?;
    let bert = client_of(&cluster, "bert").await?;
    ensure!(is_refused(bert.remove_consumer(GROUP, CONSUMER, LIMIT).await, "belongs to anna"));
    ensure!(is_refused(bert.acknowledge_changes(CONSUMER, changes.position(), LIMIT).await, "belongs to anna"));
    let before = over_quota(&admin).await?;
    until("a consumer that waits for its quota", async || {
        expect_batches(&mut bert.changes(GROUP, After::Start).await?, written.clone()).await?;
        (over_quota(&admin).await? > before).then_some(()).context("none was refused")
    })
    .await?;
    until("records", async || {
        let records = administer(&cluster, &["audit", "export"]).await?;
        let has = |who, what| {
            records.lines().any(|line| {
                line.contains(&format!("\"who\":\"{who}\"")) && line.contains(&format!("\"what\":\"{what}\""))
            })
        };
        (has("anna", "read") && has("anna", "follower") && has("plain", "refused")).then_some(()).context(records)
    })
    .await?;

    admin.apply(parse_definitions("closed", &CLOSED.replace("personal: [anna, ", "personal: ["))?, LIMIT).await?;
    ensure!(is_refused(changes.next(LIMIT).await, "personal"), "an open stream ends with its permission");
    let mut changes = bert.changes(GROUP, After::Position(changes.position().clone())).await?;
    owner.accepting(stoa_client::Accepted::ALL).drop(&Droppable::Group(GROUP.into()), LIMIT).await?;
    ensure!(is_refused(changes.next(LIMIT).await, "dropped"));
    Ok(())
}

/// The number of requests that were rejected because of a quota.
pub async fn over_quota(client: &Client) -> anyhow::Result<u64> {
    let mut refused = 0;
    for node in &client.map().nodes {
        refused += client.open_projects(node.id, LIMIT).await?.quotas.iter().map(|quota| quota.refused).sum::<u64>();
    }
    Ok(refused)
}
