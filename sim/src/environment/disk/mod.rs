//! An in-memory file system that loses data as a real one may. Synced data survives [`SimDisk::crash`]. Of the rest, a
//! seeded choice keeps any part: a prefix torn at any byte, sectors out of order, and any subset of the directory
//! changes that no `sync_dir` has covered.
//!
//! Tests can enable faults: a failed sync, a full disk, flipped bits, misdirected writes and ignored syncs.
//! [`DiskStats`] counts them, so that a test can assert that its fault took effect.

mod content;
mod names;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Component, Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use stoa_env::{Disk, DiskFile};
use tokio::sync::Notify;
use xxhash_rust::xxh3::xxh3_64;

use content::Content;
use names::{NameChange, moved};

/// Counts of a disk's operations and faults.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DiskStats {
    /// Requested syncs of files.
    pub syncs: u64,
    /// Failed syncs of files and directories.
    pub failed_syncs: u64,
    /// Syncs that were acknowledged but not performed.
    pub ignored_syncs: u64,
    /// Appends that failed because the disk was full.
    pub full: u64,
    /// Bit flips and overwrites.
    pub corruptions: u64,
    /// Power losses.
    pub crashes: u64,
    /// Operations of any kind.
    pub operations: u64,
}

/// A hook that sees every disk operation before it is performed.
pub trait DiskWatch: Send + Sync {
    /// Returns the latency of `operation`. `on` is a path or the number of an open file, and `bytes` is the size.
    fn begin(&self, operation: &'static str, on: &(dyn std::fmt::Display + Sync), bytes: usize) -> Duration;
}

/// Called just before durable data may disappear.
type RemovalHook = Box<dyn Fn() + Send>;

/// An in-memory [`Disk`]. Clones refer to the same disk.
#[derive(Clone, Default)]
pub struct SimDisk {
    device: Arc<Mutex<Device>>,
    /// Wakes hung operations.
    hang_ended: Arc<Notify>,
    watch: Option<Arc<dyn DiskWatch>>,
    removal_hook: Arc<Mutex<Option<RemovalHook>>>,
}

impl std::fmt::Debug for SimDisk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SimDisk").field("device", &self.device).finish_non_exhaustive()
    }
}

#[derive(Debug, Default)]
struct Device {
    files: BTreeMap<u64, Content>,
    next_file: u64,
    names: BTreeMap<PathBuf, u64>,
    durable_names: BTreeMap<PathBuf, u64>,
    dirs: BTreeSet<PathBuf>,
    /// Directory changes that no `sync_dir` has covered yet, in order.
    pending: Vec<NameChange>,
    /// Incremented by a crash, which invalidates all open files.
    epoch: u64,
    fail_sync_in: Option<u64>,
    capacity: Option<u64>,
    halt_in: Option<u64>,
    ignores_syncs: bool,
    discards_at_power_loss: bool,
    delay: Duration,
    hung: bool,
    /// Whether an operation has waited for the current hang. `refused` is whether an append has hit the current
    /// capacity.
    blocked: bool,
    refused: bool,
    stats: DiskStats,
    /// Incremented whenever the data that would survive a power loss changes.
    durable_changes: u64,
}

impl SimDisk {
    /// An empty disk.
    pub fn new() -> Self {
        Self::default()
    }

    /// An empty disk whose operations pass through `watch`.
    pub fn watched(watch: Arc<dyn DiskWatch>) -> Self {
        Self { watch: Some(watch), ..Self::default() }
    }

    /// Simulates a process crash on a machine that keeps running. Open files become invalid. Unsynced data is not lost,
    /// but stays unsynced.
    pub fn kill(&self) {
        let mut device = self.lock();
        device.epoch += 1;
        device.halt_in = None;
    }

    /// Simulates a power loss. `choose(n)` must return a number below `n`, and decides which unsynced data survives.
    /// Open files become invalid. Pending sync failures and halts are canceled, and syncs work again.
    pub fn crash(&self, choose: &mut dyn FnMut(u64) -> u64) {
        self.run_removal_hook();
        let mut device = self.lock();
        device.stats.crashes += 1;
        device.epoch += 1;
        device.durable_changes += 1;
        (device.fail_sync_in, device.halt_in, device.ignores_syncs) = (None, None, false);
        let discards_at_power_loss = std::mem::take(&mut device.discards_at_power_loss);
        let choose = &mut |bound| if discards_at_power_loss { 0 } else { choose(bound) };
        let mut lost: Vec<NameChange> = Vec::new();
        for change in std::mem::take(&mut device.pending) {
            let change = lost.iter().rev().fold(change, NameChange::without);
            match choose(2) {
                1 => change.apply(&mut device.durable_names),
                _ => lost.push(change),
            }
        }
        for change in lost.iter().rev() {
            if let NameChange::RenameDir { from, to } = change {
                let dirs = std::mem::take(&mut device.dirs).into_iter();
                device.dirs = dirs.map(|dir| moved(&dir, to, from).unwrap_or(dir)).collect();
            }
        }
        device.names = device.durable_names.clone();
        // A removed directory reappears if a file in it has survived.
        let parents: Vec<PathBuf> =
            device.names.keys().flat_map(|path| path.ancestors().skip(1)).map(PathBuf::from).collect();
        device.dirs.extend(parents.into_iter().filter(|dir| !dir.as_os_str().is_empty()));
        let used: BTreeSet<u64> = device.names.values().copied().collect();
        device.files.retain(|file, _| used.contains(file));
        device.files.values_mut().for_each(|content| content.crash(choose));
    }

    /// Makes the `n`-th sync from now, of a file or a directory, fail with an I/O error; 1 is the next one. A later
    /// directory sync can still persist what the failed one did not.
    pub fn fail_sync(&self, n: u64) {
        self.lock().fail_sync_in = Some(n);
    }

    /// Lets `n` more operations succeed and fails all others until the next crash, as if the process had died there.
    pub fn halt_after(&self, n: u64) {
        self.lock().halt_in = Some(n);
    }

    /// Limits the total size of all files, in bytes. `None` removes the limit.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        let mut device = self.lock();
        (device.capacity, device.refused) = (bytes, false);
    }

    /// The free bytes, once an append has failed for lack of space.
    pub fn free_bytes_since_full(&self) -> Option<u64> {
        let device = self.lock();
        device.capacity.filter(|_| device.refused).map(|capacity| capacity.saturating_sub(device.used()))
    }

    /// Whether the disk hangs and an operation has had to wait for it.
    pub fn has_blocked(&self) -> bool {
        self.lock().blocked
    }

    /// Makes file syncs succeed without persisting anything, or restores normal syncs.
    pub fn set_lying(&self, ignores_syncs: bool) {
        self.lock().ignores_syncs = ignores_syncs;
    }

    /// Ignores syncs of both files and directories, and discards everything written from now on at the next power loss.
    pub fn set_forgetful(&self) {
        let mut device = self.lock();
        (device.ignores_syncs, device.discards_at_power_loss) = (true, true);
    }

    /// Sets the latency of every operation, in Tokio's time.
    pub fn set_delay(&self, delay: Duration) {
        self.lock().delay = delay;
    }

    /// Makes operations hang, or lets hung operations continue.
    pub fn set_hung(&self, hung: bool) {
        self.lock().hung = hung;
        if !hung {
            self.lock().blocked = false;
            self.hang_ended.notify_waiters();
        }
    }

    /// Cancels a pending sync failure.
    pub fn heal_syncs(&self) {
        self.lock().fail_sync_in = None;
    }

    /// Cancels a pending sync failure, and removes the capacity limit, the latency and any hang.
    pub fn heal(&self) {
        {
            let mut device = self.lock();
            (device.fail_sync_in, device.capacity, device.delay) = (None, None, Duration::ZERO);
        }
        self.set_hung(false);
    }

    /// Replaces the content with that of `other`, as when an old disk image is restored. All of it is durable.
    pub fn become_copy_of(&self, other: &SimDisk) {
        let copy = std::mem::take(&mut *other.copy().lock());
        let mut device = self.lock();
        device.epoch += 1;
        device.durable_changes += 1;
        device.pending.clear();
        device.files = copy.files;
        // Do not reuse the numbers of files from before the replacement.
        device.next_file = device.next_file.max(copy.next_file);
        (device.names, device.durable_names, device.dirs) = (copy.names, copy.durable_names, copy.dirs);
    }

    /// The number of durable bytes in a file.
    pub fn synced_bytes(&self, path: &Path) -> usize {
        let mut device = self.lock();
        device.content(path).map(|content| content.synced.len()).unwrap_or_default()
    }

    /// Flips one bit (0 to 7) of a byte, in both the cache and the durable data.
    pub fn flip(&self, path: &Path, offset: usize, bit: u8) {
        let byte = self.bytes(path)[offset] ^ (1 << bit);
        self.overwrite(path, offset, &[byte]);
    }

    /// Overwrites part of a file, as a misdirected write would.
    pub fn overwrite(&self, path: &Path, offset: usize, bytes: &[u8]) {
        let mut device = self.lock();
        device.stats.corruptions += 1;
        device.durable_changes += 1;
        let content = device.content(path).expect("the test names a file that is there");
        for part in [&mut content.cached, &mut content.synced] {
            for (place, byte) in part.iter_mut().skip(offset).zip(bytes) {
                *place = *byte;
            }
        }
    }

    /// Truncates a file, in both the cache and the durable data.
    pub fn truncate(&self, path: &Path, len: usize) {
        let mut device = self.lock();
        let content = device.content(path).expect("the test names a file that is there");
        content.cached.truncate(len);
        content.synced.truncate(len);
    }

    /// The current content of a file, including unsynced bytes.
    pub fn bytes(&self, path: &Path) -> Vec<u8> {
        self.lock().content(path).expect("the test names a file that is there").cached.clone()
    }

    /// The paths of all files, sorted.
    pub fn paths(&self) -> Vec<PathBuf> {
        self.lock().names.keys().cloned().collect()
    }

    /// The total size of all files, in bytes.
    pub fn used(&self) -> u64 {
        self.lock().used()
    }

    /// The counts of operations and faults so far.
    pub fn stats(&self) -> DiskStats {
        self.lock().stats.clone()
    }

    /// A new disk with the same content, all of it durable.
    pub fn copy(&self) -> SimDisk {
        let device = self.lock();
        let durable = |content: &Content| Content {
            cached: content.cached.clone(),
            synced: content.cached.clone(),
            ..Content::default()
        };
        let copy = Device {
            files: device.files.iter().map(|(file, content)| (*file, durable(content))).collect(),
            next_file: device.next_file,
            names: device.names.clone(),
            durable_names: device.names.clone(),
            dirs: device.dirs.clone(),
            capacity: device.capacity,
            ..Device::default()
        };
        SimDisk { device: Arc::new(Mutex::new(copy)), ..SimDisk::default() }
    }

    /// A new disk with only the data that is certain to survive a power loss. This disk is not affected.
    pub fn after_power_loss(&self) -> SimDisk {
        let device = self.lock();
        let kept = |content: &Content| Content {
            cached: content.synced.clone(),
            synced: content.synced.clone(),
            ..Content::default()
        };
        let named = |file: &u64| device.durable_names.values().any(|named| named == file);
        let left = Device {
            files: device
                .files
                .iter()
                .filter(|(file, _)| named(file))
                .map(|(file, content)| (*file, kept(content)))
                .collect(),
            next_file: device.next_file,
            names: device.durable_names.clone(),
            durable_names: device.durable_names.clone(),
            dirs: device.dirs.clone(),
            capacity: device.capacity,
            ..Device::default()
        };
        SimDisk { device: Arc::new(Mutex::new(left)), ..SimDisk::default() }
    }

    /// Registers a hook that runs just before durable data may disappear: before a power loss, and before a rename or
    /// removal becomes durable. Checkers use it to see files that exist only briefly. The hook replaces any earlier
    /// one, and runs without the lock on the disk's content.
    pub fn before_removals(&self, hook: impl Fn() + Send + 'static) {
        *self.removal_hook.lock().unwrap_or_else(|e| e.into_inner()) = Some(Box::new(hook));
    }

    /// Lets a checker inspect the data that is certain to survive a power loss. This is not a disk operation, and no
    /// process notices it.
    pub fn durable<V>(&self, inspect: impl FnOnce(Durable<'_>) -> V) -> V {
        inspect(Durable(&self.lock()))
    }

    fn run_removal_hook(&self) {
        if let Some(hook) = &*self.removal_hook.lock().unwrap_or_else(|e| e.into_inner()) {
            hook();
        }
    }

    fn lock(&self) -> MutexGuard<'_, Device> {
        self.device.lock().unwrap_or_else(|e| e.into_inner())
    }

    /// Begins an operation: waits for its latency and for any hang, and fails if the disk has halted.
    async fn begin(
        &self,
        operation: &'static str,
        on: &(dyn std::fmt::Display + Sync),
        bytes: usize,
    ) -> io::Result<()> {
        let watched = self.watch.as_ref().map_or(Duration::ZERO, |watch| watch.begin(operation, on, bytes));
        let delay = self.lock().delay + watched;
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        loop {
            let hang_ended = self.hang_ended.notified();
            if !self.lock().hung {
                break;
            }
            self.lock().blocked = true;
            hang_ended.await;
        }
        let mut device = self.lock();
        device.stats.operations += 1;
        match device.halt_in {
            Some(0) => Err(io::Error::other("simulated halt")),
            Some(n) => {
                device.halt_in = Some(n - 1);
                Ok(())
            }
            None => Ok(()),
        }
    }

    fn opened(&self, device: &Device, file: u64) -> SimFile {
        SimFile { disk: self.clone(), file, epoch: device.epoch }
    }
}

/// A view of the data that is certain to survive a power loss; see [`SimDisk::durable`].
#[derive(Clone, Copy)]
pub struct Durable<'a>(&'a Device);

impl<'a> Durable<'a> {
    /// A counter that increases with every change of the durable data.
    pub fn changes(self) -> u64 {
        self.0.durable_changes
    }

    /// A counter that increases whenever a process ends. Any file may have changed by then.
    pub fn epoch(self) -> u64 {
        self.0.epoch
    }

    /// The path, number and bytes of each file under `dir`, sorted by path.
    pub fn below(self, dir: &'a Path) -> impl Iterator<Item = (&'a Path, u64, &'a [u8])> {
        let named = self.0.durable_names.range(dir.to_path_buf()..).take_while(move |(path, _)| path.starts_with(dir));
        named.map(move |(path, file)| {
            let content = self.0.files.get(file).map_or(&[][..], |content| &content.synced);
            (path.as_path(), *file, content)
        })
    }
}

impl Device {
    fn used(&self) -> u64 {
        self.files.values().map(|content| content.cached.len() as u64).sum()
    }

    /// Counts down to the sync that is to fail, and returns an error for that one.
    fn check_sync_failure(&mut self) -> io::Result<()> {
        match self.fail_sync_in.take() {
            Some(0 | 1) => {
                self.stats.failed_syncs += 1;
                Err(rustix::io::Errno::IO.into())
            }
            left => {
                self.fail_sync_in = left.map(|n| n - 1);
                Ok(())
            }
        }
    }

    fn file(&self, path: &Path) -> io::Result<u64> {
        self.names.get(path).copied().ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "no such file"))
    }

    fn content(&mut self, path: &Path) -> io::Result<&mut Content> {
        let file = self.file(path)?;
        Ok(self.files.get_mut(&file).expect("a name leads to a file"))
    }

    fn change(&mut self, change: NameChange) {
        change.apply(&mut self.names);
        self.pending.push(change);
        // An unlinked file frees its space. It is forgotten unless a crash could bring its name back.
        let used: BTreeSet<u64> = self.names.values().chain(self.durable_names.values()).copied().collect();
        for (file, content) in &mut self.files {
            if !self.names.values().any(|named| named == file) {
                content.truncated = true;
                content.cached.clear();
                content.cached.shrink_to_fit();
            }
        }
        let pending = &self.pending;
        self.files.retain(|file, _| used.contains(file) || pending.iter().any(|change| change.names(*file)));
    }
}

fn inside(path: &Path) -> io::Result<PathBuf> {
    if path.components().all(|c| matches!(c, Component::Normal(_) | Component::CurDir)) {
        return Ok(path.components().filter(|c| matches!(c, Component::Normal(_))).collect());
    }
    Err(io::Error::new(io::ErrorKind::InvalidInput, "the path leaves the root"))
}

impl Disk for SimDisk {
    type File = SimFile;
    type Map = Bytes;

    async fn create(&self, path: &Path) -> io::Result<SimFile> {
        self.begin("create", &path.display(), 0).await?;
        let path = inside(path)?;
        let mut device = self.lock();
        if device.names.contains_key(&path) {
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, "the name is taken"));
        }
        let file = device.next_file;
        device.next_file += 1;
        device.files.insert(file, Content::default());
        device.change(NameChange::Set { path, file });
        Ok(self.opened(&device, file))
    }

    async fn open(&self, path: &Path) -> io::Result<SimFile> {
        self.begin("open", &path.display(), 0).await?;
        let device = self.lock();
        let file = device.file(&inside(path)?)?;
        Ok(self.opened(&device, file))
    }

    async fn map(&self, path: &Path) -> io::Result<Bytes> {
        self.begin("map", &path.display(), 0).await?;
        Ok(self.lock().content(&inside(path)?)?.cached.clone().into())
    }

    async fn read(&self, path: &Path, limit: usize) -> io::Result<Bytes> {
        let bytes = self.map(path).await?;
        if bytes.len() > limit {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the file is longer than the limit"));
        }
        Ok(bytes)
    }

    async fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        self.begin("list", &dir.display(), 0).await?;
        let dir = inside(dir)?;
        let device = self.lock();
        let all = device.names.keys().chain(&device.dirs).filter(|path| path.parent() == Some(&dir));
        let names: BTreeSet<PathBuf> = all.filter_map(|path| path.file_name()).map(PathBuf::from).collect();
        Ok(names.into_iter().collect())
    }

    async fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.begin("create_dir", &dir.display(), 0).await?;
        self.lock().dirs.insert(inside(dir)?);
        Ok(())
    }

    async fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.begin("link", &to.display(), 0).await?;
        let (from, to) = (inside(from)?, inside(to)?);
        let mut device = self.lock();
        if device.names.contains_key(&to) {
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, "the name is taken"));
        }
        let file = device.file(&from)?;
        device.change(NameChange::Set { path: to, file });
        Ok(())
    }

    async fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.begin("rename", &to.display(), 0).await?;
        let (from, to) = (inside(from)?, inside(to)?);
        let mut device = self.lock();
        if device.dirs.contains(&from) {
            if device.dirs.contains(&to) {
                return Err(io::Error::new(io::ErrorKind::DirectoryNotEmpty, "the name is a directory's"));
            }
            let dirs = std::mem::take(&mut device.dirs).into_iter();
            device.dirs = dirs.map(|dir| moved(&dir, &from, &to).unwrap_or(dir)).collect();
            device.change(NameChange::RenameDir { from, to });
            return Ok(());
        }
        let file = device.file(&from)?;
        device.change(NameChange::Rename { from, to, file });
        Ok(())
    }

    async fn remove(&self, path: &Path) -> io::Result<()> {
        self.begin("remove", &path.display(), 0).await?;
        let path = inside(path)?;
        let mut device = self.lock();
        let mut gone: Vec<PathBuf> = device.names.keys().filter(|name| name.starts_with(&path)).cloned().collect();
        if gone.is_empty() && !device.dirs.contains(&path) {
            return Err(io::Error::new(io::ErrorKind::NotFound, "no such file"));
        }
        let is_dir = device.dirs.contains(&path);
        device.dirs.retain(|dir| !dir.starts_with(&path));
        for path in gone.drain(..) {
            device.change(NameChange::Remove { path });
        }
        if is_dir {
            device.change(NameChange::RemoveDir { path });
        }
        Ok(())
    }

    async fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.begin("sync_dir", &dir.display(), 0).await?;
        let dir = inside(dir)?;
        self.lock().check_sync_failure()?;
        if self.lock().discards_at_power_loss {
            return Ok(());
        }
        let removes_names = |change: &NameChange| !matches!(change, NameChange::Set { .. }) && change.is_in(&dir);
        let removes_names = self.lock().pending.iter().any(removes_names);
        if removes_names {
            self.run_removal_hook();
        }
        let mut device = self.lock();
        // Changes in other directories stay pending. If one of them renames an ancestor of `dir`, the synced changes
        // become durable under the ancestor's old name.
        let (mut rest, mut renames): (Vec<NameChange>, Vec<NameChange>) = (Vec::new(), Vec::new());
        for change in std::mem::take(&mut device.pending) {
            if change.is_in(&dir) {
                // Once a directory is durably removed, drop the pending removals inside it. They could otherwise hit a
                // new directory with the same name.
                if let NameChange::RemoveDir { path } = &change {
                    rest.retain(
                        |earlier| !matches!(earlier, NameChange::Remove { path: file } if file.starts_with(path)),
                    );
                }
                renames.iter().rev().fold(change, NameChange::without).apply(&mut device.durable_names);
                continue;
            }
            if matches!(change, NameChange::RenameDir { .. }) {
                renames.push(change.clone());
            }
            rest.push(change);
        }
        device.pending = rest;
        device.durable_changes += 1;
        Ok(())
    }
}

/// An open file of a [`SimDisk`].
#[derive(Debug)]
pub struct SimFile {
    disk: SimDisk,
    file: u64,
    epoch: u64,
}

impl SimFile {
    async fn with<T>(
        &self,
        operation: &'static str,
        bytes: usize,
        work: impl FnOnce(&mut Device, u64) -> io::Result<T>,
    ) -> io::Result<T> {
        self.with_named(operation, &self.file, bytes, work).await
    }

    async fn with_named<T>(
        &self,
        operation: &'static str,
        on: &(dyn std::fmt::Display + Sync),
        bytes: usize,
        work: impl FnOnce(&mut Device, u64) -> io::Result<T>,
    ) -> io::Result<T> {
        self.disk.begin(operation, on, bytes).await?;
        let mut device = self.disk.lock();
        if device.epoch != self.epoch || !device.files.contains_key(&self.file) {
            return Err(io::Error::other("the file was opened before a crash"));
        }
        work(&mut device, self.file)
    }
}

impl DiskFile for SimFile {
    async fn append(&mut self, bytes: Bytes) -> io::Result<()> {
        // Trace a hash of the content, because two runs of a seed must write identical bytes.
        let on = format!("{} {:016x}", self.file, xxh3_64(&bytes));
        self.with_named("append", &on, bytes.len(), |device, file| {
            let free_bytes = device.capacity.map_or(u64::MAX, |capacity| capacity.saturating_sub(device.used()));
            let fits = bytes.len().min(usize::try_from(free_bytes).unwrap_or(usize::MAX));
            let content = device.files.get_mut(&file).expect("looked up before");
            content.cached.extend_from_slice(&bytes[..fits]);
            if fits < bytes.len() {
                device.stats.full += 1;
                device.refused = true;
                return Err(io::Error::new(io::ErrorKind::StorageFull, "the simulated device is full"));
            }
            Ok(())
        })
        .await
    }

    async fn sync(&mut self) -> io::Result<()> {
        self.with("sync", 0, |device, file| {
            device.stats.syncs += 1;
            device.check_sync_failure().inspect_err(|_| {
                device.files.get_mut(&file).expect("looked up before").drop_unsynced();
            })?;
            if device.ignores_syncs {
                device.stats.ignored_syncs += 1;
                return Ok(());
            }
            device.durable_changes += 1;
            device.files.get_mut(&file).expect("looked up before").sync();
            Ok(())
        })
        .await
    }

    async fn truncate(&mut self, len: u64) -> io::Result<()> {
        self.with("truncate", 0, |device, file| {
            let content = device.files.get_mut(&file).expect("looked up before");
            content.truncated = true;
            content.cached.resize(usize::try_from(len).expect("files in memory are small"), 0);
            Ok(())
        })
        .await
    }

    async fn len(&mut self) -> io::Result<u64> {
        self.with("len", 0, |device, file| Ok(device.files[&file].cached.len() as u64)).await
    }
}
