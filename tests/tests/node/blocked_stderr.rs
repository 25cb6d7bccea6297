//! A node's standard error is a pipe that is already full when the node starts. The node still serves, and exits when
//! it is asked to.

use std::io::{ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use rustix::fs::OFlags;
use stoa::local_cluster::{LocalCluster, LocalClusterOptions, ZONES, ZoneHost};
use stoa_tests::items::define;
use stoa_tests::replicas::{partitions, serving};
use stoa_tests::wait::LIMIT;
use stoa_tests::write_tracker::WriteTracker;

use crate::PROGRAM;

const PARTITIONS: u64 = 4;
/// The zone and ID of the node whose standard error is blocked.
const UNREAD: (&str, u64) = (ZONES[2], 3);
/// The number of batches that every partition must acknowledge.
const BATCHES: u64 = 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_blocked_standard_error_serves_and_exits() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let pipe = dir.path().join("unread");
    let _full = full_pipe(&pipe)?;
    // Log at the highest level, so that every component tries to write to the pipe.
    let path = pipe.to_str().context("the path is UTF-8")?;
    let script = format!("STOA_LOG=trace exec \"$@\" 2>'{path}'");
    let launch = ["sh", "-c", &script, "sh"].map(str::to_owned).to_vec();
    let options = LocalClusterOptions {
        partitions: PARTITIONS,
        places: [(UNREAD.0.to_owned(), ZoneHost { launch, ..ZoneHost::default() })].into(),
        ..LocalClusterOptions::new("blocked_stderr", PROGRAM)
    };
    let mut cluster = LocalCluster::start(options, LIMIT).await?;
    let client = cluster.client(UNREAD.0).await?;
    define(&client).await?;
    serving(&cluster, &client, UNREAD.1).await?;
    // With another node down, every quorum needs the blocked node.
    cluster.kill(&[1]).await?;
    let tracker = Arc::new(WriteTracker::default());
    let writers = tracker.start_writers(std::slice::from_ref(&client));
    tracker.wait_for_batches(&partitions(&client), BATCHES).await?;
    writers.abort_all();
    cluster.start_node(1)?;
    tracker.verify(&cluster).await?;
    let status = cluster.terminate(UNREAD.1, LIMIT).await?;
    ensure!(status.success(), "it was asked to end, and ended with {status}");
    Ok(())
}

/// Creates a named pipe that stays completely full while the returned file is open.
fn full_pipe(path: &Path) -> anyhow::Result<std::fs::File> {
    ensure!(std::process::Command::new("mkfifo").arg(path).status()?.success());
    let mut options = std::fs::File::options();
    let mut pipe = options.read(true).write(true).custom_flags(OFlags::NONBLOCK.bits().cast_signed()).open(path)?;
    loop {
        // Write single bytes, because a larger write can fail while some space is left.
        match pipe.write(b"x") {
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(pipe),
            Err(error) => bail!(error),
        }
    }
}
