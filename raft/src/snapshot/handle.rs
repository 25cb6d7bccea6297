//! Reads or maps the chunks of a complete snapshot. One chunk of the state machine can span several chunk files.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use stoa_env::{BoxedDisk, Disk, DiskMap};
use stoa_store::{ChunkSource, Pager};

use crate::log::types::SnapshotMeta;
use crate::snapshot::checksum::checksum;
use crate::snapshot::manifest::{CHUNK_BYTES_MAX, ChunkInfo};
use crate::snapshot::{SnapshotChunk, SnapshotEnds};

/// The maximum number of snapshot files that a process maps at once. It is a quarter of Linux's default limit of
/// 65,530, because row memory is mapped too. Further files are read into memory instead.
pub const MAPPED_MAX: usize = 16_384;
/// The number of files that are mapped concurrently. On a busy machine, the round trip to a disk thread takes longer
/// than the mapping.
const MAP_CONCURRENCY: usize = 32;

/// A complete snapshot on disk. Its files are not deleted while a handle exists.
#[derive(Clone)]
pub struct SnapshotHandle {
    pub(super) disk: BoxedDisk,
    /// Identifies the store that holds it, by pointer equality.
    pub(super) owner: Arc<AtomicU64>,
    pub(super) dir: PathBuf,
    /// Its reference count is the number of handles to this snapshot.
    pub(super) in_use: Arc<()>,
    /// Set once a chunk is found damaged, so that no later snapshot reuses any of its files.
    pub(super) damaged: Arc<AtomicBool>,
    /// The last log entry that it covers, and the membership at that entry.
    pub meta: SnapshotMeta,
    /// Its chunk files.
    pub chunks: Arc<Vec<ChunkInfo>>,
}

impl SnapshotHandle {
    /// The total size of its chunks.
    pub fn bytes(&self) -> u64 {
        self.chunks.iter().map(|chunk| u64::from(chunk.bytes)).sum()
    }

    /// Reads one chunk file and verifies it.
    pub async fn read_chunk(&self, number: usize) -> io::Result<Bytes> {
        let info = self.chunks[number];
        let path = chunk_path(&self.dir, number);
        let bytes = self
            .disk
            .read(&path, CHUNK_BYTES_MAX)
            .await
            .inspect_err(|_| self.damaged.store(true, Ordering::Relaxed))?;
        if bytes.len() != info.bytes as usize || checksum(&bytes).await != info.crc {
            self.damaged.store(true, Ordering::Relaxed);
            let message = format!("the snapshot chunk {} is damaged", path.display());
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }
        Ok(bytes)
    }

    /// Reads and verifies all of the state machine's chunks.
    pub async fn read_all(&self) -> io::Result<Vec<SnapshotChunk>> {
        let mut chunks = Vec::new();
        for files in self.files()? {
            let file = chunk_path(&self.dir, files.start);
            chunks.push(SnapshotChunk { source: self.read_files(files).await?.into(), file });
        }
        Ok(chunks)
    }

    /// Maps all of the state machine's chunks without reading or verifying them. Chunks that span several files, and
    /// those beyond [`MAPPED_MAX`], are read and verified instead. All stay readable after the snapshot is removed.
    pub async fn map_all(&self) -> io::Result<Vec<SnapshotChunk>> {
        let load = |files: Range<usize>| async move {
            let permit = if files.len() == 1 { MapPermit::take() } else { None };
            let file = chunk_path(&self.dir, files.start);
            let source = match permit {
                Some(permit) => self.map_file(files.start, permit).await?,
                None => self.read_files(files).await?.into(),
            };
            Ok(SnapshotChunk { source, file })
        };
        futures_util::stream::iter(self.files()?).map(load).buffered(MAP_CONCURRENCY).try_collect().await
    }

    /// Reads and verifies the state machine's first and last chunk. Returns `None` if there are no chunks.
    pub async fn ends(&self) -> io::Result<Option<SnapshotEnds>> {
        let files = self.files()?;
        let (Some(first), Some(last)) = (files.first(), files.last()) else { return Ok(None) };
        let ends =
            SnapshotEnds { first: self.read_files(first.clone()).await?, last: self.read_files(last.clone()).await? };
        Ok(Some(ends))
    }

    /// Whether one of its chunks was found damaged.
    pub fn is_damaged(&self) -> bool {
        self.damaged.load(Ordering::Relaxed)
    }

    /// The range of file numbers for each of the state machine's chunks.
    pub fn files(&self) -> io::Result<Vec<Range<usize>>> {
        let (mut files, mut start) = (Vec::new(), 0);
        for (number, info) in self.chunks.iter().enumerate() {
            if !info.continued {
                files.push(start..number + 1);
                start = number + 1;
            }
        }
        match start == self.chunks.len() {
            true => Ok(files),
            false => Err(io::Error::new(io::ErrorKind::InvalidData, "the last chunk of the snapshot is not a trailer")),
        }
    }

    async fn map_file(&self, number: usize, permit: MapPermit) -> io::Result<ChunkSource> {
        let path = chunk_path(&self.dir, number);
        let map = Arc::new(self.disk.map(&path).await?);
        let bytes = Bytes::from_owner(Mapped { map: map.clone(), _permit: permit });
        if bytes.len() != self.chunks[number].bytes as usize {
            let message = format!("the snapshot chunk {} is damaged: length mismatch", path.display());
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }
        Ok(ChunkSource::paged(bytes, MapPager(map)))
    }

    async fn read_files(&self, files: Range<usize>) -> io::Result<Bytes> {
        if files.len() == 1 {
            return self.read_chunk(files.start).await;
        }
        let mut all = Vec::new();
        for number in files {
            all.extend_from_slice(&self.read_chunk(number).await?);
        }
        Ok(all.into())
    }
}

/// The number of snapshot files that this process has mapped.
static MAPPED: AtomicUsize = AtomicUsize::new(0);

/// Counts one file toward [`MAPPED_MAX`] until it is dropped.
struct MapPermit;

impl MapPermit {
    fn take() -> Option<Self> {
        let permit = |count: usize| (count < MAPPED_MAX).then_some(count + 1);
        MAPPED.try_update(Ordering::Relaxed, Ordering::Relaxed, permit).ok().map(|_| Self)
    }
}

impl Drop for MapPermit {
    fn drop(&mut self) {
        MAPPED.fetch_sub(1, Ordering::Relaxed);
    }
}

struct Mapped<M> {
    map: Arc<M>,
    _permit: MapPermit,
}

impl<M: AsRef<[u8]>> AsRef<[u8]> for Mapped<M> {
    fn as_ref(&self) -> &[u8] {
        (*self.map).as_ref()
    }
}

pub(super) fn chunk_path(dir: &Path, number: usize) -> PathBuf {
    dir.join(format!("{number:08}.chunk"))
}

/// Lets the store fetch parts of a mapped file.
struct MapPager<M>(Arc<M>);

impl<M: DiskMap> Pager for MapPager<M> {
    fn fetch(&self, range: Range<usize>) -> io::Result<()> {
        self.0.fetch_range(range)
    }

    fn prefetch(&self, range: Range<usize>) {
        self.0.prefetch_range(range);
    }
}
