//! Writes a new snapshot: step 2 in [`store`](super::store).

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use futures_util::future::join_all;
use stoa_env::{Disk, DiskFile};

use crate::log::types::SnapshotMeta;
use crate::snapshot::checksum::checksum;
use crate::snapshot::handle::{SnapshotHandle, chunk_path};
use crate::snapshot::manifest::{self, CHUNK_BYTES_MAX, CHUNKS_MAX, ChunkInfo};
use crate::snapshot::store::SnapshotStore;

/// A reused file is verified again by one in this many of the snapshots that reuse it.
pub(super) const REUSE_VERIFY_PERIOD: u64 = 8;
/// Verification becomes rarer if a snapshot would otherwise read more than this on average. The cost of a snapshot
/// should follow the amount of change, not the size of the partition.
const REUSE_VERIFY_BYTES: u64 = 512 << 10;
/// The number of hard links that are requested concurrently. One at a time, each would wait for a disk thread and then
/// for a runtime thread.
const LINK_CONCURRENCY: usize = 16;

/// A snapshot being written.
pub struct SnapshotWriter {
    pub(super) store: SnapshotStore,
    pub(super) dir: PathBuf,
    pub(super) number: u64,
    pub meta: SnapshotMeta,
    /// The chunk files written so far.
    pub chunks: Vec<ChunkInfo>,
    /// Shared with the snapshot whose files this one reuses.
    pub(super) damaged: Arc<AtomicBool>,
}

impl SnapshotWriter {
    /// Durably adds a chunk of the state machine, in as many files as it needs.
    pub async fn write(&mut self, chunk: Bytes) -> io::Result<()> {
        let mut rest = chunk;
        loop {
            let file = rest.split_to(rest.len().min(CHUNK_BYTES_MAX));
            let continued = !rest.is_empty();
            self.write_file(file, continued).await?;
            if !continued {
                return Ok(());
            }
        }
    }

    /// Adds files of another snapshot in this store as hard links, or as copies if linking fails. A sample of the files
    /// is verified first, so that bit rot is found and repaired from memory before a restart needs the file.
    pub async fn reuse(&mut self, base: &SnapshotHandle, files: Range<usize>) -> io::Result<()> {
        if self.chunks.len() + files.len() > CHUNKS_MAX {
            return Err(io::Error::other(format!("the snapshot exceeds the limit of {CHUNKS_MAX} chunk files")));
        }
        self.damaged = base.damaged.clone();
        // Sample by checksum, so that a file keeps its schedule when its position changes or the snapshot grows.
        let period = REUSE_VERIFY_PERIOD.max(base.bytes() / REUSE_VERIFY_BYTES).next_power_of_two();
        let is_sampled =
            |number: &usize| u64::from(base.chunks[*number].crc).wrapping_add(self.number).is_multiple_of(period);
        for number in files.clone().filter(is_sampled) {
            base.read_chunk(number).await?;
        }
        for first in files.clone().step_by(LINK_CONCURRENCY) {
            let batch = first..files.end.min(first + LINK_CONCURRENCY);
            let links = batch.clone().zip(self.chunks.len()..).map(|(from, to)| {
                let (disk, from, to) = (&self.store.disk, chunk_path(&base.dir, from), chunk_path(&self.dir, to));
                async move { disk.link(&from, &to).await }
            });
            for (number, linked) in batch.zip(join_all(links).await) {
                match linked {
                    Ok(()) => self.chunks.push(base.chunks[number]),
                    Err(_cannot_link) => {
                        self.write_file(base.read_chunk(number).await?, base.chunks[number].continued).await?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Durably adds one chunk file.
    pub async fn write_file(&mut self, bytes: Bytes, continued: bool) -> io::Result<()> {
        if bytes.len() > CHUNK_BYTES_MAX || self.chunks.len() >= CHUNKS_MAX {
            return Err(io::Error::other(format!("a chunk of {} bytes is over the limit", bytes.len())));
        }
        let info = ChunkInfo { bytes: bytes.len() as u32, crc: checksum(&bytes).await, continued };
        let mut file = self.store.disk.create(&chunk_path(&self.dir, self.chunks.len())).await?;
        file.append(bytes).await?;
        file.sync().await?;
        self.chunks.push(info);
        Ok(())
    }

    /// Writes the manifest and gives the snapshot its final name. If an existing snapshot covers at least as much, it
    /// removes this one and returns that one instead.
    pub async fn finish(self) -> io::Result<SnapshotHandle> {
        if let Err(error) =
            manifest::write(&self.store.disk, &self.dir, self.store.partition, &self.meta, &self.chunks).await
        {
            self.abandon().await?;
            return Err(error);
        }
        let staged = SnapshotHandle { damaged: self.damaged, ..self.store.handle(self.dir, self.meta, self.chunks) };
        self.store.commit(staged, self.number).await
    }

    /// Removes what was written.
    pub async fn abandon(self) -> io::Result<()> {
        self.store.disk.remove(&self.dir).await
    }
}
