//! Stores each snapshot of a group as a directory of chunk files with a manifest.
//!
//! ```text
//! snapshots/<partition>/<index>-<term>-<n>/     n increases, so that no name is used twice
//!     00000000.chunk …                          the state machine's chunks; a long one spans several files
//!     manifest
//! ```
//!
//! The newest snapshot is the one whose manifest covers the most of the log, regardless of when it was written. A crash
//! between any two of these steps leaves either the old or the new snapshot intact:
//! 1. Create the directory with the prefix `new-`. Startup removes such directories.
//! 2. Write and sync each chunk, or hard-link an unchanged one from the previous snapshot. Then write and sync the
//!    manifest, and sync the directory.
//! 3. If a snapshot that covers at least as much has appeared meanwhile (an installation during a build), remove this
//!    one and stop.
//! 4. Rename the directory to its final name and sync its parent. It is now the newest snapshot.
//! 5. Once the previous snapshot has no readers, rename it with the prefix `old-`, sync the parent, and then delete its
//!    files. Startup also removes `old-` directories. Without the rename, a crash could leave a partial snapshot under
//!    a valid name.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use stoa_env::{Bounds, BoxedDisk, Disk, Gauge};
use stoa_protocol::PartitionId;
use tokio::sync::Mutex;

use crate::log::types::{LogId, SnapshotMeta};
use crate::snapshot::handle::SnapshotHandle;
use crate::snapshot::manifest::{self, ChunkInfo};
use crate::snapshot::writer::SnapshotWriter;

/// The maximum number of superseded snapshots of a group that are still being read. Each can be as large as the
/// partition. Transfers to six other replicas can each read a different one, and a build and an installation may finish
/// together. At the limit, no new snapshot starts until one is released.
const SUPERSEDED_MAX: usize = 8;

/// The snapshots of one group. Clones share them.
#[derive(Clone)]
pub struct SnapshotStore {
    pub disk: BoxedDisk,
    pub partition: PartitionId,
    pub dir: PathBuf,
    next: Arc<AtomicU64>,
    inventory: Arc<Mutex<Inventory>>,
}

/// The complete snapshots of a group. Renaming a snapshot directory requires this lock.
struct Inventory {
    newest: Option<SnapshotHandle>,
    /// The snapshots that a newer one has replaced, until they have no readers.
    superseded: Vec<SnapshotHandle>,
    /// Set when the replica has stopped. No snapshot is started or completed afterwards.
    closed: bool,
    gauge: Gauge,
}

/// A sort key for committed log IDs of one group: the index, then the term.
pub fn log_order(covered: Option<&LogId>) -> Option<(u64, u64)> {
    covered.map(|id| (id.index, id.leader_id.term))
}

impl SnapshotStore {
    /// Opens the group's snapshots under `dir`, and returns the newest complete one. Leftovers of interrupted writes
    /// and removals are deleted.
    ///
    /// A damaged manifest is an error unless an intact snapshot covers at least as much, because the entries that it
    /// covered may have been purged from the log.
    pub async fn open(
        disk: BoxedDisk,
        dir: &Path,
        partition: PartitionId,
        bounds: &Bounds,
    ) -> io::Result<(Self, Option<SnapshotHandle>)> {
        let dir = dir.join(partition.to_string());
        disk.create_dir(&dir).await?;
        // The directory and its parent may be new. Files in it are only durable if the whole path is.
        for parent in dir.ancestors().skip(1).take(2) {
            disk.sync_dir(parent).await?;
        }
        let gauge = bounds.gauge("replaced snapshots of a group that are still read", SUPERSEDED_MAX as u64);
        let inventory = Arc::new(Mutex::new(Inventory { newest: None, superseded: Vec::new(), closed: false, gauge }));
        let store = Self { disk, partition, dir, next: Arc::new(AtomicU64::new(1)), inventory };
        let mut complete: Vec<SnapshotHandle> = Vec::new();
        let mut damaged: Vec<(u64, PathBuf, io::Error)> = Vec::new();
        for name in store.disk.list(&store.dir).await? {
            let text = name.file_name().map(|n| n.to_string_lossy().into_owned()).unwrap_or_default();
            let path = store.dir.join(&text);
            match parse_name(&text) {
                Name::Snapshot { index, number } => {
                    store.next.fetch_max(number + 1, Ordering::Relaxed);
                    match manifest::read(&store.disk, &path, partition).await {
                        Ok((meta, chunks)) => complete.push(store.handle(path, meta, chunks)),
                        Err(error) => damaged.push((index, path, error)),
                    }
                }
                Name::Leftover { number } => {
                    store.next.fetch_max(number + 1, Ordering::Relaxed);
                    store.disk.remove(&path).await?;
                }
                Name::Other => {}
            }
        }
        complete.sort_by_key(|handle| log_order(handle.meta.last_log_id.as_ref()));
        let newest = complete.pop();
        let newest_index = newest.as_ref().and_then(|handle| handle.meta.last_log_id).map(|id| id.index);
        for (index, path, error) in damaged {
            if newest_index.is_none_or(|newest_index| index > newest_index) {
                return Err(error);
            }
            store.retire(&mut path.clone()).await?;
        }
        for mut handle in complete {
            store.retire(&mut handle.dir).await?;
        }
        store.disk.sync_dir(&store.dir).await?;
        store.inventory.lock().await.newest = newest.clone();
        Ok((store, newest))
    }

    /// Prevents further writes: a build or installation in progress fails when it tries to finish. Call this before
    /// erasing the directory.
    pub async fn close(&self) {
        self.inventory.lock().await.closed = true;
    }

    /// Removes the superseded snapshots that have no readers.
    pub async fn remove_superseded(&self) {
        self.sweep(&mut *self.inventory.lock().await).await;
    }

    /// Like [`Self::remove_superseded`], but does nothing if the store is locked. It is for periodic callers, which
    /// must not wait for another task's disk I/O.
    pub async fn try_remove_superseded(&self) {
        if let Ok(mut inventory) = self.inventory.try_lock() {
            self.sweep(&mut inventory).await;
        }
    }

    pub(super) fn handle(&self, dir: PathBuf, meta: SnapshotMeta, chunks: Vec<ChunkInfo>) -> SnapshotHandle {
        let (disk, owner) = (self.disk.clone(), self.next.clone());
        SnapshotHandle {
            disk,
            owner,
            dir,
            in_use: Arc::new(()),
            damaged: Arc::default(),
            meta,
            chunks: Arc::new(chunks),
        }
    }

    /// A placeholder that covers nothing, for a call that must return a snapshot when there is none.
    pub fn placeholder(&self) -> SnapshotHandle {
        self.handle(self.dir.join("none"), SnapshotMeta::default(), Vec::new())
    }

    /// Starts a new snapshot. Fails with `ResourceBusy` if too many superseded snapshots are still being read.
    pub async fn create(&self, meta: SnapshotMeta) -> io::Result<SnapshotWriter> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let dir = self.dir.join(format!("new-{number}"));
        let mut inventory = self.inventory.lock().await;
        inventory.check_open()?;
        if !inventory.can_start_another() {
            self.sweep(&mut inventory).await;
        }
        if !inventory.can_start_another() {
            let message = format!(
                "{} superseded snapshots of partition {} are still being read or cannot be removed; new snapshots are \
                 deferred until one is removed",
                inventory.superseded.len(),
                self.partition
            );
            return Err(io::Error::new(io::ErrorKind::ResourceBusy, message));
        }
        self.disk.create_dir(&dir).await?;
        drop(inventory);
        Ok(SnapshotWriter { store: self.clone(), dir, number, meta, chunks: Vec::new(), damaged: Arc::default() })
    }

    /// Copies a snapshot into this store, unless it is already here. Returns it, or a snapshot that covers more.
    pub async fn adopt(&self, handle: SnapshotHandle) -> io::Result<SnapshotHandle> {
        if Arc::ptr_eq(&handle.owner, &self.next) {
            return Ok(handle);
        }
        let mut writer = self.create(handle.meta.clone()).await?;
        for (number, chunk) in handle.chunks.iter().enumerate() {
            writer.write_file(handle.read_chunk(number).await?, chunk.continued).await?;
        }
        writer.finish().await
    }

    /// Makes a written snapshot the newest (steps 3 and 4), and returns it or one that covers at least as much.
    pub(super) async fn commit(&self, mut handle: SnapshotHandle, number: u64) -> io::Result<SnapshotHandle> {
        let mut inventory = self.inventory.lock().await;
        inventory.check_open()?;
        let covered = log_order(handle.meta.last_log_id.as_ref());
        if let Some(newest) = inventory.newest.as_ref().filter(|n| log_order(n.meta.last_log_id.as_ref()) >= covered) {
            let newest = newest.clone();
            self.disk.remove(&handle.dir).await?;
            return Ok(newest);
        }
        let (index, term) = covered.unwrap_or((0, 0));
        let dir = self.dir.join(format!("{index}-{term}-{number}"));
        self.disk.rename(&handle.dir, &dir).await?;
        let synced = self.disk.sync_dir(&self.dir).await;
        handle.dir = dir;
        let (superseded, result) = match synced {
            Ok(()) => (inventory.newest.replace(handle.clone()), Ok(handle)),
            // The snapshot may not be durable and must not be used. Treat it as superseded, so that it is removed
            // before the next start.
            Err(error) => (Some(handle), Err(error)),
        };
        inventory.superseded.extend(superseded);
        self.sweep(&mut inventory).await;
        inventory.gauge.observe_len(inventory.superseded.len());
        result
    }

    /// Removes a superseded snapshot (step 5). After a failure, `dir` is its current path, and the call can be
    /// repeated.
    async fn retire(&self, dir: &mut PathBuf) -> io::Result<()> {
        let name = dir.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
        if !matches!(parse_name(&name), Name::Leftover { .. }) {
            let old = self.dir.join(format!("old-{name}"));
            self.disk.rename(dir, &old).await?;
            *dir = old;
        }
        self.disk.sync_dir(&self.dir).await?;
        self.disk.remove(dir).await
    }

    /// Removes the superseded snapshots that have no readers. A failure does not affect the new snapshot; the removal
    /// is retried by a later sweep or at startup.
    async fn sweep(&self, inventory: &mut Inventory) {
        for mut handle in std::mem::take(&mut inventory.superseded) {
            if Arc::get_mut(&mut handle.in_use).is_none() {
                inventory.superseded.push(handle);
            } else if let Err(error) = self.retire(&mut handle.dir).await
                // If the directory is gone, it was removed, even if an earlier call reported an error.
                && error.kind() != io::ErrorKind::NotFound
            {
                tracing::warn!(dir = %handle.dir.display(), %error, "an old snapshot could not be removed");
                inventory.superseded.push(handle);
            }
        }
    }
}

impl Inventory {
    /// Whether another snapshot may start. It may finish together with a second one, and each can supersede a snapshot
    /// that is being read.
    fn can_start_another(&self) -> bool {
        self.superseded.len() + 2 <= SUPERSEDED_MAX
    }

    fn check_open(&self) -> io::Result<()> {
        match self.closed {
            true => Err(io::Error::other("the replica has shut down")),
            false => Ok(()),
        }
    }
}

enum Name {
    /// A snapshot up to `index`.
    Snapshot { index: u64, number: u64 },
    /// The leftover of an interrupted write or removal.
    Leftover { number: u64 },
    /// Another file, which must not be removed.
    Other,
}

/// Whether a directory entry is a snapshot from before a log index, or part of an unknown one.
pub(crate) fn may_precede(name: &str, before: u64) -> bool {
    match parse_name(name) {
        Name::Snapshot { index, .. } => index < before,
        Name::Leftover { .. } => true,
        Name::Other => false,
    }
}

fn parse_name(text: &str) -> Name {
    let number = || text.rsplit('-').next().and_then(|n| n.parse::<u64>().ok());
    if text.starts_with("new-") || text.starts_with("old-") {
        return Name::Leftover { number: number().unwrap_or(0) };
    }
    let parts: Vec<Option<u64>> = text.split('-').map(|part| part.parse().ok()).collect();
    match parts[..] {
        [Some(index), Some(_term), Some(number)] => Name::Snapshot { index, number },
        _ => Name::Other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::types::log_id;
    use crate::snapshot::SnapshotChunk;
    use crate::snapshot::handle::chunk_path;
    use crate::snapshot::manifest::CHUNK_BYTES_MAX;
    use crate::snapshot::writer::REUSE_VERIFY_PERIOD;
    use bytes::Bytes;
    use stoa_env::RealDisk;

    fn meta(term: u64, index: u64) -> SnapshotMeta {
        SnapshotMeta { last_log_id: Some(log_id(term, index)), ..SnapshotMeta::default() }
    }

    fn bytes(chunks: io::Result<Vec<SnapshotChunk>>) -> Vec<Bytes> {
        let read = |chunk: SnapshotChunk| Bytes::copy_from_slice(chunk.source.bytes());
        chunks.unwrap().into_iter().map(read).collect()
    }

    async fn open(dir: &tempfile::TempDir) -> (SnapshotStore, Option<SnapshotHandle>) {
        let disk = BoxedDisk::new(RealDisk::new(dir.path()).unwrap());
        SnapshotStore::open(disk, Path::new("snapshots"), PartitionId(3), &Bounds::default()).await.unwrap()
    }

    async fn write(store: &SnapshotStore, term: u64, index: u64) -> SnapshotWriter {
        let mut writer = store.create(meta(term, index)).await.unwrap();
        writer.write(Bytes::from(format!("state at {index}"))).await.unwrap();
        writer
    }

    fn names(dir: &tempfile::TempDir) -> Vec<String> {
        let names = std::fs::read_dir(dir.path().join("snapshots/3")).unwrap();
        let mut names: Vec<_> = names.map(|name| name.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    #[tokio::test]
    async fn a_build_that_ends_after_a_newer_install_is_discarded_and_a_newer_one_replaces() {
        let dir = tempfile::tempdir().unwrap();
        let (store, _) = open(&dir).await;
        let (built, installed) = (write(&store, 1, 10).await, write(&store, 2, 20).await);
        let installed = installed.finish().await.unwrap();
        let found = built.finish().await.unwrap();
        assert_eq!(found.meta, installed.meta, "the answer is the newer one");
        assert_eq!(names(&dir), ["20-2-2"]);
        drop((installed, found));
        let (store, newest) = open(&dir).await;
        assert_eq!(bytes(newest.unwrap().map_all().await), ["state at 20"]);
        write(&store, 2, 30).await.finish().await.unwrap();
        assert_eq!(names(&dir), ["30-2-3"]);
    }

    #[tokio::test]
    async fn the_newest_is_what_covers_most_whatever_was_written_last() {
        let dir = tempfile::tempdir().unwrap();
        let (store, _) = open(&dir).await;
        write(&store, 2, 20).await.finish().await.unwrap();
        let lagging = write(&store, 1, 10).await;
        // An older snapshot with a higher number, as a release that ordered them by number could have left it.
        manifest::write(&store.disk, &lagging.dir, store.partition, &lagging.meta, &lagging.chunks).await.unwrap();
        store.disk.rename(&lagging.dir, &store.dir.join("10-1-2")).await.unwrap();
        let (_, newest) = open(&dir).await;
        assert_eq!(newest.unwrap().meta, meta(2, 20));
        assert_eq!(names(&dir), ["20-2-1"]);
    }

    #[tokio::test]
    async fn a_snapshot_stays_while_it_is_read_and_goes_afterwards() {
        let dir = tempfile::tempdir().unwrap();
        let (store, _) = open(&dir).await;
        let sent = write(&store, 1, 10).await.finish().await.unwrap();
        write(&store, 1, 20).await.finish().await.unwrap();
        assert_eq!(sent.read_chunk(0).await.unwrap(), "state at 10");
        drop(sent);
        store.remove_superseded().await;
        assert_eq!(names(&dir), ["20-1-2"]);
    }

    #[tokio::test]
    async fn a_failed_removal_is_retried_and_a_missing_snapshot_counts_as_removed() {
        let dir = tempfile::tempdir().unwrap();
        let (store, _) = open(&dir).await;
        let group_dir = dir.path().join("snapshots/3");
        write(&store, 1, 10).await.finish().await.unwrap();
        std::fs::create_dir_all(group_dir.join("old-10-1-1/in-the-way")).unwrap();
        write(&store, 1, 20).await.finish().await.unwrap();
        assert_eq!(names(&dir), ["10-1-1", "20-1-2", "old-10-1-1"]);
        std::fs::remove_dir_all(group_dir.join("old-10-1-1")).unwrap();
        store.remove_superseded().await;
        assert_eq!(names(&dir), ["20-1-2"]);
        for index in 30..30 + 2 * SUPERSEDED_MAX as u64 {
            let read = store.inventory.lock().await.newest.clone().unwrap();
            write(&store, 1, index).await.finish().await.unwrap();
            std::fs::remove_dir_all(dir.path().join(&read.dir)).unwrap();
        }
    }

    #[tokio::test]
    async fn no_snapshot_starts_while_too_many_superseded_ones_are_read() {
        let dir = tempfile::tempdir().unwrap();
        let (disk, bounds) = (stoa_env::BoxedDisk::new(RealDisk::new(dir.path()).unwrap()), Bounds::default());
        let opened = SnapshotStore::open(disk, Path::new("snapshots"), PartitionId(3), &bounds).await;
        let (store, _) = opened.unwrap();
        let mut read = Vec::new();
        for index in 1..SUPERSEDED_MAX as u64 {
            read.push(write(&store, 1, index).await.finish().await.unwrap());
        }
        let (one, other) = (write(&store, 1, 20).await, write(&store, 1, 21).await);
        read.extend([one.finish().await.unwrap(), other.finish().await.unwrap()]);
        let refused = store.create(meta(1, 30)).await.err().unwrap();
        assert_eq!(refused.kind(), io::ErrorKind::ResourceBusy, "{refused}");
        assert_eq!(bounds.table()[0].high, SUPERSEDED_MAX as u64, "two that were begun at once fill it");
        read.drain(..3);
        write(&store, 1, 30).await.finish().await.unwrap();
    }

    #[tokio::test]
    async fn what_an_interrupted_write_or_removal_left_goes_and_other_files_stay() {
        let dir = tempfile::tempdir().unwrap();
        let (store, _) = open(&dir).await;
        write(&store, 1, 10).await.finish().await.unwrap();
        for name in ["new-7", "old-5-1-6", "replica"] {
            std::fs::create_dir(dir.path().join("snapshots/3").join(name)).unwrap();
        }
        let (store, newest) = open(&dir).await;
        assert_eq!(newest.unwrap().meta, meta(1, 10));
        assert_eq!(names(&dir), ["10-1-1", "replica"]);
        write(&store, 1, 11).await.finish().await.unwrap();
        assert_eq!(names(&dir), ["11-1-8", "replica"], "no number is used twice");
    }

    #[tokio::test]
    async fn a_damaged_manifest_is_an_error_unless_a_whole_snapshot_covers_as_much() {
        let dir = tempfile::tempdir().unwrap();
        let (store, _) = open(&dir).await;
        write(&store, 1, 10).await.finish().await.unwrap();
        let group_dir = dir.path().join("snapshots/3");
        std::fs::create_dir(group_dir.join("9-1-5")).unwrap();
        assert_eq!(open(&dir).await.1.unwrap().meta, meta(1, 10));
        std::fs::create_dir(group_dir.join("11-1-6")).unwrap();
        let disk = BoxedDisk::new(RealDisk::new(dir.path()).unwrap());
        assert!(SnapshotStore::open(disk, Path::new("snapshots"), PartitionId(3), &Bounds::default()).await.is_err());
    }

    #[tokio::test]
    async fn reused_chunks_outlive_their_original_snapshot() {
        let dir = tempfile::tempdir().unwrap();
        let (store, _) = open(&dir).await;
        let long = Bytes::from(vec![7; CHUNK_BYTES_MAX + 9]);
        let mut first = write(&store, 1, 10).await;
        first.write(long.clone()).await.unwrap();
        let base = first.finish().await.unwrap();
        let mut second = store.create(meta(1, 20)).await.unwrap();
        let files = base.files().unwrap();
        assert_eq!(files, [0..1, 1..3]);
        second.reuse(&base, files[1].clone()).await.unwrap();
        second.write(Bytes::from_static(b"new")).await.unwrap();
        second.reuse(&base, files[0].clone()).await.unwrap();
        let second = second.finish().await.unwrap();
        drop(base);
        store.remove_superseded().await;
        assert_eq!(names(&dir), ["20-1-2"]);
        let wanted = [long, Bytes::from_static(b"new"), Bytes::from_static(b"state at 10")];
        assert_eq!(bytes(second.map_all().await), wanted);
        assert_eq!(bytes(second.read_all().await), wanted);
        let ends = second.ends().await.unwrap().unwrap();
        assert_eq!([ends.first, ends.last], [wanted[0].clone(), wanted[2].clone()]);
        drop(second);
        let (_, newest) = open(&dir).await;
        assert_eq!(bytes(newest.unwrap().map_all().await), wanted);
    }

    #[tokio::test]
    async fn a_corrupt_chunk_is_detected_by_a_snapshot_that_reuses_it() {
        let dir = tempfile::tempdir().unwrap();
        let (store, _) = open(&dir).await;
        let mut base = write(&store, 1, 10).await.finish().await.unwrap();
        std::fs::write(dir.path().join("snapshots/3/10-1-1/00000000.chunk"), "state at 11").unwrap();
        for round in 1..=REUSE_VERIFY_PERIOD {
            let mut next = store.create(meta(1, 10 + round)).await.unwrap();
            if let Err(error) = next.reuse(&base, 0..1).await {
                assert_eq!(error.kind(), io::ErrorKind::InvalidData);
                assert!(base.is_damaged());
                return;
            }
            base = next.finish().await.unwrap();
        }
        panic!("none of so many has looked");
    }

    #[tokio::test]
    async fn an_unreadable_file_also_marks_the_snapshot_that_reused_it_as_damaged() {
        let dir = tempfile::tempdir().unwrap();
        let (store, _) = open(&dir).await;
        let base = write(&store, 1, 10).await.finish().await.unwrap();
        let mut next = store.create(meta(1, 11)).await.unwrap();
        next.reuse(&base, 0..1).await.unwrap();
        std::fs::remove_file(chunk_path(&dir.path().join(&base.dir), 0)).unwrap();
        base.read_chunk(0).await.unwrap_err();
        assert!(next.finish().await.unwrap().is_damaged());
    }

    #[tokio::test]
    async fn a_chunk_longer_than_a_file_comes_back_in_one_piece() {
        let dir = tempfile::tempdir().unwrap();
        let (store, _) = open(&dir).await;
        let chunks = [
            Bytes::from_static(b"small"),
            Bytes::from(vec![1; 2 * CHUNK_BYTES_MAX + 1]),
            Bytes::from(vec![2; CHUNK_BYTES_MAX]),
            Bytes::new(),
        ];
        let mut writer = store.create(meta(1, 1)).await.unwrap();
        for chunk in &chunks {
            writer.write(chunk.clone()).await.unwrap();
        }
        assert_eq!(writer.finish().await.unwrap().chunks.len(), 6);
        let (_, newest) = open(&dir).await;
        assert_eq!(bytes(newest.unwrap().map_all().await), chunks);
    }
}
