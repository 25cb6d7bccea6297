//! Implements openraft's state machine interface for a [`Machine`] and its snapshots. The state is in memory, and is
//! rebuilt at startup from the newest snapshot and the log after it.

use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::type_config::alias::SnapshotOf;
use openraft::{EntryPayload, Snapshot};
use stoa_env::{Background, planted};
use stoa_protocol::LogIndex;
use tokio::sync::Notify;

use crate::log::types::{LogId, Reply, SnapshotMeta, StoaTypes, StoredMembership};
use crate::machine::apply_results::ApplyResults;
use crate::machine::apply_time::ApplyTime;
use crate::machine::scheduler::ApplyScheduler;
use crate::machine::{ApplyError, Machine, SnapshotPart};
use crate::snapshot::handle::SnapshotHandle;
use crate::snapshot::store::{SnapshotStore, log_order};
use crate::snapshot::writer::SnapshotWriter;

/// A [`Machine`] with its applied index. The machine is a trait object, so that openraft is compiled only once.
pub struct StateMachine {
    machine: Box<dyn Machine>,
    snapshots: SnapshotStore,
    newest: Arc<Mutex<Option<SnapshotHandle>>>,
    pub(crate) builds: Arc<BuildStatus>,
    applied: Option<LogId>,
    membership: StoredMembership,
    /// Notified after each restore from a snapshot, so that hydration starts.
    pub(crate) restored: Arc<Notify>,
    turns: ApplyScheduler,
    background: Background,
    pub(crate) apply_time: ApplyTime,
}

/// The outcome of a replica's recent snapshot builds.
#[derive(Debug, Default)]
pub struct BuildStatus {
    written: AtomicU64,
    failed: AtomicU32,
    backing_off: AtomicBool,
}

impl BuildStatus {
    /// The bytes that the last snapshot wrote, excluding reused chunks, or 0 if there is none. For a snapshot from an
    /// earlier process or another replica, this is its whole size.
    pub fn written(&self) -> u64 {
        self.written.load(Ordering::Relaxed)
    }

    /// Whether builds are backing off after a failure.
    pub fn is_backing_off(&self) -> bool {
        self.backing_off.load(Ordering::Relaxed)
    }

    fn set_written(&self, bytes: u64) {
        self.written.store(bytes, Ordering::Relaxed);
    }
}

impl StateMachine {
    /// Restores `machine` from the newest snapshot, if there is one.
    pub async fn open(
        mut machine: Box<dyn Machine>,
        snapshots: SnapshotStore,
        newest: Option<SnapshotHandle>,
        turns: ApplyScheduler,
        background: Background,
    ) -> io::Result<Self> {
        let (mut applied, mut membership) = (None, StoredMembership::default());
        let restored = Arc::new(Notify::new());
        let builds = Arc::new(BuildStatus::default());
        if let Some(handle) = &newest {
            restore(machine.as_mut(), handle).await?;
            builds.set_written(handle.bytes());
            applied = handle.meta.last_log_id;
            membership = handle.meta.last_membership.clone();
            machine.apply_results().load(&snapshots.disk, &snapshots.dir).await;
            restored.notify_one();
        }
        let newest = Arc::new(Mutex::new(newest));
        let apply_time = ApplyTime::default();
        Ok(Self { machine, snapshots, newest, builds, applied, membership, restored, turns, background, apply_time })
    }

    /// See [`Machine::hydrate`].
    pub fn hydrate(&mut self, rows: usize) -> io::Result<bool> {
        self.machine.hydrate(rows)
    }

    /// The index of the first entry that has not been applied.
    pub fn next_index(&self) -> u64 {
        self.applied.map_or(0, |id| id.index + 1)
    }

    /// The wrapped state machine.
    pub fn machine(&self) -> &dyn Machine {
        self.machine.as_ref()
    }

    /// See [`Machine::compact_memory`].
    pub fn compact_memory(&mut self) -> bool {
        self.machine.compact_memory()
    }

    fn newest(&self) -> Option<SnapshotHandle> {
        self.newest.lock().expect("nothing panics while it holds a handle").clone()
    }
}

/// Reads or maps all chunks before it restores, so that the state is replaced completely or not at all.
async fn restore(machine: &mut dyn Machine, handle: &SnapshotHandle) -> io::Result<()> {
    let chunks = if machine.checks_chunks() { handle.map_all().await? } else { handle.read_all().await? };
    machine.restore(chunks)
}

impl RaftStateMachine<StoaTypes> for StateMachine {
    type SnapshotData = SnapshotHandle;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<S>(&mut self, entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<StoaTypes>, io::Error>> + Unpin + Send,
    {
        let mut entries = std::pin::pin!(entries.peekable());
        let mut turn = self.turns.begin();
        while let Some(item) = entries.next().await {
            let (mut entry, responder) = item?;
            let index = LogIndex(entry.log_id.index);
            assert!(
                self.applied.as_ref().is_none_or(|applied| applied.index < index.0),
                "entry {index} comes after {:?} was applied",
                self.applied
            );
            // This injected bug affects only followers, so that the replicas diverge.
            if planted!(ApplyOutOfOrder)
                && responder.is_none()
                && let Some(Ok((next, None))) = entries.as_mut().peek_mut().await
            {
                std::mem::swap(&mut entry.payload, &mut next.payload);
            }
            let outcome = match entry.payload {
                // This injected bug affects only followers, so that the replicas diverge. It spares the first entries,
                // which form the cluster.
                EntryPayload::Normal(_) if planted!(SkipEntry) && responder.is_none() && index.0 % 64 == 37 => {
                    self.machine.skip(index);
                    None
                }
                EntryPayload::Normal(command) => {
                    turn.take(command.bytes.len()).await;
                    let machine = &mut self.machine;
                    // A panic here is a bug that affects every replica. It halts only this group, not the node.
                    let apply = AssertUnwindSafe(|| machine.apply(index, &command.bytes));
                    let result = self.apply_time.measure(|| std::panic::catch_unwind(apply));
                    let result = result.map_err(|_| io::Error::other(format!("applying entry {index} panicked")))?;
                    Some(match result {
                        Ok(response) => Ok(response),
                        Err(ApplyError::Refused(error)) => Err(error),
                        Err(error) => return Err(io::Error::other(format!("applying entry {index}: {error}"))),
                    })
                }
                EntryPayload::Membership(membership) => {
                    self.membership = StoredMembership::new(Some(entry.log_id), membership);
                    self.machine.skip(index);
                    None
                }
                EntryPayload::Blank => {
                    self.machine.skip(index);
                    None
                }
            };
            self.applied = Some(entry.log_id);
            if let Some(responder) = responder {
                responder.send(Reply { index, outcome });
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        let last_log_id = match self.applied {
            Some(id) if planted!(SnapshotWithoutTail) => Some(LogId { index: id.index + 2, ..id }),
            applied => applied,
        };
        let meta = SnapshotMeta { last_log_id, last_membership: self.membership.clone() };
        let base = self.newest();
        let ends = match &base {
            // Reuse nothing from a snapshot that is damaged or unreadable.
            Some(handle) if !handle.is_damaged() => handle.ends().await.unwrap_or_else(|error| {
                tracing::warn!(%error, "cannot read the previous snapshot; the next one will be a full snapshot");
                None
            }),
            _ => None,
        };
        SnapshotBuilder {
            parts: Some(self.machine.snapshot(ends.as_ref())).into(),
            base,
            snapshots: self.snapshots.clone(),
            newest: self.newest.clone(),
            builds: self.builds.clone(),
            apply_results: self.machine.apply_results(),
            background: self.background.clone(),
            meta,
        }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotHandle) -> Result<(), io::Error> {
        let snapshot = self.snapshots.adopt(snapshot).await?;
        restore(self.machine.as_mut(), &snapshot).await?;
        // A new replica verifies the chunks now, so that its first reads need not each verify many. A replica that has
        // already applied entries must not be delayed, and leaves verification to its readers.
        while self.applied.is_none()
            && let (true, cost) = self.background.measure(|| self.machine.verify_next_chunk())
        {
            // The sender's request has a timeout, so charge the background budget without waiting for it.
            self.background.charge_cpu(cost);
            stoa_env::sleep(VERIFY_PAUSE).await;
        }
        self.builds.set_written(snapshot.bytes());
        self.applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        self.restored.notify_one();
        set_newest(&self.newest, snapshot);
        self.snapshots.remove_superseded().await;
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<SnapshotOf<StoaTypes, SnapshotHandle>>, io::Error> {
        Ok(self.newest().map(|handle| Snapshot { meta: handle.meta.clone(), snapshot: handle }))
    }
}

/// Records a snapshot as the newest, unless a newer one exists: a build can finish after an installation that began
/// later.
fn set_newest(newest: &Mutex<Option<SnapshotHandle>>, snapshot: SnapshotHandle) {
    let mut newest = newest.lock().expect("nothing panics while it holds a handle");
    let covered = |handle: &SnapshotHandle| log_order(handle.meta.last_log_id.as_ref());
    if newest.as_ref().is_none_or(|current| covered(current) <= covered(&snapshot)) {
        *newest = Some(snapshot);
    }
}

/// The delay after a failed build. It doubles with each further failure, up to [`RETRY_DOUBLINGS_MAX`] times.
const RETRY_DELAY: Duration = Duration::from_millis(250);
const RETRY_DOUBLINGS_MAX: u32 = 5;

/// The pause after verifying a chunk, which takes under a millisecond.
const VERIFY_PAUSE: Duration = Duration::from_millis(1);

type Parts = Box<dyn Iterator<Item = io::Result<SnapshotPart>> + Send>;

/// Writes one snapshot, chunk by chunk, while the state machine keeps applying entries.
pub struct SnapshotBuilder {
    // The mutex only makes the builder `Sync`, as openraft requires. Only `build_snapshot` uses it.
    parts: Mutex<Option<Parts>>,
    /// The previous snapshot, whose chunks may be reused.
    base: Option<SnapshotHandle>,
    snapshots: SnapshotStore,
    newest: Arc<Mutex<Option<SnapshotHandle>>>,
    builds: Arc<BuildStatus>,
    apply_results: Arc<ApplyResults>,
    background: Background,
    meta: SnapshotMeta,
}

impl RaftSnapshotBuilder<StoaTypes> for SnapshotBuilder {
    type SnapshotData = SnapshotHandle;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<StoaTypes, SnapshotHandle>, io::Error> {
        let parts = self.parts.lock().expect("only this call locks it").take();
        let parts = parts.ok_or_else(|| io::Error::other("a snapshot can only be built once"))?;
        let through = LogIndex(self.meta.last_log_id.map_or(0, |id| id.index));
        self.apply_results.save(&self.snapshots.disk, &self.snapshots.dir, through).await;
        let written = self.write(parts).await;
        // Release the previous snapshot, so that it is removed below and not by the task that compacts the logs of all
        // groups.
        self.base = None;
        match written {
            Ok(handle) => {
                self.builds.failed.store(0, Ordering::Relaxed);
                set_newest(&self.newest, handle.clone());
                self.snapshots.remove_superseded().await;
                Ok(self.build_result(handle))
            }
            // Returning an error would halt the group, although a full disk or a failed sync may be transient. The
            // previous snapshot and the log are intact, and compaction will ask again. The next attempt writes new
            // files.
            Err(error) => {
                let failed = self.builds.failed.fetch_add(1, Ordering::Relaxed).min(RETRY_DOUBLINGS_MAX);
                let pause = RETRY_DELAY * (1 << failed);
                tracing::warn!(%error, ?pause, "snapshot aborted");
                self.snapshots.remove_superseded().await;
                // Raft builds one snapshot at a time, so sleeping here delays the next attempt.
                self.builds.backing_off.store(true, Ordering::Relaxed);
                stoa_env::sleep(pause).await;
                self.builds.backing_off.store(false, Ordering::Relaxed);
                let last = self.newest.lock().expect("nothing panics while it holds a handle").clone();
                let handle = last.unwrap_or_else(|| self.snapshots.placeholder());
                Ok(self.build_result(handle))
            }
        }
    }
}

impl SnapshotBuilder {
    /// The result of a build for Raft, which reads only the metadata. The metadata must not claim more than this build
    /// covers: `newest` may be a snapshot from the leader that is on disk but not installed yet, and Raft would never
    /// install one that it believes it has built.
    fn build_result(&self, newest: SnapshotHandle) -> SnapshotOf<StoaTypes, SnapshotHandle> {
        let meta = std::cmp::min_by_key(&newest.meta, &self.meta, |meta| log_order(meta.last_log_id.as_ref())).clone();
        Snapshot { meta, snapshot: newest }
    }

    async fn write(&self, parts: Parts) -> io::Result<SnapshotHandle> {
        let mut writer = self.snapshots.create(self.meta.clone()).await?;
        match self.write_parts(parts, &mut writer).await {
            Ok(bytes) => writer.finish().await.inspect(|_| self.builds.set_written(bytes)),
            Err(error) => {
                // The partial snapshot may be what fills the disk.
                writer.abandon().await?;
                Err(error)
            }
        }
    }

    /// Returns the bytes written, excluding reused chunks.
    async fn write_parts(&self, mut parts: Parts, writer: &mut SnapshotWriter) -> io::Result<u64> {
        let files = self.base.as_ref().map_or(Ok(Vec::new()), |base| base.files())?;
        let files_of = |number: u32| {
            files.get(number as usize).ok_or_else(|| io::Error::other(format!("there is no chunk {number} to reuse")))
        };
        let mut bytes = 0;
        loop {
            let (is_urgent, step) = (self.background.are_snapshots_urgent(), move || PartBatch::take(parts));
            let PartBatch { reused, next, rest } = if is_urgent { step() } else { self.background.run(step).await }?;
            parts = rest;
            for run in reused.chunk_by(|number, next| *next == number + 1) {
                let base = self.base.as_ref();
                let base = base.ok_or_else(|| io::Error::other("cannot reuse a chunk without a previous snapshot"))?;
                writer.reuse(base, files_of(run[0])?.start..files_of(run[run.len() - 1])?.end).await?;
            }
            match next {
                Some(SnapshotPart::Chunk(chunk)) => {
                    bytes += chunk.len() as u64;
                    if !is_urgent {
                        self.background.pay_disk(chunk.len()).await;
                    }
                    writer.write(chunk).await?;
                }
                Some(_pause) => {
                    tokio::task::yield_now().await;
                    self.background.pass_simulated_time().await;
                }
                None => return Ok(bytes),
            }
        }
    }
}

/// One step of encoding or merging: any reused chunks, and then a new chunk, a pause or the end.
struct PartBatch {
    reused: Vec<u32>,
    next: Option<SnapshotPart>,
    rest: Parts,
}

impl PartBatch {
    fn take(mut rest: Parts) -> io::Result<Self> {
        let mut reused = Vec::new();
        loop {
            match rest.next().transpose()? {
                Some(SnapshotPart::Kept(number)) => reused.push(number),
                next => return Ok(Self { reused, next, rest }),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use stoa_env::{Bounds, RealDisk};
    use stoa_protocol::PartitionId;

    use super::*;
    use crate::log::types::log_id;

    #[tokio::test]
    async fn a_snapshot_is_charged_to_the_disk_budget_unless_it_is_urgent() {
        let dir = tempfile::tempdir().unwrap();
        let (disk, bounds) = (stoa_env::BoxedDisk::new(RealDisk::new(dir.path()).unwrap()), Bounds::default());
        let (snapshots, _) = SnapshotStore::open(disk, Path::new("snapshots"), PartitionId(3), &bounds).await.unwrap();
        for is_urgent in [false, true] {
            let (machine, _) = crate::machine::metadata::MetadataMachine::new(stoa_protocol::ClusterId(1), 1);
            let (turns, background) = (ApplyScheduler::default(), Background::default());
            background.start_threads().unwrap();
            background.set_snapshots_urgent(is_urgent);
            let opened = StateMachine::open(Box::new(machine), snapshots.clone(), None, turns, background.clone());
            let built = opened.await.unwrap().get_snapshot_builder().await.build_snapshot().await.unwrap();
            assert!(built.snapshot.bytes() > 0);
            assert_eq!(background.usage().disk_bytes, if is_urgent { 0 } else { built.snapshot.bytes() });
        }
    }

    #[tokio::test]
    async fn a_build_reports_only_its_own_index_even_if_a_newer_snapshot_was_received() {
        let dir = tempfile::tempdir().unwrap();
        let (disk, bounds) = (stoa_env::BoxedDisk::new(RealDisk::new(dir.path()).unwrap()), Bounds::default());
        let (snapshots, _) = SnapshotStore::open(disk, Path::new("snapshots"), PartitionId(3), &bounds).await.unwrap();
        let meta = |index| SnapshotMeta { last_log_id: Some(log_id(1, index)), ..SnapshotMeta::default() };
        let newest = Arc::default();
        let build_result = async |index, part: io::Result<SnapshotPart>| {
            let parts: Parts = Box::new(std::iter::once(part));
            let mut builder = SnapshotBuilder {
                parts: Some(parts).into(),
                base: None,
                snapshots: snapshots.clone(),
                newest: Arc::clone(&newest),
                builds: Arc::default(),
                apply_results: Arc::default(),
                background: Background::default(),
                meta: meta(index),
            };
            builder.build_snapshot().await.unwrap().meta
        };
        let (chunk, failure) = (|| Ok(SnapshotPart::Chunk("state".into())), || Err(io::Error::other("no room")));
        assert_eq!(build_result(10, chunk()).await, meta(10));
        assert_eq!(build_result(20, failure()).await, meta(10), "nothing newer is on disk");
        let mut received = snapshots.create(meta(128)).await.unwrap();
        received.write("received".into()).await.unwrap();
        received.finish().await.unwrap();
        assert_eq!(build_result(78, chunk()).await, meta(78));
        assert_eq!(build_result(79, failure()).await, meta(79));
    }
}
