//! The node's copy of the root state on disk, for the day when the root group is down at its start. It may be some moments old.
//!
//! A large catalog is not written whole for each change: a second file has all that has changed since it was, until that is much.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use stoa_env::{BoxedDisk, Disk};
use stoa_protocol::codec::Wire;
use stoa_protocol::versions::CATALOG_VERSION;
use stoa_protocol::{ClusterId, MapVersion};
use stoa_raft::root::RootState;
use stoa_raft::root::difference::{apply_difference, difference};

use super::Metadata;
use crate::context::LOOP_INTERVAL;
use crate::context::error::NodeError;
use crate::context::files::write_chunks_atomic;

const STATE_FILE: &str = "root-state";
const STATE_MAGIC: &[u8; 8] = b"STOARS01";
const CHANGES_FILE: &str = "root-changes";
const CHANGES_MAGIC: &[u8; 8] = b"STOARC01";
/// Changes are written by themselves while they have less than one part in so many of the bytes of the whole.
const CHANGES_SHARE: usize = 16;
/// Bytes of the file at the most: several times those of the largest catalog.
const STATE_BYTES_MAX: usize = 4 << 30;

/// Bytes that are made and written at once.
const CHUNK_BYTES: usize = 64 << 10;

/// Writing takes one part in so many of the time: a large catalog that changes all the time is not written all the time.
const PAUSE_SHARE: u32 = 100;

/// What the files hold.
#[derive(Debug)]
pub(crate) struct StateFiles {
    version: MapVersion,
    /// The state that this process has written whole last, and its bytes.
    base: Option<(RootState, usize)>,
}

impl StateFiles {
    pub(crate) fn of(version: MapVersion) -> Self {
        Self { version, base: None }
    }

    async fn write(&mut self, disk: &BoxedDisk, state: &RootState) -> std::io::Result<()> {
        match self.changes(state).await {
            Some(changes) => write_chunks_atomic(disk, CHANGES_FILE, std::iter::once(changes)).await?,
            None => {
                // After a failure nobody knows which of the two is there.
                self.base = None;
                self.base = Some((state.clone(), write_base(disk, state).await?));
                if state.cluster_version >= CATALOG_VERSION {
                    remove_changes(disk).await?;
                }
            }
        }
        self.version = state.map.version;
        Ok(())
    }

    /// The file of changes, if that will do. Where replicas lie is always in the whole, and so is all that an earlier program may read.
    async fn changes(&self, state: &RootState) -> Option<Vec<u8>> {
        let (base, bytes) = self.base.as_ref()?;
        if state.cluster_version < CATALOG_VERSION || !state.has_same_cluster(base) {
            return None;
        }
        let mut file = changes_header(base);
        file.extend(difference(base, state).await);
        crc32fast::hash(&file).put(&mut file);
        (file.len() < bytes / CHANGES_SHARE).then_some(file)
    }
}

/// They are of no use beside a newer whole, and would spoil it if they were damaged.
async fn remove_changes(disk: &BoxedDisk) -> std::io::Result<()> {
    match disk.remove(Path::new(CHANGES_FILE)).await {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

fn changes_header(base: &RootState) -> Vec<u8> {
    [&CHANGES_MAGIC[..], &(base.map.cluster, base.map.version).to_bytes()].concat()
}

/// Reads the copy; a missing one is that of a cluster not formed yet. A damaged one is thrown away: it is a copy.
pub(crate) async fn load_state(disk: &BoxedDisk, cluster: ClusterId) -> Result<RootState, NodeError> {
    let Some(bytes) = read(disk, STATE_FILE).await? else { return Ok(RootState::new(cluster)) };
    let changes = read(disk, CHANGES_FILE).await?;
    let state = async {
        let base = RootState::from_bytes(verify_checksum(&bytes)?.strip_prefix(STATE_MAGIC)?).ok()?;
        let Some(changes) = &changes else { return Some(base) };
        // Without its changes the whole would give back rights that were taken long ago. Those since an earlier whole are in it.
        match verify_checksum(changes)?.strip_prefix(&changes_header(&base)[..]) {
            Some(changes) => apply_difference(&base, changes).await.ok(),
            None => Some(base),
        }
    };
    Ok(state.await.filter(|state| state.map.cluster == cluster).unwrap_or_else(|| {
        tracing::warn!("the local copy of the cluster metadata is corrupt and will be fetched again");
        RootState::new(cluster)
    }))
}

async fn read(disk: &BoxedDisk, name: &str) -> Result<Option<Bytes>, NodeError> {
    match disk.read(Path::new(name), STATE_BYTES_MAX).await {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(NodeError::Io { doing: format!("reading {name}"), source }),
    }
}

/// What a file has before its checksum, if that fits.
fn verify_checksum(file: &[u8]) -> Option<&[u8]> {
    let (body, crc) = file.split_last_chunk()?;
    (crc32fast::hash(body).to_le_bytes() == *crc).then_some(body)
}

/// Writes down what the node comes to know of the catalog. What it comes to know of the cluster is written before it goes by that.
pub(crate) async fn persist_changes(metadata: Arc<Metadata>) {
    let mut watch = metadata.ctx.state.subscribe();
    // What came before this task did.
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
    /// Writes a state down, unless one as new is there; whether it is there then.
    pub(crate) async fn write_state(&self, state: &RootState) -> bool {
        let mut files = self.state_files.lock().await;
        if state.map.version <= files.version {
            return true;
        }
        match files.write(&self.ctx.env.disk, state).await {
            Ok(()) => true,
            Err(error) => {
                // The copy is a convenience for the next start; the node goes on with what it has in memory.
                tracing::warn!(%error, "cannot write the local copy of the cluster metadata");
                false
            }
        }
    }
}

/// Writes a state in pieces, none of which holds anybody up; gives its bytes.
async fn write_base(disk: &BoxedDisk, state: &RootState) -> std::io::Result<usize> {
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
    use stoa_raft::root::RootCommand;
    use stoa_raft::root::command::Definitions;

    use super::*;

    fn describe(state: &mut RootState, projects: std::ops::Range<u32>) {
        let description = format!("as of version {}", state.map.version);
        let project =
            |at| Definition::Project(ProjectDefinition { name: format!("p{at}"), description: description.clone() });
        state.apply(&RootCommand::Define(Definitions { definitions: projects.map(project).collect() })).unwrap();
        state.raise_version();
    }

    #[tokio::test]
    async fn small_changes_leave_the_whole_as_it_is_and_a_start_finds_the_newest_state() {
        let dir = tempfile::tempdir().unwrap();
        let (disk, cluster) = (BoxedDisk::new(RealDisk::new(dir.path()).unwrap()), ClusterId(1));
        let base = || std::fs::read(dir.path().join(STATE_FILE)).ok();
        let mut state = RootState { cluster_version: CATALOG_VERSION, ..RootState::new(cluster) };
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
