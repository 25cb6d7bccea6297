//! Preserves last-write-wins order after an operator has accepted a jump of cluster time (`stoa clock accept`). Clients
//! keep timestamping rows with the old time until they next synchronize their clocks.

use std::time::Duration;

use stoa_env::BootTime;
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroup, RowBatch, RowOp};

use super::ClusterTime;
use super::cluster_clock::{ClusterClock, SKEW_US_MAX};
use super::skew::ACCEPTED_FOR;
use super::sync::Time;
use crate::context::lock;

/// How long a client may keep using the old time. Clients of all releases synchronize every 10 s.
const CLIENT_LAG_MAX: Duration = Duration::from_secs(11);
const RETRY_MS: u32 = 500;

/// A step of cluster time on this node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Jump {
    at: BootTime,
    by_us: i64,
}

impl Time {
    /// Replaces the clock, and records any jump. A node can adopt the new time from a peer before the operator's
    /// request reaches it, so even jumps that were not yet accepted are recorded.
    pub(super) fn set_clock(&mut self, clock: ClusterClock, now: BootTime) {
        let by_us = self.clock.replace(clock).map_or(0, |old| clock.time_us(now).saturating_sub(old.time_us(now)));
        if by_us.saturating_abs() > SKEW_US_MAX {
            self.jump = Some(Jump { at: now, by_us });
        }
    }
}

impl ClusterTime {
    /// Rejects a batch whose event times come from cluster time if it could supersede a write that is made later.
    pub(crate) fn check_jump(&self, group: &FeatureGroup, batch: &RowBatch, stamp_us: i64) -> Result<(), ErrorBody> {
        let (Time { jump, accepted_until, .. }, now) = (*lock(&self.time), self.ctx.now());
        let Some(Jump { at, by_us }) = jump.filter(|_| now < accepted_until) else { return Ok(()) };
        // A forward jump does not affect feature groups with writer-supplied event times, because their deletes are
        // timestamped no earlier than the client's own wall clock.
        if by_us > 0 && group.event_time.is_none() && now.since(at) < CLIENT_LAG_MAX {
            let message = "cluster time was set forward; rows without an event time wait until all clients have it";
            return Err(ErrorBody { retry_after_ms: RETRY_MS, ..ErrorBody::new(ErrorCode::NotReady, message) });
        }
        let old_times = stamp_us + SKEW_US_MAX / 2..stamp_us.saturating_sub(by_us).saturating_add(SKEW_US_MAX);
        let mut stamped = (0..batch.rows()).filter(|row| group.event_time.is_none() || batch.op(*row) == RowOp::Delete);
        if by_us < 0 && now.since(at) < ACCEPTED_FOR && stamped.any(|row| old_times.contains(&batch.event_time(row))) {
            let message = "cluster time was set back after the client had read it; repeat the write";
            return Err(ErrorBody::new(ErrorCode::EventInFuture, message));
        }
        Ok(())
    }
}
