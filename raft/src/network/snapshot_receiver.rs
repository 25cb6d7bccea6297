//! The receiving side of InstallSnapshot. A group receives one snapshot at a time.
//!
//! - A transfer begins by passing the sender's vote to openraft. So a deposed leader is rejected before it sends any
//!   data, and two senders cannot keep replacing each other's transfer. It also makes this replica's vote durable
//!   before any snapshot of that term.
//! - A transfer of the same snapshot (equal metadata, lengths and checksums) resumes where it stopped.
//! - A snapshot whose entries are already applied is acknowledged at once, after the log is durable.
//! - During an installation, a new transfer waits and then finds the snapshot applied. The installation continues if
//!   its request is cancelled. Only a few requests may wait; the rest are rejected, and a live sender retries them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::Snapshot;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, AppendError, SnapshotResponse};
use stoa_env::{BootTime, Bounds, Gauge, GaugeGuard};
use tokio::sync::{Mutex, OwnedMutexGuard, OwnedSemaphorePermit, Semaphore};

use crate::log::group_log::GroupLog;
use crate::log::types::{SnapshotMeta, StoaTypes, Vote};
use crate::machine::adapter::StateMachine;
use crate::network::envelope::RaftResponse;
use crate::runtime::NodeContext;
use crate::snapshot::checksum::checksum;
use crate::snapshot::manifest::ChunkInfo;
use crate::snapshot::store::{SnapshotStore, log_order};
use crate::snapshot::writer::SnapshotWriter;

/// A transfer that has been idle for this long is discarded with its files.
const IDLE_MAX: Duration = Duration::from_secs(60);

/// The maximum number of concurrent snapshot requests per group. The leader has one outstanding. One that it has
/// abandoned and one from an earlier leader may also be present, and the network may duplicate each.
const REQUESTS_MAX: usize = 8;

type Raft = openraft::Raft<StoaTypes, StateMachine>;

/// Receives and installs the snapshots of one group.
pub(crate) struct SnapshotReceiver {
    snapshots: SnapshotStore,
    log: GroupLog,
    slot: Arc<Mutex<Option<Transfer>>>,
    requests: RequestLimit,
}

/// Limits the number of concurrent requests.
struct RequestLimit {
    permits: Arc<Semaphore>,
    gauge: Gauge,
}

/// Counts one request until it is dropped.
// The fields are never read. They drop in order, so the gauge is decremented before the permit is released.
struct RequestPermit(#[allow(dead_code)] (GaugeGuard, OwnedSemaphorePermit));

impl RequestLimit {
    fn new(bounds: &Bounds) -> Self {
        let gauge = bounds.gauge("calls of snapshot transfers of a group", REQUESTS_MAX as u64);
        Self { permits: Arc::new(Semaphore::new(REQUESTS_MAX)), gauge }
    }

    fn enter(&self) -> Result<RequestPermit, String> {
        let refused =
            |_| format!("{REQUESTS_MAX} snapshot transfer requests are already in progress; retry the request");
        let permit = self.permits.clone().try_acquire_owned().map_err(refused)?;
        Ok(RequestPermit((self.gauge.track(1), permit)))
    }
}

struct Transfer {
    number: u64,
    writer: SnapshotWriter,
    chunks: Vec<ChunkInfo>,
    /// The slices received of the next chunk.
    partial: Vec<u8>,
    used_at: BootTime,
}

/// The content of a `SnapshotBegin` request.
pub(crate) struct BeginRequest {
    pub transfer: u64,
    pub vote: Vote,
    pub meta: SnapshotMeta,
    pub chunks: Vec<ChunkInfo>,
}

impl SnapshotReceiver {
    pub(crate) fn new(snapshots: SnapshotStore, log: GroupLog, bounds: &Bounds) -> Self {
        Self { snapshots, log, slot: Arc::default(), requests: RequestLimit::new(bounds) }
    }

    /// Starts or resumes a transfer. Responds with the next chunk to send, or that the snapshot is not needed.
    pub(crate) async fn begin(&self, raft: &Raft, now: BootTime, begin: BeginRequest) -> Result<RaftResponse, String> {
        let _permit = self.requests.enter()?;
        let heartbeat =
            AppendEntriesRequest { vote: begin.vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
        match raft.append_entries(heartbeat).await.map_err(|e| e.to_string())? {
            Ok(_) => {}
            Err(AppendError::HigherVote(vote)) => {
                return Ok(RaftResponse::SnapshotInstalled(SnapshotResponse { vote }));
            }
            Err(AppendError::Conflict { .. }) => {
                return Err("unexpected log conflict for an append with no previous entry".into());
            }
        }
        let mut slot = self.slot.lock().await;
        let applied = raft.metrics().borrow_watched().last_applied;
        if log_order(applied.as_ref()) >= log_order(begin.meta.last_log_id.as_ref()) {
            drop_transfer(&mut slot).await?;
            drop(slot);
            // Applied does not imply durable: a follower applies committed entries without waiting for its own disk.
            // Flush the log before acknowledging them.
            self.log.flush().await.map_err(|e| e.to_string())?;
            return Ok(RaftResponse::SnapshotInstalled(SnapshotResponse { vote: begin.vote }));
        }
        let is_same = |t: &&mut Transfer| t.writer.meta == begin.meta && t.chunks == begin.chunks;
        if let Some(transfer) = slot.as_mut().filter(is_same) {
            (transfer.number, transfer.used_at) = (begin.transfer, now);
            return Ok(RaftResponse::SnapshotContinue { next: transfer.writer.chunks.len() as u32 });
        }
        drop_transfer(&mut slot).await?;
        let writer = self.snapshots.create(begin.meta).await.map_err(|e| e.to_string())?;
        *slot =
            Some(Transfer { number: begin.transfer, writer, chunks: begin.chunks, partial: Vec::new(), used_at: now });
        Ok(RaftResponse::SnapshotContinue { next: 0 })
    }

    /// Accepts the next chunk or a slice of it. Repeating a request whose response was lost is harmless.
    pub(crate) async fn chunk(
        &self,
        now: BootTime,
        transfer: u64,
        number: u32,
        offset: u32,
        bytes: Bytes,
    ) -> Result<RaftResponse, String> {
        let _permit = self.requests.enter()?;
        let mut slot = self.slot.lock().await;
        let incoming =
            slot.as_mut().filter(|i| i.number == transfer).ok_or("no such snapshot transfer is in progress")?;
        incoming.used_at = now;
        let written = incoming.writer.chunks.len();
        if number as usize + 1 == written {
            return Ok(RaftResponse::SnapshotContinue { next: written as u32 });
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
                return Ok(RaftResponse::SnapshotContinue { next: number });
            }
        }
        let assembled = std::mem::take(partial);
        let bytes = if bytes.len() < length { assembled.into() } else { bytes };
        if checksum(&bytes).await != info.crc {
            return Err(invalid());
        }
        if let Err(error) = incoming.writer.write_file(bytes, info.continued).await {
            // The file may be incomplete or may fill the disk, so the transfer starts over.
            drop_transfer(&mut slot).await?;
            return Err(error.to_string());
        }
        Ok(RaftResponse::SnapshotContinue { next: written as u32 + 1 })
    }

    /// Installs a completely received snapshot.
    pub(crate) async fn install(
        &self,
        raft: &Raft,
        context: &NodeContext,
        transfer: u64,
        vote: Vote,
    ) -> Result<RaftResponse, String> {
        let _permit = self.requests.enter()?;
        let slot = self.slot.clone().lock_owned().await;
        if !slot.as_ref().is_some_and(|i| i.number == transfer && i.writer.chunks == i.chunks) {
            return Err("no such snapshot transfer is in progress, or chunks are missing".into());
        }
        let (raft, context) = (raft.clone(), context.clone());
        let installing =
            stoa_env::spawn("install a snapshot", async move { context.run(finish_transfer(raft, slot, vote)).await });
        match installing.await {
            Ok(Some(response)) => response,
            _ => Err("snapshot installation panicked".into()),
        }
    }

    /// Keeps a transfer from expiring while its sender waits for the rate limit.
    pub(crate) fn touch(&self, now: BootTime) {
        if let Ok(Some(transfer)) = self.slot.try_lock().as_deref_mut() {
            transfer.used_at = now;
        }
    }

    /// Whether a transfer has begun and has neither finished nor been discarded.
    pub(crate) fn is_in_progress(&self) -> bool {
        !self.slot.try_lock().is_ok_and(|slot| slot.is_none())
    }

    /// Prevents all snapshot transfers and local snapshot builds from completing. See [`SnapshotStore::close`].
    pub(crate) async fn close(&self) {
        self.snapshots.close().await;
    }

    /// Discards a transfer that has been idle for too long, and superseded snapshots that have no readers.
    pub(crate) async fn discard_idle(&self, now: BootTime) {
        self.discard(|_, used_at| now.since(used_at) > IDLE_MAX).await;
    }

    /// Like [`Self::discard_idle`], but `is_stale` decides from the snapshot's metadata and the time of the last
    /// request.
    pub(crate) async fn discard(&self, is_stale: impl Fn(&SnapshotMeta, BootTime) -> bool) {
        self.snapshots.try_remove_superseded().await;
        let Ok(mut slot) = self.slot.try_lock() else { return };
        if slot.as_ref().is_some_and(|transfer| is_stale(&transfer.writer.meta, transfer.used_at))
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

async fn finish_transfer(
    raft: Raft,
    mut slot: OwnedMutexGuard<Option<Transfer>>,
    vote: Vote,
) -> Result<RaftResponse, String> {
    let transfer = slot.take().expect("it was there when the lock was taken");
    let handle = transfer.writer.finish().await.map_err(|e| e.to_string())?;
    let snapshot = Snapshot { meta: handle.meta.clone(), snapshot: handle };
    let response = raft.install_full_snapshot(vote, snapshot).await.map_err(|e| e.to_string())?;
    Ok(RaftResponse::SnapshotInstalled(response))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_beyond_the_bound_are_refused_until_one_has_left() {
        let bounds = Bounds::default();
        let requests = RequestLimit::new(&bounds);
        let mut permits: Vec<_> = (0..REQUESTS_MAX).map(|_| requests.enter().unwrap()).collect();
        assert!(requests.enter().is_err_and(|why| why.contains("retry the request")));
        permits.pop();
        let _again = requests.enter().unwrap();
        assert_eq!(bounds.table()[0].high, REQUESTS_MAX as u64);
    }
}
