//! The timestamps that a leader gives its commands. They advance partition time, by which rows expire.

use std::time::Duration;

use stoa_protocol::limits::EVENT_FUTURE_US_MAX;
use stoa_store::Command;

use super::ClusterTime;
use crate::replicas::hosted::HostedReplica;

/// How long the first timestamp of a partition waits for another node's clock.
const FIRST_STAMP_WAIT_MAX: Duration = Duration::from_secs(1);

/// How far the time in a partition's log may lag cluster time while the partition is being read.
const STAMP_BEHIND_US_MAX: i64 = 1_000_000;

/// The time of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stamp {
    pub us: i64,
    /// Events up to this time are accepted.
    pub events_until_us: i64,
}

impl ClusterTime {
    /// The timestamp for a new command: cluster time. Until a peer's clock has been sampled, it is the partition's time
    /// instead, but no later than this node's wall clock.
    pub(crate) fn stamp(&self, hosted: &HostedReplica) -> Stamp {
        let now = self.ctx.now();
        let (us, latest_us) = match self.cluster_clock() {
            Some(clock) => (clock.time_us(now), clock.latest_us(now)),
            None => match (self.ctx.wall_us(), hosted.view.time_us(now)) {
                (own_us, i64::MIN) => (own_us, own_us),
                (own_us, known_us) => (own_us.min(known_us), own_us),
            },
        };
        Stamp { us, events_until_us: latest_us.saturating_add(EVENT_FUTURE_US_MAX) }
    }

    /// Like [`Self::stamp`], but waits briefly for cluster time if the log has no time to continue from.
    pub(crate) async fn first_stamp(&self, hosted: &HostedReplica, timeout: Duration) -> Stamp {
        if hosted.view.time_us(self.ctx.now()) == i64::MIN {
            _ = self.wait_for_time(FIRST_STAMP_WAIT_MAX.min(timeout / 4)).await;
        }
        self.stamp(hosted)
    }

    /// Whether a replica that has just started has a recent partition time. A leader that has not sampled a peer's
    /// clock yet, or whose log is slow, returns a read index without a timestamp. The replica then asks again.
    pub(crate) fn knows_time(&self, hosted: &HostedReplica) -> bool {
        if !hosted.view.expires() {
            return true;
        }
        let expected = self.cluster_clock().map(|clock| clock.time_us(self.ctx.now()));
        let known_us = hosted.view.time_us(self.ctx.now());
        expected.is_some_and(|us| us.saturating_sub(known_us) <= STAMP_BEHIND_US_MAX)
    }

    /// Logs the current time in a partition that this node leads, if its rows expire and its time lags. It first waits
    /// for cluster time, because the log of an idle partition is no guide. On failure, reads use the last known time.
    pub(crate) async fn stamp_if_due(&self, hosted: &HostedReplica, timeout: Duration) {
        let deadline = self.ctx.now().plus(timeout);
        if !hosted.view.expires() || !hosted.replica.is_leader() {
            return;
        }
        _ = self.wait_for_time(timeout).await;
        let stamp = self.stamp(hosted);
        let behind_us = stamp.us.saturating_sub(hosted.view.reader().time_us());
        if behind_us <= STAMP_BEHIND_US_MAX {
            return;
        }
        let command = Command::Stamp { stamp_us: stamp.us }.encode();
        if let Err(error) = hosted.replica.propose(command, deadline.since(self.ctx.now())).await {
            tracing::debug!(partition = hosted.replica.partition().0, %error, "cannot advance partition time");
        }
    }
}
