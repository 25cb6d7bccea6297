//! The command, a node or the storage is killed at a random point of a backup, ten times each. Any backup that is then
//! listed as complete must restore every acknowledged write.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;

use anyhow::{Context, ensure};
use stoa::local_cluster::LocalCluster;
use stoa_client::Client;
use stoa_env::{Clock, QuicTransport, RealClock};
use stoa_storage::Storage;
use stoa_tests::command::{command, finish, wait_for};
use stoa_tests::items::{GROUP, define, position, rows, writer};
use stoa_tests::replicas::{at_latest_version, serving};
use stoa_tests::s3::S3;
use stoa_tests::start;
use stoa_tests::stored::stored;
use stoa_tests::wait::until;
use tokio::process::{Child, Command};

use crate::PROGRAM;

const ITEMS: i64 = 12_000;
const KILLS: i64 = 10;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Victim {
    Command,
    Node,
    Storage,
}

struct Setup {
    cluster: LocalCluster,
    client: Client<QuicTransport>,
    s3: Option<S3>,
    dest: String,
    storage: Storage,
}

impl Setup {
    async fn start(name: &str, s3: Option<S3>) -> anyhow::Result<Self> {
        let cluster = start(name, PROGRAM, 4).await?;
        let client = cluster.client("a").await?;
        at_latest_version(&client).await?;
        define(&client).await?;
        let dest = s3.as_ref().map_or_else(|| cluster.dir().join("dest").display().to_string(), |s3| s3.url("dest"));
        let storage = s3.as_ref().map_or_else(|| Ok(Storage::open(&dest)?), |s3| s3.storage("dest"))?;
        let setup = Self { cluster, client, s3, dest, storage };
        setup.write(0..ITEMS, 1).await.map(|()| setup)
    }

    async fn write(&self, items: impl Iterator<Item = i64>, units: i64) -> anyhow::Result<()> {
        position(&self.client, &writer(&self.client).await?.write_rows(&rows(items, units)).await?).map(drop)
    }

    fn command(&self, line: &str) -> Command {
        let mut command = command(&self.cluster, "a", &line.split(' ').collect::<Vec<_>>());
        command.args([&self.dest, "--json"]).envs(self.s3.iter().flat_map(S3::env)).env("STOA_S3_RETRY_SECONDS", "2");
        command
    }

    /// Returns once the backup has claimed its number, which takes some seconds after an interrupted one.
    async fn start_backup(&self) -> anyhow::Result<Child> {
        let newest = async || {
            let (running, finished) = (self.storage.list("running").await?, self.storage.list("backups").await?);
            anyhow::Ok(
                running.iter().chain(&finished).filter_map(|of| Some(of.name.split_once('/')?.1.to_owned())).max(),
            )
        };
        let before = newest().await?;
        let child = self.command("backup --max-rate 1 --keep 2").spawn()?;
        until("a new backup", async || (newest().await? > before).then_some(()).context("none")).await?;
        Ok(child)
    }

    async fn complete(&self) -> anyhow::Result<Vec<u64>> {
        let listed = finish(self.command("backup list")).await?.succeeded()?.json()?;
        Ok(listed["backups"].as_array().into_iter().flatten().filter_map(|of| of["backup"].as_u64()).collect())
    }

    /// Replaces the rows with those of the newest backup, which must be the same.
    async fn check_newest(&self) -> anyhow::Result<()> {
        let before = stored(&self.client, GROUP).await?;
        finish(self.command("restore --overwrite")).await?.succeeded()?;
        ensure!(before.len() as i64 == ITEMS && stored(&self.client, GROUP).await? == before, "rows differ");
        Ok(())
    }
}

async fn kill_during_backups(mut setup: Setup, victim: Victim) -> anyhow::Result<()> {
    let (child, started) = (setup.start_backup().await?, RealClock.boot());
    wait_for(child).await?.succeeded()?;
    let usual = RealClock.boot().since(started);
    let mut outcomes = BTreeMap::new();
    for round in 0..KILLS {
        setup.write((round..ITEMS).step_by(3), round + 2).await?;
        let before = setup.complete().await?;
        let mut child = setup.start_backup().await?;
        // Each round picks a point in another tenth of the backup's duration.
        let random = f64::from(crc32fast::hash(format!("{victim:?} {round}").as_bytes())) / f64::from(u32::MAX);
        tokio::time::sleep(usual.mul_f64((round as f64 + random) / KILLS as f64)).await;
        let node = round as u64 % 3 + 1;
        match (victim, &mut setup.s3) {
            (Victim::Node, _) => setup.cluster.kill(&[node]).await?,
            (Victim::Storage, Some(s3)) if round % 2 == 0 => s3.restart().await?,
            (Victim::Storage, Some(s3)) => s3.kill(),
            _ => child.start_kill()?,
        }
        let finished = wait_for(child).await?;
        match (victim, &mut setup.s3) {
            (Victim::Node, _) => {
                ensure!(finished.code == Some(0), "a backup must survive the loss of a node: {finished:?}");
                setup.cluster.start_node(node)?;
                serving(&setup.cluster, &setup.client, node).await?;
            }
            (Victim::Storage, Some(s3)) if round % 2 == 1 => s3.restart().await?,
            _ => {}
        }

        let after = until("a listing", async || setup.complete().await).await?;
        let has_completed = after.last() > before.last();
        ensure!(
            has_completed || finished.code != Some(0),
            "round {round} claims success without a backup: {finished:?}"
        );
        for number in &after {
            until("an intact backup", async || {
                finish(setup.command(&format!("backup verify --backup {number}"))).await?.succeeded()
            })
            .await?;
        }
        if has_completed {
            setup.check_newest().await.with_context(|| format!("round {round}"))?;
        }
        *outcomes.entry(if has_completed { "complete" } else { "interrupted" }).or_insert(0) += 1;
    }
    writeln!(std::io::stderr(), "backups with a killed {victim:?}: {outcomes:?}")?;
    ensure!(victim == Victim::Node || outcomes.contains_key("interrupted"), "no kill hit a backup");
    wait_for(setup.start_backup().await?).await?.succeeded()?;
    setup.check_newest().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interrupted_backups_and_restores_are_finished_by_running_them_again() -> anyhow::Result<()> {
    let setup = Setup::start("backup_resume", None).await?;
    finish(setup.command("backup")).await?.succeeded()?;
    // The state after a crash just before the manifest is written.
    setup.storage.delete("backups/00000001").await?;
    setup.storage.put("running/00000001", "".into()).await?;
    ensure!(setup.complete().await?.is_empty());
    setup.write(0..10, 2).await?;
    let resumed = finish(setup.command("backup")).await?.succeeded()?.json()?;
    let size = |field: &str| resumed[field].as_u64().unwrap_or_default();
    ensure!(resumed["backup"] == 2 && size("added_bytes") * 10 < size("bytes"), "{resumed}");
    let expected = stored(&setup.client, GROUP).await?;

    // A pipe in place of a data file lets the verification pass, and blocks the restore's second read.
    let data = setup.storage.list("data/00000001").await?;
    let file = Path::new(&setup.dest).join(&data.iter().find(|of| of.name.ends_with(".rows")).context("no rows")?.name);
    let saved = setup.cluster.dir().join("saved");
    std::fs::rename(&file, &saved)?;
    ensure!(Command::new("mkfifo").arg(&file).status().await?.success());
    let _feeder = Command::new("cp").args([&saved, &file]).kill_on_drop(true).spawn()?;
    let old = setup.client.group(GROUP).await?.definition().id;
    let mut restore = setup.command("restore --overwrite --in-place").spawn()?;
    until("a replaced group", async || {
        ensure!(setup.client.group(GROUP).await?.definition().id != old);
        Ok(())
    })
    .await?;
    restore.kill().await?;
    std::fs::rename(&saved, &file)?;
    let refused = finish(setup.command("backup")).await?;
    ensure!(refused.code == Some(1) && refused.printed("only partly restored"), "{refused:?}");
    ensure!(finish(setup.command("restore")).await?.succeeded()?.printed("resume"));
    ensure!(stored(&setup.client, GROUP).await? == expected);
    finish(setup.command("backup")).await?.succeeded().map(drop)
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn killing_the_command_never_leaves_a_false_backup() -> anyhow::Result<()> {
        kill_during_backups(Setup::start("backup_kill_command", None).await?, Victim::Command).await
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn killing_a_node_never_leaves_a_false_backup() -> anyhow::Result<()> {
        kill_during_backups(Setup::start("backup_kill_node", None).await?, Victim::Node).await
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn killing_the_storage_never_leaves_a_false_backup() -> anyhow::Result<()> {
        let Some(s3) = S3::start().await? else { return Ok(()) };
        kill_during_backups(Setup::start("backup_kill_storage", Some(s3)).await?, Victim::Storage).await
    }
}
