//! A file that several threads read at independent offsets.

use std::io::{self, BufReader, Read};

use bytes::Bytes;
use parquet::errors::{ParquetError, Result};
use parquet::file::reader::{ChunkReader, Length};
use stoa_protocol::Pool;

use crate::aligned::page_aligned;
use crate::origin::File;

/// The maximum size of the page buffers that are kept for reuse.
const SPARE_BYTES_MAX: usize = 8 << 20;

/// Adapts a file to the Parquet reader.
#[derive(Debug, Clone)]
pub(super) struct SharedFile {
    file: File,
    bytes: u64,
    pool: Pool,
}

impl SharedFile {
    pub fn new(file: File) -> Self {
        Self { bytes: file.stamp.bytes, file, pool: Pool::new(SPARE_BYTES_MAX) }
    }
}

/// Reads sequentially from an offset.
pub(super) struct OffsetReader {
    file: File,
    offset: u64,
}

impl Read for OffsetReader {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read_at(out, self.offset)?;
        self.offset += read as u64;
        Ok(read)
    }
}

impl Length for SharedFile {
    fn len(&self) -> u64 {
        self.bytes
    }
}

impl ChunkReader for SharedFile {
    type T = BufReader<OffsetReader>;

    fn get_read(&self, start: u64) -> Result<Self::T> {
        Ok(BufReader::new(OffsetReader { file: self.file.clone(), offset: start }))
    }

    fn get_bytes(&self, start: u64, length: usize) -> Result<Bytes> {
        // Check before allocating, because a corrupt file can claim any length.
        if start.checked_add(length as u64).is_none_or(|end| end > self.bytes) {
            return Err(ParquetError::EOF(format!(
                "cannot read {length} bytes at offset {start}: the file has {} bytes",
                self.bytes
            )));
        }
        let mut page = self.pool.piece(length);
        let range = page_aligned(&mut page, length);
        if self.file.read_at(&mut page[range.clone()], start)? < length {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        Ok(self.pool.lend(page).slice(range))
    }
}
