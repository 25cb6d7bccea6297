//! [`Disk`] on the operating system's file system. Every system call can block, so all of them run on dedicated
//! threads:
//!
//! - **Each open file has its own thread.** That orders its operations without a lock, and keeps a log sync from
//!   queuing behind a snapshot chunk. A node has few files open at a time (the current log segment and the snapshots
//!   being written), and starting a thread takes microseconds, whereas a sync takes milliseconds.
//! - **Operations on paths** (create, list, rename, read a whole file and so on) share [`PATH_THREADS`] threads.
//!
//! Tokio's blocking pool is not used, because a Raft vote could queue there behind a hundred slow reads. Dropping a
//! future does not cancel an operation that is already queued: it still runs, in order.

#![allow(unsafe_code)] // for the memory mapping; see its SAFETY comment

use std::fs::{self, OpenOptions};
use std::io::{self, Read, Write};
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

use super::inventory::{Change, Inventory, OpenFile};
use super::{Disk, DiskFile, DiskMap};
use crate::{Bounds, Gauge, os};

/// Threads for operations on paths. With four, a long read of a segment or chunk does not delay the next log segment.
const PATH_THREADS: usize = 4;

/// Operations that can be queued for the path threads. Further callers wait. Each entry is a small closure.
const PATH_QUEUE_MAX: usize = 64;

/// Operations that can be queued for a file's thread. The owner issues one at a time, so several are queued only if
/// futures were dropped before they completed.
const FILE_QUEUE_MAX: usize = 4;

/// Files of at least this size are read into huge pages, because faulting in small pages takes longer than filling
/// them.
const LARGE_FILE_BYTES: u64 = 16 << 20;

const _: () = assert!(PATH_THREADS >= 2 && PATH_QUEUE_MAX >= PATH_THREADS && FILE_QUEUE_MAX >= 2);

type Job = Box<dyn FnOnce() + Send>;
type FileJob = Box<dyn FnOnce(&mut fs::File) + Send>;

/// An operation for a file's thread.
trait FileWork<T>: FnOnce(&mut fs::File) -> io::Result<T> + Send + 'static {}

impl<T, F: FnOnce(&mut fs::File) -> io::Result<T> + Send + 'static> FileWork<T> for F {}

/// A [`Disk`] backed by a directory. Clones share the threads, which exit when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct RealDisk {
    root: Arc<PathBuf>,
    inventory: Arc<Inventory>,
    path_jobs: mpsc::Sender<Job>,
    path_queue_len: Gauge,
    /// Holds the gauges of the per-file queues.
    bounds: Bounds,
}

impl RealDisk {
    /// Opens the tree under `root`, which must be an existing directory.
    ///
    /// # Errors
    /// If `root` is not a directory, or the threads cannot be started.
    pub fn new(root: &Path) -> io::Result<Self> {
        Self::with_bounds(root, Bounds::default())
    }

    /// As [`new`](Self::new), and reports the queue lengths to `bounds`.
    ///
    /// # Errors
    /// As [`new`](Self::new).
    pub fn with_bounds(root: &Path, bounds: Bounds) -> io::Result<Self> {
        let root = root.canonicalize()?;
        if !root.is_dir() {
            let text = format!("the data root {} is not a directory", root.display());
            return Err(io::Error::new(io::ErrorKind::NotADirectory, text));
        }
        let (path_jobs, jobs) = mpsc::channel::<Job>(PATH_QUEUE_MAX);
        let jobs = Arc::new(Mutex::new(jobs));
        for n in 0..PATH_THREADS {
            let jobs = jobs.clone();
            std::thread::Builder::new().name(format!("disk-paths-{n}")).spawn(move || {
                // The lock is held while waiting, so one idle thread waits for a job and the others wait for the lock.
                while let Some(job) = next_job(&jobs) {
                    job();
                }
            })?;
        }
        let path_queue_len = bounds.node_gauge("disk: operations on names in the queue", PATH_QUEUE_MAX as u64);
        let inventory = Arc::new(Inventory::empty(root.clone()));
        Ok(Self { root: Arc::new(root), inventory, path_jobs, path_queue_len, bounds })
    }

    /// Detects the loss of the files and directories whose relative paths `is_needed` selects. From then on, syncs and
    /// changes fail with [`DirectoryLost`](super::DirectoryLost). Call it before any other method; it lists the files.
    #[must_use]
    pub fn watching(self, is_needed: fn(&Path) -> bool) -> Self {
        Self { inventory: Arc::new(Inventory::scan(self.root.to_path_buf(), is_needed)), ..self }
    }

    /// Checks that the directory is writable, and looks for all open and some closed [watched](Self::watching) files.
    ///
    /// # Errors
    /// [`DirectoryLost`](super::DirectoryLost), if this or any earlier operation has found a loss.
    pub async fn check(&self) -> io::Result<()> {
        let inventory = self.inventory.clone();
        self.run_on_path(Path::new(""), move |_| Ok(inventory.check()?)).await
    }

    /// Opens a file for appending.
    async fn open_with(&self, path: &Path, options: OpenOptions) -> io::Result<RealFile> {
        let (bounds, inventory) = (self.bounds.clone(), self.inventory.clone());
        self.run_on_path(path, move |path| {
            inventory.change(Change::Added(path.clone()), || {
                let file = options.open(&path)?;
                let entry = inventory.add_open(&path, &file)?;
                RealFile::start(file, entry, inventory.clone(), &bounds)
            })
        })
        .await
    }

    /// Validates `path`, makes it absolute, and runs `work` with it on a path thread.
    async fn run_on_path<T, F>(&self, path: &Path, work: F) -> io::Result<T>
    where
        T: Send + 'static,
        F: FnOnce(PathBuf) -> io::Result<T> + Send + 'static,
    {
        let relative = path.to_owned();
        let path = self.absolute(path)?;
        let (sender, receiver) = oneshot::channel();
        let job: Job = Box::new(move || {
            // Operating system errors do not name the file, so add its path.
            let result = work(path).map_err(|error| match error.raw_os_error() {
                Some(_) => io::Error::new(error.kind(), format!("{}: {error}", relative.display())),
                None => error,
            });
            let _cancelled = sender.send(result);
        });
        self.path_jobs.send(job).await.map_err(|_| thread_ended())?;
        self.path_queue_len.observe_len(self.path_jobs.max_capacity() - self.path_jobs.capacity());
        receiver.await.map_err(|_| thread_ended())?
    }

    fn absolute(&self, path: &Path) -> io::Result<PathBuf> {
        let inside = path.components().all(|c| matches!(c, Component::Normal(_) | Component::CurDir));
        if inside {
            return Ok(self.root.join(path));
        }
        let text = format!("path {} is outside the data root; it must be relative and without `..`", path.display());
        Err(io::Error::new(io::ErrorKind::InvalidInput, text))
    }
}

fn next_job(jobs: &Mutex<mpsc::Receiver<Job>>) -> Option<Job> {
    jobs.lock().unwrap_or_else(|e| e.into_inner()).blocking_recv()
}

fn thread_ended() -> io::Error {
    io::Error::other("the disk I/O thread exited before completing the operation")
}

impl Disk for RealDisk {
    type File = RealFile;
    type Map = RealMap;

    async fn create(&self, path: &Path) -> io::Result<RealFile> {
        self.open_with(path, OpenOptions::new().append(true).create_new(true).clone()).await
    }

    async fn open(&self, path: &Path) -> io::Result<RealFile> {
        self.open_with(path, OpenOptions::new().append(true).clone()).await
    }

    async fn map(&self, path: &Path) -> io::Result<RealMap> {
        self.run_on_path(path, |path| RealMap::new(&fs::File::open(path)?)).await
    }

    async fn read(&self, path: &Path, limit: usize) -> io::Result<Bytes> {
        self.run_on_path(path, move |path| read_file(&path, limit)).await
    }

    async fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        self.run_on_path(dir, |dir| {
            let mut names = fs::read_dir(dir)?
                .map(|entry| entry.map(|entry| PathBuf::from(entry.file_name())))
                .collect::<io::Result<Vec<_>>>()?;
            names.sort();
            Ok(names)
        })
        .await
    }

    async fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.inventory.check_not_lost()?;
        self.run_on_path(dir, fs::create_dir_all).await
    }

    async fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        let (to, inventory) = (self.absolute(to)?, self.inventory.clone());
        self.run_on_path(from, move |from| inventory.change(Change::Added(to.clone()), || fs::hard_link(from, to)))
            .await
    }

    async fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let (to, inventory) = (self.absolute(to)?, self.inventory.clone());
        self.run_on_path(from, move |from| {
            inventory.change(Change::Renamed { from: from.clone(), to: to.clone() }, || fs::rename(from, to))
        })
        .await
    }

    async fn remove(&self, path: &Path) -> io::Result<()> {
        let inventory = self.inventory.clone();
        self.run_on_path(path, move |path| {
            inventory.change(Change::Removed(path.clone()), || {
                if fs::symlink_metadata(&path)?.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }
            })
        })
        .await
    }

    async fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.inventory.check_not_lost()?;
        self.run_on_path(dir, |dir| fs::File::open(dir)?.sync_all()).await
    }
}

fn read_file(path: &Path, limit: usize) -> io::Result<Bytes> {
    let mut file = fs::File::open(path)?;
    let len = file.metadata()?.len();
    let too_long = |len: u64| {
        let text = format!("{} is {len} bytes, more than the {limit} allowed", path.display());
        io::Error::new(io::ErrorKind::InvalidData, text)
    };
    if len > limit as u64 {
        return Err(too_long(len));
    }
    if len >= LARGE_FILE_BYTES {
        let mut bytes = memmap2::MmapMut::map_anon(len as usize)?;
        os::prefer_huge_pages(&bytes);
        file.read_exact(&mut bytes)?;
        return Ok(Bytes::from_owner(bytes));
    }
    let mut bytes = Vec::with_capacity(len as usize);
    // Read one byte past the limit, to detect a file that has grown since its length was checked.
    file.take((limit as u64).saturating_add(1)).read_to_end(&mut bytes)?;
    if bytes.len() > limit {
        return Err(too_long(bytes.len() as u64));
    }
    Ok(bytes.into())
}

/// An open file with its own thread. When this is dropped, the thread finishes the queued operations, closes the file
/// and exits.
#[derive(Debug)]
pub struct RealFile {
    jobs: mpsc::Sender<FileJob>,
    queued: Gauge,
    entry: Arc<OpenFile>,
    inventory: Arc<Inventory>,
}

impl RealFile {
    fn start(mut file: fs::File, entry: Arc<OpenFile>, inventory: Arc<Inventory>, bounds: &Bounds) -> io::Result<Self> {
        let (jobs, mut queue) = mpsc::channel::<FileJob>(FILE_QUEUE_MAX);
        std::thread::Builder::new().name("disk-file".into()).spawn(move || {
            while let Some(job) = queue.blocking_recv() {
                job(&mut file);
            }
        })?;
        let queued = bounds.gauge("disk: operations of a file in the queue", FILE_QUEUE_MAX as u64);
        Ok(Self { jobs, queued, entry, inventory })
    }

    /// The work of running `write`, which appends this many bytes.
    fn extend_job<F: FileWork<()>>(&self, bytes: usize, write: F) -> impl FileWork<()> + use<F> {
        let entry = self.entry.clone();
        move |file: &mut fs::File| write(file).inspect(|()| _ = entry.length.fetch_add(bytes as u64, Ordering::SeqCst))
    }

    fn append_job(&self, parts: Vec<Bytes>) -> impl FileWork<()> + use<> {
        self.extend_job(parts.iter().map(Bytes::len).sum(), move |file: &mut fs::File| write_parts(file, &parts))
    }

    fn sync_job(&self) -> impl FileWork<()> + use<> {
        let (entry, inventory) = (self.entry.clone(), self.inventory.clone());
        move |file: &mut fs::File| {
            file.sync_data()?;
            Ok(inventory.check_open(&entry)?)
        }
    }

    async fn run<T, F>(&self, work: F) -> io::Result<T>
    where
        T: Send + 'static,
        F: FnOnce(&mut fs::File) -> io::Result<T> + Send + 'static,
    {
        let (sender, receiver) = oneshot::channel();
        let job: FileJob = Box::new(move |file| {
            let _cancelled = sender.send(work(file));
        });
        self.jobs.send(job).await.map_err(|_| thread_ended())?;
        self.queued.observe_len(self.jobs.max_capacity() - self.jobs.capacity());
        receiver.await.map_err(|_| thread_ended())?
    }
}

impl DiskFile for RealFile {
    async fn append(&mut self, bytes: Bytes) -> io::Result<()> {
        self.run(self.extend_job(bytes.len(), move |file: &mut fs::File| file.write_all(&bytes))).await
    }

    async fn append_parts(&mut self, parts: Vec<Bytes>) -> io::Result<()> {
        self.run(self.append_job(parts)).await
    }

    async fn preallocate(&mut self, len: u64) -> io::Result<bool> {
        self.run(move |file| {
            let result = rustix::fs::fallocate(&*file, rustix::fs::FallocateFlags::empty(), 0, len);
            // ZFS reports success without allocating anything.
            let is_allocated = result.is_ok() && file.metadata()?.blocks() * 512 >= len;
            if !is_allocated {
                file.set_len(0)?;
            }
            Ok(is_allocated)
        })
        .await
    }

    async fn sync(&mut self) -> io::Result<()> {
        self.run(self.sync_job()).await
    }

    async fn append_and_sync(&mut self, parts: Vec<Bytes>) -> io::Result<io::Result<()>> {
        let (append, sync) = (self.append_job(parts), self.sync_job());
        self.run(move |file| append(file).map(|()| sync(file))).await
    }

    async fn truncate(&mut self, len: u64) -> io::Result<()> {
        let entry = self.entry.clone();
        self.run(move |file| {
            entry.length.fetch_min(len, Ordering::SeqCst);
            file.set_len(len)
        })
        .await
    }

    async fn len(&mut self) -> io::Result<u64> {
        self.run(|file| Ok(file.metadata()?.len())).await
    }
}

/// Writes all parts. One `writev` call accepts at most 1,024 buffers, and may write only some of the bytes.
fn write_parts(file: &mut impl Write, parts: &[Bytes]) -> io::Result<()> {
    let mut slices: Vec<_> = parts.iter().filter(|part| !part.is_empty()).map(|part| io::IoSlice::new(part)).collect();
    let mut remaining = &mut slices[..];
    while !remaining.is_empty() {
        match file.write_vectored(remaining) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => io::IoSlice::advance_slices(&mut remaining, written),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// A mapped file.
#[derive(Debug)]
pub struct RealMap(Option<memmap2::Mmap>);

impl RealMap {
    fn new(file: &fs::File) -> io::Result<Self> {
        // The kernel rejects a mapping of length zero.
        if file.metadata()?.len() == 0 {
            return Ok(Self(None));
        }
        // SAFETY: the mapping is sound as long as the file is neither modified nor truncated. The caller of `Disk::map`
        // rules out truncation. Only sealed snapshot chunks are mapped, which are never written after their rename, and
        // no other process uses the data directory.
        Ok(Self(Some(unsafe { memmap2::Mmap::map(file) }?)))
    }
}

impl AsRef<[u8]> for RealMap {
    fn as_ref(&self) -> &[u8] {
        self.0.as_deref().unwrap_or_default()
    }
}

impl DiskMap for RealMap {
    fn fetch(&self) -> io::Result<()> {
        self.fetch_range(0..self.as_ref().len())
    }

    fn fetch_range(&self, range: Range<usize>) -> io::Result<()> {
        let Some(map) = &self.0 else { return Ok(()) };
        os::populate(map, range)
            .map_err(|error| io::Error::other(format!("cannot read the memory-mapped file from disk ({error})")))
    }

    fn prefetch_range(&self, range: Range<usize>) {
        if let Some(map) = &self.0 {
            // `fetch_range` reports any error.
            let _ = map.advise_range(memmap2::Advice::WillNeed, range.start, range.len());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk() -> (tempfile::TempDir, RealDisk) {
        let dir = tempfile::tempdir().unwrap();
        let disk = RealDisk::new(dir.path()).unwrap();
        (dir, disk)
    }

    #[tokio::test]
    async fn a_preallocated_file_occupies_its_space_or_stays_empty() {
        let (dir, disk) = disk();
        let mut file = disk.create(Path::new("reserve")).await.unwrap();
        assert!(!file.preallocate(u64::MAX).await.unwrap());
        assert_eq!(file.len().await.unwrap(), 0);

        let len = if file.preallocate(1 << 20).await.unwrap() { 1 << 20 } else { 0 };
        let metadata = fs::metadata(dir.path().join("reserve")).unwrap();
        assert_eq!(metadata.len(), len);
        assert!(metadata.blocks() * 512 >= len);
    }

    #[tokio::test]
    async fn appended_bytes_are_read_mapped_and_truncated() {
        let (_dir, disk) = disk();
        disk.create_dir(Path::new("a/b")).await.unwrap();
        let mut file = disk.create(Path::new("a/b/log")).await.unwrap();
        file.append(Bytes::from_static(b"hello ")).await.unwrap();
        file.append(Bytes::from_static(b"world")).await.unwrap();
        file.sync().await.unwrap();
        disk.sync_dir(Path::new("a/b")).await.unwrap();
        assert_eq!(file.len().await.unwrap(), 11);
        assert_eq!(disk.map(Path::new("a/b/log")).await.unwrap().as_ref(), b"hello world");
        file.truncate(5).await.unwrap();
        drop(file);
        let mut file = disk.open(Path::new("a/b/log")).await.unwrap();
        file.append(Bytes::from_static(b"!")).await.unwrap();
        assert_eq!(disk.read(Path::new("a/b/log"), 6).await.unwrap(), "hello!");
        assert_eq!(disk.read(Path::new("a/b/log"), 5).await.unwrap_err().kind(), io::ErrorKind::InvalidData);
    }

    #[tokio::test]
    async fn more_parts_than_the_kernel_takes_at_once_are_appended_in_their_order() {
        let (_dir, disk) = disk();
        let parts: Vec<Bytes> = (0..3_000).map(|at| vec![at as u8; at % 7].into()).collect();
        let mut file = disk.create(Path::new("log")).await.unwrap();
        file.append_parts(vec![Bytes::new()]).await.unwrap();
        file.append_parts(parts.clone()).await.unwrap();
        assert_eq!(disk.read(Path::new("log"), 1 << 20).await.unwrap(), parts.concat());
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn a_combined_append_and_sync_reports_which_of_them_failed() {
        let (dir, disk) = disk();
        // The first device rejects appends, and the second one syncs.
        std::os::unix::fs::symlink("/dev/full", dir.path().join("full")).unwrap();
        std::os::unix::fs::symlink("/dev/null", dir.path().join("null")).unwrap();
        let write = async |mut file: RealFile| file.append_and_sync(vec!["a".into(), "b".into()]).await;
        let full = write(disk.open(Path::new("full")).await.unwrap()).await;
        assert_eq!(full.unwrap_err().kind(), io::ErrorKind::StorageFull);
        let null = write(disk.open(Path::new("null")).await.unwrap()).await;
        assert_eq!(null.unwrap().unwrap_err().kind(), io::ErrorKind::InvalidInput);
        write(disk.create(Path::new("log")).await.unwrap()).await.unwrap().unwrap();
        assert_eq!(disk.read(Path::new("log"), 2).await.unwrap(), "ab");
    }

    #[test]
    fn short_and_interrupted_writes_continue_and_a_zero_write_fails() {
        /// Alternates between failing with `Interrupted` and accepting up to three bytes.
        struct ShortWriter<'a>(&'a mut [u8], bool);
        impl Write for ShortWriter<'_> {
            fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
                self.1 = !self.1;
                if self.1 { Err(io::ErrorKind::Interrupted.into()) } else { self.0.write(&bytes[..bytes.len().min(3)]) }
            }
            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }
        let (parts, mut buffer) = (["hello", "", " ", "world"].map(Bytes::from), [0; 11]);
        write_parts(&mut ShortWriter(&mut buffer, false), &parts).unwrap();
        assert_eq!(&buffer, b"hello world");
        let error = write_parts(&mut ShortWriter(&mut buffer[1..], false), &parts).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::WriteZero);
    }

    #[tokio::test]
    async fn fetching_an_unreadable_map_fails_without_a_signal() {
        let (dir, disk) = disk();
        std::fs::write(dir.path().join("file"), vec![7; 1 << 20]).unwrap();
        let map = disk.map(Path::new("file")).await.unwrap();
        map.fetch().unwrap();
        // The kernel treats pages past the end of a file like a bad block.
        fs::File::options().write(true).open(dir.path().join("file")).unwrap().set_len(1 << 19).unwrap();
        map.fetch_range(5_000..5_100).unwrap();
        map.fetch_range((1 << 19) - 10..(1 << 19) + 10).unwrap_err();
        let error = map.fetch().unwrap_err().to_string();
        assert!(error.starts_with("cannot read the memory-mapped file from disk"), "{error}");
    }

    #[tokio::test]
    async fn names_are_created_once_listed_in_order_renamed_and_removed() {
        let (_dir, disk) = disk();
        for name in ["b", "a", "c"] {
            disk.create(Path::new(name)).await.unwrap();
        }
        let again = disk.create(Path::new("a")).await.unwrap_err();
        assert_eq!(again.kind(), io::ErrorKind::AlreadyExists);
        disk.rename(Path::new("c"), Path::new("a")).await.unwrap();
        disk.create_dir(Path::new("d/e")).await.unwrap();
        assert_eq!(disk.list(Path::new("")).await.unwrap(), ["a", "b", "d"].map(PathBuf::from));
        disk.remove(Path::new("d")).await.unwrap();
        disk.link(Path::new("a"), Path::new("second")).await.unwrap();
        let taken = disk.link(Path::new("a"), Path::new("b")).await.unwrap_err();
        assert_eq!(taken.kind(), io::ErrorKind::AlreadyExists);
        disk.open(Path::new("a")).await.unwrap().append(Bytes::from_static(b"x")).await.unwrap();
        assert_eq!(disk.read(Path::new("second"), 1).await.unwrap(), "x");
        disk.remove(Path::new("second")).await.unwrap();
        disk.remove(Path::new("a")).await.unwrap();
        assert_eq!(disk.list(Path::new("")).await.unwrap(), [PathBuf::from("b")]);
        let missing = disk.open(Path::new("a")).await.unwrap_err();
        assert_eq!(missing.kind(), io::ErrorKind::NotFound);
        assert!(missing.to_string().starts_with("a: No such file"), "{missing}");
        assert!(disk.map(Path::new("b")).await.unwrap().as_ref().is_empty());
    }

    #[tokio::test]
    async fn a_path_that_leaves_the_root_is_refused() {
        let (_dir, disk) = disk();
        for path in ["../x", "/etc/passwd", "a/../../x"] {
            assert_eq!(disk.open(Path::new(path)).await.unwrap_err().kind(), io::ErrorKind::InvalidInput);
            let target = disk.rename(Path::new("a"), Path::new(path)).await.unwrap_err();
            assert_eq!(target.kind(), io::ErrorKind::InvalidInput);
        }
    }

    #[tokio::test]
    async fn an_append_whose_future_is_dropped_still_runs_in_order() {
        let (_dir, disk) = disk();
        let mut file = disk.create(Path::new("log")).await.unwrap();
        {
            let mut dropped = Box::pin(file.append(Bytes::from_static(b"first ")));
            std::future::poll_fn(|cx| {
                let _in_flight = dropped.as_mut().poll(cx);
                std::task::Poll::Ready(())
            })
            .await;
        }
        file.append(Bytes::from_static(b"second")).await.unwrap();
        assert_eq!(disk.read(Path::new("log"), 64).await.unwrap(), "first second");
    }
}
