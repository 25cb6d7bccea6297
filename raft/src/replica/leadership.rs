//! Leader changes that writers barely notice: leadership transfer under load, and elections with a single candidate.

use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use stoa_env::planted;
use stoa_protocol::{ErrorBody, ErrorCode, NodeId, ReplicaId};

use crate::log::types::LogId;
use crate::replica::Replica;

/// A transfer starts only if its target lacks at most this many entries, about what a busy leader has in flight.
const LAG_MAX: u64 = 128;

impl Replica {
    /// Transfers leadership to a voter, and returns whether the transfer began. Under a write load, no follower ever
    /// has the whole log, so this pauses proposals. They resume here if the target does not catch up, and are
    /// redirected to it if it takes over.
    pub async fn transfer_leadership(&self, to: ReplicaId) -> bool {
        if !self.is_leader() || self.lag_of(to).is_none_or(|lag| lag > LAG_MAX) || !self.is_responsive(to).await {
            return false;
        }
        let Ok(_closed) = stoa_env::timeout(self.timing.heartbeat, self.proposal_gate.write()).await else {
            return false;
        };
        let is_caught_up = || {
            self.proposals.is_empty() && self.lag_of(to) == Some(0) && {
                let status = self.status();
                status.applied == status.last
            }
        };
        self.wait_until(self.timing.heartbeat * 2, is_caught_up).await;
        let begun = self.start_leadership_transfer(to).await;
        if begun {
            self.wait_until(self.timing.election_min, || !self.is_leader() && self.leader().is_some()).await;
        }
        begun
    }

    /// Asks Raft to transfer leadership, and returns whether it did so. This replica must be the leader, and `to` a
    /// voter with the whole log: Raft accepts no proposals during a transfer, and would wait forever for a lagging
    /// target. If the target dies meanwhile, the group holds an election.
    pub async fn start_leadership_transfer(&self, to: ReplicaId) -> bool {
        self.keep_awake();
        let ready = {
            let metrics = self.metrics();
            let matched = metrics.replication.as_ref().and_then(|all| all.get(&to.0)).and_then(|id| *id);
            let voter = metrics.membership_config.membership().voter_ids().any(|id| id == to.0);
            let ready = voter && to != self.id && matched.is_some_and(|id| Some(id.index) >= metrics.last_log_index);
            if ready {
                self.transfer_term.store(metrics.current_term, Ordering::Relaxed);
            }
            ready
        };
        if ready && let Err(fatal) = self.context.run(self.raft.trigger().transfer_leader(to.0)).await {
            self.halt(fatal.to_string());
            return false;
        }
        ready
    }

    /// Whether this replica has begun a leadership transfer in `term`. It may remain the leader if the transfer fails.
    pub(crate) fn is_transferring_leadership(&self, term: u64) -> bool {
        self.transfer_term.load(Ordering::Relaxed) == term
    }

    /// Rejects requests on a leader that has transferred leadership and has been stuck since. If its disk hangs, Raft
    /// cannot save the vote for the successor, so it still claims to be the leader but answers nothing.
    pub(crate) fn check_not_replaced(&self) -> Result<(), ErrorBody> {
        let term = self.metrics().current_term;
        let is_old = |acked| self.context.clock.boot().since(acked) > self.timing.heartbeat * 3;
        if self.is_transferring_leadership(term) && self.quorum_acked().is_some_and(is_old) {
            return Err(ErrorBody::new(
                ErrorCode::NotLeader,
                format!("this node has transferred leadership of partition {}", self.partition()),
            ));
        }
        Ok(())
    }

    /// The leader's node, unless its heartbeat is overdue.
    pub fn live_leader(&self) -> Option<NodeId> {
        self.leader().filter(|_| self.is_leader() || !self.with_quiescence(|state, now| state.is_leader_overdue(now)))
    }

    /// Waits for at most `timeout` until there is a [`live_leader`](Self::live_leader) or a new leader.
    pub async fn wait_for_leader(&self, timeout: Duration) {
        let previous = self.leader();
        self.wait_until(timeout, || {
            self.leader().is_some_and(|leader| Some(leader) != previous) || self.live_leader().is_some()
        })
        .await;
    }

    /// Call once per coalesced heartbeat. When the leader's lease has expired, one designated follower campaigns before
    /// any Raft timer fires. With random timeouts alone, some of the dozens of groups that lose their leader together
    /// would split the vote and need a second election.
    pub async fn campaign_if_first(&self, may_campaign: impl FnOnce() -> bool) {
        if !self.with_quiescence(|state, now| state.should_campaign_early(now))
            || self.is_leader()
            || self.is_in_voting_delay()
            || self.is_halted()
        {
            return;
        }
        if self.leader().is_some_and(|leader| self.successors(leader).first() == Some(&self.id())) && may_campaign() {
            self.campaign().await;
        }
    }

    /// Call after a pre-vote request, with the last entries of both logs. A candidate with the shorter log cannot win,
    /// so this replica campaigns instead of making the group wait for its timer.
    pub(crate) async fn campaign_if_ahead(&self, candidate: Option<LogId>, own: Option<LogId>) {
        if candidate < own && self.with_quiescence(|state, now| state.may_campaign_instead(now)) && !self.is_leader() {
            self.campaign().await;
        }
    }

    async fn campaign(&self) {
        self.with_quiescence(|state, now| state.on_campaign(now));
        let _halted_meanwhile = self.context.run(self.raft.trigger().elect(true)).await;
    }

    /// The voters that may succeed the leader on node `leader`, in order of preference. The order alternates between
    /// partitions, so that two nodes share the leaderships of a third.
    pub fn successors(&self, leader: NodeId) -> Vec<ReplicaId> {
        let mut others: Vec<_> =
            self.voters().into_iter().filter(|(_, node)| *node != leader).map(|(id, _)| id).collect();
        if self.partition().0.is_multiple_of(2) {
            others.reverse();
        }
        others
    }

    /// Whether a voter responds now. Its match index is not enough: a voter that has died can still have all of an idle
    /// log.
    async fn is_responsive(&self, voter: ReplicaId) -> bool {
        if planted!(HandOverUnheard) {
            return true;
        }
        let sent_at = self.context.clock.boot();
        let has_answered = || {
            let sent = self.metrics().heartbeat.as_ref().and_then(|all| *all.get(&voter.0)?);
            sent.is_some_and(|sent| sent.into_inner().boot() >= sent_at)
        };
        let began = self.read_index(self.timing.heartbeat * 2).await;
        began.is_ok() && self.wait_until(self.timing.heartbeat * 2, has_answered).await
    }

    fn lag_of(&self, voter: ReplicaId) -> Option<u64> {
        let metrics = self.metrics();
        let matched = (*metrics.replication.as_ref()?.get(&voter.0)?)?;
        Some(metrics.last_log_index?.saturating_sub(matched.index))
    }

    /// Waits for at most `timeout` until `condition` holds, checking whenever Raft's metrics change. Returns whether it
    /// holds.
    pub(crate) async fn wait_until(&self, timeout: Duration, condition: impl Fn() -> bool) -> bool {
        let mut metrics = self.raft.metrics();
        let wait = async { while !condition() && metrics.changed().await.is_ok() {} };
        let _elapsed = stoa_env::timeout(timeout, wait).await;
        condition()
    }
}
