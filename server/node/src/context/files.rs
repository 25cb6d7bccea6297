//! Replaces small files in the data directory atomically.

use std::path::{Path, PathBuf};

use stoa_env::{Disk, DiskFile};

/// Replaces a small file atomically and durably: writes and syncs a temporary file, renames it, and syncs the
/// directory.
pub(crate) async fn write_atomic<D: Disk>(disk: &D, name: &str, bytes: Vec<u8>) -> std::io::Result<()> {
    write_chunks_atomic(disk, name, std::iter::once(bytes)).await
}

/// Like [`write_atomic`], for content that is produced in chunks.
pub(crate) async fn write_chunks_atomic<D: Disk>(
    disk: &D,
    name: &str,
    pieces: impl Iterator<Item = Vec<u8>>,
) -> std::io::Result<()> {
    let new = PathBuf::from(format!("{name}.new"));
    match disk.remove(&new).await {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file = disk.create(&new).await?;
    for bytes in pieces {
        file.append(bytes.into()).await?;
    }
    file.sync().await?;
    drop(file);
    disk.rename(&new, Path::new(name)).await?;
    disk.sync_dir(Path::new("")).await
}
