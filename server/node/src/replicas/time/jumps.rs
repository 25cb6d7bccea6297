//! Keeps writes in order after an accepted jump of cluster time. Clients go on using the old time until they next ask.

use std::time::Duration;

use stoa_env::BootTime;
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroup, RowBatch, RowOp};

use super::ClusterTime;
use super::cluster_clock::{ClusterClock, SKEW_US_MAX};
use super::skew::ACCEPTED_FOR;
use super::sync::Time;
use crate::context::tasks::lock;

/// Clients of all releases ask every 10 s.
const CLIENT_LAG_MAX: Duration = Duration::from_secs(11);
const RETRY_MS: u32 = 500;

/// A step of cluster time on this node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Jump {
    at: BootTime,
    by_us: i64,
}

impl Time {
    /// A node can take the new time from a peer before the operator's request reaches it, so every step is noted.
    pub(super) fn set_clock(&mut self, clock: ClusterClock, now: BootTime) {
        let by_us = self.clock.replace(clock).map_or(0, |old| clock.time_us(now).saturating_sub(old.time_us(now)));
        if by_us.saturating_abs() > SKEW_US_MAX {
            self.jump = Some(Jump { at: now, by_us });
        }
    }
}

impl ClusterTime {
    /// Refuses a batch that takes its event times from cluster time if it could hide a later write.
    pub(crate) fn check_jump(&self, group: &FeatureGroup, batch: &RowBatch, stamp_us: i64) -> Result<(), ErrorBody> {
        let (Time { jump, accepted_until, .. }, now) = (*lock(&self.time), self.ctx.now());
        let Some(Jump { at, by_us }) = jump.filter(|_| now < accepted_until) else { return Ok(()) };
        // Where writers supply event times, a delete has at least the time of its client's own clock.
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
