//! After a restore, Kafka sources replay from the backup's checkpoints.

use std::path::PathBuf;

use anyhow::{Context, ensure};
use serde_json::json;
use stoa::local_cluster::LocalCluster;
use stoa_client::Client;
use stoa_env::QuicTransport;
use stoa_protocol::source::StartPosition::{self, Earliest, Latest};
use stoa_protocol::source_status::{ReportKind, SourceAction, SourceControl, SourceReport, WorkerReport};
use stoa_tests::command::{Finished, command, run, wait_for};
use stoa_tests::items::{GROUP, define, position, rows, writer};
use stoa_tests::replicas::{at_latest_version, files_in};
use stoa_tests::source_reports::{define_source, report, status};
use stoa_tests::stored::{ensure_same, stored};
use stoa_tests::wait::{LIMIT, until};
use stoa_tests::{repository, start};
use tokio::process::Command;

use crate::PROGRAM;

struct Setup {
    cluster: LocalCluster,
    client: Client<QuicTransport>,
}

impl Setup {
    async fn empty(name: &str) -> anyhow::Result<Self> {
        let cluster = start(name, PROGRAM, 1).await?;
        let client = cluster.client("a").await?;
        at_latest_version(&client).await?;
        Ok(Self { cluster, client })
    }

    /// The source `stock` starts at `latest`, and has written 100 rows.
    async fn filled(name: &str) -> anyhow::Result<Self> {
        let setup = Self::empty(name).await?;
        define(&setup.client).await?;
        define_source(&setup.cluster, "stock", "stock", "latest").await?;
        position(&setup.client, &writer(&setup.client).await?.write_rows(&rows(0..100, 1)).await?)?;
        report(&setup.client, "stock", &[60, 40]).await.map(|()| setup)
    }

    async fn stoa(&self, line: &str) -> anyhow::Result<Finished> {
        run(&self.cluster, &line.split(' ').collect::<Vec<_>>()).await?.succeeded().with_context(|| line.to_owned())
    }

    async fn control(&self, name: &str, action: SourceAction) -> anyhow::Result<()> {
        self.client.control_source(&SourceControl { name: format!("shop/{name}"), action }, LIMIT).await?;
        Ok(())
    }

    async fn expect_checkpoints(&self, name: &str, offsets: &[i64]) -> anyhow::Result<()> {
        let source = status(&self.client, name).await?;
        let found = source.partitions.iter().map(|partition| partition.progress.checkpoint.next_offset);
        ensure!(found.eq(offsets.iter().copied()), "expected {offsets:?}: {source:?}");
        Ok(())
    }

    async fn expect_start(&self, name: &str, start: StartPosition) -> anyhow::Result<()> {
        let source = status(&self.client, name).await?;
        ensure!(source.start == start && source.partitions.is_empty() && !source.paused, "{source:?}");
        Ok(())
    }

    /// Replaces the only data file with a named pipe, which blocks its reader. Returns it and the moved file.
    async fn block_rows(&self) -> anyhow::Result<(PathBuf, PathBuf)> {
        let mut files = files_in(&self.cluster.dir().join("dest"))?.into_iter();
        let pipe = files.find(|file| file.extension().is_some_and(|is| is == "rows")).context("no rows")?;
        let moved = self.cluster.dir().join("moved");
        std::fs::rename(&pipe, &moved)?;
        ensure!(Command::new("mkfifo").arg(&pipe).status().await?.success());
        Ok((pipe, moved))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_has_the_checkpoints_from_before_its_scan() -> anyhow::Result<()> {
    let (source, target) = tokio::try_join!(Setup::filled("sources_scan"), Setup::empty("sources_scan_target"))?;
    for name in ["rewound", "paused"] {
        define_source(&source.cluster, name, name, "latest").await?;
        report(&source.client, name, &[5]).await?;
    }
    source.control("paused", SourceAction::Pause).await?;
    source.stoa("backup dest --project shop").await?;
    report(&source.client, "stock", &[70, 50]).await?;

    // An incremental backup reads the earlier file during its scan, and cannot finish until the pipe is closed.
    let (pipe, moved) = source.block_rows().await?;
    let backup = command(&source.cluster, "a", &["backup", "dest", "--project", "shop"]).spawn()?;
    let opened = until("the scan", async || Ok(tokio::net::unix::pipe::OpenOptions::new().open_sender(&pipe)?)).await?;
    report(&source.client, "stock", &[90, 80]).await?;
    source.control("rewound", SourceAction::Rewind(Latest)).await?;
    define_source(&source.cluster, "created", "created", "latest").await?;
    for name in ["rewound", "created"] {
        report(&source.client, name, &[9]).await?;
    }
    std::fs::rename(moved, pipe)?;
    drop(opened);
    ensure!(wait_for(backup).await?.succeeded()?.printed("shop/rewound was rewound or changed during the backup"));

    let done = target.stoa(&format!("restore {} --json", source.cluster.dir().join("dest").display())).await?.json()?;
    target.expect_checkpoints("stock", &[70, 50]).await?;
    target.expect_checkpoints("paused", &[5]).await?;
    target.expect_start("rewound", Earliest).await?;
    target.expect_start("created", Earliest).await?;
    let expected = json!([
        {"name": "shop/created", "replay_from": "earliest", "paused": false, "replaced_checkpoints": 0},
        {"name": "shop/paused", "replay_from": "checkpoints", "paused": true, "replaced_checkpoints": 0},
        {"name": "shop/rewound", "replay_from": "earliest", "paused": false, "replaced_checkpoints": 0},
        {"name": "shop/stock", "replay_from": "checkpoints", "paused": false, "replaced_checkpoints": 0},
    ]);
    ensure!(done["sources"] == expected, "{done}");
    for (name, paused) in [("stock", false), ("paused", true)] {
        let (original, restored) = (status(&source.client, name).await?, status(&target.client, name).await?);
        ensure!(restored.definition == original.definition && restored.paused == paused, "{restored:?}");
    }
    ensure_same(&source.client, &target.client, GROUP).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_into_a_running_cluster_moves_sources_back_and_never_forward() -> anyhow::Result<()> {
    let setup = Setup::filled("sources_overwrite").await?;
    define_source(&setup.cluster, "moved", "first", "earliest").await?;
    report(&setup.client, "moved", &[5]).await?;
    setup.stoa("backup dest").await?;
    define_source(&setup.cluster, "moved", "second", "earliest").await?;
    define_source(&setup.cluster, "newer", "newer", "latest").await?;
    setup.control("stock", SourceAction::Rewind(Earliest)).await?;
    for (name, offsets) in [("stock", &[10, 90][..]), ("moved", &[8]), ("newer", &[9])] {
        report(&setup.client, name, offsets).await?;
    }

    setup.stoa("restore dest --overwrite --dry-run").await?;
    setup.expect_checkpoints("stock", &[10, 90]).await?;
    ensure!(setup.stoa("restore dest --merge").await?.printed("shop/newer keeps its position"));
    setup.expect_checkpoints("stock", &[10, 40]).await?;
    setup.expect_checkpoints("moved", &[8]).await?;
    setup.expect_checkpoints("newer", &[9]).await?;

    // The checkpoints of another topic do not apply.
    let epoch = status(&setup.client, "stock").await?.epoch;
    setup.control("stock", SourceAction::Pause).await?;
    let done = setup.stoa(&format!("restore dest --overwrite --group {GROUP}")).await?;
    ensure!(done.printed("shop/stock replays from the backup's checkpoints. It is paused"), "{done:?}");
    setup.expect_checkpoints("stock", &[60, 40]).await?;
    setup.expect_start("moved", Earliest).await?;
    setup.expect_start("newer", Earliest).await?;
    let stock = status(&setup.client, "stock").await?;
    ensure!(stock.epoch != epoch && stock.paused, "{stock:?}");

    setup.stoa("restore dest --overwrite").await?;
    ensure!(status(&setup.client, "moved").await?.definition.topic == "first");
    setup.expect_checkpoints("moved", &[5]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_checkpoints_of_a_stopped_source_are_not_trusted() -> anyhow::Result<()> {
    let setup = Setup::filled("sources_stopped").await?;
    let (epoch, problem) = (status(&setup.client, "stock").await?.epoch, Some("rows were lost".to_owned()));
    let sources = vec![SourceReport { epoch, kind: ReportKind::Stop, partitions: Vec::new(), problem }];
    setup.client.report_sources(&WorkerReport { worker: "worker".into(), sources }, LIMIT).await?;
    ensure!(setup.stoa("backup dest").await?.printed("shop/stock is stopped"));
    setup.stoa("restore dest --overwrite").await?;
    setup.expect_start("stock", Earliest).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sources_stay_paused_until_an_interrupted_restore_is_finished() -> anyhow::Result<()> {
    let setup = Setup::filled("sources_interrupted").await?;
    define_source(&setup.cluster, "dropped", "dropped", "latest").await?;
    report(&setup.client, "dropped", &[5]).await?;
    setup.stoa("backup dest").await?;
    report(&setup.client, "stock", &[90, 80]).await?;
    setup.stoa("drop source shop/dropped --accept delete-checkpoints").await?;

    // The verification reads the file once. The restore then blocks on the second read.
    let (pipe, moved) = setup.block_rows().await?;
    let _feeder = Command::new("cp").args([&moved, &pipe]).kill_on_drop(true).spawn()?;
    let mut restore = command(&setup.cluster, "a", &["restore", "dest", "--overwrite", "--in-place"]).spawn()?;
    until("paused sources", async || {
        for name in ["dropped", "stock"] {
            let source = status(&setup.client, name).await?;
            let is_held = source.paused && matches!(source.start, StartPosition::Time(_));
            ensure!(is_held && source.partitions.is_empty() && source.definition.start == Latest, "{source:?}");
        }
        Ok(())
    })
    .await?;
    restore.kill().await?;
    std::fs::rename(moved, pipe)?;

    ensure!(!setup.stoa("restore dest").await?.printed("paused"));
    for (name, offsets) in [("stock", &[60, 40][..]), ("dropped", &[5])] {
        setup.expect_checkpoints(name, offsets).await?;
        ensure!(!status(&setup.client, name).await?.paused);
    }
    ensure!(stored(&setup.client, GROUP).await?.len() == 100);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_format_2_restores_one_group_with_its_sources() -> anyhow::Result<()> {
    let setup = Setup::empty("sources_fixture").await?;
    let file = std::fs::File::open(repository("tests/fixtures/backup-2.tar.zst"))?;
    tar::Archive::new(zstd::Decoder::new(file)?).unpack(setup.cluster.dir())?;
    setup.stoa(&format!("restore backup-2 --group {GROUP}")).await?;
    setup.expect_checkpoints("stock", &[70, 50]).await?;
    setup.expect_start("rewound", Earliest).await?;
    let (stock, paused) = (status(&setup.client, "stock").await?, status(&setup.client, "paused").await?);
    ensure!(stock.partitions[0].progress.checkpoint.last_record == Some((69, 42)) && stock.dead_letters() == 12);
    ensure!(paused.paused && stored(&setup.client, GROUP).await?.len() == 100);
    Ok(())
}
