//! Mirrors equal their sources through faults, and a promotion moves a project under load.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, ensure};
use stoa::local_cluster::LocalCluster;
use stoa_client::{After, Change, WriteRow};
use stoa_protocol::erasure::ErasurePlanRequest;
use stoa_protocol::federation::FederationCommand;
use stoa_protocol::key::partition_hash;
use stoa_protocol::{METADATA_PARTITION, Value};
use stoa_tests::command::run;
use stoa_tests::federation::{Client, READ_ITEMS, Readers, apply, join, project, start, streaming, units, write};
use stoa_tests::items::{FIRST_EVENT_US, GROUP, VIEW, key, rows};
use stoa_tests::replicas::{equal_digests, leader, partitions};
use stoa_tests::source_reports::{define_source, report, status};
use stoa_tests::stored::{administrator, stored};
use stoa_tests::wait::{LIMIT, until};

use crate::PROGRAM;
use crate::federation::membership::{BOTH, fails};

const MIRRORED: &str = "cluster: home, mirrors: [ranking]";

/// Starts a home cluster with project `shop` and some rows, and a cluster that has not joined yet.
async fn clusters() -> anyhow::Result<(LocalCluster, LocalCluster, Client)> {
    let (home, ranking) = tokio::try_join!(start("home", PROGRAM, 2), start("ranking", PROGRAM, 3))?;
    apply(&home, &[project("shop", "")]).await?;
    let client = home.client("a").await?;
    write(&client, "shop", &BOTH, &rows(0..6_000, 1)).await?;
    equal_digests(&client).await?;
    Ok((home, ranking, client))
}

/// The rows with the event of each value. What a delete leaves behind depends on when its tombstone expires and on when
/// a feature is added, which each cluster decides for itself.
async fn live_rows(client: &Client) -> anyhow::Result<BTreeMap<Vec<u8>, String>> {
    let deleted = format!("Some(({}, 0)), cell: Unset", FIRST_EVENT_US + 1);
    let live = stored(client, GROUP).await?.into_iter().filter(|(_, row)| row.contains("deleted: false"));
    Ok(live.map(|(key, row)| (key, row.replace(&deleted, "None, cell: Unset"))).collect())
}

async fn equal(source: &Client, mirror: &Client, stage: &str) -> anyhow::Result<()> {
    let expected = live_rows(source).await?;
    until(&format!("an equal mirror {stage}"), async || {
        streaming(mirror).await?;
        let found = live_rows(mirror).await?;
        let differing = expected.iter().zip(&found).find(|(one, other)| one != other);
        ensure!(found == expected, "{} rows, expected {}: {differing:?}", found.len(), expected.len());
        Ok(())
    })
    .await
}

/// Runs `work` beside full, partial and deleting writes. They all have one event time, so only their order decides.
async fn under_writes(
    client: &Client,
    seed: i64,
    work: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<()> {
    let is_done = AtomicBool::new(false);
    let writes = async {
        for turn in (seed << 32..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
            let features = &BOTH[..1 + turn as usize % 2];
            let row = |at: i64| {
                let random = partition_hash(&(turn * 32 + at).to_le_bytes());
                let values = [Value::Int(turn), Value::String(turn.to_string())][..features.len()].to_vec();
                let (key, event_time) = (vec![(100 + (random % 5_000) as i64).into()], FIRST_EVENT_US + 1);
                WriteRow { key, event_time, sequence: 0, values: (at > 4).then_some(values) }
            };
            write(client, "shop", features, &Vec::from_iter((0..32).map(row))).await?;
        }
        Ok(())
    };
    tokio::try_join!(writes, async { work.await.map(|()| is_done.store(true, Ordering::Relaxed)) }).map(drop)
}

async fn forget(client: &Client, item: i64) -> anyhow::Result<()> {
    let request = ErasurePlanRequest { entity: "item".into(), excluded: Vec::new() };
    let forgotten = client.forget(&request, &[vec![item.into()]]).await?;
    ensure!(forgotten.groups.iter().all(|group| group.error.is_none() && group.rows == 1), "{forgotten:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mirror_equals_its_source_after_kills_splits_an_erasure_and_a_gap() -> anyhow::Result<()> {
    let (mut home, mut ranking, source) = clusters().await?;
    join(&home, &ranking, &["--yes"]).await?.succeeded()?;
    let mirror = administrator(ranking.seeds(), &ranking.certs()).await?;
    let first_copy = async {
        apply(&home, &[project("shop", MIRRORED)]).await?;
        until("a readable mirror", async || Ok(mirror.scan(GROUP).await?.next().await?)).await.map(drop)
    };
    under_writes(&source, 1, first_copy).await?;
    equal(&source, &mirror, "after the first copy").await?;

    let faults = async {
        for (cluster, client) in [(&mut ranking, &mirror), (&mut home, &source)] {
            let agent = leader(client, METADATA_PARTITION).await?;
            cluster.kill(&[agent]).await?;
            until("another metadata leader", async || Ok(client.federation().await?)).await?;
            cluster.start_node(agent)?;
            let partition = partitions(client).pop_first().context("no partitions")?;
            // On a busy machine a split can abort, because it would block writes for too long.
            until("a split", async || {
                if client.repartitions().await?.is_empty() {
                    client.split(partition, LIMIT).await?;
                }
                client.is_retired(partition).then_some(()).context("still copying")
            })
            .await?;
        }
        let wider = project("shop", MIRRORED).replace("type: String}", "type: String}, {name: price, type: Int8}");
        apply(&home, &[wider]).await
    };
    under_writes(&source, 2, faults).await?;
    fails(forget(&mirror, 21).await, "is in cluster home")?;
    let (group, rows_left) = (mirror.group(GROUP).await?, live_rows(&mirror).await?);
    ensure!(!rows_left.contains_key(&key(group.definition(), 21)?));
    forget(&source, 20).await?;
    forget(&source, 21).await?;
    equal(&source, &mirror, "after kills").await?;

    // While the mirror is down, rows change without a newer event, others vanish, and the log is compacted.
    ranking.kill(&ranking.nodes()).await?;
    source.remove_consumer(GROUP, "stoa_mirror_ranking", LIMIT).await?;
    let changed = |items, values: Option<Vec<Value>>| {
        Vec::from_iter(rows(items, 1).into_iter().map(|row| WriteRow { values: values.clone(), ..row }))
    };
    write(&source, "shop", &["units"], &[changed(30..60, None), changed(60..90, Some(vec![Value::Int(7)]))].concat())
        .await?;
    let (group, position) =
        source.scan_stored(GROUP).await.map(|scan| (scan.definition().clone(), scan.position().clone()))?;
    until("a compacted log", async || {
        write(&source, "shop", &["note"], &changed(90..100, Some(vec![Value::String("n".repeat(50_000))]))).await?;
        let first = source.changes(GROUP, After::Position(position.clone())).await?.next(LIMIT).await?;
        matches!(first, Some(Change::Gap { .. })).then_some(()).context("no gap")
    })
    .await?;
    until("discarded tombstones", async || {
        let stored = stored(&source, GROUP).await?;
        (30..60).try_for_each(|item| (!stored.contains_key(&key(&group, item)?)).then_some(()).context("still there"))
    })
    .await?;
    under_writes(&source, 3, ranking.start_all(LIMIT)).await?;
    equal(&source, &mirror, "after a gap").await
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_mirror_of_aggregates_refuses_change_streams() -> anyhow::Result<()> {
        let (home, ranking, source) = clusters().await?;
        join(&home, &ranking, &["--yes"]).await?.succeeded()?;
        let sales = "{kind: feature_group, project: shop, name: sales, version: 1, entity: item, event_time: at, \
            event_id: none, features: [{name: units, type: Int64}], \
            aggregates: [{name: orders, function: count, window: 1d}]}";
        apply(&home, &[project("shop", MIRRORED), sales.to_owned()]).await?;
        let mirror = administrator(ranking.seeds(), &ranking.certs()).await?;
        streaming(&mirror).await?;
        let refused = mirror.changes("shop/sales@1", After::Now).await.map(drop).map_err(anyhow::Error::from);
        fails(refused, "has no change stream; read it in the source")?;
        mirror.changes(GROUP, After::Now).await?;
        source.changes("shop/sales@1", After::Now).await?;
        Ok(())
    }
}

/// Inserts one item after another, in whichever cluster has the project. Returns the first that was not written.
async fn insert_until(client: &Client, is_done: &AtomicBool, mut item: i64) -> anyhow::Result<i64> {
    let mut primary = client.clone();
    while !is_done.load(Ordering::Relaxed) {
        match write(&primary, "shop", &BOTH, &rows(item..item + 4, 1)).await {
            Ok(()) => item += 4,
            refused => {
                fails(refused, "is in cluster")?;
                primary = client.for_project("shop").await?;
            }
        }
    }
    Ok(item)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_promotion_moves_a_project_without_a_failed_read_or_a_lost_write() -> anyhow::Result<()> {
    let (mut home, ranking, client) = clusters().await?;
    // Opened before there is a federation. The second handle stays with its cluster, as older clients do.
    let view = client.view(VIEW).await?;
    let pinned = client.view_of(&view.fetch_definition().await?)?;
    let (mut readers, mut old_readers) = (Readers::start([&view]), Readers::start([&pinned]));
    define_source(&home, "stock", "stock", "earliest").await?;
    report(&client, "stock", &[70, 80]).await?;
    forget(&client, 20).await?;
    join(&home, &ranking, &["--yes"]).await?.succeeded()?;
    apply(&home, &[project("shop", MIRRORED)]).await?;
    let target = ranking.client("a").await?;
    streaming(&target).await?;

    // The target falls behind, and a first attempt is cancelled. The second has to drain the backlog.
    ranking.nodes().into_iter().try_for_each(|node| ranking.pause(node))?;
    let id = client.federate(&FederationCommand::Promote(("shop".into(), "ranking".into()))).await?.id;
    client.federate(&FederationCommand::AbortPromotion(("shop".into(), id))).await?;
    let large = |row| WriteRow { values: Some(vec![Value::String("n".repeat(50_000))]), ..row };
    for _ in 0..10 {
        write(&client, "shop", &["note"], &Vec::from_iter(rows(90..100, 1).into_iter().map(large))).await?;
    }
    let is_done = AtomicBool::new(false);
    let promote = async {
        write(&client, "shop", &BOTH, &rows(6_000..7_000, 1)).await?;
        client.federate(&FederationCommand::Promote(("shop".into(), "ranking".into()))).await?;
        ranking.nodes().into_iter().try_for_each(|node| ranking.resume(node))?;
        run(&home, &["federation", "promote", "shop", "--to", "ranking"]).await?.succeeded()?;
        readers.check("during the move").await.map(|()| is_done.store(true, Ordering::Relaxed))
    };
    let (end, ()) = tokio::try_join!(insert_until(&client, &is_done, 7_000), promote)?;

    fails(write(&client, "shop", &BOTH, &rows(READ_ITEMS, 9)).await, "is in cluster ranking")?;
    write(&target, "shop", &BOTH, &rows(READ_ITEMS.chain([20]), 2)).await?;
    let found = live_rows(&target).await?.len() as i64;
    ensure!(found == end - 1, "{found} rows, but {end} were acknowledged and one was erased");
    let offsets = status(&target, "stock").await?.partitions.into_iter().map(|of| of.progress.checkpoint.next_offset);
    ensure!(offsets.eq([70, 80]) && client.sources(None, LIMIT).await?.sources.is_empty());
    equal(&target, &client, "in the old cluster").await?;
    old_readers.check("in the old cluster").await?;

    apply(&home, &[project("shop", "cluster: ranking")]).await?;
    until("deleted rows", async || fails(units(&pinned).await, "was dropped")).await?;
    readers.check("after the old rows were deleted").await?;
    home.stop().await;
    readers.check("without the old cluster").await?;
    ensure!(units(&view).await? == [2; 10]);
    Ok(())
}
