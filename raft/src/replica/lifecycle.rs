//! Records which replica owns a group's files on this node, and erases them when it is replaced or removed.
//!
//! A replica that restarted empty under an ID that has voted could vote twice in a term. So replica IDs are never
//! reused, a replica's files must never be mistaken for another's, and their loss must never look like a first start. A
//! marker file named `replica`, next to the group's snapshots, guarantees this across crashes:
//!
//! | Marker | Meaning |
//! |---|---|
//! | none | No replica of this group has ever sent a message from this node. |
//! | active N | The log and the snapshots belong to replica N. |
//! | initializing N | N will run here but has sent no message. The files of its predecessor are being erased. |
//! | removed N | N ran here and never will again. Its files are being erased. |
//!
//! Erasure starts with the marker, so it can be repeated after a crash at any step:
//! 1. Durably set the marker to initializing or removed. From now on, the previous replica cannot start, even on a node
//!    with outdated cluster metadata.
//! 2. Remove the group from the WAL: its vote, its entries and any record of damage.
//! 3. Delete the snapshots.
//!
//! An initializing replica then starts like a new one (see [`super::startup_check`]): it saves its first vote, and then
//! marks itself active.

use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::path::Path;

use stoa_env::{BoxedDisk, Disk};
use stoa_protocol::codec::{Reader, Wire};
use stoa_protocol::{PartitionId, ReplicaId};

use crate::replica::environment::ReplicaEnvironment;
use crate::snapshot::replace_file;

/// The older format, which has only an ID and means that this replica is active.
const MAGIC_V1: &[u8; 8] = b"STOARPL1";
const MAGIC: &[u8; 8] = b"STOARPL2";
const FILE: &str = "replica";
const DRAFT: &str = "replica.new";
const FILE_BYTES_MAX: usize = 256;

/// The content of a group's `replica` file: the replica that owns the group's files, and its lifecycle state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicaMarker {
    /// The files belong to this replica.
    Active(ReplicaId),
    /// The files will belong to this replica once its predecessor's are erased. It has sent no message yet.
    Initializing(ReplicaId),
    /// This replica was removed, and no replica owns the files.
    Removed(ReplicaId),
}
stoa_protocol::wire_enum!(ReplicaMarker { 1 => Active(id), 2 => Initializing(id), 3 => Removed(id) });

impl ReplicaMarker {
    /// The replica that the marker names.
    pub fn id(self) -> ReplicaId {
        match self {
            Self::Active(id) | Self::Initializing(id) | Self::Removed(id) => id,
        }
    }
}

impl fmt::Display for ReplicaMarker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Active(id) => write!(f, "replica {id}"),
            Self::Initializing(id) => write!(f, "replica {id} (not yet initialized)"),
            Self::Removed(id) => write!(f, "replica {id} (removed)"),
        }
    }
}

impl ReplicaEnvironment {
    /// Reads a group's marker, if it has one.
    pub async fn read_marker(&self, partition: PartitionId) -> io::Result<Option<ReplicaMarker>> {
        read_marker_file(&self.disk, &self.snapshot_dir.join(partition.to_string()), partition).await
    }

    /// Erases the files of a group's previous replica, so that replica `id` can start. The previous replica must have
    /// no running task, and must never be started again.
    pub async fn prepare_replica(&self, partition: PartitionId, id: ReplicaId) -> io::Result<()> {
        self.erase(partition, ReplicaMarker::Initializing(id)).await
    }

    /// Erases the files of a replica that was permanently removed. It must have no running task.
    pub async fn remove_replica(&self, partition: PartitionId, id: ReplicaId) -> io::Result<()> {
        self.erase(partition, ReplicaMarker::Removed(id)).await
    }

    /// Erases a group that no longer exists, so that no replica of it can start here again. It must have no running
    /// task.
    pub async fn remove_group(&self, partition: PartitionId) -> io::Result<()> {
        self.erase(partition, ReplicaMarker::Removed(ReplicaId(u64::MAX))).await
    }

    /// The groups whose directory holds files other than the marker.
    pub async fn groups_with_files(&self) -> io::Result<BTreeSet<PartitionId>> {
        let dirs = match self.disk.list(&self.snapshot_dir).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            listed => listed?,
        };
        let mut groups = BTreeSet::new();
        for partition in dirs.iter().filter_map(|dir| dir.file_name()?.to_str()?.parse().ok()).map(PartitionId) {
            let files = self.disk.list(&self.snapshot_dir.join(partition.to_string())).await?;
            groups.extend(files.iter().any(|file| !file.ends_with(FILE)).then_some(partition));
        }
        Ok(groups)
    }

    async fn erase(&self, partition: PartitionId, marker: ReplicaMarker) -> io::Result<()> {
        let dir = self.snapshot_dir.join(partition.to_string());
        self.disk.create_dir(&dir).await?;
        for parent in dir.ancestors().skip(1).take(2) {
            self.disk.sync_dir(parent).await?;
        }
        write_marker_file(&self.disk, &dir, partition, marker).await?;
        self.wal.forget(partition.0).await.map_err(io::Error::other)?;
        // First rename everything to names that startup discards. A crash must not leave a partly deleted snapshot
        // under a valid name.
        let mut to_remove = Vec::new();
        for name in self.disk.list(&dir).await? {
            let Some(name) = name.file_name().and_then(|name| name.to_str()).filter(|name| *name != FILE) else {
                continue;
            };
            if name.starts_with("new-") || name.starts_with("old-") || name == DRAFT {
                to_remove.push(dir.join(name));
                continue;
            }
            let old = dir.join(format!("old-{name}"));
            self.disk.rename(&dir.join(name), &old).await?;
            to_remove.push(old);
        }
        self.disk.sync_dir(&dir).await?;
        for path in to_remove {
            self.disk.remove(&path).await?;
        }
        self.disk.sync_dir(&dir).await
    }
}

pub(crate) async fn read_marker_file(
    disk: &BoxedDisk,
    dir: &Path,
    partition: PartitionId,
) -> io::Result<Option<ReplicaMarker>> {
    let path = dir.join(FILE);
    let bytes = match disk.read(&path, FILE_BYTES_MAX).await {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let parse = || {
        let (body, crc) = bytes.split_at_checked(bytes.len().checked_sub(4)?)?;
        let mut input = Reader::new(body);
        let magic = input.take(8, "magic").ok()?;
        let stored_partition = PartitionId::get(&mut input).ok()?;
        let marker = match magic {
            magic if magic == MAGIC => ReplicaMarker::get(&mut input).ok()?,
            magic if magic == MAGIC_V1 => ReplicaMarker::Active(ReplicaId::get(&mut input).ok()?),
            _ => return None,
        };
        input.finish().ok()?;
        (stored_partition == partition && crc32fast::hash(body).to_le_bytes() == crc).then_some(marker)
    };
    let damaged = || io::Error::new(io::ErrorKind::InvalidData, format!("the file {} is damaged", path.display()));
    parse().map(Some).ok_or_else(damaged)
}

pub(crate) async fn write_marker_file(
    disk: &BoxedDisk,
    dir: &Path,
    partition: PartitionId,
    marker: ReplicaMarker,
) -> io::Result<()> {
    let mut out = MAGIC.to_vec();
    partition.put(&mut out);
    marker.put(&mut out);
    crc32fast::hash(&out).put(&mut out);
    replace_file(disk, dir, DRAFT, FILE, out).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use stoa_env::RealDisk;

    const PARTITION: PartitionId = PartitionId(7);

    #[tokio::test]
    async fn markers_of_both_formats_round_trip_and_every_flipped_bit_is_detected() {
        let dir = tempfile::tempdir().unwrap();
        let disk = BoxedDisk::new(RealDisk::new(dir.path()).unwrap());
        let here = Path::new("");
        assert_eq!(read_marker_file(&disk, here, PARTITION).await.unwrap(), None);
        for marker in [
            ReplicaMarker::Active(ReplicaId(3)),
            ReplicaMarker::Initializing(ReplicaId(4)),
            ReplicaMarker::Removed(ReplicaId(u64::MAX)),
        ] {
            write_marker_file(&disk, here, PARTITION, marker).await.unwrap();
            assert_eq!(read_marker_file(&disk, here, PARTITION).await.unwrap(), Some(marker));
            assert!(read_marker_file(&disk, here, PartitionId(8)).await.is_err(), "the file of another partition");
        }
        let mut old = MAGIC_V1.to_vec();
        PARTITION.put(&mut old);
        ReplicaId(3).put(&mut old);
        crc32fast::hash(&old).put(&mut old);
        std::fs::write(dir.path().join(FILE), &old).unwrap();
        assert_eq!(read_marker_file(&disk, here, PARTITION).await.unwrap(), Some(ReplicaMarker::Active(ReplicaId(3))));
        for bit in 0..old.len() * 8 {
            let mut bytes = old.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            std::fs::write(dir.path().join(FILE), &bytes).unwrap();
            assert!(read_marker_file(&disk, here, PARTITION).await.is_err(), "bit {bit}");
        }
    }
}
