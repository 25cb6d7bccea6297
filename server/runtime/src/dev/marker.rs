//! The file that marks a directory as that of `stoa dev`, and says where its cluster last ran.
//!
//! It holds the directory's inode number, a space and its canonical path. Earlier releases leave it empty.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

pub(super) const MARKER_FILE: &str = "made-by-stoa-dev";

/// The identity of a directory. A rename changes its path, and a copy also has another inode.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Marker {
    pub dir: PathBuf,
    pub inode: u64,
}

impl Marker {
    /// The identity that `dir` has.
    pub fn current(dir: &Path) -> io::Result<Self> {
        Ok(Self { dir: dir.canonicalize()?, inode: dir.metadata()?.ino() })
    }

    /// The identity that is stored in `dir`.
    pub fn stored(dir: &Path) -> Option<Self> {
        let bytes = std::fs::read(dir.join(MARKER_FILE)).ok()?;
        let mut parts = bytes.splitn(2, |byte| *byte == b' ');
        let inode = str::from_utf8(parts.next()?).ok()?.parse().ok()?;
        Some(Self { dir: OsStr::from_bytes(parts.next()?).into(), inode })
    }

    /// Stores it in the directory that it describes.
    pub fn store(&self) -> io::Result<()> {
        let content = [format!("{} ", self.inode).as_bytes(), self.dir.as_os_str().as_bytes()].concat();
        super::directory::replace(&self.dir.join(MARKER_FILE), &content)
    }
}
