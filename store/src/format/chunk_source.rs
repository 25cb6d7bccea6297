//! The input of a restore: a chunk in memory or in a mapped file.

use std::fmt;
use std::io;
use std::sync::Arc;

use bytes::Bytes;

use super::error::RestoreError;

/// The bytes of a snapshot chunk, which may not have been read from disk yet.
#[derive(Clone)]
pub struct ChunkSource {
    bytes: Bytes,
    fetch: Option<Fetch>,
}

/// Pages the bytes in, or reports an I/O error.
type Fetch = Arc<dyn Fn() -> io::Result<()> + Send + Sync>;

impl ChunkSource {
    /// Wraps the bytes of a mapped file. They must not be accessed before `fetch` has succeeded.
    pub fn mapped(bytes: Bytes, fetch: impl Fn() -> io::Result<()> + Send + Sync + 'static) -> Self {
        Self { bytes, fetch: Some(Arc::new(fetch)) }
    }

    /// Fetches and returns the bytes. `position` is the chunk's position in the snapshot, for error messages.
    pub(crate) fn fetched(&self, position: u32) -> Result<&[u8], RestoreError> {
        if let Some(fetch) = &self.fetch {
            fetch().map_err(|error| RestoreError::Unreadable { chunk: position, reason: error.to_string() })?;
        }
        Ok(&self.bytes)
    }

    /// Returns the bytes without fetching them. Mapped bytes must have been fetched before they are accessed.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }
}

impl From<Bytes> for ChunkSource {
    fn from(bytes: Bytes) -> Self {
        Self { bytes, fetch: None }
    }
}

impl From<Vec<u8>> for ChunkSource {
    fn from(bytes: Vec<u8>) -> Self {
        Bytes::from(bytes).into()
    }
}

impl fmt::Debug for ChunkSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ChunkSource").field("bytes", &self.bytes.len()).finish_non_exhaustive()
    }
}
