//! Saves the metadata on disk, so that the node can start while the metadata group is down. The copy may be slightly
//! outdated.
//!
//! To avoid rewriting a large catalog for each change, there are two files. The base file holds a complete state, and
//! the changes file holds the diff from that state. The base file is rewritten when the diff grows too large.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use stoa_env::BoxedDisk;
use stoa_protocol::codec::Wire;
use stoa_protocol::versions::CATALOG_VERSION;
use stoa_protocol::{ClusterId, MapVersion};
use stoa_raft::metadata::ClusterMetadata;
use stoa_raft::metadata::diff::{apply_diff, encode_diff};

use super::Metadata;
use crate::context::{
    LOOP_INTERVAL, NodeError, read_if_exists, remove_if_exists, verify_checksum, write_chunks_atomic,
};

const STATE_FILE: &str = "root-state";
const STATE_MAGIC: &[u8; 8] = b"STOARS01";
const CHANGES_FILE: &str = "root-changes";
const CHANGES_MAGIC: &[u8; 8] = b"STOARC01";
/// The base file is rewritten once the changes reach its size divided by this.
const CHANGES_SHARE: usize = 16;
/// The size limit of a file: several times the largest catalog.
const STATE_BYTES_MAX: usize = 4 << 30;

/// The bytes that are encoded and written in one step.
const CHUNK_BYTES: usize = 64 << 10;

/// The pause after a write, as a multiple of its duration. This bounds the cost of a large catalog that changes
/// constantly.
const PAUSE_SHARE: u32 = 100;

/// Tracks which version of the metadata is on disk, and writes newer ones.
#[derive(Debug)]
pub(crate) struct StateFiles {
    version: MapVersion,
    /// The last state that this process wrote to the base file, and its size.
    base: Option<(ClusterMetadata, usize)>,
}

impl StateFiles {
    pub(crate) fn of(version: MapVersion) -> Self {
        Self { version, base: None }
    }

    async fn write(&mut self, disk: &BoxedDisk, state: &ClusterMetadata) -> std::io::Result<()> {
        match self.changes(state).await {
            Some(changes) => write_chunks_atomic(disk, CHANGES_FILE, std::iter::once(changes)).await?,
            None => {
                // After a failure, it is unknown whether the old or the new base file exists.
                self.base = None;
                self.base = Some((state.clone(), write_base(disk, state).await?));
                if state.cluster_version >= CATALOG_VERSION {
                    // If the obsolete changes file stayed and were damaged, `load_state` would discard the base too.
                    remove_if_exists(disk, Path::new(CHANGES_FILE)).await?;
                }
            }
        }
        self.version = state.map.version;
        Ok(())
    }

    /// Encodes the changes file, or returns `None` if the base file must be rewritten. Placement, and everything that
    /// an earlier release reads, is always in the base file.
    async fn changes(&self, state: &ClusterMetadata) -> Option<Vec<u8>> {
        let (base, bytes) = self.base.as_ref()?;
        if state.cluster_version < CATALOG_VERSION || !state.has_same_cluster(base) {
            return None;
        }
        let mut file = changes_header(base);
        file.extend(encode_diff(base, state).await);
        crc32fast::hash(&file).put(&mut file);
        (file.len() < bytes / CHANGES_SHARE).then_some(file)
    }
}

fn changes_header(base: &ClusterMetadata) -> Vec<u8> {
    [&CHANGES_MAGIC[..], &(base.map.cluster, base.map.version).to_bytes()].concat()
}

/// Loads the saved metadata. If it is missing or damaged, returns the empty state, and the node fetches it again.
pub(crate) async fn load_state(disk: &BoxedDisk, cluster: ClusterId) -> Result<ClusterMetadata, NodeError> {
    let Some(bytes) = read(disk, STATE_FILE).await? else { return Ok(ClusterMetadata::new(cluster)) };
    let changes = read(disk, CHANGES_FILE).await?;
    let state = async {
        let base = ClusterMetadata::from_bytes(verify_checksum(&bytes)?.strip_prefix(STATE_MAGIC)?).ok()?;
        let Some(changes) = &changes else { return Some(base) };
        // The base file alone could restore revoked permissions, so both files are discarded if the changes file is
        // damaged. A changes file for an earlier base is ignored, because this base includes its changes.
        match verify_checksum(changes)?.strip_prefix(&changes_header(&base)[..]) {
            Some(changes) => apply_diff(&base, changes).await.ok(),
            None => Some(base),
        }
    };
    Ok(state.await.filter(|state| state.map.cluster == cluster).unwrap_or_else(|| {
        tracing::warn!("the local copy of the cluster metadata is corrupt and will be fetched again");
        ClusterMetadata::new(cluster)
    }))
}

async fn read(disk: &BoxedDisk, name: &str) -> Result<Option<Bytes>, NodeError> {
    let read = read_if_exists(disk, name, STATE_BYTES_MAX).await;
    read.map_err(|source| NodeError::Io { doing: format!("reading {name}"), source })
}

/// Saves catalog changes in the background. Changes to nodes and placement are saved before they take effect.
pub(crate) async fn persist_changes(metadata: Arc<Metadata>) {
    let mut watch = metadata.ctx.state.subscribe();
    // Also save changes from before this task started.
    watch.mark_changed();
    while watch.changed().await.is_ok() {
        let state = watch.borrow_and_update().clone();
        let begun = metadata.ctx.now();
        if !metadata.write_state(&state).await {
            watch.mark_changed();
        }
        let pause: Duration = metadata.ctx.now().since(begun) * PAUSE_SHARE;
        stoa_env::sleep(pause.max(LOOP_INTERVAL)).await;
    }
}

impl Metadata {
    /// Saves a state, unless the files are at least as new. Returns false if the write failed.
    pub(crate) async fn write_state(&self, state: &ClusterMetadata) -> bool {
        let mut files = self.state_files.lock().await;
        if state.map.version <= files.version {
            return true;
        }
        match files.write(&self.ctx.env.disk, state).await {
            Ok(()) => true,
            Err(error) => {
                // The files only help the next startup, so the node continues with its copy in memory.
                tracing::warn!(%error, "cannot write the local copy of the cluster metadata");
                false
            }
        }
    }
}

/// Writes the base file in chunks, so that other tasks are not delayed. Returns its size.
async fn write_base(disk: &BoxedDisk, state: &ClusterMetadata) -> std::io::Result<usize> {
    let mut pieces = state.clone().pieces();
    let (mut chunk, mut crc) = (STATE_MAGIC.to_vec(), crc32fast::Hasher::new());
    let (mut is_done, mut bytes) = (false, 0);
    let next = || {
        if is_done {
            return None;
        }
        while chunk.len() < CHUNK_BYTES
            && let Some(more) = pieces.next()
        {
            chunk.extend_from_slice(&more);
        }
        crc.update(&chunk);
        bytes += chunk.len();
        is_done = chunk.len() < CHUNK_BYTES;
        if is_done {
            crc.clone().finalize().put(&mut chunk);
        }
        Some(std::mem::take(&mut chunk))
    };
    write_chunks_atomic(disk, STATE_FILE, std::iter::from_fn(next)).await?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use stoa_env::RealDisk;
    use stoa_protocol::catalog::{Definition, ProjectDefinition};
    use stoa_raft::metadata::MetadataCommand;
    use stoa_raft::metadata::command::Definitions;

    use super::*;

    fn describe(state: &mut ClusterMetadata, projects: std::ops::Range<u32>) {
        let description = format!("as of version {}", state.map.version);
        let project =
            |at| Definition::Project(ProjectDefinition { name: format!("p{at}"), description: description.clone() });
        state.apply(&MetadataCommand::Define(Definitions { definitions: projects.map(project).collect() })).unwrap();
        state.raise_version();
    }

    #[tokio::test]
    async fn small_changes_keep_the_base_file_and_loading_finds_the_newest_state() {
        let dir = tempfile::tempdir().unwrap();
        let (disk, cluster) = (BoxedDisk::new(RealDisk::new(dir.path()).unwrap()), ClusterId(1));
        let base = || std::fs::read(dir.path().join(STATE_FILE)).ok();
        let mut state = ClusterMetadata { cluster_version: CATALOG_VERSION, ..ClusterMetadata::new(cluster) };
        let mut files = StateFiles::of(MapVersion(0));
        for (projects, writes_base) in [(0..1_000, true), (0..1, false), (1..2, false), (0..500, true), (7..8, false)] {
            let before = base();
            describe(&mut state, projects);
            files.write(&disk, &state).await.unwrap();
            assert_eq!(base() != before, writes_base, "version {}", state.map.version);
            assert_eq!(load_state(&disk, cluster).await.unwrap(), state);
        }
        std::fs::write(dir.path().join(CHANGES_FILE), "damaged").unwrap();
        assert_eq!(load_state(&disk, cluster).await.unwrap().map.version, MapVersion(0));
        StateFiles::of(MapVersion(0)).write(&disk, &state).await.unwrap();
        assert_eq!(load_state(&disk, cluster).await.unwrap(), state, "it was fetched again");
    }
}
