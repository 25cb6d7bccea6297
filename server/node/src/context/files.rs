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
    remove_if_exists(disk, &new).await?;
    let mut file = disk.create(&new).await?;
    for bytes in pieces {
        file.append(bytes.into()).await?;
    }
    file.sync().await?;
    drop(file);
    disk.rename(&new, Path::new(name)).await?;
    disk.sync_dir(Path::new("")).await
}

/// Removes a file. It is no error if there is none.
pub(crate) async fn remove_if_exists<D: Disk>(disk: &D, path: &Path) -> std::io::Result<()> {
    match disk.remove(path).await {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Reads a file in the data directory, if it exists.
pub(crate) async fn read_if_exists<D: Disk>(
    disk: &D,
    name: &str,
    bytes_max: usize,
) -> std::io::Result<Option<bytes::Bytes>> {
    match disk.read(Path::new(name), bytes_max).await {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some),
    }
}

/// The bytes before the CRC-32 at the end of `file`, or `None` if they do not match it.
pub(crate) fn verify_checksum(file: &[u8]) -> Option<&[u8]> {
    let (body, crc) = file.split_last_chunk()?;
    (crc32fast::hash(body).to_le_bytes() == *crc).then_some(body)
}
