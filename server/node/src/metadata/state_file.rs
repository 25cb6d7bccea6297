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
use crate::context::LOOP_PAUSE;
use crate::context::error::NodeError;
use crate::context::files::write_pieces;

const STATE_FILE: &str = "root-state";
const STATE_MAGIC: &[u8; 8] = b"STOARS01";
const CHANGES_FILE: &str = "root-changes";
const CHANGES_MAGIC: &[u8; 8] = b"STOARC01";
/// Changes are written by themselves while they have less than one part in so many of the bytes of the whole.
const CHANGES_SHARE: usize = 16;
/// Bytes of the file at the most: several times those of the largest catalog.
const STATE_BYTES_MAX: usize = 4 << 30;

/// Bytes that are made and written at once.
const PIECE_BYTES: usize = 64 << 10;

/// Writing takes one part in so many of the time: a large catalog that changes all the time is not written all the time.
const PAUSE_SHARE: u32 = 100;

/// What the files hold.
#[derive(Debug)]
pub(crate) struct Written {
    version: MapVersion,
    /// The state that this process has written whole last, and its bytes.
    whole: Option<(RootState, usize)>,
}

impl Written {
    pub(crate) fn of(version: MapVersion) -> Self {
        Self { version, whole: None }
    }

    async fn write(&mut self, disk: &BoxedDisk, state: &RootState) -> std::io::Result<()> {
        match self.changes(state).await {
            Some(changes) => write_pieces(disk, CHANGES_FILE, std::iter::once(changes)).await?,
            None => {
                // After a failure nobody knows which of the two is there.
                self.whole = None;
                self.whole = Some((state.clone(), write_whole(disk, state).await?));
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
        let (whole, bytes) = self.whole.as_ref()?;
        if state.cluster_version < CATALOG_VERSION || !state.has_same_cluster(whole) {
            return None;
        }
        let mut file = changes_head(whole);
        file.extend(difference(whole, state).await);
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

fn changes_head(whole: &RootState) -> Vec<u8> {
    [&CHANGES_MAGIC[..], &(whole.map.cluster, whole.map.version).to_bytes()].concat()
}

/// Reads the copy; a missing one is that of a cluster not formed yet. A damaged one is thrown away: it is a copy.
pub(crate) async fn load_state(disk: &BoxedDisk, cluster: ClusterId) -> Result<RootState, NodeError> {
    let Some(bytes) = read(disk, STATE_FILE).await? else { return Ok(RootState::new(cluster)) };
    let changes = read(disk, CHANGES_FILE).await?;
    let state = async {
        let whole = RootState::from_bytes(checked(&bytes)?.strip_prefix(STATE_MAGIC)?).ok()?;
        let Some(changes) = &changes else { return Some(whole) };
        // Without its changes the whole would give back rights that were taken long ago. Those since an earlier whole are in it.
        match checked(changes)?.strip_prefix(&changes_head(&whole)[..]) {
            Some(changes) => apply_difference(&whole, changes).await.ok(),
            None => Some(whole),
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
fn checked(file: &[u8]) -> Option<&[u8]> {
    let (body, crc) = file.split_last_chunk()?;
    (crc32fast::hash(body).to_le_bytes() == *crc).then_some(body)
}

/// Writes down what the node comes to know of the catalog. What it comes to know of the cluster is written before it goes by that.
pub(crate) async fn keep(metadata: Arc<Metadata>) {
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
        stoa_env::sleep(pause.max(LOOP_PAUSE)).await;
    }
}

impl Metadata {
    /// Writes a state down, unless one as new is there; whether it is there then.
    pub(crate) async fn write_state(&self, state: &RootState) -> bool {
        let mut written = self.written_state.lock().await;
        if state.map.version <= written.version {
            return true;
        }
        match written.write(&self.ctx.env.disk, state).await {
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
async fn write_whole(disk: &BoxedDisk, state: &RootState) -> std::io::Result<usize> {
    let mut pieces = state.clone().pieces();
    let (mut piece, mut crc) = (STATE_MAGIC.to_vec(), crc32fast::Hasher::new());
    let (mut is_over, mut bytes) = (false, 0);
    let next = || {
        if is_over {
            return None;
        }
        while piece.len() < PIECE_BYTES
            && let Some(more) = pieces.next()
        {
            piece.extend_from_slice(&more);
        }
        crc.update(&piece);
        bytes += piece.len();
        is_over = piece.len() < PIECE_BYTES;
        if is_over {
            crc.clone().finalize().put(&mut piece);
        }
        Some(std::mem::take(&mut piece))
    };
    write_pieces(disk, STATE_FILE, std::iter::from_fn(next)).await?;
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
        let whole = || std::fs::read(dir.path().join(STATE_FILE)).ok();
        let mut state = RootState { cluster_version: CATALOG_VERSION, ..RootState::new(cluster) };
        let mut written = Written::of(MapVersion(0));
        for (projects, is_whole) in [(0..1_000, true), (0..1, false), (1..2, false), (0..500, true), (7..8, false)] {
            let before = whole();
            describe(&mut state, projects);
            written.write(&disk, &state).await.unwrap();
            assert_eq!(whole() != before, is_whole, "version {}", state.map.version);
            assert_eq!(load_state(&disk, cluster).await.unwrap(), state);
        }
        std::fs::write(dir.path().join(CHANGES_FILE), "damaged").unwrap();
        assert_eq!(load_state(&disk, cluster).await.unwrap().map.version, MapVersion(0));
        Written::of(MapVersion(0)).write(&disk, &state).await.unwrap();
        assert_eq!(load_state(&disk, cluster).await.unwrap(), state, "it was fetched again");
    }
}
