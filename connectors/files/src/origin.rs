//! Where the files of a load are read from: the local file system or object storage.

use std::ffi::OsString;
use std::fs;
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, FileTypeExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use crate::error::LoadError;
use crate::remote::{RemoteFile, RemoteLoad};

/// The file operations of one load.
#[derive(Debug, Clone)]
pub(crate) enum Origin {
    Local,
    Remote(Arc<RemoteLoad>),
}

/// An entry of a directory.
pub(crate) enum Entry {
    Local(Box<fs::DirEntry>),
    /// A name, and a size unless it is a directory.
    Remote(String, Option<u64>),
}

/// An open file. Clones share no read position.
#[derive(Debug, Clone)]
pub(crate) struct File {
    handle: Handle,
    pub stamp: Stamp,
}

#[derive(Debug, Clone)]
enum Handle {
    Local(Arc<fs::File>),
    Remote(Arc<RemoteFile>),
}

/// A load opens a file several times and compares these to detect a replacement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stamp {
    pub bytes: u64,
    modified: Option<SystemTime>,
}

/// Reads a file sequentially from its start.
struct Stream {
    file: File,
    offset: u64,
}

impl Origin {
    pub fn open(&self, path: &Path) -> io::Result<File> {
        match self {
            Self::Local => {
                let file = fs::File::open(path)?;
                let metadata = file.metadata()?;
                if metadata.file_type().is_fifo() {
                    return Err(io::Error::other("it is a pipe, and a load reads its input twice; save it to a file"));
                }
                let stamp = Stamp { bytes: metadata.len(), modified: metadata.modified().ok() };
                Ok(File { handle: Handle::Local(Arc::new(file)), stamp })
            }
            Self::Remote(load) => {
                let file = Arc::new(load.open(path)?);
                Ok(File { stamp: Stamp { bytes: file.bytes(), modified: None }, handle: Handle::Remote(file) })
            }
        }
    }

    /// Prepares to read these Parquet files in order. Their errors are reported when they are opened.
    pub fn prefetch_footers(&self, paths: &[PathBuf]) {
        if let Self::Remote(load) = self {
            load.prefetch_last_blocks(paths);
        }
    }

    pub fn stream(&self, path: &Path) -> io::Result<Box<dyn Read + Send>> {
        self.open(path).map(File::into_stream)
    }

    pub fn is_dir(&self, path: &Path) -> io::Result<bool> {
        match self {
            Self::Local => Ok(path.is_dir()),
            Self::Remote(load) => load.is_dir(path),
        }
    }

    pub fn exists(&self, directory: &Path) -> bool {
        match self {
            Self::Local => directory.exists(),
            Self::Remote(load) => load.list(directory).is_ok_and(|entries| !entries.is_empty()),
        }
    }

    pub fn list(&self, directory: &Path) -> io::Result<Vec<Entry>> {
        match self {
            Self::Local => fs::read_dir(directory)?.map(|entry| Ok(Entry::Local(entry?.into()))).collect(),
            Self::Remote(load) => {
                Ok(load.list(directory)?.into_iter().map(|(name, bytes)| Entry::Remote(name, bytes)).collect())
            }
        }
    }

    /// The path and the directories that contain it, up to the root or the bucket.
    pub fn ancestors(&self, path: &Path) -> Vec<PathBuf> {
        match self {
            Self::Local => fs::canonicalize(path).as_deref().unwrap_or(path).ancestors().map(Path::to_owned).collect(),
            Self::Remote(_) => path.ancestors().filter(|url| url.iter().count() >= 2).map(Path::to_owned).collect(),
        }
    }

    /// Fails if an object has been replaced. Local files are compared by their [`Stamp`] instead.
    pub fn check_version(&self, path: &Path) -> io::Result<()> {
        match self {
            Self::Local => Ok(()),
            Self::Remote(load) => load.check_version(path),
        }
    }

    /// Replaces a result with the first storage failure, if there was one. Decoders report failed reads as damaged
    /// files, and format detection treats them as a wrong guess.
    pub fn checked<T>(&self, result: Result<T, LoadError>) -> Result<T, LoadError> {
        match self {
            Self::Local => result,
            Self::Remote(load) => load.failure().map_or(result, Err),
        }
    }
}

impl Stamp {
    /// For data in memory, which cannot be replaced.
    pub fn of_bytes(bytes: u64) -> Self {
        Self { bytes, modified: None }
    }
}

impl Entry {
    pub fn name(&self) -> OsString {
        match self {
            Self::Local(entry) => entry.file_name(),
            Self::Remote(name, _) => name.into(),
        }
    }

    /// The size; `None` for a directory. Follows links.
    pub fn bytes(&self) -> io::Result<Option<u64>> {
        match self {
            Self::Local(entry) => fs::metadata(entry.path()).map(|found| (!found.is_dir()).then_some(found.len())),
            Self::Remote(_, bytes) => Ok(*bytes),
        }
    }
}

impl File {
    /// Reads until the buffer is full or the file ends.
    pub fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut read = 0;
        while read < buffer.len() {
            let (rest, offset) = (&mut buffer[read..], offset + read as u64);
            let result = match &self.handle {
                Handle::Local(file) => file.read_at(rest, offset),
                Handle::Remote(file) => file.read_at(rest, offset),
            };
            match result {
                Ok(0) => break,
                Ok(bytes) => read += bytes,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(read)
    }

    /// Like [`Self::read_at`], for a caller that will also read what follows.
    pub fn read_sequential(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        if let Handle::Remote(file) = &self.handle {
            file.prefetch(offset + buffer.len().saturating_sub(1) as u64);
        }
        self.read_at(buffer, offset)
    }

    pub fn into_stream(self) -> Box<dyn Read + Send> {
        let handle = match self.handle {
            // The standard library reads its own files without zeroing the buffer first.
            Handle::Local(file) => match Arc::try_unwrap(file) {
                Ok(file) => return Box::new(file),
                Err(shared) => Handle::Local(shared),
            },
            remote => remote,
        };
        Box::new(Stream { file: Self { handle, stamp: self.stamp }, offset: 0 })
    }
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read_sequential(buffer, self.offset)?;
        self.offset += read as u64;
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd;

    use super::*;

    #[test]
    fn a_pipe_is_not_taken_for_an_empty_file() {
        let (reader, _writer) = io::pipe().unwrap();
        let opened = Origin::Local.open(Path::new(&format!("/dev/fd/{}", reader.as_raw_fd())));
        assert!(opened.is_err_and(|error| error.to_string().contains("it is a pipe")));
    }
}
