//! Gives one process exclusive use of a data directory. A second process would delete log segments that the first is
//! still writing.
//!
//! The process holds an `flock` on the file `lock` until it exits, even by a crash. The file contains the process ID,
//! for error messages only. It is never deleted, because another process may have just locked it.

use std::fs::File;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

const FILE: &str = "lock";

/// The number of bytes read from the lock file. A process ID has at most ten digits.
const HOLDER_BYTES_MAX: u64 = 32;

/// How often, and how far apart, a process tries again while others [test the lock](DataDir::is_locked).
const RETRIES_MAX: usize = 1_000;
const RETRY_PAUSE: Duration = Duration::from_millis(2);

/// The exclusive lock on a data directory. Dropping it releases the lock.
#[derive(Debug)]
pub struct DataDir {
    locked: File,
}

/// Why a data directory cannot be locked.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the fields")]
pub enum DataDirError {
    /// It cannot be created or written to.
    #[error("the data directory {}: {source}{}", path.display(), remedy(source))]
    Io { path: PathBuf, source: std::io::Error },
    /// Another process holds the lock.
    #[error(
        "the data directory {} is in use by process {holder}; sharing it would corrupt the write-ahead log. Stop that \
         process or use a different directory",
        path.display()
    )]
    InUse { path: PathBuf, holder: String },
}

fn remedy(error: &std::io::Error) -> &'static str {
    match error.kind() {
        std::io::ErrorKind::PermissionDenied => "; the directory and its files must be writable by this process's user",
        _ => "",
    }
}

/// Only a test of the lock takes it shared, and releases it at once.
fn lock_exclusive(file: &File) -> Result<(), Errno> {
    for _ in 0..RETRIES_MAX {
        match flock(file, FlockOperation::NonBlockingLockExclusive) {
            Err(Errno::WOULDBLOCK) => flock(file, FlockOperation::NonBlockingLockShared)?,
            outcome => return outcome,
        }
        flock(file, FlockOperation::Unlock)?;
        std::thread::sleep(RETRY_PAUSE);
    }
    Err(Errno::WOULDBLOCK)
}

impl DataDir {
    /// Whether a process holds the lock on `dir`. Where locks are unsupported, it may.
    pub fn is_locked(dir: &Path) -> bool {
        File::open(dir.join(FILE)).is_ok_and(|file| flock(&file, FlockOperation::NonBlockingLockShared).is_err())
    }

    /// Locks `dir`, creating it if necessary.
    pub fn lock(dir: &Path) -> Result<Self, DataDirError> {
        let io = |source| DataDirError::Io { path: dir.to_owned(), source };
        std::fs::create_dir_all(dir).map_err(io)?;
        let path = dir.join(FILE);
        let file = File::options().read(true).write(true).create(true).truncate(false).open(&path).map_err(io)?;
        match lock_exclusive(&file) {
            Ok(()) => {}
            Err(Errno::WOULDBLOCK) => {
                let mut holder = String::new();
                // The process ID only improves the message, so a failed read is ignored.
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

    /// Writes this process's ID to the lock file. A node does this only after it has started, so that a failed start
    /// changes nothing.
    pub fn write_pid(&self) {
        let mut file = &self.locked;
        // The ID is only informational, so a full disk must not prevent startup.
        let _best_effort = file.set_len(0).and_then(|()| write!(file, "{}", std::process::id()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_has_one_process_at_a_time() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("new/data");
        let first = DataDir::lock(&data).unwrap();
        first.write_pid();
        let error = DataDir::lock(&data).unwrap_err().to_string();
        assert!(error.contains(&format!("in use by process {};", std::process::id())), "{error}");
        drop(first);
        DataDir::lock(&data).unwrap();
    }
}
