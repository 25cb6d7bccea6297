//! A snapshot on its way here. One transfer at a time for each group:
//! - It begins with the sender's vote, which goes through openraft first: a sender that is deposed is told so before it
//!   sends a byte, so two senders cannot replace each other's transfer over and over; and this replica's vote is durable
//!   before the first byte of a snapshot of that term is.
//! - The same snapshot again (equal meta data, lengths and checksums) goes on where it stopped: a sender that is
//!   interrupted does not begin anew.
//! - A snapshot that is applied already is answered with success, once the log is durable.
//! - While it is installed, a new begin waits; then it finds the snapshot applied. The install goes on if its caller has
//!   given up. A few calls wait, and more are refused: senders that are in earnest send them again.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::Snapshot;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, AppendError, SnapshotResponse};
use stoa_env::{BootTime, Bounds, Gauge, Hold};
use tokio::sync::{Mutex, OwnedMutexGuard, OwnedSemaphorePermit, Semaphore};

use crate::checksum::checksum;
use crate::envelope::RaftAnswer;
use crate::log::GroupLog;
use crate::runtime::NodeContext;
use crate::snapshots::{ChunkInfo, SnapshotStore, SnapshotWriter, reach};
use crate::state_machine::StateMachine;
use crate::types::{SnapshotMeta, StoaTypes, Vote};

/// A transfer that nothing was heard of for so long is dropped, and its files removed.
const IDLE_MAX: Duration = Duration::from_secs(60);

/// Calls of transfers that are here at once, of one group. A leader has one on its way; one that it has given up and one of
/// a leader before it may be here as well, each once more if the network has doubled it.
const CALLS_MAX: usize = 8;

type Raft = openraft::Raft<StoaTypes, StateMachine>;

/// The place for the one transfer.
pub(crate) struct Incoming {
    snapshots: SnapshotStore,
    log: GroupLog,
    slot: Arc<Mutex<Option<Transfer>>>,
    calls: Calls,
}

/// Those that are here.
struct Calls {
    places: Arc<Semaphore>,
    gauge: Gauge,
}

/// The place of a call that is here.
struct Call(#[allow(dead_code)] (Hold, OwnedSemaphorePermit)); // held, never read; the count falls before the permit is back

impl Calls {
    fn new(bounds: &Bounds) -> Self {
        let gauge = bounds.gauge("calls of snapshot transfers of a group", CALLS_MAX as u64);
        Self { places: Arc::new(Semaphore::new(CALLS_MAX)), gauge }
    }

    fn enter(&self) -> Result<Call, String> {
        let refused = |_| format!("{CALLS_MAX} snapshot transfer requests are already in progress; retry the request");
        let permit = self.places.clone().try_acquire_owned().map_err(refused)?;
        Ok(Call((self.gauge.hold(1), permit)))
    }
}

struct Transfer {
    number: u64,
    writer: SnapshotWriter,
    chunks: Vec<ChunkInfo>,
    /// The slices received of the next chunk.
    partial: Vec<u8>,
    touched: BootTime,
}

/// What a sender announces.
pub(crate) struct Announcement {
    pub transfer: u64,
    pub vote: Vote,
    pub meta: SnapshotMeta,
    pub chunks: Vec<ChunkInfo>,
}

impl Incoming {
    pub(crate) fn new(snapshots: SnapshotStore, log: GroupLog, bounds: &Bounds) -> Self {
        Self { snapshots, log, slot: Arc::default(), calls: Calls::new(bounds) }
    }

    /// Answers where the sender should go on, or that there is no need to.
    pub(crate) async fn begin(&self, raft: &Raft, now: BootTime, asked: Announcement) -> Result<RaftAnswer, String> {
        let _call = self.calls.enter()?;
        let heartbeat =
            AppendEntriesRequest { vote: asked.vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
        match raft.append_entries(heartbeat).await.map_err(|e| e.to_string())? {
            Ok(_) => {}
            Err(AppendError::HigherVote(vote)) => {
                return Ok(RaftAnswer::SnapshotInstalled(SnapshotResponse { vote }));
            }
            Err(AppendError::Conflict { .. }) => {
                return Err("unexpected log conflict for an append with no previous entry".into());
            }
        }
        let mut slot = self.slot.lock().await;
        let applied = raft.metrics().borrow_watched().last_applied;
        if reach(applied.as_ref()) >= reach(asked.meta.last_log_id.as_ref()) {
            drop_transfer(&mut slot).await?;
            drop(slot);
            // A follower applies what the other voters have committed without waiting for its own disk.
            self.log.flush().await.map_err(|e| e.to_string())?;
            return Ok(RaftAnswer::SnapshotInstalled(SnapshotResponse { vote: asked.vote }));
        }
        let same = |t: &&mut Transfer| *t.writer.meta() == asked.meta && t.chunks == asked.chunks;
        if let Some(transfer) = slot.as_mut().filter(same) {
            (transfer.number, transfer.touched) = (asked.transfer, now);
            return Ok(RaftAnswer::SnapshotGoOn { next: transfer.writer.chunks().len() as u32 });
        }
        drop_transfer(&mut slot).await?;
        let writer = self.snapshots.create(asked.meta).await.map_err(|e| e.to_string())?;
        *slot =
            Some(Transfer { number: asked.transfer, writer, chunks: asked.chunks, partial: Vec::new(), touched: now });
        Ok(RaftAnswer::SnapshotGoOn { next: 0 })
    }

    /// Takes the next chunk or a slice of it. Repeating a call whose answer was lost is harmless.
    pub(crate) async fn chunk(
        &self,
        now: BootTime,
        transfer: u64,
        number: u32,
        offset: u32,
        bytes: Bytes,
    ) -> Result<RaftAnswer, String> {
        let _call = self.calls.enter()?;
        let mut slot = self.slot.lock().await;
        let incoming =
            slot.as_mut().filter(|i| i.number == transfer).ok_or("no such snapshot transfer is in progress")?;
        incoming.touched = now;
        let written = incoming.writer.chunks().len();
        if number as usize + 1 == written {
            return Ok(RaftAnswer::SnapshotGoOn { next: written as u32 });
        }
        let info = *incoming.chunks.get(written).ok_or("more chunks than were announced")?;
        let invalid = || format!("chunk {number} is damaged or out of order (expected chunk {written})");
        let (partial, offset, length) = (&mut incoming.partial, offset as usize, info.bytes as usize);
        if number as usize != written || offset > partial.len() || offset + bytes.len() > length {
            return Err(invalid());
        }
        if bytes.len() < length {
            partial.reserve_exact(length - partial.len());
            partial.extend_from_slice(bytes.get(partial.len() - offset..).unwrap_or_default());
            if partial.len() < length {
                return Ok(RaftAnswer::SnapshotGoOn { next: number });
            }
        }
        let assembled = std::mem::take(partial);
        let bytes = if bytes.len() < length { assembled.into() } else { bytes };
        if checksum(&bytes).await != info.crc {
            return Err(invalid());
        }
        if let Err(error) = incoming.writer.write_file(bytes, info.continued).await {
            // The file may be there in part, or fill the device: the transfer begins anew.
            drop_transfer(&mut slot).await?;
            return Err(error.to_string());
        }
        Ok(RaftAnswer::SnapshotGoOn { next: written as u32 + 1 })
    }

    /// Installs what has come whole.
    pub(crate) async fn install(
        &self,
        raft: &Raft,
        context: &NodeContext,
        transfer: u64,
        vote: Vote,
    ) -> Result<RaftAnswer, String> {
        let _call = self.calls.enter()?;
        let slot = self.slot.clone().lock_owned().await;
        if !slot.as_ref().is_some_and(|i| i.number == transfer && i.writer.chunks() == i.chunks) {
            return Err("no such snapshot transfer is in progress, or chunks are missing".into());
        }
        let (raft, context) = (raft.clone(), context.clone());
        let installing =
            stoa_env::spawn("install a snapshot", async move { context.run(install_whole(raft, slot, vote)).await });
        match installing.await {
            Ok(Some(answer)) => answer,
            _ => Err("snapshot installation panicked".into()),
        }
    }

    /// Keeps a transfer from expiring while its sender waits for the rate limit.
    pub(crate) fn touch(&self, now: BootTime) {
        if let Ok(Some(transfer)) = self.slot.try_lock().as_deref_mut() {
            transfer.touched = now;
        }
    }

    /// Whether a transfer has begun, and has neither ended nor been dropped.
    pub(crate) fn is_under_way(&self) -> bool {
        !self.slot.try_lock().is_ok_and(|slot| slot.is_none())
    }

    /// Ends all transfers, and all writing of snapshots.
    pub(crate) async fn close(&self) {
        self.snapshots.close().await;
    }

    /// Drops a transfer that nothing was heard of for long, and snapshots that nobody reads any more.
    pub(crate) async fn tidy(&self, now: BootTime) {
        self.discard(|_, touched| now.since(touched) > IDLE_MAX).await;
    }

    /// The same for a transfer that is stale by its snapshot and the time of its last call.
    pub(crate) async fn discard(&self, is_stale: impl Fn(&SnapshotMeta, BootTime) -> bool) {
        self.snapshots.tidy_unless_busy().await;
        let Ok(mut slot) = self.slot.try_lock() else { return };
        if slot.as_ref().is_some_and(|transfer| is_stale(transfer.writer.meta(), transfer.touched))
            && let Err(why) = drop_transfer(&mut slot).await
        {
            tracing::warn!(why, "failed to remove a partially received snapshot");
        }
    }
}

async fn drop_transfer(slot: &mut Option<Transfer>) -> Result<(), String> {
    match slot.take() {
        Some(old) => old.writer.abandon().await.map_err(|e| e.to_string()),
        None => Ok(()),
    }
}

async fn install_whole(
    raft: Raft,
    mut slot: OwnedMutexGuard<Option<Transfer>>,
    vote: Vote,
) -> Result<RaftAnswer, String> {
    let transfer = slot.take().expect("it was there when the lock was taken");
    let handle = transfer.writer.finish().await.map_err(|e| e.to_string())?;
    let snapshot = Snapshot { meta: handle.meta.clone(), snapshot: handle };
    let answer = raft.install_full_snapshot(vote, snapshot).await.map_err(|e| e.to_string())?;
    Ok(RaftAnswer::SnapshotInstalled(answer))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_beyond_the_bound_are_refused_until_one_has_left() {
        let bounds = Bounds::default();
        let calls = Calls::new(&bounds);
        let mut here: Vec<_> = (0..CALLS_MAX).map(|_| calls.enter().unwrap()).collect();
        assert!(calls.enter().is_err_and(|why| why.contains("retry the request")));
        here.pop();
        let _again = calls.enter().unwrap();
        assert_eq!(bounds.table()[0].high, CALLS_MAX as u64);
    }
}
