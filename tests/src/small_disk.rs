//! A disk that a test can fill: a small tmpfs, mounted as a node's data directory.
//!
//! Needs root.

use std::ffi::OsStr;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, bail, ensure};

/// The name of the file that fills the disk.
const FILLER: &str = "filler";
/// The size of each write to that file, in bytes.
const WRITE_BYTES: usize = 4 << 10;

/// A mounted disk. It is unmounted on drop.
pub struct SmallDisk {
    dir: PathBuf,
}

/// Why this machine cannot mount a file system, or `None` if it can.
pub fn unavailable_reason() -> Option<String> {
    let probe = tempfile::tempdir().ok()?;
    SmallDisk::mount(probe.path(), 1).err().map(|error| format!("no file system can be mounted: {error:#}"))
}

impl SmallDisk {
    /// Mounts a new disk of `mib` MiB at `dir`.
    pub fn mount(dir: &Path, mib: u32) -> anyhow::Result<Self> {
        std::fs::create_dir_all(dir)?;
        let size = format!("size={mib}m");
        let options = ["-t", "tmpfs", "-o", &size, "stoa-test"].map(OsStr::new);
        system("mount", &[&options[..], &[dir.as_os_str()]].concat())?;
        Ok(Self { dir: dir.to_owned() })
    }

    /// Uses up all free space.
    pub fn fill(&self) -> anyhow::Result<()> {
        let mut file = std::fs::File::options().create(true).append(true).open(self.dir.join(FILLER))?;
        let piece = [b'x'; WRITE_BYTES];
        loop {
            match file.write_all(&piece) {
                Ok(()) => {}
                Err(error) if error.kind() == ErrorKind::StorageFull => return Ok(()),
                Err(error) => bail!(error),
            }
        }
    }

    /// Frees the space that [`Self::fill`] used.
    pub fn empty(&self) -> anyhow::Result<()> {
        Ok(std::fs::remove_file(self.dir.join(FILLER))?)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Unmount lazily, because a node may have open files here until the test kills it.
        if let Err(error) = system("umount", &["--lazy".as_ref(), self.dir.as_os_str()]) {
            eprintln!("{} could not be unmounted: {error:#}", self.dir.display());
        }
    }
}

/// Runs a system command. If it fails, the error contains its standard error.
pub(crate) fn system(program: &str, args: &[&OsStr]) -> anyhow::Result<()> {
    let output = Command::new(program).args(args).output().with_context(|| format!("running {program}"))?;
    ensure!(output.status.success(), "{program}: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}
