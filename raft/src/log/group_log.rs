//! Openraft's log storage for one group. All entries since the last purge are kept in memory, where replication and
//! apply read them. The node's WAL makes them durable.
//!
//! `append` adds entries to memory and to the WAL's queue and returns, so they are readable at once. Its callback fires
//! after the WAL's fdatasync. A vote is durable when `save_vote` returns. All writes go through the WAL's single queue,
//! which gives the I/O ordering that openraft requires.
//!
//! Any error here is fatal to openraft, so nothing may fail for a transient reason. [`Replica`](crate::Replica) rejects
//! proposals and appends for lack of space before openraft sees them, and this module accepts everything that reaches
//! it.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use openraft::EntryPayload;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use stoa_env::{Gauge, planted};
use stoa_protocol::{PartitionId, ReplicaId};

use crate::log::LogPosition;
use crate::log::types::{
    Entry, LogId, StoaTypes, Vote, decode_entry, decode_log_id, decode_vote, encode_entry, encode_log_id, encode_vote,
    entry_payload,
};
use crate::wal::{RecoveredGroup, Reservation, SHARED_BYTES_MIN, Wal, WalError};

/// The maximum bytes of entries that replication reads at once. It is half the size limit of a network frame, so that
/// an AppendEntries request always fits in one frame.
pub const REPLICATION_BYTES_MAX: usize = stoa_protocol::limits::FRAME_BYTES_MAX / 2;

/// The maximum size of a command. Its entry and the surrounding headers must fit in one append, or the group could
/// never replicate it and would stall.
pub const COMMAND_BYTES_MAX: usize = REPLICATION_BYTES_MAX - 4096;

const _: () =
    assert!(stoa_protocol::limits::BATCH_BYTES_MAX + 4096 < COMMAND_BYTES_MAX, "a row batch must fit an entry");
const _: () = assert!(COMMAND_BYTES_MAX + 4096 < crate::wal::PAYLOAD_BYTES_MAX, "an entry must fit a frame of the log");

/// The Raft log of one group. Clones share it.
#[derive(Clone)]
pub struct GroupLog {
    partition: PartitionId,
    wal: Wal,
    state: Arc<Mutex<State>>,
}

struct State {
    /// Counts the bytes of the entries in memory, over all groups of the node.
    memory: Gauge,
    entries: BTreeMap<u64, StoredEntry>,
    /// The log ID of the last entry. It is cached because every coalesced heartbeat reads it for every group, and a
    /// tree lookup misses the CPU cache.
    tail: Option<LogId>,
    entry_bytes: u64,
    /// The byte offset of the next entry if `entries` is empty.
    purged_bytes: u64,
    vote: Option<Vote>,
    committed: Option<LogId>,
    purged: Option<LogId>,
    /// The indexes of entries that may still point into the segment buffers that WAL recovery read.
    shared_entries: Range<u64>,
}

struct StoredEntry {
    entry: Entry,
    bytes: u32,
    /// The total bytes of all earlier entries since this log was opened.
    before: u64,
    /// The same for the entries with rows of offline-only feature groups. Only differences are meaningful.
    appended_before: u64,
}

impl StoredEntry {
    fn end(&self) -> u64 {
        self.before + u64::from(self.bytes)
    }

    fn appended_end(&self) -> u64 {
        let is_append =
            matches!(&self.entry.payload, EntryPayload::Normal(of) if stoa_store::Command::is_append(&of.bytes));
        self.appended_before + if is_append { self.bytes.into() } else { 0 }
    }
}

/// The size of a group's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogSize {
    /// The number of entries since the last purge.
    pub entries: u64,
    /// The bytes of those entries.
    pub bytes: u64,
    /// The last entry's index; 0 if there is none.
    pub last: u64,
}

/// The parts of a group's log that `replica/startup_check.rs` examines for signs of lost data.
#[derive(Debug, Clone, Default)]
pub(crate) struct LogBounds {
    pub vote: Option<Vote>,
    pub purged: Option<LogId>,
    /// The first entry.
    pub first: Option<LogId>,
    /// The last entry, or the purge point if the log is empty.
    pub last: Option<LogId>,
    pub committed: Option<LogId>,
    /// The entry at the snapshot's last index, if the log has it.
    pub at_snapshot: Option<LogId>,
    /// The entry at the commit index, if the log has it.
    pub at_committed: Option<LogId>,
}

impl GroupLog {
    /// Opens a group's log from the result of WAL recovery. Fails if a record with a valid checksum cannot be decoded,
    /// as when a newer release wrote it.
    pub fn new(partition: PartitionId, wal: Wal, recovered: RecoveredGroup) -> io::Result<Self> {
        let bad = |what: &str, error: &dyn std::fmt::Display| {
            io::Error::new(io::ErrorKind::InvalidData, format!("{what} of partition {partition} in the log: {error}"))
        };
        let mut state = State::new(wal.memory().clone());
        if let Some(bytes) = recovered.vote {
            state.vote = Some(decode_vote(&bytes).map_err(|e| bad("the vote", &e))?);
        }
        if let Some(bytes) = recovered.committed {
            state.committed = Some(decode_log_id(&bytes).map_err(|e| bad("the committed log ID", &e))?);
        }
        if let Some((_, bytes)) = recovered.purged {
            state.purged = Some(decode_log_id(&bytes).map_err(|e| bad("the purge point", &e))?);
        }
        for (index, bytes) in recovered.entries {
            let entry = decode_entry(index, &bytes).map_err(|e| bad(&format!("entry {index}"), &e))?;
            if state.entries.last_key_value().is_some_and(|(last, _)| last + 1 != index) {
                return Err(bad(&format!("entry {index}"), &"entries before it are missing"));
            }
            if bytes.len() >= SHARED_BYTES_MIN {
                state.shared_entries.end = index.saturating_add(1);
            }
            state.insert(entry, bytes.len());
        }
        Ok(Self { partition, wal, state: Arc::new(Mutex::new(state)) })
    }

    /// Copies about `bytes_max` bytes of recovered entries into their own allocations, and returns whether more remain.
    /// Until it is copied, an entry keeps its whole WAL segment in memory.
    pub(crate) fn copy_recovered(&self, bytes_max: u64) -> bool {
        let State { entries, shared_entries, .. } = &mut *self.lock();
        let mut bytes = 0;
        for (index, stored) in entries.range_mut(shared_entries.clone()) {
            if bytes >= bytes_max {
                shared_entries.start = *index;
                return true;
            }
            if let EntryPayload::Normal(command) = &mut stored.entry.payload
                && stored.bytes as usize >= SHARED_BYTES_MIN
            {
                command.bytes = Bytes::copy_from_slice(&command.bytes);
            }
            bytes += u64::from(stored.bytes);
        }
        *shared_entries = 0..0;
        false
    }

    /// Returns what WAL recovery would find now, so that a failed replica start can be retried in the same process. The
    /// original result of recovery may be outdated, because the failed start may have saved a vote or cleared the log.
    pub(crate) fn recovered(&self) -> RecoveredGroup {
        let state = self.lock();
        RecoveredGroup {
            vote: state.vote.as_ref().map(encode_vote),
            committed: state.committed.as_ref().map(encode_log_id),
            purged: state.purged.as_ref().map(|id| (id.index, encode_log_id(id))),
            entries: state.entries.iter().map(|(index, stored)| (*index, encode_entry(&stored.entry))).collect(),
        }
    }

    /// The size of the log.
    pub fn size(&self) -> LogSize {
        let state = self.lock();
        LogSize {
            entries: state.entries.len() as u64,
            bytes: state.entry_bytes,
            last: state.last().map_or(0, |id| id.index),
        }
    }

    /// Returns the entry at `index`, if the log has it, without copying its command.
    pub(crate) fn entry(&self, index: u64) -> Option<Entry> {
        self.lock().entries.get(&index).map(|stored| stored.entry.clone())
    }

    /// The bytes of the entries after `index`, or of all entries for `None`.
    pub fn bytes_after(&self, index: Option<u64>) -> u64 {
        self.lock().bytes_after(index)
    }

    /// The bytes of those entries after `index` that have rows of offline-only feature groups.
    pub(crate) fn appended_bytes_after(&self, index: u64) -> u64 {
        let entries = &self.lock().entries;
        let ends = entries.range(index + 1..).next().zip(entries.last_key_value());
        ends.map_or(0, |((_, first), (_, last))| last.appended_end() - first.appended_before)
    }

    /// Bytes of all entries since this log was opened, including purged ones.
    pub(crate) fn end_offset(&self) -> u64 {
        let state = self.lock();
        state.entries.last_key_value().map_or(state.purged_bytes, |(_, stored)| stored.end())
    }

    /// The last index that may be purged so that at most `entries` entries and `bytes` bytes up to `covered` remain.
    /// One entry remains even if it is too large, unless a limit is zero. Returns `None` if all entries may remain.
    pub fn purge_limit(&self, covered: u64, entries: u64, bytes: u64) -> Option<u64> {
        self.lock().purge_limit(covered, entries, bytes)
    }

    /// Whether the log ends at `position` and the current term is that entry's. If so, this replica has acknowledged no
    /// later entry that could be committed.
    pub(crate) fn ends_at(&self, position: LogPosition) -> bool {
        let state = self.lock();
        state.vote.is_some_and(|vote| vote.leader_id.term == position.term)
            && state.last().is_some_and(|last| (last.leader_id.term, last.index) == (position.term, position.index))
    }

    /// Whether this replica has never written anything but its first vote.
    pub fn is_pristine(&self, id: ReplicaId) -> bool {
        let state = self.lock();
        state.vote.is_none_or(|vote| vote == first_vote(id)) && state.last().is_none()
    }

    /// The values that the startup check examines. `covered` is the last entry in the snapshot.
    pub(crate) fn bounds(&self, covered: Option<LogId>) -> LogBounds {
        let state = self.lock();
        let at = |id: Option<LogId>| id.and_then(|id| state.entries.get(&id.index)).map(|stored| stored.entry.log_id);
        LogBounds {
            vote: state.vote,
            purged: state.purged,
            first: state.entries.first_key_value().map(|(_, stored)| stored.entry.log_id),
            last: state.last(),
            committed: state.committed,
            at_snapshot: at(covered),
            at_committed: at(state.committed),
        }
    }

    /// Saves the initial vote, which Raft treats like no vote.
    pub(crate) async fn save_first_vote(&mut self, id: ReplicaId) -> io::Result<()> {
        self.save_vote(&first_vote(id)).await
    }

    /// Appends `first` if the replica has a vote but has never had an entry, and waits until the whole log is durable.
    /// Raft must not be running.
    pub(crate) async fn append_if_empty(&self, first: Entry) -> Result<(), WalError> {
        let LogBounds { vote, last, .. } = self.bounds(None);
        if vote.is_some() && last.is_none() {
            self.push(first)?;
        }
        self.sync().await
    }

    /// Appends an entry while Raft is not running.
    pub(crate) fn push(&self, entry: Entry) -> Result<(), WalError> {
        let payload = entry_payload(&entry);
        let bytes = payload.bytes();
        self.wal.append_parts(self.partition.0, vec![(entry.log_id.index, payload)], |_| {})?;
        self.lock().insert(entry, bytes);
        Ok(())
    }

    /// Waits until the entries appended so far are durable. Raft may be running.
    pub(crate) async fn flush(&self) -> Result<(), WalError> {
        self.wal.flush(self.partition.0).await
    }

    /// Waits until the whole log is durable, while Raft is not running.
    pub(crate) async fn sync(&self) -> Result<(), WalError> {
        let Some(vote) = self.lock().vote else { return Ok(()) };
        // The WAL's queue is ordered, so saving the vote again also syncs everything before it.
        self.wal.save_vote(self.partition.0, encode_vote(&vote)).await
    }

    /// Discards all entries, so that the log starts after `covered`.
    pub(crate) async fn restart_after(&mut self, covered: LogId) -> io::Result<()> {
        let keep = self.lock().purged.map(|purged| purged.index);
        self.lock().remove(..);
        self.wal.truncate_after(self.partition.0, keep).await.map_err(io::Error::other)?;
        self.purge(covered).await
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // A panic under this lock could leave the entries and their byte counts inconsistent, so propagate it.
        self.state.lock().expect("no code panics while it holds a group's log")
    }
}

/// Whether the simulator has injected the bug in which a restart forgets a granted lease. The replica then skips its
/// voting delay at startup, and openraft reads its stored vote as uncommitted.
pub(crate) fn ignores_voting_delay() -> bool {
    planted!(VoteAfterRestart)
}

/// An uncommitted vote for the replica itself in term 0. Openraft assumes the same if no vote is stored.
fn first_vote(id: ReplicaId) -> Vote {
    Vote::new(0, id.0)
}

impl Drop for State {
    fn drop(&mut self) {
        self.memory.sub(self.entry_bytes);
    }
}

impl State {
    fn new(memory: Gauge) -> Self {
        let (entries, entry_bytes, purged_bytes) = Default::default();
        let (tail, vote, committed, purged) = Default::default();
        Self { memory, entries, tail, entry_bytes, purged_bytes, vote, committed, purged, shared_entries: 0..0 }
    }

    fn insert(&mut self, entry: Entry, bytes: usize) {
        let index = entry.log_id.index;
        assert!(self.entries.last_key_value().is_none_or(|(last, _)| *last < index), "entries come in their order");
        let before = self.entries.last_key_value().map_or(self.purged_bytes, |(_, stored)| stored.end());
        let appended_before = self.entries.last_key_value().map_or(0, |(_, stored)| stored.appended_end());
        self.entry_bytes += bytes as u64;
        self.memory.add(bytes as u64);
        self.tail = Some(entry.log_id);
        self.entries.insert(index, StoredEntry { entry, bytes: bytes as u32, before, appended_before });
    }

    /// The bytes of the entries after `index`.
    fn bytes_after(&self, index: Option<u64>) -> u64 {
        let from = index.map_or(0, |index| index + 1);
        let first = self.entries.range(from..).next().map(|(_, stored)| stored.before);
        let end = self.entries.last_key_value().map_or(0, |(_, stored)| stored.end());
        first.map_or(0, |before| end - before)
    }

    fn purge_limit(&self, covered: u64, entries: u64, bytes: u64) -> Option<u64> {
        let mut kept = 0;
        let mut newest_first = self.entries.range(..=covered).rev().enumerate();
        newest_first.find_map(|(count, (index, stored))| {
            kept += u64::from(stored.bytes);
            let is_too_much = kept > bytes && (count > 0 || bytes == 0);
            (count as u64 >= entries || is_too_much).then_some(*index)
        })
    }

    fn remove(&mut self, indices: impl RangeBounds<u64>) {
        let removed: Vec<u64> = self.entries.range(indices).map(|(index, _)| *index).collect();
        for index in removed {
            let stored = self.entries.remove(&index).expect("the index was just listed");
            self.entry_bytes -= u64::from(stored.bytes);
            self.memory.sub(u64::from(stored.bytes));
            self.purged_bytes = self.purged_bytes.max(stored.end());
        }
        self.tail = self.entries.last_key_value().map(|(_, stored)| stored.entry.log_id);
    }

    fn last(&self) -> Option<LogId> {
        self.tail.or(self.purged)
    }

    /// Asserts that indexes are consecutive from the purge point, terms never decrease, and the byte counts add up.
    #[cfg(test)]
    fn check(&self) {
        let mut last = self.purged;
        let mut bytes = 0;
        for (index, stored) in &self.entries {
            assert_eq!(*index, stored.entry.log_id.index);
            if let Some(last) = &last {
                assert_eq!(*index, last.index + 1, "the log has a gap after {}", last.index);
                assert!(stored.entry.log_id.leader_id >= last.leader_id, "terms fall at {index}");
            }
            assert_eq!(stored.before, self.entries[self.entries.keys().next().expect("there is one")].before + bytes);
            bytes += u64::from(stored.bytes);
            last = Some(stored.entry.log_id);
        }
        assert_eq!((bytes, last), (self.entry_bytes, self.last()));
    }

    fn read(&self, range: impl RangeBounds<u64>, bytes_max: usize) -> Vec<Entry> {
        let mut bytes = 0;
        let mut out: Vec<Entry> = Vec::new();
        for stored in self.entries.range(range).map(|(_, stored)| stored) {
            bytes += stored.bytes as usize;
            if bytes > bytes_max && !out.is_empty() {
                break;
            }
            out.push(stored.entry.clone());
        }
        out
    }
}

impl RaftLogReader<StoaTypes> for GroupLog {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        // `BTreeMap::range` panics if the start is after the end, and openraft may pass such a range.
        let start = match range.start_bound() {
            Bound::Included(&at) => at,
            Bound::Excluded(&at) => at + 1,
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(&at) => at.saturating_add(1),
            Bound::Excluded(&at) => at,
            Bound::Unbounded => u64::MAX,
        };
        if start >= end {
            return Ok(Vec::new());
        }
        Ok(self.lock().read(start..end, usize::MAX))
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        if start >= end {
            return Ok(Vec::new());
        }
        Ok(self.lock().read(start..end, REPLICATION_BYTES_MAX))
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.lock().vote.map(|vote| Vote { committed: vote.committed && !ignores_voting_delay(), ..vote }))
    }
}

impl RaftLogStorage<StoaTypes> for GroupLog {
    type LogReader = GroupLog;

    async fn get_log_state(&mut self) -> Result<LogState<StoaTypes>, io::Error> {
        let state = self.lock();
        Ok(LogState { last_purged_log_id: state.purged, last_log_id: state.last() })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        self.wal.save_vote(self.partition.0, encode_vote(vote)).await.map_err(io::Error::other)?;
        self.lock().vote = Some(*vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        if let Some(id) = &committed {
            self.wal.save_committed(self.partition.0, encode_log_id(id)).map_err(io::Error::other)?;
        }
        self.lock().committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        let state = self.lock();
        // The committed log ID may have become durable before the entries that it covers.
        Ok(state.committed.min(state.last()))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<StoaTypes>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let mut batch = Vec::new();
        let mut entries = entries.into_iter().peekable();
        // Openraft may append entries that the log already has, or that conflict with its tail. The WAL accepts only
        // the next index, so skip the former and truncate before the latter.
        let conflict_index = {
            let state = self.lock();
            let is_present = |entry: &Entry| {
                state.entries.get(&entry.log_id.index).is_some_and(|stored| stored.entry.log_id == entry.log_id)
            };
            while entries.next_if(is_present).is_some() {}
            entries.peek().map(|entry| entry.log_id.index).filter(|index| state.entries.contains_key(index))
        };
        if let Some(index) = conflict_index {
            self.lock().remove(index..);
            let keep = index.checked_sub(1);
            self.wal.truncate_after(self.partition.0, keep).await.map_err(io::Error::other)?;
        }
        // The WAL space that was reserved before openraft saw the entries is released once they are durable.
        let mut reservations: Vec<Arc<Reservation>> = Vec::new();
        {
            let mut state = self.lock();
            for mut entry in entries {
                if let EntryPayload::Normal(command) = &mut entry.payload {
                    reservations.extend(command.take_reservation());
                }
                let (index, payload) = (entry.log_id.index, entry_payload(&entry));
                state.insert(entry, payload.bytes());
                batch.push((index, payload));
            }
        }
        let done = move |result: Result<(), WalError>| {
            drop(reservations);
            callback.io_completed(result.map_err(io::Error::other));
        };
        self.wal.append_parts(self.partition.0, batch, done).map_err(io::Error::other)
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        let keep = last_log_id.map(|id| id.index);
        self.lock().remove(keep.map_or(0, |index| index + 1)..);
        self.wal.truncate_after(self.partition.0, keep).await.map_err(io::Error::other)
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        let id = encode_log_id(&log_id);
        let upto = if planted!(PurgePastSnapshot) { log_id.index + 64 } else { log_id.index };
        {
            let mut state = self.lock();
            if state.purged.as_ref().is_some_and(|purged| *purged >= log_id) {
                return Ok(());
            }
            state.remove(..=upto);
            state.purged = Some(log_id);
        }
        self.wal.purge(self.partition.0, upto, id).await.map_err(io::Error::other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::types::{Command, log_id};

    fn entry(index: u64, bytes: usize) -> Entry {
        let payload = EntryPayload::Normal(Command::new(vec![0; bytes].into()));
        Entry { log_id: log_id(1, index), payload }
    }

    #[test]
    fn what_is_kept_behind_a_snapshot_is_bounded_by_entries_and_by_bytes() {
        let mut state = State::new(stoa_env::Bounds::default().node_gauge("bytes", 10_000));
        (1..=20).for_each(|index| state.insert(entry(index, 0), 10));
        let cases = [
            ((15, 5, 1_000), Some(10)),
            ((15, 15, 1_000), None),
            ((15, 5, 50), Some(10)),
            ((15, 5, 49), Some(11)),
            ((15, 5, 9), Some(14)),
            ((15, 5, 0), Some(15)),
            ((15, 0, 1_000), Some(15)),
            ((25, 3, 1_000), Some(17)),
        ];
        for ((covered, entries, bytes), purgeable) in cases {
            assert_eq!(state.purge_limit(covered, entries, bytes), purgeable, "{covered}, {entries}, {bytes}");
        }
    }

    #[test]
    fn the_bytes_after_any_place_are_known_through_appends_cuts_and_purges() {
        let memory = stoa_env::Bounds::default().node_gauge("bytes", 10_000);
        let mut state = State::new(memory.clone());
        let check = |state: &State| {
            state.check();
            for from in 0..30 {
                let slots = state.entries.range(from + 1..).map(|(_, stored)| u64::from(stored.bytes));
                assert_eq!(state.bytes_after(Some(from)), slots.sum::<u64>(), "after {from}");
            }
            assert_eq!(state.bytes_after(None), state.entry_bytes);
        };
        (0..20).for_each(|index| state.insert(entry(index, 0), index as usize * 10));
        check(&state);
        state.remove(15..);
        (15..25).for_each(|index| state.insert(entry(index, 0), 7));
        check(&state);
        state.remove(..=10);
        state.purged = Some(log_id(1, 10));
        check(&state);
        state.remove(..);
        state.purged = Some(log_id(1, 24));
        check(&state);
        state.insert(entry(25, 0), 3);
        check(&state);
        assert_eq!(state.bytes_after(Some(24)), 3);
        let high = memory.bound_and_high().1;
        assert_eq!(high, (0..20).map(|index| index * 10).sum::<u64>());
        drop(state);
        memory.add(high + 1);
        assert_eq!(memory.bound_and_high().1, high + 1, "all has been given back");
    }
}
