//! Keeps the known staleness of replicas low while they are read, by asking their leaders for the commit index.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use stoa_env::BootTime;
use stoa_protocol::read::ConfirmBy;
use stoa_protocol::versions::HEARTBEAT_VERSION;

use super::Reads;
use super::read_index::{ROUND_TIMEOUT, RoundKey};
use crate::replicas::HostedReplica;
use crate::replicas::freshness::REFRESH_INTERVAL;

/// Requests read indexes for the replicas that are being read, with one message per leader node.
pub(crate) async fn refresh_staleness(reads: Arc<Reads>) {
    loop {
        reads.refresh();
        let heartbeats_suffice = reads.ctx.options.timing.tick() <= REFRESH_INTERVAL
            && reads.ctx.idle_backoff.is_idle()
            && reads.table.hosted_where(|hosted| hosted.view.expires()).is_empty();
        if heartbeats_suffice {
            reads.ctx.idle_sleep(REFRESH_INTERVAL / 2).await
        } else {
            stoa_env::sleep(REFRESH_INTERVAL / 2).await
        }
    }
}

impl Reads {
    fn refresh(self: &Arc<Self>) {
        let (now, by) = (self.ctx.now(), self.confirms_by());
        // Coalesced heartbeats refresh a quiescent replica, unless they fail.
        let awaits_heartbeat = |hosted: &HostedReplica| {
            let confirmed_at = BootTime(hosted.freshness.confirmed_at.load(Ordering::Relaxed));
            now.since(confirmed_at) < REFRESH_INTERVAL * 3 / 2
                && !hosted.view.expires()
                && hosted.replica.is_quiescent()
        };
        let is_due = |hosted: &HostedReplica| {
            hosted.freshness.is_due(now) && hosted.replica.is_caught_up() && !awaits_heartbeat(hosted)
        };
        for hosted in self.table.hosted_where(is_due) {
            if let Some(key) = RoundKey::of(&hosted, by) {
                self.join_round(key, [hosted.replica.partition()], None);
            }
        }
    }

    /// The confirmation method for reads that can wait for the next heartbeat.
    pub(crate) fn confirms_by(&self) -> ConfirmBy {
        confirms_by(self.ctx.options.timing.heartbeat, self.ctx.state().cluster_version)
    }
}

/// Uses heartbeats, unless a round could time out before the next one or a node may not support them. ReadIndex is no
/// weaker, but costs a message to a quorum.
fn confirms_by(heartbeat: Duration, cluster_version: u32) -> ConfirmBy {
    let is_frequent = heartbeat <= ROUND_TIMEOUT / 2;
    match is_frequent && cluster_version >= HEARTBEAT_VERSION {
        true => ConfirmBy::Heartbeat,
        false => ConfirmBy::ReadIndex,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeats_confirm_where_they_come_within_a_round_and_every_node_knows_of_it() {
        let by = |heartbeat_ms, version| confirms_by(Duration::from_millis(heartbeat_ms), version);
        assert_eq!(by(150, 4), ConfirmBy::Heartbeat);
        assert_eq!(by(151, 4), ConfirmBy::ReadIndex);
        assert_eq!(by(150, 3), ConfirmBy::ReadIndex);
    }
}
