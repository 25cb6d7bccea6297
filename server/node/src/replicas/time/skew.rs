//! Reports clocks and logs that disagree with cluster time, and lets an operator accept the clocks.

use std::time::Duration;

use futures_util::future::join_all;
use stoa_catalog::Principal;
use stoa_protocol::health::Fault;
use stoa_protocol::text::timestamp;
use stoa_protocol::versions::{GENERATIONS_VERSION, LOADS_VERSION};
use stoa_protocol::{ErrorBody, ErrorCode, Wire};
use stoa_store::Command;

use super::ClusterTime;
use super::cluster_clock::{ClusterClock, SKEW_US_MAX};
use super::sync::Time;
use crate::context::{PEER_TIMEOUT, lock};
use crate::replicas::hosted::HostedReplica;

const REMEDY: &str = "correct the clocks, or if they are right, run `stoa clock accept`";

/// How long leaders rewind partitions after the clocks were accepted. It covers elections and commands in flight.
pub(crate) const ACCEPTED_FOR: Duration = Duration::from_secs(60);

/// How far the operator's clock may be from the accepted ones.
const OPERATOR_SKEW_US_MAX: u64 = 60_000_000;

impl ClusterTime {
    /// How far this node's wall clock is ahead of cluster time.
    pub(crate) fn clock_skew_us(&self) -> i64 {
        let Some(clock) = self.cluster_clock() else { return 0 };
        self.ctx.wall_us().saturating_sub(clock.time_us(self.ctx.now()))
    }

    pub(crate) fn clock_fault(&self) -> Option<Fault> {
        let Time { clock, logged_us, .. } = *lock(&self.time);
        let (clock, skew_us) = (clock?, self.clock_skew_us());
        if skew_us.saturating_abs() > SKEW_US_MAX {
            let remedy = if clock.ignored_jump_us() == 0 { "correct the clock" } else { REMEDY };
            return Some(Fault::clock_skew(skew_us, &format!("cluster time; {remedy}")));
        }
        let behind_us = excessive_lead_us(logged_us, clock.time_us(self.ctx.now()))?;
        Some(Fault::clock_skew(-behind_us, &format!("the timestamps in its data; {REMEDY}")))
    }

    /// Refuses a request that is ordered by the clock if it could lose to earlier writes with later timestamps.
    pub(crate) fn check_time(&self, hosted: &HostedReplica) -> Result<(), ErrorBody> {
        match excessive_lead_us(hosted.logged_us(), self.cluster_time_us()) {
            // Older clusters are exempt, because they do not support the remedy (`stoa clock accept`).
            Some(behind_us) if self.ctx.state().cluster_version >= GENERATIONS_VERSION => {
                let (seconds, partition) = (behind_us / 1_000_000, hosted.replica.partition());
                let message =
                    format!("the clocks are {seconds} s behind the timestamps in partition {partition}; {REMEDY}");
                Err(ErrorBody::new(ErrorCode::NotReady, message))
            }
            _ => Ok(()),
        }
    }

    /// Sets cluster time on this node to the median wall clock, if that matches the operator's.
    pub(crate) async fn accept_clocks(
        &self,
        (who, expected_us): (Principal, Option<i64>),
    ) -> Result<Vec<u8>, ErrorBody> {
        let Some(clock) = ClusterClock::from_wall_clocks(&self.sample_clocks().await, self.ctx.now()) else {
            let message = "no majority of the reachable clocks agrees on the time; correct the clocks first";
            return Err(ErrorBody::new(ErrorCode::Conflict, message));
        };
        let time_us = clock.time_us(self.ctx.now());
        if let Some(expected_us) = expected_us.filter(|us| us.abs_diff(time_us) > OPERATOR_SKEW_US_MAX) {
            let [nodes_time, caller_time] = [time_us, expected_us].map(timestamp);
            let message =
                format!("the nodes' clocks show {nodes_time}, but yours shows {caller_time}; correct the wrong ones");
            return Err(ErrorBody::new(ErrorCode::Conflict, message));
        }
        let details = serde_json::json!({"from": timestamp(self.cluster_time_us()), "to": timestamp(time_us)});
        self.access.audit(&who, "accept clocks", details).await?;
        let (mut time, now) = (lock(&self.time), self.ctx.now());
        // Slewing covers a smaller difference without reordering writes.
        let settled_us = time.clock.and_then(|old| old.settled_us(now));
        if settled_us.is_none_or(|us| us.saturating_sub(clock.time_us(now)).saturating_abs() > SKEW_US_MAX) {
            time.set_clock(clock, now);
        }
        time.accepted_until = now.plus(ACCEPTED_FOR);
        Ok(time_us.to_bytes())
    }

    /// Sets the partitions that this node leads back to cluster time. The next round repeats what fails.
    pub(super) async fn rewind_if_accepted(&self) {
        if self.ctx.now() >= lock(&self.time).accepted_until || self.ctx.state().cluster_version < GENERATIONS_VERSION {
            return;
        }
        join_all(self.table.all_leading().iter().map(|hosted| self.rewind(hosted))).await;
    }

    async fn rewind(&self, hosted: &HostedReplica) {
        let (stamp_us, partition) = (self.cluster_time_us(), hosted.replica.partition().0);
        let Some(by_us) = excessive_lead_us(hosted.logged_us(), stamp_us) else { return };
        // Unlike the older `Rewind`, `RewindClock` keeps the writers' event times that are still valid at the new time.
        let command = match self.ctx.state().cluster_version >= LOADS_VERSION {
            true => Command::RewindClock { stamp_us },
            false => Command::Rewind { stamp_us },
        };
        let reply = hosted.replica.propose(command.encode(), PEER_TIMEOUT).await;
        match reply.and_then(|reply| reply.outcome.transpose()) {
            Ok(_) => tracing::warn!(partition, by_us, "set partition time back to the accepted clocks"),
            Err(error) => tracing::warn!(partition, %error, "cannot set partition time back yet"),
        }
    }
}

impl HostedReplica {
    /// The newest timestamp in the log, unless a split or merge has replaced the partition.
    pub(super) fn logged_us(&self) -> Option<i64> {
        let reader = self.view.reader();
        reader.retired().is_none().then(|| reader.time_us())
    }
}

/// How many microseconds the newest timestamp of a log is ahead of `time_us`, if that exceeds [`SKEW_US_MAX`].
fn excessive_lead_us(logged_us: Option<i64>, time_us: i64) -> Option<i64> {
    Some(logged_us?.saturating_sub(time_us)).filter(|ahead_us| *ahead_us > SKEW_US_MAX)
}
