//! Data directories and backups of earlier releases open with all their data, and their clusters keep working.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, ensure};
use stoa_client::{Client, ReadOptions, Rows, WriteRow, WriterOptions};
use stoa_env::{Clock, Credentials, QuicTransport, RealClock};
use stoa_protocol::aggregate::Layout;
use stoa_protocol::calendar::DAY_US;
use stoa_protocol::extension::options::Documentation;
use stoa_protocol::placement::NodeState::{Active, Drained};
use stoa_protocol::stored_rows::Cell;
use stoa_protocol::{KeyValue, Value};
use stoa_tests::command::{finish, run};
use stoa_tests::replicas::{at_latest_version, equal_digests};
use stoa_tests::stored::{administrator, ensure_same};
use stoa_tests::wait::{LIMIT, until};
use stoa_tests::{repository, start};
use tokio::process::{Child, Command};

use crate::PROGRAM;

/// The node addresses that the fixtures record. No other test uses them.
const NODES: [&str; 4] = ["127.9.9.1:7100", "127.9.9.2:7100", "127.9.9.3:7100", "127.9.9.4:7100"];
static ADDRESSES: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
/// The number of rows that were written. The first `REWRITTEN` of them were written twice.
const OFFERS: i64 = 2_400;
const REWRITTEN: i64 = 200;
/// The number of rows per read.
const READ_ROWS: i64 = 400;
/// 2024-01-01 in days, and 2026-01-01 in microseconds, since 1970.
const FIRST_DAY: i32 = 19_723;
const FIRST_TIME_US: i64 = 20_454 * DAY_US;

/// The values of an offer in the fixtures.
fn offer(id: i64) -> Vec<Value> {
    let round = if id < REWRITTEN { 2 } else { 1 };
    let title = format!("Hemd {id} {}", "ü".repeat(150));
    vec![
        Value::Bool(id % 2 == 1),
        Value::Int(id % 200 - 100),
        Value::Int(id * 10),
        Value::Int(id * 1_000 * round),
        Value::Int(id * 1_000_000_000_000),
        Value::Float32(id as f32 / 8.0),
        Value::Float64(id as f64 / 4.0),
        Value::Decimal128(i128::from(id) * 7),
        Value::Date(FIRST_DAY + (id % 365) as i32),
        Value::Timestamp(FIRST_TIME_US + id * 1_000_000),
        if id % 11 == 0 { Value::Null } else { Value::String(title) },
        Value::Array(vec![Value::Int(id), Value::Int(round)]),
        Value::FixedArray(vec![id as f32, 0.5, -round as f32]),
    ]
}

fn key(id: i64) -> Vec<KeyValue> {
    vec![id.into(), format!("Köln {}", id % 7).as_str().into()]
}

fn start_node(dir: &Path, node: usize) -> anyhow::Result<Child> {
    let log = std::fs::File::create(dir.join(format!("node-{node}.log")))?;
    let mut command = Command::new(PROGRAM);
    command.args(["node", "--config"]).arg(format!("node-{node}.yaml")).current_dir(dir).stdin(Stdio::null());
    Ok(command.stdout(Stdio::null()).stderr(log).kill_on_drop(true).spawn()?)
}

/// The members of a fixture's cluster. The older fixtures have three.
fn members(dir: &Path) -> impl Iterator<Item = usize> {
    (1..=NODES.len()).filter(|node| dir.join(format!("node-{node}.yaml")).exists())
}

async fn connect(dir: &Path) -> anyhow::Result<Client<QuicTransport>> {
    let file = |name: &str| dir.join("certs").join(name);
    let (ca, cert, key) = (file("ca.pem"), file("client-app.pem"), file("client-app.key"));
    let credentials = Credentials::from_pem_files(&ca, &cert, &key, RealClock.wall())?;
    let seeds = members(dir).map(|node| NODES[node - 1].parse()).collect::<Result<Vec<_>, _>>()?;
    Ok(Client::connect(seeds, "a", "shop", credentials).await?)
}

async fn read(client: &Client<QuicTransport>, ids: std::ops::Range<i64>) -> anyhow::Result<Vec<Vec<Value>>> {
    let view = client.view("shop/offers@1").await?;
    let mut rows = Rows::new(&["product_id", "store"]);
    ids.map(key).try_for_each(|key| rows.push(&key))?;
    let options = ReadOptions { deadline: Duration::from_secs(20), ..ReadOptions::default() }.linearizable();
    let answer = view.get(&rows, &options).await?;
    ensure!(answer.is_complete(), "values are missing: {:?}", answer.stats());
    Ok((0..answer.rows()).map(|row| answer.columns().map(|column| column.to_value(row)).collect()).collect())
}

/// Runs a command line, and checks its exit status and that its output contains `wanted`.
async fn expect_output(dir: &Path, line: &str, code: i32, wanted: &str) -> anyhow::Result<()> {
    let mut command = Command::new(PROGRAM);
    command.args(line.split(' ')).current_dir(dir).env("STOA_SEEDS", NODES[0]).env("STOA_CERTS", "certs");
    let finished = finish(command).await?;
    ensure!(
        finished.code == Some(code) && format!("{}{}", finished.out, finished.err).contains(wanted),
        "{line}: {finished:?}"
    );
    Ok(())
}

/// Starts the cluster of a fixture, checks its offers, writes to them, and then runs the checks in `more`.
async fn opens(release: &str, more: impl AsyncFnOnce(&Path) -> anyhow::Result<()>) -> anyhow::Result<()> {
    if !cfg!(target_os = "linux") {
        return stoa_tests::unsupported("the fixtures need loopback addresses other than 127.0.0.1");
    }
    let _addresses = ADDRESSES.lock().await;
    let dir = tempfile::tempdir()?;
    let file = std::fs::File::open(repository("tests/fixtures").join(format!("{release}.tar.zst")))?;
    tar::Archive::new(zstd::Decoder::new(file)?).unpack(dir.path())?;
    let mut nodes = members(dir.path()).map(|node| start_node(dir.path(), node)).collect::<Result<Vec<_>, _>>()?;
    let client = until("the cluster serves", async || {
        for (at, node) in nodes.iter_mut().enumerate() {
            let log = || std::fs::read_to_string(dir.path().join(format!("node-{}.log", at + 1))).unwrap_or_default();
            ensure!(node.try_wait()?.is_none(), "node {} has ended\n{}", at + 1, log());
        }
        let client = connect(dir.path()).await?;
        read(&client, 0..1).await.map(|_| client)
    });
    let client = client.await?;
    for first in (0..OFFERS).step_by(READ_ROWS as usize) {
        let found = read(&client, first..first + READ_ROWS).await?;
        for (id, found) in (first..).zip(found) {
            ensure!(found == offer(id), "offer {id} was {:?}, and reads {found:?}", offer(id));
        }
    }
    // All nodes run the current binary, so the cluster upgrades to its formats.
    at_latest_version(&client).await?;
    let writer = client.group("shop/offers@1").await?.writer(&["sold"], WriterOptions::default())?;
    let sold = |id: i64| WriteRow {
        key: key(id),
        event_time: FIRST_TIME_US + 60 * DAY_US,
        sequence: 0,
        values: Some(vec![Value::Int(-id)]),
    };
    for batch in writer.write_rows(&(0..READ_ROWS).map(sold).collect::<Vec<_>>()).await? {
        batch.result?;
    }
    for (id, found) in (0..).zip(read(&client, 0..READ_ROWS).await?) {
        let mut wanted = offer(id);
        wanted[3] = Value::Int(-id);
        ensure!(found == wanted, "offer {id} should be {wanted:?}, and reads {found:?}");
    }
    equal_digests(&client).await.context("after rows of before were written to")?;
    more(dir.path()).await?;
    for node in &mut nodes {
        node.kill().await?;
    }
    Ok(())
}

/// Backs the cluster up, and restores it into a new one.
async fn survives_a_backup(dir: &Path, groups: &[&str]) -> anyhow::Result<()> {
    expect_output(dir, "backup saved", 0, "is complete").await?;
    let target = start("released_restored", PROGRAM, 3).await?;
    let restored = administrator(target.seeds(), &target.certs()).await?;
    at_latest_version(&restored).await?;
    run(&target, &["restore", &dir.join("saved").display().to_string()]).await?.succeeded()?;
    let original = administrator(vec![NODES[0].parse()?], &dir.join("certs")).await?;
    for group in groups {
        ensure_same(&original, &restored, group).await?;
    }
    ensure!(read(&restored, 0..READ_ROWS).await? == read(&original, 0..READ_ROWS).await?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_format_1_restores() -> anyhow::Result<()> {
    let cluster = start("released_backup", PROGRAM, 1).await?;
    let file = std::fs::File::open(repository("tests/fixtures/backup-1.tar.zst"))?;
    tar::Archive::new(zstd::Decoder::new(file)?).unpack(cluster.dir())?;
    let client = cluster.client("a").await?;
    at_latest_version(&client).await?;
    run(&cluster, &["restore", "backup-1", "--key-file", "backup-1/key"]).await?.succeeded()?;
    for first in (0..OFFERS).step_by(READ_ROWS as usize) {
        ensure!(read(&client, first..first + READ_ROWS).await?.into_iter().eq((first..first + READ_ROWS).map(offer)));
    }
    for (member, age) in [(1, "4711"), (1400, "555555"), (1500, "666666")] {
        let key = format!("seller_id={member}");
        ensure!(run(&cluster, &["get", "crm/pair@1", &key, "--deadline-ms", "20000"]).await?.printed(age));
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directories_of_4b9ec45_open_with_all_rows() -> anyhow::Result<()> {
    let more = async |dir: &Path| survives_a_backup(dir, &["shop/offers@1"]).await;
    tokio::time::timeout(4 * LIMIT, opens("4b9ec45", more)).await?
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directories_of_1c229f5_open_with_permissions_keys_audit_and_the_times_of_values() -> anyhow::Result<()> {
    let more = async |dir: &Path| {
        std::fs::copy(repository("tests/fixtures/1c229f5.yaml"), dir.join("crm.yaml"))?;
        // This event is newer than the stored age, but older than the newest value of its row.
        std::fs::write(dir.join("late.csv"), "member_id,at,age\n1,1767225700,815\n")?;
        for (line, code, wanted) in [
            ("plan --check crm.yaml", 0, ""),
            ("get crm/pair@1 seller_id=1", 0, "4711"),
            ("load crm/profile@1 late.csv", 0, "1 written"),
            ("get crm/pair@1 seller_id=1", 0, "815"),
            ("get crm/pair@1 seller_id=1 --principal app", 1, "Forbidden"),
            ("key list --project crm", 0, "model"),
            ("audit export", 0, "team-crm"),
            ("audit verify", 0, ""),
        ] {
            expect_output(dir, line, code, wanted).await?;
        }
        Ok(())
    };
    tokio::time::timeout(4 * LIMIT, opens("1c229f5", more)).await?
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directories_of_21f6716_open_with_deltas() -> anyhow::Result<()> {
    let more = async |dir: &Path| {
        for (member, age) in [(1, "4711"), (1000, "111111"), (1100, "222222"), (1200, "333333"), (1300, "444444")] {
            expect_output(dir, &format!("get crm/pair@1 seller_id={member}"), 0, age).await?;
        }
        Ok(())
    };
    tokio::time::timeout(4 * LIMIT, opens("21f6716", more)).await?
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directories_of_b7a8828_open_and_finish_their_split() -> anyhow::Result<()> {
    let more = async |dir: &Path| {
        until("the split is done", async || expect_output(dir, "partition list", 0, "10 into 18 and 19: done").await)
            .await?;
        for (member, age) in [(1, "4711"), (1100, "222222"), (1300, "444444"), (1400, "555555")] {
            expect_output(dir, &format!("get crm/pair@1 seller_id={member}"), 0, age).await?;
        }
        let client = connect(dir).await?;
        let found = read(&client, READ_ROWS..2 * READ_ROWS).await?;
        ensure!((READ_ROWS..).zip(found).all(|(id, found)| found == offer(id)), "the split has changed offers");
        survives_a_backup(dir, &["shop/offers@1", "crm/profile@1"]).await
    };
    tokio::time::timeout(4 * LIMIT, opens("b7a8828", more)).await?
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directories_of_version_9_open_with_moved_metadata_and_drained_and_removed_nodes() -> anyhow::Result<()> {
    let more = async |dir: &Path| {
        let mut removed = start_node(dir, 5)?;
        until("a removed node that stays out", async || {
            let log = std::fs::read_to_string(dir.join("node-5.log"))?;
            ensure!(log.contains("removed from the cluster"), "{log}");
            Ok(())
        })
        .await?;
        removed.kill().await?;
        until("a healthy cluster", async || expect_output(dir, "status", 0, "").await).await?;
        let client = connect(dir).await?;
        let health = client.health(LIMIT).await?;
        let nodes = health.nodes.iter().map(|node| (node.info.id.0, node.state, node.has_metadata));
        let expected = [(1, Drained, false), (2, Active, true), (3, Active, true), (4, Active, true)];
        ensure!(nodes.eq(expected) && health.paused, "{health:?}");

        // Move all replicas back to the drained node.
        expect_output(dir, "placement resume", 0, "").await?;
        expect_output(dir, "node undrain 1", 0, "").await?;
        until("a drained node", async || expect_output(dir, "node drain 4 --wait 50", 0, "").await).await?;
        equal_digests(&connect(dir).await?).await?;
        expect_output(dir, "get crm/pair@1 seller_id=1400 --zone a --deadline-ms 20000", 0, "555555").await
    };
    tokio::time::timeout(4 * LIMIT, opens("version-9", more)).await?
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directories_of_version_10_open_with_restored_rows_and_a_recovered_quorum() -> anyhow::Result<()> {
    let more = async |dir: &Path| {
        for (member, age) in [(1, "4711"), (1400, "555555"), (1500, "666666")] {
            expect_output(dir, &format!("get crm/pair@1 seller_id={member} --deadline-ms 20000"), 0, age).await?;
        }
        until("a healthy cluster", async || expect_output(dir, "status", 0, "").await).await
    };
    tokio::time::timeout(4 * LIMIT, opens("version-10", more)).await?
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directories_of_version_11_open_with_sources_and_checkpoints() -> anyhow::Result<()> {
    let more = async |dir: &Path| {
        let [offers, old] = &connect(dir).await?.sources(None, LIMIT).await?.sources[..] else {
            anyhow::bail!("expected two sources");
        };
        let checkpoints = offers.partitions.iter().map(|of| of.progress.checkpoint);
        let expected = [(1_500, Some((1_499, 42))), (2_000, Some((1_999, 42))), (3_000, Some((2_999, 42)))];
        ensure!(checkpoints.map(|of| (of.next_offset, of.last_record)).eq(expected), "{offers:?}");
        ensure!(old.paused && old.stopped.as_deref() == Some("the topic was recreated"), "{old:?}");
        expect_output(dir, "describe shop/offers", 0, "deletes: {field: gone, equals: \"true\"}").await?;
        expect_output(dir, "source resume shop/old", 0, "resumed").await
    };
    tokio::time::timeout(4 * LIMIT, opens("version-11", more)).await?
}

/// What the cluster of `version-12.tar.zst` and its backup have in common.
async fn has_the_records_of_version_12(client: &Client<QuicTransport>) -> anyhow::Result<()> {
    let histories = client.histories(LIMIT).await?;
    let settings = histories.iter().map(|history| (history.group.name.as_str(), history.retention_us));
    ensure!(settings.eq([("profile", None), ("visits", Some(400 * DAY_US))]), "{histories:?}");
    let sets = client.training_sets(None, LIMIT).await?;
    ensure!(sets.iter().map(|set| &set.name).eq(["crm/april", "crm/march"]), "{sets:?}");
    ensure!(client.training_set("crm/march", LIMIT).await?.profile == r#"{"rows": 3}"#);
    let exports = client.training_exports(LIMIT).await?.exports;
    ensure!(exports.iter().map(|of| &of.path).eq(["/data/march.parquet", "/data/unnamed.parquet"]), "{exports:?}");

    // Visitor 1 was erased, so an event from before the erasure is ignored.
    let writer = client.group("crm/visits@1").await?.writer(&["pages"], WriterOptions::default())?;
    let pages = |id: i64| WriteRow {
        key: vec![id.into()],
        event_time: FIRST_TIME_US + 1,
        sequence: 0,
        values: Some(vec![Value::Int(9)]),
    };
    for batch in writer.write_rows(&[pages(1), pages(3)]).await? {
        batch.result?;
    }
    let mut rows = Rows::new(&["visitor_id"]);
    (1..=3_i64).try_for_each(|id| rows.push(&[id.into()]))?;
    let options = ReadOptions { deadline: Duration::from_secs(20), ..ReadOptions::default() }.linearizable();
    let answer = client.view("crm/visits_now@1").await?.get(&rows, &options).await?;
    let found: Vec<Value> = (0..3).flat_map(|row| answer.columns().map(move |column| column.to_value(row))).collect();
    ensure!(found == [Value::Null, Value::Int(2_111), Value::Int(9)], "{found:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directories_of_version_12_open_with_histories_training_sets_and_erasures() -> anyhow::Result<()> {
    let more = async |dir: &Path| {
        let client = administrator(vec![NODES[0].parse()?], &dir.join("certs")).await?;
        has_the_records_of_version_12(&client).await?;
        let [profile, visits] = &client.histories(LIMIT).await?[..] else { anyhow::bail!("expected two histories") };
        ensure!(!profile.from_creation && visits.from_creation);
        let report = &visits.report;
        ensure!((report.location.as_str(), report.rows) == ("s3://history/crm/visits_v1", 5), "{report:?}");
        ensure!(report.flush_done > 0 && report.flush_done == visits.flush_requested, "{visits:?}");
        Ok(())
    };
    tokio::time::timeout(4 * LIMIT, opens("version-12", more)).await?
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_format_3_restores() -> anyhow::Result<()> {
    let cluster = start("released_backup_3", PROGRAM, 1).await?;
    let file = std::fs::File::open(repository("tests/fixtures/backup-3.tar.zst"))?;
    tar::Archive::new(zstd::Decoder::new(file)?).unpack(cluster.dir())?;
    let client = administrator(cluster.seeds(), &cluster.certs()).await?;
    at_latest_version(&client).await?;
    run(&cluster, &["restore", "backup-3"]).await?.succeeded()?;
    has_the_records_of_version_12(&client).await
}

/// What the cluster of `version-13.tar.zst` and its backup have in common.
async fn has_the_features_of_version_13(client: &Client<QuicTransport>) -> anyhow::Result<()> {
    let mut rows = Rows::new(&["buyer_id"]);
    rows.push(&[1_i64.into()])?;
    rows.set_input("factor", [Value::Int(3)]);
    let options = ReadOptions { deadline: Duration::from_secs(20), ..ReadOptions::default() }.linearizable();
    let answer = client.view("sales/totals@1").await?.get(&rows, &options).await?;
    ensure!(answer.column("scaled").and_then(|column| column.i64(0)) == Some(1_200));

    // Windows move on, so the stored state is evaluated as of 2026-12-31.
    let (mut scan, mut found) = (client.scan("sales/purchases@1").await?, Vec::new());
    let group = scan.definition().clone();
    let layout = Layout::new(&group.features)?.context("the feature group has no aggregates")?;
    while let Some(page) = scan.next().await? {
        for row in page.rows.decode(&group)? {
            let Some(Cell::Value(state)) = row?.values.pop().map(|value| value.cell) else { continue };
            let values = layout.values(&group.features, &state, FIRST_TIME_US + 364 * DAY_US);
            for (feature, bytes) in group.features[2..].iter().zip(values) {
                found.push(Value::decode(feature.ty, &bytes.context("an aggregate is null")?)?);
            }
        }
    }
    let (int, recent) = (Value::Int, Value::Array(vec![Value::String("tea".into()), Value::String("jam".into())]));
    ensure!(found == [int(3), int(1_200), Value::Float64(400.0), int(400), int(700), recent, int(2)], "{found:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directories_of_version_13_open_as_a_member_with_a_mirror_aggregates_and_expressions() -> anyhow::Result<()> {
    let more = async |dir: &Path| {
        let client = administrator(vec![NODES[0].parse()?], &dir.join("certs")).await?;
        has_the_features_of_version_13(&client).await?;
        let status = client.federation().await?;
        ensure!(status.name == "ranking" && status.denied == ["intruder"], "{status:?}");
        ensure!(matches!(&status.mirrors[..], [mirror] if mirror.source == "home"), "{status:?}");
        expect_output(dir, "get sales/scored@1 buyer_id=2 --deadline-ms 20000", 0, "7772").await
    };
    tokio::time::timeout(4 * LIMIT, opens("version-13", more)).await?
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_format_4_restores() -> anyhow::Result<()> {
    let cluster = start("released_backup_4", PROGRAM, 1).await?;
    let file = std::fs::File::open(repository("tests/fixtures/backup-4.tar.zst"))?;
    tar::Archive::new(zstd::Decoder::new(file)?).unpack(cluster.dir())?;
    let client = administrator(cluster.seeds(), &cluster.certs()).await?;
    at_latest_version(&client).await?;
    run(&cluster, &["restore", "backup-4"]).await?.succeeded()?;
    has_the_features_of_version_13(&client).await
}

/// What the cluster of `version-14.tar.zst` and its backup have in common.
async fn has_the_extensions_of_version_14(client: &Client<QuicTransport>) -> anyhow::Result<()> {
    let all = client.definitions_extended(&[]).await?.extensions;
    let found = all.values().map(|of| of.value::<Documentation>()).collect::<Result<Vec<_>, _>>()?;
    let link = |page| Some(Documentation::new(&format!("https://wiki.example/{page}")));
    ensure!(found == ["project", "group", "view", "source"].map(link), "{found:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directories_of_version_14_open_with_extensions() -> anyhow::Result<()> {
    let more = async |dir: &Path| has_the_extensions_of_version_14(&connect(dir).await?).await;
    tokio::time::timeout(4 * LIMIT, opens("version-14", more)).await?
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_format_5_restores() -> anyhow::Result<()> {
    let cluster = start("released_backup_5", PROGRAM, 1).await?;
    let file = std::fs::File::open(repository("tests/fixtures/backup-5.tar.zst"))?;
    tar::Archive::new(zstd::Decoder::new(file)?).unpack(cluster.dir())?;
    let client = administrator(cluster.seeds(), &cluster.certs()).await?;
    at_latest_version(&client).await?;
    run(&cluster, &["restore", "backup-5"]).await?.succeeded()?;
    has_the_extensions_of_version_14(&client).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directories_of_version_15_open_with_generations_and_revocations() -> anyhow::Result<()> {
    let more = async |dir: &Path| {
        let (client, name) = (connect(dir).await?, "redo/scores@1");
        let of = client.generations(name).await?;
        let mut rows = Vec::new();
        for generation in [of.previous, Some(of.current), of.staged] {
            rows.push(client.fence_generation(name, generation.context("a generation is missing")?.id).await?.rows);
        }
        ensure!(rows == [5, 3, 1], "{rows:?}");
        ensure!(client.revocations(Some("redo")).await?.is_some_and(|list| list.records.len() == 1));
        Ok(())
    };
    tokio::time::timeout(4 * LIMIT, opens("version-15", more)).await?
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directories_of_version_16_open_with_loads_and_offline_groups() -> anyhow::Result<()> {
    let more = async |dir: &Path| {
        let (client, name) = (connect(dir).await?, "night/prices@1");
        let written = Vec::from_iter(client.loads(name).await?.loads.iter().map(|load| load.counts.written));
        ensure!(written == [2, 3], "{written:?}");
        let of = client.generations(name).await?;
        ensure!(of.switches[0].fill.cause.name() == "replace");
        ensure!(client.fence_generation(name, of.current.id).await?.rows == 2);
        ensure!(client.is_offline("night/past@1").await?);
        Ok(())
    };
    tokio::time::timeout(4 * LIMIT, opens("version-16", more)).await?
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directories_of_version_17_open_with_event_ids_rebuilds_and_source_counters() -> anyhow::Result<()> {
    let more = async |dir: &Path| {
        let client = connect(dir).await?;
        ensure!(client.generations("flow/orders@1").await?.switches[0].fill.cause.name() == "rebuild");
        let details = client.source_details(Some("flow/orders"), LIMIT).await?;
        let source = &details.answer.sources[0];
        ensure!(!details.extensions(source).is_empty() && details.counts(source).duplicates == 1, "{details:?}");
        // The standard deviation.
        expect_output(dir, "get flow/orders@1 player_id=1 --deadline-ms 20000", 0, "1924.3").await?;
        std::fs::write(dir.join("orders.csv"), "player_id,order_id,amount\n1,3,4444\n1,4,1111\n")?;
        // Other feature groups of the fixture have history, but no archiver.
        expect_output(dir, "load flow/orders@1 orders.csv --no-wait-for-history", 0, "2 rows read").await?;
        expect_output(dir, "get flow/orders@1 player_id=1 --deadline-ms 20000", 0, "7777").await
    };
    tokio::time::timeout(4 * LIMIT, opens("version-17", more)).await?
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directories_of_version_18_open_with_quotas_checks_and_a_pending_purge() -> anyhow::Result<()> {
    let more = async |dir: &Path| {
        expect_output(dir, "quotas --json", 0, &(77 << 20).to_string()).await?;
        std::fs::write(dir.join("guests.csv"), "guest_id,age\n3,7\n")?;
        expect_output(dir, "load safe/guests@1 guests.csv --no-wait-for-history", 1, "adult").await?;
        expect_output(dir, "forget --status", 0, "guest").await?;
        expect_output(dir, "get safe/guests@1 guest_id=3 --deadline-ms 20000", 0, "4343").await
    };
    tokio::time::timeout(4 * LIMIT, opens("version-18", more)).await?
}

const CHAINED_READ: &str = "get tree/parents@1 page_id=1 --input seen=[7,1] --deadline-ms 20000";
/// The parent's hits, plus the page's position in the input, plus the hour of the parent's creation in Tokyo.
const CHAINED_SUM: &str = "5161";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directories_of_version_19_open_with_a_chained_view() -> anyhow::Result<()> {
    let more = async |dir: &Path| expect_output(dir, CHAINED_READ, 0, CHAINED_SUM).await;
    tokio::time::timeout(4 * LIMIT, opens("version-19", more)).await?
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directories_of_version_20_open_with_packed_log_entries() -> anyhow::Result<()> {
    let more = async |dir: &Path| {
        let (view, mut rows) = (connect(dir).await?.view("rush/sales@1").await?, Rows::new(&["till_id"]));
        (0..160i64).try_for_each(|id| rows.push(&[id.into()]))?;
        let options = ReadOptions { deadline: Duration::from_secs(20), ..ReadOptions::default() }.linearizable();
        let answer = view.get(&rows, &options).await?;
        let units = answer.columns().next().context("the view has no column")?;
        let found = Vec::from_iter((0..answer.rows()).map(|row| units.to_value(row)));
        ensure!(found == Vec::from_iter((7_000..7_160).map(Value::Int)), "{found:?}");
        Ok(())
    };
    tokio::time::timeout(4 * LIMIT, opens("version-20", more)).await?
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directories_of_version_22_open_with_a_default_quota_and_revoked_access() -> anyhow::Result<()> {
    let more = async |dir: &Path| {
        std::fs::write(dir.join("second.yaml"), "{kind: project, name: second}")?;
        for (line, code, wanted) in [
            ("quotas default", 0, "{rows_per_s: 2200, memory_mib: 33}"),
            ("quotas", 0, "0 of 2200"),
            ("certificate newcomer", 0, ""),
            ("apply second.yaml --principal newcomer", 1, "at most 1 projects"),
            ("certificate revoked", 0, "leaver"),
            ("get borrower/lockers@1 locker_id=1 --deadline-ms 20000", 1, "was revoked"),
        ] {
            expect_output(dir, line, code, wanted).await?;
        }
        Ok(())
    };
    tokio::time::timeout(4 * LIMIT, opens("version-22", more)).await?
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directories_of_version_23_open_with_an_external_record_and_a_takeover() -> anyhow::Result<()> {
    let more = async |dir: &Path| {
        for (line, code, wanted) in [
            ("get ledger/accounts@1 account_id=1 --deadline-ms 20000", 0, "2323"),
            ("forget --status --pending", 0, "1 key of account"),
            ("certificate revoked", 0, "stolen"),
            ("history status --json", 1, r#""takeover_pending":true"#),
            ("health", 3, "no longer has a column for credit"),
            // The backup destination is not part of the fixture.
            ("status --wait 60", 0, "warning: the external record"),
        ] {
            expect_output(dir, line, code, wanted).await?;
        }
        Ok(())
    };
    tokio::time::timeout(4 * LIMIT, opens("version-23", more)).await?
}

const ENCODED_READ: &str = "get fitted/codes@1 shirt_id=1 --deadline-ms 20000";
/// 24, followed by the color's position, the bucket of that, and the color's hash.
const ENCODED_DIGITS: &str = "2422512";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directories_of_version_24_open_with_encoders_and_logs() -> anyhow::Result<()> {
    let more = async |dir: &Path| {
        expect_output(dir, ENCODED_READ, 0, ENCODED_DIGITS).await?;
        expect_output(dir, "describe fitted/colors_log@1", 0, "locker_id").await?;
        let (client, log) = (connect(dir).await?, "fitted/colors_log@1");
        let mut changes = client.changes(log, stoa_client::After::Start).await?;
        let has_row = |rows: &stoa_protocol::RowBatch| rows.bytes().windows(10).any(|text| text == b"label 2424");
        while !matches!(changes.next(LIMIT).await?, Some(stoa_client::Change::Batch { batch, .. }) if has_row(&batch.rows))
        {
        }
        expect_output(dir, "lineage fitted/codes@1.total", 0, "training set fitted/may").await
    };
    tokio::time::timeout(4 * LIMIT, opens("version-24", more)).await?
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directories_of_version_25_open_with_an_overflowed_sum_and_kept_drops() -> anyhow::Result<()> {
    let more = async |dir: &Path| {
        let (read, large) = ("get exact/debts@1 account_id=1 --deadline-ms 20000", 9 * 10_i128.pow(37));
        expect_output(dir, read, 0, &(large + 25).to_string()).await?;
        std::fs::write(dir.join("paid.csv"), format!("account_id,at,amount\n1,2027-01-03T00:00:00Z,-{}\n", large + 1))?;
        expect_output(dir, "load exact/debts@1 paid.csv --no-wait-for-history", 0, "").await?;
        expect_output(dir, read, 0, &(large + 24).to_string()).await?;
        // An old drop is discarded only after the cluster has run for an hour.
        expect_output(dir, "rollback exact/loans@1 --dropped group", 0, "Rolled back").await?;
        expect_output(dir, "rollback exact/loans@1 --dropped view", 0, "1 named training set").await?;
        expect_output(dir, "get exact/loans@1 account_id=1 --deadline-ms 20000", 0, "2525").await
    };
    tokio::time::timeout(4 * LIMIT, opens("version-25", more)).await?
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_format_6_restores() -> anyhow::Result<()> {
    restores(6, CHAINED_READ, CHAINED_SUM).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_format_7_restores() -> anyhow::Result<()> {
    restores(7, ENCODED_READ, ENCODED_DIGITS).await
}

async fn restores(format: u8, read: &str, expected: &str) -> anyhow::Result<()> {
    let cluster = start(&format!("released_backup_{format}"), PROGRAM, 1).await?;
    let file = std::fs::File::open(repository(&format!("tests/fixtures/backup-{format}.tar.zst")))?;
    tar::Archive::new(zstd::Decoder::new(file)?).unpack(cluster.dir())?;
    at_latest_version(&administrator(cluster.seeds(), &cluster.certs()).await?).await?;
    run(&cluster, &["restore", &format!("backup-{format}")]).await?.succeeded()?;
    let read = run(&cluster, &read.split(' ').collect::<Vec<_>>()).await?;
    ensure!(read.succeeded()?.printed(expected));
    Ok(())
}
