//! [`Wal`], the public interface of the log.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use stoa_env::{BoundStats, Bounds, BoxedDisk, Clock, Disk, Gauge};
use stoa_protocol::limits::FRAME_BYTES_MAX;
use stoa_protocol::message::WalPosition;
use tokio::sync::oneshot;

use super::frame::frame_bytes;
use super::options::{GROUPS_MAX, PAYLOAD_BYTES_MAX, SMALL_BYTES_MAX};
use super::queue::{Completion, Payload, Queue, Request};
use super::recovery::{self, Loaded};
use super::reservation::Reservation;
use super::timeout_disk::{WalDisk, WithTimeout};
use super::writer::Writer;
use super::{Suspicion, WalError, WalIdentity, WalOptions, WalStats};

/// The recovered state of one group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecoveredGroup {
    /// The last saved vote.
    pub vote: Option<Bytes>,
    /// The last saved commit index, or an earlier one, because saving it causes no sync.
    pub committed: Option<Bytes>,
    /// The last purged index, and the log ID that was given with it.
    pub purged: Option<(u64, Bytes)>,
    /// The entries, without gaps. A large entry keeps its whole segment in memory, so copy it before keeping it for
    /// long.
    pub entries: BTreeMap<u64, Bytes>,
}

/// The result of recovery.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Recovered {
    /// The groups whose records are intact.
    pub groups: BTreeMap<u64, RecoveredGroup>,
    /// The groups whose records may be damaged. Each must be removed with [`Wal::forget`] and rebuilt from its peers.
    /// Until then, the log accepts no writes for it and keeps the affected files.
    pub suspect: BTreeMap<u64, Suspicion>,
    /// Set if durable bytes are damaged and no header tells whose they were. They may have held the only records of a
    /// group, so the caller must treat any group that is in neither map as suspect. No segment from the damaged one on
    /// is deleted until [`Wal::release_unattributed_damage`] is called.
    pub unattributed: Option<Suspicion>,
}

/// The limits that follow from the options.
struct Limits {
    admitted: u64,
    queue: u64,
    live: u64,
}

impl Limits {
    fn of(options: &WalOptions) -> Self {
        // A request of any size is admitted if no other is pending. The largest is one network frame.
        let admitted = options.queue_bytes.max(FRAME_BYTES_MAX as u64);
        // Some records bypass admission: at most one commit index per entry, and a few votes, truncations and purges.
        let queue = 2 * admitted + options.round_bytes;
        // At the limit, nothing more is admitted, but admitted entries are still written while a segment is being
        // cleaned. Every entry in memory is in a segment or in the queue.
        let live = options.max_live_bytes + queue + 2 * options.segment_bytes;
        Self { admitted, queue, live }
    }
}

/// The write-ahead log of one node. Clones are handles to the same log. When the last is dropped, the writer finishes
/// the pending requests and exits.
///
/// All requests go through one queue and keep their order. An async method joins the queue when it is first polled, and
/// any other when it is called.
#[derive(Clone)]
pub struct Wal {
    handle: Arc<Handle>,
}

struct Handle {
    queue: Arc<Queue>,
    found: WalPosition,
    bounds: Bounds,
    /// Counts the bytes of the entries that groups keep in memory.
    memory: Gauge,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.queue.abandon();
    }
}

impl std::fmt::Debug for Wal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Wal").field("stats", &self.stats()).finish()
    }
}

impl Wal {
    /// Opens the log in `dir`, or creates it. Everything in the result is durable when this returns, and a crash at any
    /// point leaves a log that opens with the same result.
    ///
    /// # Errors
    /// [`Stop`](super::WalErrorClass::Stop) if the files cannot be read or written, or belong to another node or a
    /// later release. Damage is not an error; the result reports it.
    pub async fn open(
        disk: impl Disk,
        dir: PathBuf,
        identity: WalIdentity,
        options: WalOptions,
        clock: Arc<dyn Clock>,
    ) -> Result<(Wal, Recovered), WalError> {
        Self::open_boxed(WithTimeout(BoxedDisk::new(disk)), dir, identity, options, clock).await
    }

    /// Boxed, so that it compiles in this crate and not in each caller's.
    fn open_boxed(
        disk: WalDisk,
        dir: PathBuf,
        identity: WalIdentity,
        options: WalOptions,
        clock: Arc<dyn Clock>,
    ) -> BoxFuture<'static, Result<(Wal, Recovered), WalError>> {
        Box::pin(async move {
            options.check()?;
            disk.create_dir(&dir).await.map_err(|e| WalError::io(&dir, e))?;
            if let Some(parent) = dir.parent() {
                disk.sync_dir(parent).await.map_err(|e| WalError::io(parent, e))?;
            }
            let loaded = recovery::load(&disk, &dir, identity, &options).await?;
            let recovered = recovered(&loaded);
            let found = loaded.found;
            let next = loaded.groups.iter().map(|(id, group)| {
                let last = group.state.entries.map(|(_, last)| last);
                let last = last.max(group.state.purged.as_ref().map(|(upto, _)| *upto));
                (*id, last.and_then(|last| last.checked_add(1)))
            });
            let queue = Queue::new(options.clone(), next.collect(), recovered.suspect.keys().copied().collect());
            let queue = Arc::new(queue);
            let writer = Writer::start(disk, dir, identity, options, clock, queue.clone(), loaded).await?;
            stoa_env::spawn("wal writer", writer.run());
            let bounds = Bounds::default();
            let memory = bounds.node_gauge("log: bytes of entries in memory", Limits::of(&queue.options).live);
            Ok((Wal { handle: Arc::new(Handle { queue, found, bounds, memory }) }, recovered))
        })
    }

    /// Reserves space for entries with a total of `bytes`. Call it before a proposal or an incoming append reaches
    /// Raft, because [`Wal::append`] never rejects entries for lack of space. Keep the reservation until the entries
    /// are durable or abandoned.
    ///
    /// # Errors
    /// Class `Retry` if the queue, the disk or the log is full. Class `Stop` if the log has closed or failed.
    pub fn admit(&self, bytes: usize) -> Result<Reservation, WalError> {
        Reservation::take(&self.handle.queue, frame_bytes(bytes))
    }

    /// Appends consecutive entries after the group's last one. The writer calls `done`, in order, once they are durable
    /// or the log has failed; it must not block. The caller must have called [`Wal::admit`], unless the entries are
    /// few, small and must never be rejected.
    ///
    /// # Errors
    /// Class `Stop` or `Reject`. Nothing was accepted, and `done` is not called.
    pub fn append(
        &self,
        group: u64,
        entries: Vec<(u64, Bytes)>,
        done: impl FnOnce(Result<(), WalError>) + Send + 'static,
    ) -> Result<(), WalError> {
        let whole = |(index, body)| (index, Payload { head: Vec::new(), body });
        self.append_parts(group, entries.into_iter().map(whole).collect(), done)
    }

    /// Like [`Wal::append`], for entries in two parts.
    pub(crate) fn append_parts(
        &self,
        group: u64,
        entries: Vec<(u64, Payload)>,
        done: impl FnOnce(Result<(), WalError>) + Send + 'static,
    ) -> Result<(), WalError> {
        for (_, payload) in &entries {
            check_size("an entry", payload.bytes(), PAYLOAD_BYTES_MAX)?;
        }
        self.handle.queue.put(group, Request::Append(entries), Completion::new(done))
    }

    /// Waits until all entries appended so far are durable.
    pub(crate) async fn flush(&self, group: u64) -> Result<(), WalError> {
        self.request(group, Request::Append(Vec::new())).await
    }

    /// Saves the group's vote, which is durable when this returns. It is never rejected for lack of space in the queue.
    ///
    /// # Errors
    /// Class `Stop` or `Reject`.
    pub async fn save_vote(&self, group: u64, vote: Bytes) -> Result<(), WalError> {
        check_size("a vote", vote.len(), SMALL_BYTES_MAX)?;
        self.request(group, Request::Vote(vote)).await
    }

    /// Queues the group's commit index without a sync. It becomes durable with the next request that needs one.
    ///
    /// # Errors
    /// Class `Stop` or `Reject`.
    pub fn save_committed(&self, group: u64, committed: Bytes) -> Result<(), WalError> {
        check_size("a commit position", committed.len(), SMALL_BYTES_MAX)?;
        self.handle.queue.put(group, Request::Committed(committed), Completion::new(|_| {}))
    }

    /// Drops the group's entries after `keep`, or all of them for `None`. This is durable when it returns.
    ///
    /// # Errors
    /// Class `Stop` or `Reject`.
    pub async fn truncate_after(&self, group: u64, keep: Option<u64>) -> Result<(), WalError> {
        self.request(group, Request::Truncate(keep)).await
    }

    /// Drops the group's entries up to `upto`, and stores `log_id` as the purge point. The record is written but not
    /// synced when this returns. Segments that are no longer needed are deleted after a sync.
    ///
    /// # Errors
    /// Class `Stop` or `Reject`.
    pub async fn purge(&self, group: u64, upto: u64, log_id: Bytes) -> Result<(), WalError> {
        check_size("a log ID", log_id.len(), SMALL_BYTES_MAX)?;
        self.request(group, Request::Purge(upto, log_id)).await
    }

    /// Removes all state of the group, including any record of damage. This is durable when it returns.
    ///
    /// # Errors
    /// Class `Stop`.
    pub async fn forget(&self, group: u64) -> Result<(), WalError> {
        self.request(group, Request::Forget).await
    }

    /// Starts a new segment, to which the writer then copies the live entries of all others. Once
    /// [`WalStats::is_rewriting`] is false, no file holds an entry that was dropped before this call.
    ///
    /// # Errors
    /// Class `Stop`.
    pub async fn rewrite(&self) -> Result<(), WalError> {
        self.request(0, Request::Rewrite).await
    }

    /// Allows the segment with [unattributed damage](Recovered::unattributed) to be deleted, after which recovery does
    /// not report that damage again. The caller must have recorded it durably.
    ///
    /// # Errors
    /// Class `Stop`.
    pub async fn release_unattributed_damage(&self) -> Result<(), WalError> {
        self.request(0, Request::ReleaseDamage).await
    }

    /// The groups that have had entries and have not been forgotten.
    pub fn groups_with_entries(&self) -> Vec<u64> {
        self.handle.queue.groups_with_entries()
    }

    /// Writes the pending requests and a mark that attests their durability, and closes the log. Every later call fails
    /// with [`WalError::Closed`].
    ///
    /// # Errors
    /// Class `Stop`.
    pub async fn close(&self) -> Result<(), WalError> {
        self.request(0, Request::Close).await
    }

    /// The current statistics.
    pub fn stats(&self) -> WalStats {
        self.handle.queue.stats()
    }

    /// Registers a callback that gets the duration of each sync. Panics if one is already registered.
    pub fn on_sync(&self, callback: impl Fn(std::time::Duration) + Send + Sync + 'static) {
        assert!(self.handle.queue.on_sync.set(Box::new(callback)).is_ok(), "only one sync callback can be registered");
    }

    /// The durable end of the log. Every acknowledged record is before it. It advances with each acknowledgement and
    /// each start.
    pub fn height(&self) -> WalPosition {
        self.stats().height
    }

    /// The end of the log as recovery found it. Unless data was lost, it is at least as high as any earlier
    /// [`Wal::height`].
    pub fn found_height(&self) -> WalPosition {
        self.handle.found
    }

    /// The log's limits, each with its high-water mark since the log was opened.
    pub fn bounded(&self) -> Vec<BoundStats> {
        let (limits, stats) = (Limits::of(&self.handle.queue.options), self.stats());
        let mut table = self.handle.bounds.table();
        table.extend([
            BoundStats { name: "log: bytes admitted", bound: limits.admitted, high: stats.admitted_bytes_worst },
            BoundStats { name: "log: bytes in the queue", bound: limits.queue, high: stats.queue_bytes_worst },
            BoundStats { name: "log: bytes of segments", bound: limits.live, high: stats.live_bytes_worst },
            BoundStats { name: "log: groups", bound: GROUPS_MAX as u64, high: stats.groups_worst },
        ]);
        table
    }

    /// The bytes of the entries that all groups keep in memory.
    pub fn bytes_in_memory(&self) -> u64 {
        self.handle.memory.value()
    }

    /// The gauge behind [`Wal::bytes_in_memory`].
    pub(crate) fn memory(&self) -> &Gauge {
        &self.handle.memory
    }

    /// Whether the log has failed or was closed.
    pub fn is_ended(&self) -> bool {
        self.handle.queue.is_ended()
    }

    /// Waits until the log has ended, and returns why: [`WalError::Failed`] after a disk failure, or
    /// [`WalError::Closed`] if it was closed or its writer has exited. A node must watch this, because nothing becomes
    /// durable afterwards.
    pub async fn ended(&self) -> WalError {
        self.handle.queue.ended().await
    }

    async fn request(&self, group: u64, request: Request) -> Result<(), WalError> {
        let (sender, receiver) = oneshot::channel();
        let done = Completion::new(move |result| {
            let _cancelled = sender.send(result);
        });
        self.handle.queue.put(group, request, done)?;
        receiver.await.unwrap_or(Err(WalError::Closed))
    }
}

fn check_size(what: &'static str, bytes: usize, limit: usize) -> Result<(), WalError> {
    if bytes <= limit {
        return Ok(());
    }
    Err(WalError::TooLarge { what, bytes: bytes as u64, limit: limit as u64 })
}

/// Builds the result for the caller of `open`.
fn recovered(loaded: &Loaded) -> Recovered {
    let mut recovered = Recovered { unattributed: loaded.unattributed, ..Recovered::default() };
    for (id, group) in &loaded.groups {
        if let Some(found) = group.state.suspect {
            recovered.suspect.insert(*id, found);
            continue;
        }
        let entries = group.entries.iter().map(|(index, (_, payload))| (*index, payload.clone())).collect();
        let state = &group.state;
        let (vote, committed, purged) = (state.vote.clone(), state.committed.clone(), state.purged.clone());
        recovered.groups.insert(*id, RecoveredGroup { vote, committed, purged, entries });
    }
    recovered
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wal::frame::{self, FrameFields, FrameHeader, Position};
    use crate::wal::segment::SegmentHeader;
    use stoa_env::RealClock;
    use stoa_env::disk::RealDisk;

    #[tokio::test]
    async fn on_a_real_disk_a_log_that_was_closed_opens_with_all_it_took() {
        fn handle<T: Clone + Send + Sync>(_: &T) {}
        let dir = tempfile::tempdir().unwrap();
        let options = WalOptions { reserve_bytes: 0, segment_bytes: 8 << 10, ..WalOptions::default() };
        let identity = WalIdentity { cluster: 1, node: 2 };
        for start in 0..3u64 {
            let disk = RealDisk::new(dir.path()).unwrap();
            let clock = Arc::new(RealClock);
            let (wal, found) = Wal::open(disk, "wal".into(), identity, options.clone(), clock).await.unwrap();
            handle(&wal);
            assert!(found.suspect.is_empty());
            assert_eq!(found.groups.get(&5).map_or(0, |group| group.entries.len()) as u64, start * 40);
            for index in start * 40..(start + 1) * 40 {
                wal.append(5, vec![(index, Bytes::from(vec![7; 500]))], |result| result.unwrap()).unwrap();
            }
            wal.save_vote(5, Bytes::from_static(b"vote")).await.unwrap();
            wal.close().await.unwrap();
            assert!(wal.stats().segments >= 2);
        }
    }

    #[tokio::test]
    async fn large_entries_stay_where_their_segment_was_read_to_unless_most_of_that_is_purged() {
        let dir = tempfile::tempdir().unwrap();
        let open = || async {
            let options = WalOptions { reserve_bytes: 0, ..WalOptions::default() };
            let (disk, identity) = (RealDisk::new(dir.path()).unwrap(), WalIdentity { cluster: 1, node: 2 });
            Wal::open(disk, "wal".into(), identity, options, Arc::new(RealClock)).await.unwrap()
        };
        let (wal, _) = open().await;
        let large = crate::wal::SHARED_BYTES_MIN;
        let entries = [(0, large - 1), (1, large), (2, large)].map(|(at, bytes)| (at, vec![at as u8; bytes].into()));
        wal.append(5, entries.to_vec(), |result| result.unwrap()).unwrap();
        wal.close().await.unwrap();
        let are_copies =
            |found: &Recovered| found.groups[&5].entries.values().map(Bytes::is_unique).collect::<Vec<_>>();
        let (wal, found) = open().await;
        assert_eq!(found.groups[&5].entries, entries.into());
        assert_eq!(are_copies(&found), [true, false, false]);
        wal.append(5, vec![(3, vec![3; large].into()), (4, vec![4; large].into())], |result| result.unwrap()).unwrap();
        wal.purge(5, 2, Bytes::from_static(b"id")).await.unwrap();
        wal.close().await.unwrap();
        assert_eq!(are_copies(&open().await.1), [true, true]);
    }

    #[tokio::test]
    async fn a_segment_that_says_it_follows_a_later_one_is_damage_and_the_log_opens() {
        let dir = tempfile::tempdir().unwrap();
        let identity = WalIdentity { cluster: 1, node: 2 };
        let open = || async {
            let options = WalOptions { reserve_bytes: 0, ..WalOptions::default() };
            let disk = RealDisk::new(dir.path()).unwrap();
            Wal::open(disk, "wal".into(), identity, options, Arc::new(RealClock)).await.unwrap()
        };
        let (wal, _) = open().await;
        wal.save_vote(5, Bytes::from_static(b"vote")).await.unwrap();
        wal.close().await.unwrap();
        let path = std::fs::read_dir(dir.path().join("wal")).unwrap().next().unwrap().unwrap().path();
        let whole = std::fs::read(&path).unwrap();
        let id = u64::from_str_radix(path.file_stem().unwrap().to_str().unwrap(), 16).unwrap();
        for previous in [id - 1, id, id + 1, u64::MAX] {
            let mut bytes = whole.clone();
            let at = Position { segment: id, offset: 0 };
            let found = frame::decode_header(&bytes, at, identity.salt()).unwrap();
            let payload = frame::decode_payload(&bytes, &found).unwrap();
            let header = SegmentHeader { previous, ..SegmentHeader::decode(payload).ok().unwrap() }.encode();
            let FrameHeader { kind, at, group, sequence, durable, index, .. } = found;
            let mut forged = Vec::new();
            let fields = FrameFields { kind, at, group, sequence, durable, index };
            frame::encode(&mut forged, fields, &header, identity.salt());
            bytes[..forged.len()].copy_from_slice(&forged);
            std::fs::remove_dir_all(dir.path().join("wal")).unwrap();
            std::fs::create_dir(dir.path().join("wal")).unwrap();
            std::fs::write(&path, bytes).unwrap();
            let (wal, found) = open().await;
            assert_eq!(found.unattributed.is_some(), previous >= id, "{previous} before {id}");
            wal.close().await.unwrap();
        }
    }
}
