//! The metadata leader decides when a purge starts, and records when all nodes have finished it.

use std::sync::Arc;
use std::time::Duration;

use stoa_cluster::purges::PurgeCommand;
use stoa_env::BootTime;
use stoa_protocol::purge::Purges;
use stoa_raft::metadata::{ClusterMetadata, MetadataCommand};

use super::{PAUSE_MAX, between, has_work, pause_after};
use crate::context::PEER_TIMEOUT;
use crate::maintenance::erasure::Eraser;

/// The inputs of the schedule. `now_us` is cluster time; `uptime` and `waited` come from the node's monotonic clock.
#[derive(Debug, Clone, Copy)]
struct Times {
    now_us: i64,
    period: Duration,
    uptime: Duration,
    /// How long this process has known of the next deadline.
    waited: Duration,
}

pub(crate) async fn run(eraser: Arc<Eraser>) {
    let (mut states, started) = (eraser.ctx.subscribe(), eraser.ctx.now());
    let mut seen: (Option<i64>, BootTime) = (None, started);
    while states.wait_for(|state| has_work(state)).await.is_ok() {
        let (state, now, now_us) = (eraser.ctx.state(), eraser.ctx.now(), eraser.clock.cluster_time_us());
        let purges = state.purges();
        if seen.0 != purges.next_deadline_us {
            seen = (purges.next_deadline_us, now);
        }
        let times =
            Times { now_us, period: eraser.purging.period(), uptime: now.since(started), waited: now.since(seen.1) };
        if eraser.table.leads_metadata()
            && let Some(command) = eraser.next_purge_command(&state, &purges, times).await
            && let Err(error) = eraser.metadata.propose(MetadataCommand::Purge(command), PEER_TIMEOUT).await
        {
            tracing::debug!(%error, ?command, "cannot advance the purge");
        }
        let age = purges.running.map(|round| Duration::from_micros(now_us.abs_diff(round.started_us)));
        drop(state);
        _ = stoa_env::timeout(age.map_or(PAUSE_MAX, pause_after), states.changed()).await;
    }
}

impl Eraser {
    async fn next_purge_command(&self, state: &ClusterMetadata, purges: &Purges, times: Times) -> Option<PurgeCommand> {
        let version = state.purge_check_version();
        if purges.running.is_some() && self.unpurged_nodes(state, version).await.is_empty() {
            return Some(PurgeCommand::Finish((version, times.now_us)));
        }
        schedule(purges, times).filter(|_| state.needs_purge())
    }
}

/// The command to propose, if any, for the erasures that no purge covers yet: set a deadline, or start a purge.
fn schedule(purges: &Purges, Times { now_us, period, uptime, waited }: Times) -> Option<PurgeCommand> {
    let after = |duration: Duration| now_us.saturating_add(duration.as_micros() as i64);
    let Some(deadline_us) = purges.next_deadline_us else { return Some(PurgeCommand::Schedule(after(period))) };
    let age = period.abs_diff(between(now_us, deadline_us));
    // If the erasure is older than this process, no reliable clock has timed the wait. Starting now also purges
    // clusters that never run for long.
    let is_due = age.max(waited) >= period / 2 || age > uptime;
    // If requests restarted the running purge, a series of them would keep it from finishing.
    let is_wanted = purges.is_requested && purges.running.is_none();
    (is_due || is_wanted).then(|| PurgeCommand::Start((now_us, after(period.saturating_sub(waited)))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_purge_starts_at_half_the_period_by_either_clock_or_after_a_restart() {
        let mut purges = Purges::default();
        purges.next_deadline_us = Some(1_100);
        let at = |now_us, uptime, waited| {
            let [period, uptime, waited] = [100, uptime, waited].map(Duration::from_micros);
            schedule(&purges, Times { now_us, period, uptime, waited })
        };
        assert_eq!(at(1_049, 500, 49), None);
        assert_eq!(at(1_050, 500, 50), Some(PurgeCommand::Start((1_050, 1_100))));
        assert_eq!(at(1_000, 500, 50), Some(PurgeCommand::Start((1_000, 1_050))), "the clock has stopped");
        assert_eq!(at(0, 5_000, 10), Some(PurgeCommand::Start((0, 90))), "the clock was set back");
        assert!(at(1_010, 5, 5).is_some(), "the node has restarted");
    }
}
