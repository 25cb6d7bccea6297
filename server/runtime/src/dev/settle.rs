//! Makes a directory that was moved or copied use its own files, and nothing of the original.
//!
//! 1. A copy gets its own certificates and, while the original exists, its own ports.
//! 2. The nodes run in [isolation](DevNode::start_isolated), and the paths in their metadata are changed. A copy
//!    keeps the cluster ID, so it also gets a number by which backups tell it from the original.
//! 3. The marker is stored. Until then, the next start repeats these steps.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use futures_util::future::{join_all, select_all, try_join_all};
use stoa_catalog::Relocation;
use stoa_env::{Clock, Entropy, OsEntropy, RealClock};
use stoa_protocol::ErrorBody;
use stoa_raft::metadata::ClusterMetadata;

use super::marker::Marker;
use super::origin::{Origin, has_other_copy};
use super::{DevNode, Place};

/// How long the isolated nodes may take to elect a metadata leader.
const LEADER_LIMIT: Duration = Duration::from_secs(60);
const LEADER_INTERVAL: Duration = Duration::from_millis(20);
/// The paths in one command. Each has up to 2 KiB.
const PATHS_MAX: usize = 32;

/// What a copy has left behind.
#[derive(Debug)]
pub struct Copied {
    /// The directory of the original.
    pub original: PathBuf,
    /// The destinations of backups and history that were not copied, and that the copy has forgotten.
    pub forgotten: Vec<String>,
}

/// Whether a cluster has last run where it is, and so needs no [`settle`].
pub fn is_settled(place: &Place) -> bool {
    Marker::current(&place.dir).is_ok_and(|current| Marker::stored(&place.dir) == Some(current))
}

/// Prepares a cluster for its start, and returns a description if it has turned out to be a copy.
///
/// The directory must be locked. Call it in a process of its own: a node releases its sockets and files only with that.
///
/// # Errors
/// The nodes do not start, or a copy cannot do without files of the original.
pub async fn settle(place: &mut Place) -> anyhow::Result<Option<Copied>> {
    let (current, stored) = (Marker::current(&place.dir)?, Marker::stored(&place.dir));
    let is_marked = stored.is_some();
    let origin = stored.and_then(|stored| Origin::from_marker(stored, &current, place.cluster()));
    match origin.as_ref().and_then(Origin::original) {
        Some(original) => separate(place, original)?,
        // Whoever has the ports may be the original.
        None if !is_marked && place.needs_other_ports() => {
            place.replace_certificates().context("the cluster's ports are in use, so it may be a copy")?;
            *place = place.change_ports()?;
        }
        None => {}
    }
    let has_run = place.nodes.iter().any(|node| node.data_dir.exists());
    if !has_run || (is_marked && origin.is_none()) {
        current.store()?;
        return Ok(None);
    }

    let certs = tempfile::tempdir()?;
    let nodes = try_join_all(place.nodes.iter().map(|node| DevNode::start_isolated(node, certs.path()))).await?;
    let outcome = tokio::select! {
        biased;
        (why, ..) = select_all(nodes.iter().map(DevNode::wait_fatal)) => Err(anyhow::Error::msg(why)),
        outcome = relocate(place, &nodes, &current, origin) => outcome,
    };
    join_all(nodes.into_iter().map(DevNode::stop)).await;
    outcome
}

/// Fails if a node's configuration is in a copy that `stoa dev` has not started yet.
pub(crate) fn check_not_copied(config: &Path) -> anyhow::Result<()> {
    let config = std::path::absolute(config)?;
    let Some((dir, stored)) = config.parent().and_then(|dir| Some((dir, Marker::stored(dir)?))) else { return Ok(()) };
    let Ok(Some(place)) = Place::open(dir) else { return Ok(()) };
    if let Some(Origin::Copied(original)) = Origin::from_marker(stored, &Marker::current(dir)?, place.cluster()) {
        let (dir, original) = (dir.display(), original.display());
        bail!("{dir} is a copy of {original}, and would change its files; run `stoa dev --dir {dir}` once first");
    }
    Ok(())
}

fn separate(place: &mut Place, original: &Path) -> anyhow::Result<()> {
    let doing = || format!("{} is a copy of {}", place.dir.display(), original.display());
    place.replace_certificates().with_context(doing)?;
    if has_other_copy(original, &place.dir, place.cluster()) || place.needs_other_ports() {
        *place = place.change_ports().with_context(doing)?;
    }
    Ok(())
}

/// `origin` is `None` if the marker is empty.
async fn relocate(
    place: &mut Place,
    nodes: &[DevNode],
    current: &Marker,
    origin: Option<Origin>,
) -> anyhow::Result<Option<Copied>> {
    let metadata = on_leader(nodes, async |node| node.metadata().await).await?;
    let origins = match origin {
        Some(origin) => vec![origin],
        None => {
            let origins = Origin::from_destinations(&metadata.destinations(), &current.dir, place.cluster());
            origins.iter().find_map(Origin::original).map(|original| separate(place, original)).transpose()?;
            origins
        }
    };
    let paths = new_paths(&metadata, &origins, &current.dir);
    for paths in paths.chunks(PATHS_MAX) {
        on_leader(nodes, async |node| node.relocate(Relocation { paths: paths.to_vec() }).await).await?;
    }
    let original = origins.iter().find_map(Origin::original);
    if original.is_some() {
        on_leader(nodes, async |node| node.mark_copy(OsEntropy.next_u64().max(1)).await).await?;
    }
    current.store()?;
    let forgotten = paths.into_iter().filter_map(|(old, new)| new.is_none().then_some(old)).collect();
    Ok(original.map(|original| Copied { original: original.to_owned(), forgotten }))
}

/// The cluster never changes an export, so a copy can keep the record of one that it shares. Erasures list it.
fn new_paths(metadata: &ClusterMetadata, origins: &[Origin], dir: &Path) -> Vec<(String, Option<String>)> {
    let is_copy = origins.iter().any(|origin| origin.original().is_some());
    let destinations = metadata.destinations();
    let exports = metadata.records.exports(None).map(|export| &export.path);
    let change = |old: &String| {
        let path = Path::new(old);
        if path.starts_with(dir) {
            return None;
        }
        let new = origins.iter().find_map(|origin| origin.follow(path, dir)?.into_os_string().into_string().ok());
        (new.is_some() || (is_copy && destinations.contains(old))).then(|| (old.clone(), new))
    };
    destinations.iter().chain(exports).filter_map(change).collect()
}

async fn on_leader<V>(nodes: &[DevNode], call: impl AsyncFn(&DevNode) -> Result<V, ErrorBody>) -> anyhow::Result<V> {
    let start = RealClock.boot();
    loop {
        for node in nodes {
            match call(node).await {
                Ok(value) => return Ok(value),
                Err(error) if RealClock.boot().since(start) > LEADER_LIMIT => {
                    bail!("the cluster did not respond within {LEADER_LIMIT:?}: {error}")
                }
                Err(_) => tokio::time::sleep(LEADER_INTERVAL).await,
            }
        }
    }
}
