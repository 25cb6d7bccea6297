//! The timestamps that a leader gives its commands. They advance partition time, by which rows expire.

use std::time::Duration;

use stoa_protocol::limits::EVENT_FUTURE_US_MAX;

use crate::{HostedReplica, Services};

/// How long the first timestamp of a partition waits for another node's clock.
const FIRST_STAMP_WAIT_MAX: Duration = Duration::from_secs(1);

/// The time of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stamp {
    pub us: i64,
    /// Events up to this time are accepted.
    pub events_until_us: i64,
}

impl Services {
    /// Cluster time. Until a peer has responded, partition time continues from the log instead.
    pub(crate) fn stamp(&self, hosted: &HostedReplica) -> Stamp {
        let now = self.now();
        let (us, latest_us) = match self.cluster_clock() {
            Some(clock) => (clock.time_us(now), clock.latest_us(now)),
            None => match (self.env.context.clock.wall().0, hosted.view.time_us(now)) {
                (own_us, i64::MIN) => (own_us, own_us),
                (own_us, known_us) => (own_us.min(known_us), own_us),
            },
        };
        Stamp { us, events_until_us: latest_us.saturating_add(EVENT_FUTURE_US_MAX) }
    }

    /// Like [`Self::stamp`], but waits briefly for cluster time if the log has no time to continue from.
    pub(crate) async fn first_stamp(&self, hosted: &HostedReplica, limit: Duration) -> Stamp {
        if hosted.view.time_us(self.now()) == i64::MIN {
            _ = self.wait_for_time(FIRST_STAMP_WAIT_MAX.min(limit / 4)).await;
        }
        self.stamp(hosted)
    }
}
