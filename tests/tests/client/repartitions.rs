//! Partitions split and merge, on request and automatically. Reads, writes, loads and change streams continue, even if
//! a node is killed.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::Arc;

use anyhow::{bail, ensure};
use stoa::load::{LoadFailure, LoadRequest, OnBad, Progress, Silent, TextOptions, UnknownColumns};
use stoa::local_cluster::{LocalCluster, LocalClusterOptions, ZONES};
use stoa_client::{After, Change, ChangePosition, WriterOptions};
use stoa_env::QuicTransport;
use stoa_protocol::key::decode_key;
use stoa_protocol::text::timestamp;
use stoa_protocol::{KeyType, KeyValue, PartitionId, Wire};
use stoa_tests::command::run;
use stoa_tests::items::{FIRST_EVENT_US, GROUP, define, note, position, read, rows, writer};
use stoa_tests::replicas::{at_latest_version, leader};
use stoa_tests::wait::{LIMIT, until};

use crate::PROGRAM;

type Client = stoa_client::Client<QuicTransport>;

/// The number of items that are written repeatedly, and the range of those that are loaded from a file.
const ITEMS: i64 = 300;
const LOADED: std::ops::Range<i64> = 1_000..31_000;

async fn start(name: &str, partitions: u64, config: &str) -> anyhow::Result<(LocalCluster, Client)> {
    let options = LocalClusterOptions::new(name, PROGRAM);
    let cluster =
        LocalCluster::start(LocalClusterOptions { partitions, config: config.into(), ..options }, LIMIT).await?;
    let client = cluster.client(ZONES[0]).await?;
    at_latest_version(&client).await?;
    define(&client).await?;
    Ok((cluster, client))
}

pub async fn in_use(client: &Client) -> anyhow::Result<Vec<PartitionId>> {
    client.repartitions().await?;
    Ok(client.map().partitions_in_use().map(|of| of.id).collect())
}

pub async fn change(cluster: &LocalCluster, what: &str, partition: PartitionId) -> anyhow::Result<()> {
    let output = run(cluster, &["partition", what, &partition.to_string(), "--wait", "50"]).await?.succeeded()?.out;
    ensure!(output.starts_with(&format!("the {what} of {partition} ")) && output.ends_with("done\n"), "{output}");
    Ok(())
}

/// Until `stop` is set, writes all items in a session and reads them through another client at the write's position.
/// Returns the number of writes.
async fn traffic(writing: &Client, reading: &Client, stop: &Cell<bool>) -> anyhow::Result<i64> {
    let options = WriterOptions { deadline: LIMIT, session: Some(25), ..WriterOptions::default() };
    let (writer, items) = (writing.group(GROUP).await?.writer(&["units", "note"], options)?, Vec::from_iter(0..ITEMS));
    let mut units = 0;
    while !stop.get() {
        units += 1;
        let written = position(writing, &writer.write_rows(&rows(0..ITEMS, units)).await?)?;
        let found = read(reading, &items, Some(&written)).await?;
        ensure!(found.values().all(|found| *found == units), "written {units} times: {found:?}");
        read(reading, &items, None).await?;
    }
    Ok(units)
}

/// Checks that the change stream has every write of every item exactly once, in order.
async fn check_change_stream(client: &Client, kept: &[u8], units: i64) -> anyhow::Result<()> {
    let mut changes = client.changes(GROUP, After::Position(ChangePosition::from_bytes(kept)?)).await?;
    let (mut seen, mut left) = (BTreeMap::new(), ITEMS * units);
    while left > 0 {
        let Some(Change::Batch { batch, .. }) = changes.next(LIMIT).await? else {
            bail!("a gap, or {left} rows do not come")
        };
        for row in 0..batch.rows.rows() {
            let [KeyValue::Int(item)] = decode_key(&[KeyType::Int64], batch.rows.key(row))?[..] else {
                bail!("no key")
            };
            let next = seen.entry(item).and_modify(|units| *units += 1).or_insert(1);
            ensure!(
                batch.rows.event_time(row) == FIRST_EVENT_US + *next,
                "item {item} was to come for the {next}. time"
            );
            left -= 1;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_read_fails_and_no_write_is_lost_or_doubled_while_partitions_split_and_merge_and_a_node_dies()
-> anyhow::Result<()> {
    let (mut cluster, client) = start("repartitions", 1, "").await?;
    let (reading, idle) = (cluster.client(ZONES[1]).await?, cluster.client(ZONES[2]).await?);
    client.register_consumer(GROUP, "history", 256 << 20, LIMIT).await?;
    let kept = client.changes(GROUP, After::Now).await?.position().to_bytes();
    let stop = Cell::new(false);
    let changes = async {
        change(&cluster, "split", in_use(&client).await?[0]).await?;
        change(&cluster, "split", in_use(&client).await?[1]).await?;
        let first = in_use(&client).await?[0];
        let killed = leader(&client, first).await?;
        let merge = client.merge(first, LIMIT).await?;
        cluster.kill(&[killed]).await?;
        // The merge is aborted if its leader dies while sealing, so it is requested again.
        until("the merge", async || {
            ensure!(client.merge(first, LIMIT).await?.has_switched(), "{merge:?}");
            Ok(())
        })
        .await?;
        cluster.start_node(killed)?;
        stop.set(true);
        anyhow::Ok(())
    };
    let (units, ()) = tokio::try_join!(traffic(&client, &reading, &stop), changes)?;
    check_change_stream(&idle, &kept, units).await?;
    run(&cluster, &["status", "--wait", "50"]).await?.succeeded()?;
    let listed = run(&cluster, &["partition", "list"]).await?.succeeded()?.out;
    ensure!(["75.00 %", "25.00 %", "the merge of"].iter().all(|words| listed.contains(words)), "{listed}");
    let last = in_use(&client).await?[1].to_string();
    for (what, words) in [("merge", "is the last in its partition set"), ("abort", "is not being split or merged")] {
        let refused = run(&cluster, &["partition", what, &last]).await?;
        ensure!(refused.code == Some(1) && refused.err.contains(words), "{refused:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitions_merge_while_they_are_empty_and_split_under_a_load() -> anyhow::Result<()> {
    let (cluster, client) = start("repartitions_fit", 3, "partitions: {split_mib: 1, min: 1}\n").await?;
    let count = async |fits: fn(usize) -> bool| {
        let found = in_use(&client).await?;
        ensure!(fits(found.len()), "{found:?}");
        Ok(())
    };
    until("one partition", async || count(|count| count == 1).await).await?;
    let mut file = "item_id,event_time,units,note\n".to_owned();
    for units in 1..=2 {
        // The event times are equal, so the later line must win.
        LOADED
            .into_iter()
            .try_for_each(|item| writeln!(file, "{item},2026-01-01T00:00:00Z,{units},{}", note(item, units)))?;
    }
    std::fs::write(cluster.dir().join("items.csv"), file)?;
    let load = async || {
        run(&cluster, &["load", GROUP, "items.csv", "--name=items", "--rows-per-batch=100", "--json"])
            .await?
            .succeeded()?
            .json()
    };
    let loaded = load().await?;
    until("partitions that fit", async || count(|count| count >= 3).await).await?;
    let found = read(&client, &Vec::from_iter(LOADED), None).await?;
    ensure!(found.values().all(|units| *units == 2), "{loaded:?}");
    let again = load().await?;
    ensure!(
        loaded["loaded_before"] == false && again["loaded_before"] == true,
        "it is the same load: {loaded}, {again}"
    );
    Ok(())
}

/// Fails a load at its first acknowledgment.
struct Interrupt;

impl Progress for Interrupt {
    fn checked(&self, _rows: u64, _total: Option<u64>) {}

    fn acknowledged(&self, _rows: u64, _total: Option<u64>) {
        std::panic::resume_unwind(Box::new(()));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_named_load_resumes_after_a_split_and_applies_once() -> anyhow::Result<()> {
    const UNITS: i64 = 10;
    let (cluster, client) = start("repartitions_resume", 1, "").await?;
    client.register_consumer(GROUP, "history", 256 << 20, LIMIT).await?;
    let kept = client.changes(GROUP, After::Now).await?.position().to_bytes();
    let mut file = "item_id,event_time,units,note\n".to_owned();
    for units in 1..=UNITS {
        let at = timestamp(FIRST_EVENT_US + units);
        (0..ITEMS).try_for_each(|item| writeln!(file, "{item},{at},{units},{}", note(item, units)))?;
    }
    let request = LoadRequest {
        group: GROUP.into(),
        file: cluster.dir().join("items.csv"),
        name: Some("items".into()),
        on_bad: OnBad::Abort,
        unknown_columns: UnknownColumns::Ignore,
        map: Vec::new(),
        text: TextOptions::default(),
        rows_per_batch: 100,
        at_us: None,
    };
    std::fs::write(&request.file, file)?;
    let load = |progress: Arc<dyn Progress>| Box::pin(stoa::load::load(&client, &request, progress));
    let Err(LoadFailure::Write { report: first, .. }) = load(Arc::new(Interrupt)).await else {
        bail!("the load was not interrupted")
    };
    change(&cluster, "split", in_use(&client).await?[0]).await?;
    ensure!(in_use(&client).await?.len() == 2);

    let resumed = load(Arc::new(Silent)).await?;
    ensure!(
        first.began_us.is_some() && resumed.began_us == first.began_us,
        "it is the same load: {first:?}, {resumed:?}"
    );
    ensure!((1..resumed.rows_read).contains(&resumed.rows_before), "{resumed:?}");
    ensure!(load(Arc::new(Silent)).await?.was_loaded_before());
    // A row that was applied twice would come before these in the change stream.
    position(&client, &writer(&client).await?.write_rows(&rows(0..ITEMS, UNITS + 1)).await?)?;
    check_change_stream(&client, &kept, UNITS + 1).await
}
