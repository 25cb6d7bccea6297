//! A disk that can hang: a file system on a loop device, which the kernel freezes. A process that writes to it blocks
//! and cannot be killed.
//!
//! Needs root, loop devices, `mkfs.ext4` and `fsfreeze`.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use crate::small_disk::system;

/// Enough for the WAL's reserve of 80 MiB, some log segments and the file system's own data.
const MIB: u64 = 256;

/// A mounted disk. It is unfrozen and unmounted on drop.
pub struct FreezingDisk {
    dir: PathBuf,
}

/// Why this machine cannot freeze a file system, or `None` if it can.
pub fn unavailable_reason() -> Option<String> {
    let probe = tempfile::tempdir().ok()?;
    let frozen = FreezingDisk::mount(&probe.path().join("disk")).and_then(|disk| disk.freeze());
    frozen.err().map(|error| format!("no file system can be frozen: {error:#}"))
}

impl FreezingDisk {
    /// Mounts a new disk at `dir`. Its image file is created beside `dir`.
    pub fn mount(dir: &Path) -> anyhow::Result<Self> {
        let image = dir.with_extension("image");
        std::fs::create_dir_all(dir)?;
        std::fs::File::create(&image)?.set_len(MIB << 20)?;
        system("mkfs.ext4", &["-q".as_ref(), image.as_os_str()])?;
        system("mount", &["-o".as_ref(), "loop".as_ref(), image.as_os_str(), dir.as_os_str()])?;
        Ok(Self { dir: dir.to_owned() })
    }

    /// Makes all writes block.
    pub fn freeze(&self) -> anyhow::Result<()> {
        system("fsfreeze", &[OsStr::new("--freeze"), self.dir.as_os_str()])
    }

    /// Lets the blocked writes finish.
    pub fn unfreeze(&self) -> anyhow::Result<()> {
        system("fsfreeze", &[OsStr::new("--unfreeze"), self.dir.as_os_str()])
    }
}

impl Drop for FreezingDisk {
    fn drop(&mut self) {
        // This fails if the disk is not frozen.
        let _not_frozen = self.unfreeze();
        // Unmount lazily, because a node may have open files here until the test kills it.
        if let Err(error) = system("umount", &["--lazy".as_ref(), self.dir.as_os_str()]) {
            eprintln!("{} could not be unmounted: {error:#}", self.dir.display());
        }
    }
}
