//! The manifest of a snapshot, which lists its chunk files, and the limits on those files.
//!
//! ```text
//! "STOASNP1", u64 partition, bytes meta, u32 files, each u32 length, u32 CRC-32; u32 CRC-32 of all before
//! the highest bit of a length is set if the chunk continues in the next file
//! ```

use std::io;
use std::path::Path;

use stoa_env::{BoxedDisk, Disk, DiskFile};
use stoa_protocol::PartitionId;
use stoa_protocol::codec::{Reader, Wire, put_bytes};
use stoa_protocol::limits::FRAME_BYTES_MAX;

use crate::log::types::{SnapshotMeta, decode_snapshot_meta, encode_snapshot_meta};

const MAGIC: &[u8; 8] = b"STOASNP1";
/// Set in a length in the manifest if the chunk continues in the next file.
const CONTINUED: u32 = 1 << 31;
/// The maximum size of a chunk file, which must fit in one frame. A longer chunk, as from one very large row, is split.
pub const CHUNK_BYTES_MAX: usize = FRAME_BYTES_MAX / 2;
/// The maximum number of chunk files in a snapshot. At the store's smallest target size of 0.5 MiB, that is 128 GiB,
/// twice the largest partition. Their lengths and checksums must fit in one frame.
pub const CHUNKS_MAX: usize = 1 << 18;
/// An upper bound on the bytes per chunk in the first message of a transfer.
const CHUNK_INFO_WIRE_BYTES: usize = 12;
const META_BYTES_MAX: usize = 1 << 20;
const MANIFEST_BYTES_MAX: usize = 64 + META_BYTES_MAX + CHUNKS_MAX * 8;

const _: () = assert!(CHUNK_BYTES_MAX < CONTINUED as usize, "the highest bit of a length is free");
const _: () =
    assert!(CHUNKS_MAX * CHUNK_INFO_WIRE_BYTES + META_BYTES_MAX < FRAME_BYTES_MAX, "a list of chunks fits a frame");

/// The length and checksum of one chunk file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ChunkInfo {
    /// The length in bytes.
    pub bytes: u32,
    /// The CRC-32 of the file.
    pub crc: u32,
    /// Whether the state machine's chunk continues in the next file.
    pub continued: bool,
}

/// Reads and verifies the manifest in `dir`.
pub(super) async fn read(
    disk: &BoxedDisk,
    dir: &Path,
    partition: PartitionId,
) -> io::Result<(SnapshotMeta, Vec<ChunkInfo>)> {
    let path = dir.join("manifest");
    let bytes = disk.read(&path, MANIFEST_BYTES_MAX).await?;
    let bad = |why: &dyn std::fmt::Display| {
        let message = format!("the snapshot manifest {} is damaged: {why}", path.display());
        io::Error::new(io::ErrorKind::InvalidData, message)
    };
    let split = bytes.len().checked_sub(4).ok_or_else(|| bad(&"it is too short"))?;
    let (body, crc) = bytes.split_at(split);
    if crc32fast::hash(body).to_le_bytes() != crc {
        return Err(bad(&"checksum mismatch"));
    }
    let parse = || {
        let mut input = Reader::new(body);
        let has_magic = input.take(8, "magic")? == MAGIC;
        let stored_partition = PartitionId::get(&mut input)?;
        let meta = decode_snapshot_meta(&Vec::<u8>::get(&mut input)?)?;
        let count = input.count(8, "chunks")?;
        let mut chunks = Vec::with_capacity(count);
        for _ in 0..count {
            let (length, crc) = (u32::get(&mut input)?, u32::get(&mut input)?);
            let (bytes, continued) = (length & !CONTINUED, length & CONTINUED != 0);
            chunks.push(ChunkInfo { bytes, crc, continued });
        }
        input.finish()?;
        Ok::<_, stoa_protocol::DecodeError>((has_magic && stored_partition == partition, meta, chunks))
    };
    let (is_for_partition, meta, chunks) = parse().map_err(|e| bad(&e))?;
    if !is_for_partition {
        return Err(bad(&format!("it does not belong to partition {partition}")));
    }
    Ok((meta, chunks))
}

/// Writes the manifest into `dir`, and syncs it and the directory.
pub(super) async fn write(
    disk: &BoxedDisk,
    dir: &Path,
    partition: PartitionId,
    meta: &SnapshotMeta,
    chunks: &[ChunkInfo],
) -> io::Result<()> {
    let mut out = MAGIC.to_vec();
    partition.put(&mut out);
    put_bytes(&encode_snapshot_meta(meta), &mut out);
    (chunks.len() as u32).put(&mut out);
    for chunk in chunks {
        let flag = if chunk.continued { CONTINUED } else { 0 };
        (chunk.bytes | flag).put(&mut out);
        chunk.crc.put(&mut out);
    }
    crc32fast::hash(&out).put(&mut out);
    let mut file = disk.create(&dir.join("manifest")).await?;
    file.append(out.into()).await?;
    file.sync().await?;
    disk.sync_dir(dir).await
}
