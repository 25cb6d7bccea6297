//! Running clients across a restart of all nodes, and across a rollback of all volumes.

use std::path::Path;

use stoa_client::{
    After, Change, ChangePosition, Changes, ChangesError, Droppable, ReadError, ReadOptions, Rows, WriteRow,
    WriterOptions,
};
use stoa_protocol::message::Kind;
use stoa_protocol::{ErrorCode, LogIndex, Position, Value, Wire};

use super::cluster::{Cluster, MemoryTransport};
use super::fixture::shop;
use super::schemas::{CATALOG, LIMIT, TestClient, apply, client, remove, write};

const NAME: &str = "shop/row@1";

fn copy(from: &Path, to: &Path) {
    _ = std::fs::remove_dir_all(to);
    assert!(std::process::Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
}

/// Stops all nodes, calls `meanwhile` with each data directory and its place in `saved`, and starts them again.
async fn restart(cluster: &mut Cluster, saved: &Path, meanwhile: fn(&Path, &Path)) {
    for node in 1..=3 {
        cluster.stop(node).await;
        meanwhile(&cluster.dir(node), &saved.join(node.to_string()));
    }
    for node in 1..=3 {
        cluster.start(node).await;
    }
    cluster.settle().await;
}

fn in_session() -> WriterOptions {
    WriterOptions { session: Some(7), deadline: LIMIT, ..WriterOptions::default() }
}

/// The event time of the next batch, or `None` for a gap.
async fn next(changes: &mut Changes<MemoryTransport>) -> Result<Option<i64>, ChangesError> {
    Ok(match changes.next(LIMIT).await?.expect("a change") {
        Change::Batch { batch, .. } => Some(batch.rows.event_time(0)),
        Change::Gap { .. } => None,
    })
}

async fn resume(client: &TestClient, position: &ChangePosition) -> Changes<MemoryTransport> {
    client.changes(NAME, After::Position(ChangePosition::from_bytes(&position.to_bytes()).unwrap())).await.unwrap()
}

async fn read(client: &TestClient, position: &Position) -> Result<Option<i64>, ReadError> {
    let (mut rows, at_least) = (Rows::new(&["id"]), Some(Position::from_bytes(&position.to_bytes())?));
    rows.push(&[1_i64.into()])?;
    let options = ReadOptions { at_least, deadline: LIMIT, ..ReadOptions::default() };
    Ok(client.view(NAME).await?.get(&rows, &options).await?.column("number").unwrap().i64(0))
}

#[tokio::test]
async fn positions_survive_a_restart_and_are_lost_in_a_rollback_that_overtakes_them() {
    let (mut cluster, saved) = (Cluster::formed(1, 3).await, tempfile::tempdir().unwrap());
    let old = client(&cluster).await;
    apply(&old, CATALOG).await;
    let writer = old.group(NAME).await.unwrap().writer(&["number"], in_session()).unwrap();
    let mut running = old.changes(NAME, After::Start).await.unwrap();
    let kept_write = write(&writer, &old, 1, 1, vec![Value::Int(1)]).await;
    assert_eq!(next(&mut running).await.unwrap(), Some(1));
    let (kept, mut kept_scan) = (running.position().clone(), old.scan(NAME).await.unwrap());
    let checkpointing = old.in_current_timeline();

    restart(&mut cluster, saved.path(), copy).await;
    assert_eq!(read(&old, &kept_write).await, Ok(Some(1)));
    let lost_write = write(&writer, &old, 1, 2, vec![Value::Int(2)]).await;
    assert_eq!(next(&mut running).await.unwrap(), Some(2));
    assert!(kept_scan.next().await.unwrap().is_some());
    assert!(checkpointing.is_outdated() && checkpointing.sources(None, LIMIT).await.is_err());
    let (lost, lost_cursor) = (running.position().clone(), old.scan(NAME).await.unwrap().cursor().clone());

    restart(&mut cluster, saved.path(), |dir, saved| copy(saved, dir)).await;
    let mut index = LogIndex(0);
    for time in 3..20 {
        index = write(&writer, &old, 1, time, vec![Value::Int(3)]).await.parts()[0].index;
    }
    assert!(index > lost.ranges[0].index);
    let new = client(&cluster).await;
    // As if the snapshot had been taken while the cluster ran.
    let beyond_end = ChangePosition { incarnation: kept.incarnation, ..lost.clone() };
    for mut changes in [running, resume(&new, &lost).await, resume(&new, &beyond_end).await] {
        assert_eq!([next(&mut changes).await.unwrap(), next(&mut changes).await.unwrap()], [None, Some(3)]);
    }
    let released = ChangePosition { incarnation: kept.set_incarnation(), ..kept.clone() };
    for position in [&kept, &released] {
        assert_eq!(next(&mut resume(&new, position).await).await.unwrap(), Some(3));
    }
    assert_eq!(
        [&kept, &lost].map(|position| cluster.node(1).services.metadata.keeps_position(position)),
        [true, false]
    );
    assert!(read(&new, &kept_write).await.is_ok());
    assert!(matches!(read(&new, &lost_write).await, Err(ReadError::PositionLost { .. })));
    let refusal = new.resume_scan(NAME, lost_cursor).await.unwrap().next().await.unwrap_err();
    assert_eq!(refusal.code(), Some(ErrorCode::Conflict));
}

#[tokio::test]
async fn a_writer_goes_by_name_when_its_schema_version_has_come_to_mean_other_features() {
    let (mut cluster, saved) = (Cluster::formed(1, 3).await, tempfile::tempdir().unwrap());
    let old = client(&cluster).await;
    apply(&old, shop!("features: [{name: n, type: Int64}]")).await;
    restart(&mut cluster, saved.path(), copy).await;
    apply(&old, shop!("features: [{name: n, type: Int64}, {name: salary, type: Int64}]")).await;
    let writer = old.group(NAME).await.unwrap().writer(&["salary"], in_session()).unwrap();
    let plain = old.group(NAME).await.unwrap().writer(&["salary"], WriterOptions { session: None, ..in_session() });
    let lost_version = old.catalog_version();

    restart(&mut cluster, saved.path(), |dir, saved| copy(saved, dir)).await;
    let new = client(&cluster).await;
    let reordered =
        shop!("features: [{name: n, type: Int64}, {name: visits, type: Int64}, {name: salary, type: Int64}]");
    apply(&new, reordered).await;
    assert!(cluster.node(1).services.metadata.check_timeline(Kind::Write.into(), lost_version).is_err());
    let mut changes = new.changes(NAME, After::Start).await.unwrap();
    for writer in [plain.unwrap(), writer] {
        write(&writer, &old, 1, 1, vec![Value::Int(9)]).await;
        let Some(Change::Batch { batch, .. }) = changes.next(LIMIT).await.unwrap() else { panic!("no batch") };
        assert_eq!(changes.definition().features[usize::from(batch.rows.columns()[0].feature)].name, "salary");
    }
}

async fn stored_rows(client: &TestClient) -> usize {
    let (mut scan, mut rows) = (client.scan(NAME).await.unwrap(), 0);
    while let Some(page) = scan.next().await.unwrap() {
        rows += page.rows.count();
    }
    rows
}

#[tokio::test]
async fn a_session_follows_a_recreated_group_only_to_the_same_names_and_types() {
    let cluster = Cluster::formed(2, 3).await;
    let client = client(&cluster).await;
    apply(&client, shop!()).await;
    let writer = client.group(NAME).await.unwrap().writer(&["number"], in_session()).unwrap();
    write(&writer, &client, 1, 1, vec![Value::Int(1)]).await;
    let row =
        |id: i64| WriteRow { key: vec![id.into()], event_time: 2, sequence: 0, values: Some(vec![Value::Int(2)]) };
    for (definition, expected) in [
        (shop!("features: [{name: other, type: Int64}]"), Err(Some(ErrorCode::NotFound))),
        (shop!("features: [{name: number, type: Int32}]"), Err(Some(ErrorCode::NotFound))),
        (shop!("features: [{name: other, type: String}, {name: number, type: Int64}]"), Ok(8)),
        (shop!(), Ok(8)),
    ] {
        remove(&client, &Droppable::Group(NAME.into())).await.unwrap();
        apply(&client, definition).await;
        let results = writer.write_rows(&Vec::from_iter((0..8).map(row))).await.unwrap();
        assert_eq!(results.iter().flat_map(|batch| &batch.rows).map(|at| 1 << at).sum::<u32>(), 0xff);
        // The response to a batch that was resent has no counts, so the stored rows are counted.
        let stored = match results.into_iter().find_map(|batch| batch.result.err()) {
            Some(error) => Err(error.code()),
            None => Ok(stored_rows(&client).await),
        };
        assert_eq!(stored, expected);
    }
}

#[tokio::test]
async fn a_rolling_restart_keeps_the_timeline() {
    let mut cluster = Cluster::formed(1, 3).await;
    let before = cluster.node(1).state().timelines();
    for node in 1..=3 {
        cluster.stop(node).await;
        cluster.start(node).await;
        cluster.settle().await;
    }
    assert_eq!(cluster.metadata_leader().await.state().timelines(), before);
}
