//! One process at a time has a data directory: a second one would delete segments of the log that the first still writes.
//!
//! The file `lock` in it is locked (`flock`) for as long as the process lives, however it ends, and holds the process' number for
//! people. It is never deleted: who would delete it could not know whether another has just locked it.

use std::fs::File;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

const FILE: &str = "lock";

/// Bytes of the lock's file that are read: a process' number has up to ten digits.
const HOLDER_BYTES_MAX: u64 = 32;

/// A data directory that is this process' own until this is dropped.
#[derive(Debug)]
pub struct DataDir {
    locked: File,
}

/// Why a data directory cannot be had.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the fields")]
pub enum DataDirError {
    /// It cannot be made, or not written to.
    #[error("the data directory {}: {source}", path.display())]
    Io { path: PathBuf, source: std::io::Error },
    /// Another process has it.
    #[error(
        "the data directory {} is in use by process {holder}; sharing it would corrupt the write-ahead log. Stop that \
         process or use a different directory",
        path.display()
    )]
    InUse { path: PathBuf, holder: String },
}

impl DataDir {
    /// Takes `dir`, which is made if it is missing.
    pub fn take(dir: &Path) -> Result<Self, DataDirError> {
        let io = |source| DataDirError::Io { path: dir.to_owned(), source };
        std::fs::create_dir_all(dir).map_err(io)?;
        let path = dir.join(FILE);
        let file = File::options().read(true).write(true).create(true).truncate(false).open(&path).map_err(io)?;
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => {}
            Err(Errno::WOULDBLOCK) => {
                let mut holder = String::new();
                // The number is for people; without it the refusal stands.
                let _unreadable = file.take(HOLDER_BYTES_MAX).read_to_string(&mut holder);
                let holder = if holder.trim().is_empty() { "(unknown)" } else { holder.trim() }.to_owned();
                return Err(DataDirError::InUse { path: dir.to_owned(), holder });
            }
            Err(errno @ (Errno::NOSYS | Errno::OPNOTSUPP | Errno::NOLCK)) => {
                tracing::warn!(target: "stoa::machine::data_dir", dir = %dir.display(), %errno, "file locks are unsupported; no other node may use this directory");
            }
            Err(errno) => return Err(io(errno.into())),
        }
        Ok(Self { locked: file })
    }

    /// Says whose it is. A node does so once it has started: one that is refused changes nothing here.
    pub fn sign(&self) {
        let mut file = &self.locked;
        // A disk that is full must not keep a node from its start: the number is for people.
        let _not_told = file.set_len(0).and_then(|()| write!(file, "{}", std::process::id()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_has_one_process_at_a_time() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("new/data");
        let first = DataDir::take(&data).unwrap();
        first.sign();
        let refusal = DataDir::take(&data).unwrap_err().to_string();
        assert!(refusal.contains(&format!("in use by process {};", std::process::id())), "{refusal}");
        drop(first);
        DataDir::take(&data).unwrap();
    }
}
