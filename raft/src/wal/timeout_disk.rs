//! A disk wrapper that puts a timeout on every operation.
//!
//! A hung disk must not stall the log unnoticed. The timeout fails the log, which stops the node, and its groups
//! continue on other nodes.

use std::future::Future;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use stoa_env::{BoxedDisk, BoxedFile, Disk, DiskFile};

/// The timeout of one operation. A disk that is silent for this long is unlikely to recover, and meanwhile its node
/// leads groups that it cannot serve.
const DEVICE_SILENCE_MAX: Duration = Duration::from_secs(30);

/// A disk or file whose operations time out.
#[derive(Clone)]
pub(super) struct InTime<D>(pub D);

pub(super) type WalDisk = InTime<BoxedDisk>;
pub(super) type WalFile = InTime<BoxedFile>;

impl Disk for WalDisk {
    type File = WalFile;
    type Map = <BoxedDisk as Disk>::Map;

    async fn create(&self, path: &Path) -> io::Result<Self::File> {
        in_time(self.0.create(path)).await.map(InTime)
    }
    async fn open(&self, path: &Path) -> io::Result<Self::File> {
        in_time(self.0.open(path)).await.map(InTime)
    }
    async fn map(&self, path: &Path) -> io::Result<Self::Map> {
        in_time(self.0.map(path)).await
    }
    async fn read(&self, path: &Path, limit: usize) -> io::Result<Bytes> {
        in_time(self.0.read(path, limit)).await
    }
    async fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        in_time(self.0.list(dir)).await
    }
    async fn create_dir(&self, dir: &Path) -> io::Result<()> {
        in_time(self.0.create_dir(dir)).await
    }
    async fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        in_time(self.0.link(from, to)).await
    }
    async fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        in_time(self.0.rename(from, to)).await
    }
    async fn remove(&self, path: &Path) -> io::Result<()> {
        in_time(self.0.remove(path)).await
    }
    async fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        in_time(self.0.sync_dir(dir)).await
    }
}

impl DiskFile for WalFile {
    async fn append(&mut self, bytes: Bytes) -> io::Result<()> {
        in_time(self.0.append(bytes)).await
    }
    async fn append_parts(&mut self, parts: Vec<Bytes>) -> io::Result<()> {
        in_time(self.0.append_parts(parts)).await
    }
    async fn preallocate(&mut self, len: u64) -> io::Result<bool> {
        in_time(self.0.preallocate(len)).await
    }
    async fn sync(&mut self) -> io::Result<()> {
        in_time(self.0.sync()).await
    }
    async fn truncate(&mut self, len: u64) -> io::Result<()> {
        in_time(self.0.truncate(len)).await
    }
    async fn len(&mut self) -> io::Result<u64> {
        in_time(self.0.len()).await
    }
}

async fn in_time<T>(answer: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let silent = |_| {
        let text = format!("the disk did not respond within {DEVICE_SILENCE_MAX:?}");
        io::Error::new(io::ErrorKind::TimedOut, text)
    };
    stoa_env::timeout(DEVICE_SILENCE_MAX, answer).await.map_err(silent)?
}
