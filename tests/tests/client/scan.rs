//! A scan returns each row once whatever happens to its partitions, joins up with the change stream, and has the same
//! permissions.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use anyhow::{Context, bail, ensure};
use stoa::definitions::parse_definitions;
use stoa::local_cluster::ZONES;
use stoa_client::{After, Change, Changes, Droppable, Scan, ScanCursor, ScanError, WriteRow, WriterOptions};
use stoa_env::QuicTransport;
use stoa_protocol::key::decode_key;
use stoa_protocol::scan::HashRange;
use stoa_protocol::stored_rows::{self, Event, RowHeader};
use stoa_protocol::{FeatureType, KeyType, KeyValue, RowBatch, RowOp, Value, Wire};
use stoa_tests::items::{FIRST_EVENT_US, GROUP, define, note, position, rows, writer};
use stoa_tests::operator::{complete, healthy, member, start_drain};
use stoa_tests::wait::{LIMIT, until};

use crate::client::change_stream::{CLOSED, administer, client_of, is_refused, over_quota, start};
use crate::client::repartitions::{change, in_use};

type Client = stoa_client::Client<QuicTransport>;

fn item_of(key: &[u8]) -> anyhow::Result<i64> {
    let [KeyValue::Int(item)] = decode_key(&[KeyType::Int64], key)?[..] else { bail!("not the key of an item") };
    Ok(item)
}

async fn fill(client: &Client, items: i64) -> anyhow::Result<()> {
    position(client, &writer(client).await?.write_rows(&rows(0..items, 1)).await?).map(drop)
}

/// Appends the items of the next page, and returns whether there was one.
async fn page(scan: &mut Scan<QuicTransport>, seen: &mut Vec<i64>) -> anyhow::Result<bool> {
    let Some(page) = scan.next().await? else { return Ok(false) };
    for row in page.rows.iter() {
        seen.push(item_of(RowHeader::parse(row)?.key)?);
    }
    Ok(true)
}

async fn finish(mut scan: Scan<QuicTransport>, mut seen: Vec<i64>, items: i64) -> anyhow::Result<()> {
    while page(&mut scan, &mut seen).await? {}
    seen.sort_unstable();
    let count = seen.len();
    seen.dedup();
    ensure!(count == seen.len() && seen.iter().copied().eq(0..items), "{count} rows, {} of {items} items", seen.len());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_row_comes_once_through_a_merge_splits_a_move_and_a_killed_node() -> anyhow::Result<()> {
    const ITEMS: i64 = 30_000;
    let (mut cluster, client) = start("scan_once", 2).await?;
    define(&client).await?;
    fill(&client, ITEMS).await?;
    let (mut scan, mut seen, mut saved) = (cluster.client(ZONES[0]).await?.scan(GROUP).await?, Vec::new(), Vec::new());
    let mut step = async |what: &'static str| {
        ensure!(page(&mut scan, &mut seen).await.context(what)?, "the scan ended before {what}");
        saved.push((what, scan.cursor().to_bytes(), seen.clone()));
        Ok(scan.cursor().clone())
    };
    // The merged partition has keys that are finished, keys that were read, and keys that were not.
    while step("the start").await?.remaining.is_some_and(|remaining| remaining.first == 0) {}
    step("the second partition").await?;
    change(&cluster, "merge", in_use(&client).await?[0]).await?;
    step("a merge").await?;
    change(&cluster, "split", in_use(&client).await?[0]).await?;
    step("a split").await?;
    change(&cluster, "split", in_use(&client).await?[1]).await?;
    step("a second split").await?;

    // The scan reads from its own zone.
    let nodes = cluster.nodes().try_into().ok().context("three nodes")?;
    let (old, new) = (1, cluster.add_node(ZONES[0], nodes)?);
    ensure!(cluster.zone(old)? == ZONES[0]);
    until("a new member", async || member(&client.health(LIMIT).await?, new).map(drop)).await?;
    start_drain(&cluster, old).await?;
    complete(&cluster, "drain", old).await?;
    healthy(&cluster).await?;
    step("a move").await?;
    cluster.kill(&[new]).await?;
    step("a killed node").await?;
    finish(scan, seen, ITEMS).await?;

    let other = cluster.client(ZONES[1]).await?;
    for (what, cursor, seen) in saved.drain(1..) {
        finish(other.resume_scan(GROUP, ScanCursor::from_bytes(&cursor)?).await?, seen, ITEMS).await.context(what)?;
    }
    let foreign = other.resume_scan("shop/person_visits@1", ScanCursor::from_bytes(&saved[0].1)?).await;
    ensure!(matches!(foreign, Err(ScanError::Invalid(_))));
    Ok(())
}

/// The newest event and value of each item and feature.
#[derive(Debug, Default, PartialEq)]
struct State(BTreeMap<(i64, u16), (Event, Value)>);

const FEATURES: [(&str, FeatureType); 2] = [("units", FeatureType::Int64), ("note", FeatureType::String)];

impl State {
    fn set(&mut self, item: i64, feature: u16, event: Event, value: Value) {
        if self.0.get(&(item, feature)).is_none_or(|(newest, _)| event >= *newest) {
            self.0.insert((item, feature), (event, value));
        }
    }

    fn set_bytes(&mut self, key: &[u8], feature: u16, event: Event, bytes: Option<&[u8]>) -> anyhow::Result<()> {
        let value = bytes.map(|bytes| Value::decode(FEATURES[usize::from(feature)].1, bytes)).transpose()?;
        self.set(item_of(key)?, feature, event, value.unwrap_or(Value::Null));
        Ok(())
    }

    fn apply(&mut self, rows: &RowBatch) -> anyhow::Result<()> {
        for row in 0..rows.rows() {
            let (key, event) = (rows.key(row), (rows.event_time(row), rows.sequence(row)));
            if rows.op(row) == RowOp::Delete {
                (0..2).try_for_each(|feature| self.set_bytes(key, feature, event, None))?;
                continue;
            }
            for (at, column) in rows.columns().iter().enumerate() {
                self.set_bytes(key, column.feature, event, rows.value(at, row))?;
            }
        }
        Ok(())
    }

    async fn scan_page(&mut self, scan: &mut Scan<QuicTransport>) -> anyhow::Result<bool> {
        let Some(page) = scan.next().await? else { return Ok(false) };
        for row in page.rows.decode(scan.definition())? {
            let row = row?;
            for (feature, value) in (0..).zip(&row.values) {
                let bytes = if let stored_rows::Cell::Value(bytes) = &value.cell { Some(&bytes[..]) } else { None };
                value.event.map(|event| self.set_bytes(row.key, feature, event, bytes)).transpose()?;
            }
        }
        Ok(true)
    }

    async fn follow(&mut self, changes: &mut Changes<QuicTransport>) -> anyhow::Result<()> {
        let Some(Change::Batch { batch, .. }) = changes.next(LIMIT).await? else { bail!("a gap, or a missing change") };
        self.apply(&batch.rows)
    }
}

/// Writes one feature of some items, or deletes them. Some rounds are late, and some items new.
async fn write_round(client: &Client, round: i64, truth: &RefCell<State>) -> anyhow::Result<()> {
    let (feature, is_delete) = ((round % 2) as u16, round % 5 == 3);
    let event = (FIRST_EVENT_US + if round % 3 == 2 { round / 2 } else { round }, round as u64);
    let mut rows = Vec::new();
    for item in (round % 7..7_000).step_by(35 + (round % 11) as usize) {
        let value = if feature == 0 { Value::Int(round) } else { Value::String(note(item, round)) };
        match is_delete {
            true => (0..2).for_each(|feature| truth.borrow_mut().set(item, feature, event, Value::Null)),
            false => truth.borrow_mut().set(item, feature, event, value.clone()),
        }
        let values = (!is_delete).then(|| vec![value]);
        rows.push(WriteRow { key: vec![item.into()], event_time: event.0, sequence: event.1, values });
    }
    let options = WriterOptions { deadline: LIMIT, session: Some(round as u128 + 1), ..WriterOptions::default() };
    let writer = client.group(GROUP).await?.writer(&[FEATURES[usize::from(feature)].0], options)?;
    position(client, &writer.write_rows(&rows).await?).map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scan_and_the_changes_since_its_start_give_the_final_state() -> anyhow::Result<()> {
    const ITEMS: i64 = 6_000;
    let (cluster, client) = start("scan_changes", 2).await?;
    define(&client).await?;
    fill(&client, ITEMS).await?;
    let (truth, rounds, stop) = (RefCell::new(State::default()), Cell::new(1), Cell::new(false));
    for item in 0..ITEMS {
        truth.borrow_mut().set(item, 0, (FIRST_EVENT_US + 1, 0), Value::Int(1));
        truth.borrow_mut().set(item, 1, (FIRST_EVENT_US + 1, 0), Value::String(note(item, 1)));
    }
    client.register_consumer(GROUP, "mirror", 256 << 20, LIMIT).await?;
    let write = async {
        while !stop.get() {
            write_round(&client, rounds.get() + 1, &truth).await?;
            rounds.set(rounds.get() + 1);
            tokio::time::sleep(LIMIT / 3_000).await;
        }
        anyhow::Ok(())
    };
    let more_writes = async |more: i64| {
        let wanted = rounds.get() + more;
        until("more writes", async || (rounds.get() >= wanted).then_some(()).context("too few")).await
    };
    let (mut scanned, mut streamed) = (State::default(), State::default());
    let read = async {
        more_writes(12).await?;
        let reader = cluster.client(ZONES[1]).await?;
        let (mut scan, mut snapshot) = (reader.scan(GROUP).await?, reader.changes(GROUP, After::Snapshot).await?);
        scanned.scan_page(&mut scan).await?;
        streamed.follow(&mut snapshot).await?;
        change(&cluster, "split", in_use(&client).await?[0]).await?;
        while scanned.scan_page(&mut scan).await? {
            streamed.follow(&mut snapshot).await?;
            more_writes(2).await?;
        }
        ensure!(snapshot.is_in_snapshot());
        stop.set(true);
        Ok((reader.changes(GROUP, After::Position(scan.position().clone())).await?, snapshot))
    };
    let ((), (rest, snapshot)) = tokio::try_join!(write, read)?;

    let truth = truth.into_inner();
    ensure!(scanned != truth, "the scan needed no changes");
    let end = client.scan(GROUP).await?.position().clone();
    for (what, mut state, mut changes) in [("scan", scanned, rest), ("snapshot", streamed, snapshot)] {
        let is_at_end = |changes: &Changes<QuicTransport>| {
            let mut ranges = changes.position().ranges.iter().zip(&end.ranges);
            ranges.all(|(at, end)| at.partition == end.partition && at.index >= end.index)
        };
        until(what, async || {
            while let Some(change) = changes.next(LIMIT / 600).await? {
                let Change::Batch { batch, .. } = change else { panic!("{change:?}") };
                state.apply(&batch.rows)?;
            }
            is_at_end(&changes).then_some(()).context("the stream is behind")
        })
        .await?;
        ensure!(state == truth, "the {what} and its changes differ from what was written");
    }
    // A scan by itself has the event of each value, and the tombstones.
    let (mut scan, mut state) = (client.scan(GROUP).await?, State::default());
    while state.scan_page(&mut scan).await? {}
    ensure!(state == truth, "the last scan differs from what was written");
    Ok(())
}

async fn scan_all(client: &Client) -> anyhow::Result<()> {
    finish(client.scan(GROUP).await?, Vec::new(), 3).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scans_have_the_permissions_quota_and_audit_of_change_streams() -> anyhow::Result<()> {
    let (cluster, owner) = start("scan_rights", 1).await?;
    let admin = client_of(&cluster, "admin").await?;
    admin.apply(parse_definitions("closed", CLOSED)?, LIMIT).await?;
    fill(&owner, 3).await?;
    let (plain, anna) = (client_of(&cluster, "plain").await?, client_of(&cluster, "anna").await?);
    ensure!(is_refused(scan_all(&plain).await, "personal"));
    ensure!(is_refused(scan_all(&admin).await, "Forbidden"));
    ensure!(is_refused(scan_all(&client_of(&cluster, "stranger").await?).await, "Forbidden"));
    ensure!(is_refused(plain.changes(GROUP, After::Snapshot).await?.next(LIMIT).await, "personal"));
    let mut open = anna.scan(GROUP).await?;
    ensure!(is_refused(plain.resume_scan(GROUP, open.cursor().clone()).await?.next().await, "personal"));
    ensure!(is_refused(
        plain.scan_for_backup(open.definition(), open.position(), HashRange::ALL).next().await,
        "Forbidden"
    ));

    let before = over_quota(&admin).await?;
    until("a scan that waits for its quota", async || {
        scan_all(&anna).await.expect("a quota only slows a scan");
        (over_quota(&admin).await? > before).then_some(()).context("none was refused")
    })
    .await?;
    until("audit records", async || {
        let records = administer(&cluster, &["audit", "export"]).await?;
        let has = |who, what| {
            let fields = [format!("\"who\":\"{who}\""), format!("\"what\":\"{what}\"")];
            records.lines().any(|line| fields.iter().all(|field| line.contains(field)))
        };
        (has("anna", "read") && has("plain", "refused")).then_some(()).context(records)
    })
    .await?;

    let mut last = client_of(&cluster, "bert").await?.scan(GROUP).await?;
    admin.apply(parse_definitions("closed", &CLOSED.replace("personal: [anna, ", "personal: ["))?, LIMIT).await?;
    until("a revoked permission", async || is_refused(scan_all(&anna).await, "personal").then_some(()).context("kept"))
        .await?;
    ensure!(is_refused(open.next().await, "personal"), "an open scan ends with its permission");
    owner.accepting(stoa_client::Accepted::ALL).drop(&Droppable::Group(GROUP.into()), LIMIT).await?;
    until("a dropped group", async || {
        scan_all(&anna).await.err().filter(|error| error.to_string().contains("NotFound")).context("found")
    })
    .await?;
    ensure!(is_refused(last.next().await, "dropped"));
    Ok(())
}
