//! The archiver of a development cluster. `python/package/stoa/_local.py` knows the names of its files too.

use std::fs::{File, TryLockError};
use std::io::{self, ErrorKind};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::json;
use stoa_env::{Clock, RealClock};
use stoa_runtime::dev::{HISTORY_DIR, Place};

use super::service::Service;
use super::{admin, shutdown_signal};
use crate::common::python;

pub(super) const LOG_FILE: &str = "archive.log";
/// Locked while an archiver runs or is about to start.
const LOCK_FILE: &str = "archive.lock";
/// Locked by the process that runs the cluster.
const CLUSTER_LOCK_FILE: &str = "lock";

/// How long to wait for the archiver of the previous run, which exits shortly after its cluster.
const LOCK_LIMIT: Duration = Duration::from_secs(30);
const LOCK_INTERVAL: Duration = Duration::from_millis(20);
/// Shorter than in production, so that the tables soon show what a user has written.
const COMMIT_INTERVAL_S: f64 = 5.0;

/// Becomes the only archiver of the cluster in `dir`, until the file is closed.
pub(super) async fn lock(dir: &Path) -> anyhow::Result<File> {
    let path = dir.join(LOCK_FILE);
    let doing = || format!("locking {}", path.display());
    let file = File::options().create(true).read(true).append(true).open(&path).with_context(doing)?;
    let start = RealClock.boot();
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(TryLockError::Error(error)) => return Err(error).with_context(doing),
            Err(TryLockError::WouldBlock) => ensure!(
                RealClock.boot().since(start) < LOCK_LIMIT,
                "an earlier archiver is still running; stop the process that has {} open",
                path.display()
            ),
        }
        tokio::time::sleep(LOCK_INTERVAL).await;
    }
}

/// Deletes the history of the cluster in `dir`. A directory without a cluster is left alone.
pub(super) fn clear(dir: &Path) -> anyhow::Result<()> {
    let history = dir.join(HISTORY_DIR);
    match Place::exists(dir).then(|| std::fs::remove_dir_all(&history)) {
        Some(Err(error)) if error.kind() != ErrorKind::NotFound => {
            Err(error).with_context(|| format!("deleting {}", history.display()))
        }
        _ => Ok(()),
    }
}

/// The archiver gets the locked file as its standard input, so that the lock lasts until it has exited.
pub(super) fn service(place: &Place, lock: Stdio) -> anyhow::Result<Service> {
    let history = place.dir.canonicalize().with_context(|| format!("resolving {}", place.dir.display()))?;
    let history = history.join(HISTORY_DIR);
    let to = history.to_str().with_context(|| format!("the path {} is not valid UTF-8", history.display()))?;
    // With the same name, a restarted archiver continues at once. Checking the options would load the table libraries,
    // which a cluster without history does not need.
    let options = json!({"to": to, "interval": COMMIT_INTERVAL_S, "name": "local", "check": false});
    let mut command = python::command(&admin(place), python::job("archive", &options)?)?;
    command.stdin(lock);
    Service::new("the archiver", command, place.dir.join(LOG_FILE))
}

/// Archives the cluster that another process runs in `dir`, until that process exits. Standard input must be the locked
/// `archive.lock`.
pub(super) async fn attach(dir: &Path) -> anyhow::Result<()> {
    let place = Place::open(dir)?.with_context(|| format!("there is no cluster in {}", dir.display()))?;
    let mut archiver = service(&place, Stdio::inherit())?;
    tokio::select! {
        biased;
        exited = cluster_exit(dir) => exited.with_context(|| format!("watching the cluster in {}", dir.display())),
        signal = shutdown_signal() => signal,
        never = archiver.supervise() => match never {},
    }
}

async fn cluster_exit(dir: &Path) -> io::Result<()> {
    let file = File::open(dir.join(CLUSTER_LOCK_FILE))?;
    let (sender, receiver) = tokio::sync::oneshot::channel();
    // The lock is released at once, because the next `stoa dev` needs it.
    std::thread::Builder::new().spawn(move || _ = sender.send(file.lock_shared().and_then(|()| file.unlock())))?;
    receiver.await.map_err(io::Error::other)?
}
