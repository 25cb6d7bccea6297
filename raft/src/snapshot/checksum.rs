//! Checksums of snapshot chunks, computed without blocking reads.

/// The bytes that are checksummed between two yields: less than 0.1 ms of work.
const PIECE_BYTES: usize = 512 << 10;

/// The CRC-32 of the bytes. Yields between pieces.
pub(crate) async fn checksum(bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    for (number, piece) in bytes.chunks(PIECE_BYTES).enumerate() {
        if number > 0 {
            tokio::task::yield_now().await;
        }
        hasher.update(piece);
    }
    hasher.finalize()
}
