//! Keeps the known staleness of replicas low while they are read, by asking their leaders for the commit index.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use stoa_env::BootTime;
use stoa_protocol::read::ConfirmBy;
use stoa_protocol::versions::HEARTBEAT_VERSION;

use super::Reads;
use super::read_index::{Lane, ROUND_LIMIT};
use crate::replicas::freshness::FRESH_EVERY;
use crate::replicas::hosted::HostedReplica;

/// Keeps replicas fresh that are read: asks their leaders, one message for all partitions that a node leads.
pub(crate) async fn keep_fresh(reads: Arc<Reads>) {
    loop {
        reads.refresh();
        let pulses_do = reads.ctx.options.timing.pulse() <= FRESH_EVERY
            && reads.ctx.lulls.is_calm()
            && reads.table.hosted_where(|hosted| hosted.view.expires()).is_empty();
        let lull = reads.ctx.lull(FRESH_EVERY / 2);
        if pulses_do { lull.await } else { stoa_env::sleep(FRESH_EVERY / 2).await }
    }
}

impl Reads {
    fn refresh(self: &Arc<Self>) {
        let (now, by) = (self.ctx.env.context.clock.boot(), self.confirms_by());
        // Pulses keep one fresh that rests, unless they fail.
        let awaits_pulse = |hosted: &HostedReplica| {
            let asked = BootTime(hosted.freshness.asked.load(Ordering::Relaxed));
            now.since(asked) < FRESH_EVERY * 3 / 2 && !hosted.view.expires() && hosted.replica.rests()
        };
        let is_due = |hosted: &HostedReplica| {
            hosted.freshness.is_due(now) && hosted.replica.is_caught_up() && !awaits_pulse(hosted)
        };
        for hosted in self.table.hosted_where(is_due) {
            if let Some(lane) = Lane::of(&hosted, by) {
                self.join_round(lane, [hosted.replica.partition()], None);
            }
        }
    }

    /// How leaders confirm that they lead where a heartbeat is soon enough.
    pub(crate) fn confirms_by(&self) -> ConfirmBy {
        confirms_by(self.ctx.options.timing.heartbeat, self.ctx.state().cluster_version)
    }
}

/// By heartbeats, unless these are so rare that a round would end before the next one, or a node of the cluster may not know of
/// that way. By read index otherwise, which is no weaker, and costs a message to a quorum.
fn confirms_by(heartbeat: Duration, cluster_version: u32) -> ConfirmBy {
    let often = heartbeat <= ROUND_LIMIT / 2;
    match often && cluster_version >= HEARTBEAT_VERSION {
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
