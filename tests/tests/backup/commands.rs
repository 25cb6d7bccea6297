//! `stoa backup` and `stoa restore` without faults.

use std::io::Write;
use std::path::Path;

use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use stoa::local_cluster::{LocalCluster, LocalClusterOptions};
use stoa_client::Client;
use stoa_env::QuicTransport;
use stoa_tests::command::{Finished, command, finish, run, wait_for};
use stoa_tests::items::{GROUP, define, position, read, rows, writer};
use stoa_tests::replicas::{at_latest_version, equal_digests, files_in, partitions};
use stoa_tests::repository;
use stoa_tests::s3::S3;
use stoa_tests::stored::{administrator, ensure_same, stored};
use stoa_tests::wait::{LIMIT, until};

use crate::PROGRAM;

const PROFILE: &str = "crm/profile@1";
const KEY: &str = "correct horse battery staple\n";

async fn ready(name: &str, partitions: u64) -> anyhow::Result<LocalCluster> {
    let mut options = LocalClusterOptions { partitions, ..LocalClusterOptions::new(name, PROGRAM) };
    options.config += "http: {listen: \"127.0.0.1:0\"}\n";
    let cluster = LocalCluster::start(options, LIMIT).await?;
    at_latest_version(&cluster.client("a").await?).await?;
    Ok(cluster)
}

async fn stoa(cluster: &LocalCluster, line: &str) -> anyhow::Result<Finished> {
    run(cluster, &line.split(' ').collect::<Vec<_>>()).await?.succeeded().with_context(|| line.to_owned())
}

async fn fails(cluster: &LocalCluster, line: &str, why: &str) -> anyhow::Result<()> {
    let finished = run(cluster, &line.split(' ').collect::<Vec<_>>()).await?;
    ensure!(finished.code == Some(1) && finished.printed(why), "{line} should fail with {why:?}: {finished:?}");
    Ok(())
}

async fn load(cluster: &LocalCluster, group: &str, csv: &str) -> anyhow::Result<()> {
    std::fs::write(cluster.dir().join("rows.csv"), csv)?;
    // Status 4 means that no row is readable, as after a delete.
    let finished = run(cluster, &["load", group, "rows.csv"]).await?;
    ensure!(matches!(finished.code, Some(0 | 4)), "{finished:?}");
    Ok(())
}

async fn get(cluster: &LocalCluster, view: &str, id: i64) -> anyhow::Result<String> {
    Ok(stoa(cluster, &format!("get {view} id={id} --deadline-ms 20000")).await?.out)
}

async fn apply(cluster: &LocalCluster, edit: impl Fn(String) -> String) -> anyhow::Result<()> {
    let catalog = edit(std::fs::read_to_string(repository("tests/catalog/backup.yaml"))?);
    std::fs::write(cluster.dir().join("catalog.yaml"), catalog)?;
    stoa(cluster, "apply catalog.yaml --accept clear-features").await.map(drop)
}

/// Widens one feature, drops one and adds one.
fn evolved(catalog: String) -> String {
    let added = "{name: old, type: Int64, dropped: true}\n  - {name: rank, type: Int16, default: 5}";
    catalog.replace("age, type: Int32", "age, type: Int64").replace("{name: old, type: Int64}", added)
}

/// Members 1 to 4 have values of different times, and member 4 is deleted.
async fn filled(name: &str) -> anyhow::Result<LocalCluster> {
    let cluster = ready(name, 2).await?;
    apply(&cluster, |catalog| catalog).await?;
    load(
        &cluster,
        PROFILE,
        "id,at,age,old\n1,1700000100,31,9\n2,1700000100,32,9\n3,1700000100,33,9\n4,1700000100,34,9\n",
    )
    .await?;
    load(&cluster, PROFILE, "id,at,city\n1,1700000300,Oslo\n2,1700000300,\n").await?;
    load(&cluster, "lab/trial@1", "id,at,score\n1,1700000100,71\n").await?;
    stoa(&cluster, "delete crm/profile@1 id=4").await?;
    Ok(cluster)
}

fn text(path: &Path) -> String {
    path.display().to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_cluster_has_the_same_catalog_and_access_and_treats_later_events_alike() -> anyhow::Result<()> {
    let (source, target) = tokio::try_join!(filled("backup_same"), ready("backup_same_target", 3))?;
    let dest = text(&source.dir().join("backups"));
    let key = stoa(&source, "key create model --project crm --role reader").await?.out.trim().to_owned();
    stoa(&source, &format!("backup {dest}")).await?;
    apply(&source, evolved).await?;
    load(&source, PROFILE, "id,at,rank\n3,1700000400,8\n").await?;
    stoa(&source, &format!("backup {dest}")).await?;

    stoa(&target, &format!("restore {dest} --dry-run")).await?;
    fails(&target, "describe crm/profile@1", "crm").await?;
    stoa(&target, &format!("restore {dest}")).await?;
    stoa(&target, &format!("plan --check {}", text(&source.dir().join("catalog.yaml")))).await?;
    ensure!(
        stoa(&target, &format!("get crm/member@1 id=1 --deadline-ms 20000 --api-key {key}")).await?.printed("Oslo")
    );
    fails(&target, "get crm/member@1 id=1 --principal app", "Forbidden").await?;
    let (one, other) = (admin(&source).await?, admin(&target).await?);
    ensure_same(&one, &other, PROFILE).await?;

    // Newer than each age, but older than two cities and the delete.
    let late = "id,at,age,city,rank\n1,1700000200,41,Rome,1\n2,1700000200,42,Rome,2\n3,1700000200,43,Rome,3\n4,1700000200,44,Rome,4\n";
    for cluster in [&source, &target] {
        load(cluster, PROFILE, late).await?;
        let (first, deleted) = (get(cluster, "crm/member@1", 1).await?, get(cluster, "crm/member@1", 4).await?);
        ensure!(first.contains("41") && first.contains("Oslo") && !deleted.contains("Rome"), "{first}{deleted}");
    }
    ensure_same(&one, &other, PROFILE).await
}

async fn admin(cluster: &LocalCluster) -> anyhow::Result<Client<QuicTransport>> {
    administrator(cluster.seeds(), &cluster.certs()).await
}

fn actions(report: &Value) -> Vec<String> {
    let word = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let definitions = report["definitions"].as_array().into_iter().flatten();
    definitions.map(|of| format!("{} {}", word(&of["action"]), word(&of["definition"]))).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_takes_only_what_is_selected_and_overwrites_only_when_told_to() -> anyhow::Result<()> {
    let (source, target) = tokio::try_join!(filled("backup_select"), ready("backup_select_target", 1))?;
    let dest = text(&source.dir().join("backups"));
    ensure!(stoa(&source, &format!("backup list {dest}")).await?.printed("does not exist"));
    stoa(&source, &format!("backup {dest}")).await?;
    let restore = async |cluster, options: &str| {
        anyhow::Ok(actions(&stoa(cluster, &format!("restore {dest} --json {options}")).await?.json()?))
    };

    fails(&target, &format!("restore {dest} --project shop"), "it has: project crm, project lab").await?;
    fails(&target, &format!("restore {dest} --backup 7"), "the newest is 1").await?;
    fails(&target, &format!("restore {dest} --principal app"), "only the administrator").await?;
    let done = restore(&target, "--project lab").await?;
    let expected = ["create project lab", "create entity member", "create group lab/trial@1", "skip view lab/both@1"];
    ensure!(done == expected, "{done:?}");
    fails(&target, &format!("restore {dest}"), "group lab/trial@1 already exists").await?;
    let done = restore(&target, "--group crm/profile@1").await?;
    ensure!(done == ["create project crm", "keep entity member", "create group crm/profile@1"], "{done:?}");
    restore(&target, "--merge").await?;
    let both = get(&target, "lab/both@1", 1).await?;
    ensure!(both.contains("31") && both.contains("71"), "{both}");

    // Restore into the original cluster, which has newer writes.
    load(&source, "lab/trial@1", "id,at,score\n1,1700000200,81\n2,1700000200,82\n").await?;
    restore(&source, "--group lab/trial@1 --merge").await?;
    ensure!(get(&source, "lab/both@1", 1).await?.contains("81"));
    load(&source, PROFILE, "id,at,age\n1,1700000200,41\n").await?;
    restore(&source, "--group lab/trial@1 --overwrite").await?;
    let (first, second) = (get(&source, "lab/both@1", 1).await?, get(&source, "lab/both@1", 2).await?);
    ensure!(first.contains("71") && first.contains("41") && !second.contains("82"), "{first}{second}");

    // A view of a feature that the backup lacks stops the whole restore.
    let view = "---\n{kind: feature_view, project: crm, name: ranks, version: 1, entities: [member], \
                features: [{group: crm/profile@1, feature: rank}]}";
    apply(&source, |catalog| evolved(catalog) + view).await?;
    fails(&source, &format!("restore {dest} --overwrite"), "view crm/ranks@1 does not fit").await?;
    ensure!(get(&source, "lab/both@1", 1).await?.contains("41"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_administrator_backs_up_everything_and_owners_back_up_their_project() -> anyhow::Result<()> {
    let cluster = filled("backup_permissions").await?;
    let owner = stoa(&cluster, "key create ops --project crm --role owner").await?.out.trim().to_owned();
    let reader = stoa(&cluster, "key create model --project crm --role reader").await?.out.trim().to_owned();
    fails(&cluster, "backup all --principal app", "Forbidden").await?;
    fails(&cluster, "backup all --principal app --project crm", "Forbidden").await?;
    fails(&cluster, &format!("backup all --api-key {owner}"), "Forbidden").await?;
    fails(&cluster, &format!("backup all --api-key {reader} --project crm"), "Forbidden").await?;
    ensure!(!cluster.dir().join("all").exists());

    let own = stoa(&cluster, &format!("backup own --api-key {owner} --project crm --json")).await?.json()?;
    ensure!(own["feature_groups"] == 1 && own["rows"] == 3 && own["tombstones"] == 1, "{own}");
    fails(&cluster, &format!("restore own --api-key {owner} --overwrite"), "Forbidden").await?;
    fails(&cluster, "backup own", "holds backups of project crm").await?;

    let age = async || {
        let url = format!("http://{}/metrics", cluster.http(1)?);
        let metrics = ureq::get(&url).config().proxy(None).build().call()?.into_body().read_to_string()?;
        let line = metrics.lines().find_map(|line| line.strip_prefix("stoa_backup_age_seconds "));
        anyhow::Ok(line.context("no such metric")?.parse::<f64>()?)
    };
    ensure!(age().await?.is_infinite(), "a backup of one project counts as one of the cluster");
    let mut all = command(&cluster, "a", &["backup", "all", "--json"]);
    all.env("STOA_PROJECT", "lab");
    ensure!(finish(all).await?.succeeded()?.json()?["feature_groups"] == 2);
    until("the age of the backup", async || {
        ensure!(age().await? < 2.0 * LIMIT.as_secs_f64());
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_or_missing_file_or_a_wrong_key_is_named_before_anything_is_written() -> anyhow::Result<()> {
    let (source, target) = tokio::try_join!(filled("backup_damage"), ready("backup_damage_target", 1))?;
    let dest = source.dir().join("backups");
    for (name, secret) in [("key", KEY), ("other", "incorrect horse battery staple")] {
        std::fs::write(source.dir().join(name), secret)?;
    }
    let (bare, key) = (text(&source.dir().join("encrypted")), text(&source.dir().join("key")));
    let at = text(&dest);
    stoa(&source, &format!("backup {bare} --key-file {key}")).await?;
    let members: String = (10..50).map(|id| format!("{id},1700000100,{id}\n")).collect();
    load(&source, PROFILE, &format!("id,at,age\n{members}")).await?;
    stoa(&source, &format!("backup {at}")).await?;
    load(&source, PROFILE, "id,at,age\n10,1700000200,1\n").await?;
    stoa(&source, &format!("backup {at} --keep 1")).await?;

    fails(&target, &format!("restore {bare}"), "is encrypted").await?;
    fails(&target, &format!("restore {bare} --key-file {}", text(&source.dir().join("other"))), "wrong encryption key")
        .await?;
    fails(&source, &format!("backup {bare}"), "is encrypted").await?;
    fails(&target, &format!("backup {at}"), "another cluster").await?;
    until("the external record", async || {
        let status = stoa(&source, "status --json").await?.json()?;
        let is_written = files_in(&dest)?.iter().any(|file| text(file).contains("/_revocations/"));
        ensure!(is_written && status["external_record"]["state"] != "writing", "{}", status["external_record"]);
        Ok(())
    })
    .await?;
    let (record, files): (Vec<_>, Vec<_>) = files_in(&dest)?
        .into_iter()
        .filter(|file| !text(file).contains("/running/"))
        .partition(|file| text(file).contains("/_revocations/"));
    // The external record is no part of a backup, so damage to it does not prevent a restore.
    let recorded = record.first().context("no external record")?;
    let intact = std::fs::read(recorded)?;
    std::fs::write(recorded, "damaged")?;
    let warned = stoa(&target, &format!("restore {at} --dry-run")).await?;
    ensure!(warned.printed("the revocations recorded there are not applied"));
    std::fs::write(recorded, intact)?;
    for kind in ["backups/00000002", "catalog", ".masks", ".rows"] {
        ensure!(files.iter().any(|file| text(file).ends_with(kind)), "no {kind} in {files:?}");
    }
    for (turn, file) in files.iter().enumerate() {
        let intact = std::fs::read(file)?;
        let mut damaged = intact.clone();
        damaged[intact.len() / 2] ^= 1;
        std::fs::write(file, &damaged)?;
        let line = if turn % 2 == 0 { "restore" } else { "backup verify" };
        fails(&target, &format!("{line} {at}"), &format!("{} is damaged", text(file))).await?;
        std::fs::remove_file(file)?;
        fails(&target, &format!("restore {at}"), &format!("{} is missing", text(file))).await?;
        fails(&target, &format!("restore {at}"), "with --backup").await?;
        std::fs::write(file, intact)?;
    }
    ensure!(target.client("a").await?.list().await?.is_empty());

    // Interrupted backups do not hide the loss of the newest manifest.
    let (manifest, aside) = (dest.join("backups/00000002"), source.dir().join("manifest"));
    std::fs::write(dest.join("backups/00000003"), "interrupted\n")?;
    std::fs::rename(&manifest, &aside)?;
    fails(&target, &format!("restore {at}"), "backups/00000002 is missing").await?;
    std::fs::rename(&aside, &manifest)?;

    // The next backup does not depend on a damaged file.
    std::fs::write(files.iter().find(|file| text(file).ends_with(".rows")).context("no rows")?, "damaged")?;
    fails(&source, &format!("backup prune {at} --keep 1"), "nothing was deleted").await?;
    ensure!(stoa(&source, &format!("backup {at}")).await?.printed("is damaged"));
    stoa(&target, &format!("restore {at}")).await?;
    let clients = (admin(&source).await?, admin(&target).await?);
    ensure_same(&clients.0, &clients.1, PROFILE).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_kept_backup_restores_its_own_state_and_pruning_frees_the_rest() -> anyhow::Result<()> {
    let cluster = ready("backup_retention", 2).await?;
    let client = cluster.client("a").await?;
    define(&client).await?;
    let dest = cluster.dir().join("dest");
    std::fs::create_dir_all(dest.join("data/20260101"))?;
    std::fs::write(dest.join("data/20260101/sales.csv"), "not ours")?;
    let mut states = Vec::new();
    for (units, items) in (1..).zip([0..900, 0..100, 50..700, 800..1_000, 0..1]) {
        position(&client, &writer(&client).await?.write_rows(&rows(items, units)).await?)?;
        states.push(stored(&client, GROUP).await?);
        stoa(&cluster, "backup dest").await?;
    }
    let prune = async |options: &str| stoa(&cluster, &format!("backup prune dest --json {options}")).await?.json();
    ensure!(prune("--keep 1 --keep-days 1").await?["pruned"] == json!([]));
    ensure!(prune("--keep 4").await?["pruned"] == json!([1]));
    for number in [5, 4, 3, 2] {
        stoa(&cluster, &format!("restore dest --overwrite --backup {number}")).await?;
        ensure!(stored(&client, GROUP).await? == states[number - 1], "backup {number}");
    }

    // The cluster now lacks rows that the newest backup has. A further backup and restore must not bring them back.
    let last = stoa(&cluster, "backup dest --keep 1 --json").await?.json()?;
    stoa(&cluster, "restore dest --overwrite").await?;
    ensure!(stored(&client, GROUP).await? == states[1]);
    let data: Result<u64, _> =
        files_in(&dest.join("data"))?.iter().map(|file| file.metadata().map(|of| of.len())).sum();
    ensure!(last["bytes"] == data? - "not ours".len() as u64, "{last}");
    let listed = stoa(&cluster, "backup list dest --json").await?.json()?;
    ensure!(listed["backups"].as_array().map(Vec::len) == Some(1) && listed["backups"][0]["backup"] == 6, "{listed}");

    // A backup of an emptied cluster must not cause the good backups to be pruned.
    stoa(&cluster, "drop view shop/item@1 --yes").await?;
    stoa(&cluster, &format!("drop group {GROUP} --yes")).await?;
    define(&client).await?;
    fails(&cluster, "backup dest --keep 1", "the last backup has 900").await?;
    ensure!(stoa(&cluster, "backup dest --allow-shrink --json").await?.json()?["rows"] == 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_does_not_put_protected_rows_into_unprotected_definitions() -> anyhow::Result<()> {
    let (source, target) = tokio::try_join!(filled("backup_closed"), ready("backup_open", 1))?;
    let dest = text(&source.dir().join("backups"));
    stoa(&source, &format!("backup {dest}")).await?;
    let unmarked = |catalog: String| catalog.replace(", personal: true", "");
    apply(&target, |catalog| unmarked(catalog).replace("access: {owners: [admin, \"key:ops\"]}, ", "")).await?;
    for options in ["--merge", "--group crm/profile@1 --overwrite"] {
        fails(&target, &format!("restore {dest} {options}"), "project crm is open").await?;
    }
    apply(&target, unmarked).await?;
    fails(&target, &format!("restore {dest} --merge"), "note marked as personal").await?;
    ensure!(run(&target, &["restore", &dest, "--overwrite", "--project", ""]).await?.code == Some(2));
    apply(&target, |catalog| catalog).await?;
    stoa(&target, &format!("restore {dest} --merge")).await.map(drop)
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_backup_during_writes_and_a_split_restores_into_a_larger_cluster() -> anyhow::Result<()> {
        const ITEMS: i64 = 100_000;
        let Some(s3) = S3::start().await? else { return Ok(()) };
        let source = ready("backup_split", 2).await?;
        let client = source.client("a").await?;
        define(&client).await?;
        let writer = writer(&client).await?;
        position(&client, &writer.write_rows(&rows(0..ITEMS, 1)).await?)?;
        let (key, url) = (source.dir().join("key"), s3.url("nightly"));
        std::fs::write(&key, KEY)?;
        let on_s3 = |cluster, args: &[&str]| {
            let mut command = command(cluster, "a", args);
            command.args([&url, "--json"]).envs(s3.env()).env("STOA_BACKUP_KEY_FILE", &key);
            command
        };

        // The backup is suspended in mid-scan until the split is done.
        let mut backup = on_s3(&source, &["backup", "--max-rate", "1"]).spawn()?;
        until("a scan", async || {
            ensure!(run(&source, &["audit", "export"]).await?.printed("\"backup\""));
            Ok(())
        })
        .await?;
        let process = backup.id().and_then(|id| Pid::from_raw(id as i32)).context("the backup has no process ID")?;
        kill_process(process, Signal::STOP)?;
        let split = format!("partition split {} --wait 50", partitions(&client).last().context("no partition")?);
        let mut units = 1;
        let mut write_until = async |done: std::pin::Pin<Box<dyn Future<Output = anyhow::Result<Finished>> + '_>>| {
            let writes = async {
                loop {
                    units += 1;
                    position(&client, &writer.write_rows(&rows((0..ITEMS).step_by(200), units)).await?)?;
                }
            };
            tokio::select! { done = done => done, failed = writes => failed }
        };
        write_until(Box::pin(stoa(&source, &split))).await?;
        writeln!(std::io::stderr(), "the split ended during the backup: {}", backup.try_wait()?.is_none())?;
        kill_process(process, Signal::CONT)?;
        let full = write_until(Box::pin(async { wait_for(backup).await?.succeeded() }));
        let full = full.await?.json()?;
        ensure!(full["rows"] == ITEMS && full["added_bytes"] == full["bytes"], "{full}");

        let options = LocalClusterOptions::new("backup_larger", PROGRAM);
        let target =
            LocalCluster::start(LocalClusterOptions { partitions: 5, nodes_per_zone: 2, ..options }, LIMIT).await?;
        let restored = target.client("b").await?;
        at_latest_version(&restored).await?;
        finish(on_s3(&target, &["restore"])).await?.succeeded()?;
        equal_digests(&restored).await?;
        for (item, found) in read(&restored, &(0..ITEMS).collect::<Vec<_>>(), None).await? {
            ensure!((1..=if item % 200 == 0 { units } else { 1 }).contains(&found), "item {item} is {found}");
        }

        // The next backup reuses files whose key ranges predate the split.
        position(&client, &writer.write_rows(&rows((0..ITEMS).step_by(100), units + 1)).await?)?;
        let next = finish(on_s3(&source, &["backup", "--keep", "1"])).await?.succeeded()?.json()?;
        let (added, size) =
            (next["added_bytes"].as_u64().context("no size")?, full["bytes"].as_u64().context("no size")?);
        ensure!(next["rows"] == ITEMS && next["pruned"] == json!([1]) && added * 20 <= size, "{full} {next}");
        finish(on_s3(&target, &["restore", "--overwrite"])).await?.succeeded()?;
        ensure_same(&client, &restored, GROUP).await
    }
}
