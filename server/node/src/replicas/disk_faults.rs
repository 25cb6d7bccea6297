//! Detects a full or stalled disk from the progress of the write-ahead log.

use std::time::Duration;

use stoa_protocol::health::{Cause, Fault};

use super::table::ReplicaTable;
use crate::context::lock;

/// How long entries may wait for a sync before the disk counts as stalled.
const SYNC_WAIT_MAX: Duration = Duration::from_secs(2);

impl ReplicaTable {
    /// The fault of a full or stalled disk, if any. Detecting a stall takes two calls, [`SYNC_WAIT_MAX`] apart.
    pub(crate) fn disk_fault(&self) -> Option<Fault> {
        let mut waiting = lock(&self.log_wait);
        let (log, now) = (self.ctx.env.wal.stats(), self.ctx.now());
        let done = [log.syncs, log.live_bytes];
        let since = waiting.filter(|(then, _)| *then == done).map_or(now, |(_, since)| since);
        *waiting = (log.queue_bytes > 0).then_some((done, since));
        let stalled = waiting.is_some() && now.since(since) >= SYNC_WAIT_MAX;
        match log.full {
            true => Some(Fault::new(Cause::DiskFull, "the disk is full")),
            false => stalled.then(|| Fault::new(Cause::DiskStalled, "the disk is unresponsive")),
        }
    }
}
