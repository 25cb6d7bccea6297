//! The snapshot files of one group. Chunks are opaque here: this layer knows nothing about state machines or about how
//! snapshots reach other nodes.
//!
//! Start at [`store`], which describes the directory layout and why it survives crashes.

pub(crate) mod checksum;
pub(crate) mod handle;
pub(crate) mod manifest;
pub(crate) mod store;
pub(crate) mod writer;

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use stoa_env::{BoxedDisk, Disk, DiskFile};
use stoa_store::ChunkSource;

/// The first and the last chunk of a snapshot on disk.
#[derive(Debug, Clone)]
pub struct SnapshotEnds {
    /// The first chunk.
    pub first: Bytes,
    /// The last chunk.
    pub last: Bytes,
}

/// A snapshot chunk from which a state machine is restored.
#[derive(Debug, Clone)]
pub struct SnapshotChunk {
    /// The bytes that the state machine produced, read or memory-mapped.
    pub source: ChunkSource,
    /// The chunk's file, or the first of its files, for error messages.
    pub file: PathBuf,
}

/// Atomically and durably replaces the file `name` in `dir`, by writing `draft` and renaming it.
pub(crate) async fn replace_file(
    disk: &BoxedDisk,
    dir: &Path,
    draft: &str,
    name: &str,
    bytes: Vec<u8>,
) -> io::Result<()> {
    let draft = dir.join(draft);
    match disk.remove(&draft).await {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file = disk.create(&draft).await?;
    file.append(bytes.into()).await?;
    file.sync().await?;
    disk.rename(&draft, &dir.join(name)).await?;
    disk.sync_dir(dir).await
}
