//! How one leader follows another without a writer's noticing: by a hand-over under load, or by an election that only one begins.

use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use stoa_env::planted;
use stoa_protocol::{ErrorBody, ErrorCode, NodeId, ReplicaId};

use crate::replica::Replica;
use crate::types::LogId;

/// Entries that a voter may lack when proposals are held for it: those that a busy leader has in flight.
const LAG_MAX: u64 = 128;

impl Replica {
    /// Hands leadership to a voter, and says whether that was begun. Under writes no voter ever has all of the log, so proposals wait
    /// meanwhile; they go on here if the voter does not catch up, and else are told who leads now.
    pub async fn hand_over(&self, to: ReplicaId) -> bool {
        if !self.leads() || self.lag_of(to).is_none_or(|lag| lag > LAG_MAX) || !self.hears(to).await {
            return false;
        }
        let Ok(_closed) = stoa_env::timeout(self.timing.heartbeat, self.door.write()).await else { return false };
        let is_level = || {
            self.proposals.is_empty() && self.lag_of(to) == Some(0) && {
                let status = self.status();
                status.applied == status.last
            }
        };
        self.until(self.timing.heartbeat * 2, is_level).await;
        let begun = self.transfer_leader(to).await;
        if begun {
            self.until(self.timing.election_min, || !self.leads() && self.leader().is_some()).await;
        }
        begun
    }

    /// Refuses what is asked of a leader that has handed over and stands still since. With a device that hangs, Raft cannot save its vote
    /// for the successor, says that it leads, and answers nobody.
    pub(crate) fn check_succeeded(&self) -> Result<(), ErrorBody> {
        let term = self.metrics().current_term;
        let is_old = |acked| self.context.clock.boot().since(acked) > self.timing.heartbeat * 3;
        if self.hands_over(term) && self.quorum_acked().is_some_and(is_old) {
            return Err(ErrorBody::new(
                ErrorCode::NotLeader,
                format!("this node has transferred leadership of partition {}", self.partition()),
            ));
        }
        Ok(())
    }

    /// The node that leads, unless this replica has not heard of it for longer than a healthy one is silent.
    pub fn heard_leader(&self) -> Option<NodeId> {
        self.leader().filter(|_| self.leads() || !self.with_rest(|rest, now| rest.doubts_leader(now)))
    }

    /// Waits until there is a [`heard_leader`](Self::heard_leader), or the limit has passed.
    pub async fn wait_for_leader(&self, limit: Duration) {
        let known = self.leader();
        self.until(limit, || {
            self.leader().is_some_and(|leader| Some(leader) != known) || self.heard_leader().is_some()
        })
        .await;
    }

    /// Once in each pulse. When the leader's lease has run out, one of its followers campaigns before Raft's timers let any: of dozens
    /// of groups that lose their leader together some would split the vote, and need a second election.
    pub async fn campaign_if_first(&self, may_campaign: impl FnOnce() -> bool) {
        if !self.with_rest(|rest, now| rest.has_lost_leader(now)) || self.leads() || self.is_silent() || self.is_out() {
            return;
        }
        if self.leader().is_some_and(|leader| self.successors(leader).first() == Some(&self.id())) && may_campaign() {
            self.campaign().await;
        }
    }

    /// After another voter has asked whether it would be elected, with the ends of both logs. With the shorter log it cannot be, and would keep
    /// the group waiting for this one's timers.
    pub(crate) async fn campaign_if_ahead(&self, theirs: Option<LogId>, ours: Option<LogId>) {
        if theirs < ours && self.with_rest(|rest, now| rest.may_step_in(now)) && !self.leads() {
            self.campaign().await;
        }
    }

    async fn campaign(&self) {
        self.with_rest(|rest, now| rest.on_campaign(now));
        let _halted_meanwhile = self.context.run(self.raft.trigger().elect(true)).await;
    }

    /// The voters that may follow the leader on a node, in their order. They take turns, so that two nodes share what a third has led.
    pub fn successors(&self, leader: NodeId) -> Vec<ReplicaId> {
        let mut others: Vec<_> =
            self.voters().into_iter().filter(|(_, node)| *node != leader).map(|(id, _)| id).collect();
        if self.partition().0.is_multiple_of(2) {
            others.reverse();
        }
        others
    }

    /// Whether a voter answers now. One that has died since its last entry has all of a quiet log, too.
    async fn hears(&self, voter: ReplicaId) -> bool {
        if planted!(HandOverUnheard) {
            return true;
        }
        let asked = self.context.clock.boot();
        let has_answered = || {
            let sent = self.metrics().heartbeat.as_ref().and_then(|all| *all.get(&voter.0)?);
            sent.is_some_and(|sent| sent.into_inner().boot() >= asked)
        };
        let began = self.barrier(self.timing.heartbeat * 2).await;
        began.is_ok() && self.until(self.timing.heartbeat * 2, has_answered).await
    }

    fn lag_of(&self, voter: ReplicaId) -> Option<u64> {
        let metrics = self.metrics();
        let matched = (*metrics.replication.as_ref()?.get(&voter.0)?)?;
        Some(metrics.last_log_index?.saturating_sub(matched.index))
    }

    /// Looks whenever Raft has done something; whether it held within the limit.
    pub(crate) async fn until(&self, limit: Duration, holds: impl Fn() -> bool) -> bool {
        let mut metrics = self.raft.metrics();
        let looks = async { while !holds() && metrics.changed().await.is_ok() {} };
        let _elapsed = stoa_env::timeout(limit, looks).await;
        holds()
    }
}
