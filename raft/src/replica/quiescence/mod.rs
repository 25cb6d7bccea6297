//! Quiescence: an idle Raft group stops its timers, like a quiesced range in CockroachDB or a hibernated region in
//! TiKV. Instead, its node sends each peer one coalesced heartbeat for all quiescent groups, with a [`GroupHeartbeat`]
//! for each. [`state`] makes the decisions, and this module connects them to openraft. A *tick* is one coalesced
//! heartbeat interval.
//!
//! The reply [`HeartbeatReply::Same`] also proves that the sender is up to date. Every acknowledged write is in two of
//! the three logs. The sender's log ended at a committed entry when it asked, and the receiver's ended at the same
//! entry later, both in that entry's term. So no later entry was acknowledged before the request, and the voters have
//! not changed.

pub(super) mod state;

use std::sync::PoisonError;
use std::time::Duration;

use stoa_env::{BootTime, planted};
use stoa_protocol::heartbeat::{GroupHeartbeat, HeartbeatReply};
use stoa_protocol::{ErrorBody, ErrorCode, LogIndex, METADATA_PARTITION, NodeId};

use crate::log::LogPosition;
use crate::network::envelope::RaftResponse;
use crate::replica::Replica;
use crate::replica::proposals::budget::WakePermit;
use crate::replica::quiescence::state::{IdleGroup, Mode, Quiescence};

/// One replica's entries for the coalesced heartbeats of one tick, each with its destination.
pub(crate) type Heartbeats = std::iter::Take<std::array::IntoIter<(NodeId, GroupHeartbeat), 2>>;

/// See [`Replica::await_heartbeat`].
pub(crate) struct HeartbeatWaiter<'a>(&'a Replica);

impl Drop for HeartbeatWaiter<'_> {
    fn drop(&mut self) {
        self.0.with_quiescence(|quiescence, _| quiescence.end_wait());
    }
}

impl Replica {
    /// Whether coalesced heartbeats have replaced the group's own.
    pub fn is_quiescent(&self) -> bool {
        self.with_quiescence(|quiescence, _| !quiescence.is_awake())
    }

    /// Advances quiescence by one [tick](crate::RaftTiming::tick), and returns this group's entries for the coalesced
    /// heartbeats, if it has any.
    ///
    /// A follower whose leader has timed out wakes and campaigns if `may_campaign` allows its rank: 0 for the
    /// designated successor, 1 for the other follower. A leader on an overloaded node becomes quiescent sooner.
    pub fn coalesced_heartbeats(
        &self,
        is_overloaded: bool,
        may_campaign: impl FnOnce(u32) -> bool,
    ) -> Option<Heartbeats> {
        // A recorded idle state stays valid as long as the log does not change.
        let (mut leader, mut may_vote) = (None, true);
        let led_group = match self.with_quiescence(|quiescence, _| quiescence.state()) {
            Some((Mode::Follower { .. }, _)) => None,
            Some((Mode::Leader, group)) => Some(group),
            _ if !self.is_leader() => {
                (leader, may_vote) = (self.leader(), self.may_vote());
                None
            }
            quiescent => quiescent.map(|(_, group)| group).or_else(|| self.idle_group()),
        };
        let led_group = led_group.filter(|group| !self.is_transferring_leadership(group.at.term));
        let ((mode, IdleGroup { at, others }), count) = self.with_quiescence(|quiescence, now| {
            quiescence.on_tick(led_group, is_overloaded, now);
            self.wake_if_log_changed(quiescence, now);
            if quiescence.election_due(now).is_some_and(may_campaign) {
                quiescence.wake(now);
            }
            // This comes after everything that can wake the replica, because a follower may have become the leader
            // meanwhile.
            match may_vote {
                true => quiescence.observe_leader(leader, now),
                false => quiescence.observe_non_voter(),
            }
            Some((quiescence.state()?, quiescence.voters_to_query(now)))
        })?;
        let (partition, leads) = (self.partition(), !matches!(mode, Mode::Follower { .. }));
        let heartbeat =
            |(to, node)| (node, GroupHeartbeat { partition, to, term: at.term, index: LogIndex(at.index), leads });
        Some(others.map(heartbeat).into_iter().take(count))
    }

    /// Replies to this group's entry in a coalesced heartbeat from node `from`. A follower becomes quiescent if the
    /// entry is from its leader and matches the end of its log.
    pub fn handle_coalesced_heartbeat(&self, from: NodeId, heartbeat: &GroupHeartbeat) -> HeartbeatReply {
        if heartbeat.to != self.id() || self.is_halted() {
            return HeartbeatReply::Absent;
        }
        if !self.log.ends_at(position_of(heartbeat)) && !planted!(EchoWithoutLooking) {
            return HeartbeatReply::Differs;
        }
        let stays_quiescent = |quiescence: &mut Quiescence, now| {
            let follows = matches!(quiescence.state(), Some((Mode::Follower { .. }, group)) if group.at == position_of(heartbeat));
            if follows {
                quiescence.on_heartbeat(now);
            }
            follows
        };
        if heartbeat.leads && !self.with_quiescence(stays_quiescent) {
            let group =
                self.idle_group().filter(|group| group.at == position_of(heartbeat) && self.leader() == Some(from));
            let Some(mut group) = group else { return HeartbeatReply::Differs };
            group.others.sort_by_key(|(_, node)| *node != from);
            let rank = u32::from(self.successors(from).first() != Some(&self.id()));
            self.with_quiescence(|quiescence, now| quiescence.quiesce_as_follower(group, rank, now));
        }
        HeartbeatReply::Same
    }

    /// Handles the reply to an entry of a coalesced heartbeat that was sent at `sent_at`.
    pub fn on_heartbeat_reply(&self, heartbeat: &GroupHeartbeat, reply: HeartbeatReply, sent_at: BootTime) {
        let last = position_of(heartbeat);
        self.with_quiescence(|quiescence, now| {
            let Some((_, group)) = quiescence.state().filter(|(_, group)| group.at == last) else {
                return;
            };
            match (heartbeat.leads, reply) {
                (true, HeartbeatReply::Same) => quiescence.on_follower_quiesced(sent_at),
                (true, HeartbeatReply::Differs) => quiescence.wake(now),
                (false, HeartbeatReply::Same) if group.others[0].0 == heartbeat.to => {
                    quiescence.on_leader_answered(sent_at)
                }
                _ => {}
            }
        });
    }

    /// Wakes a leader, or keeps it awake for longer. A follower is not woken: its election timer expired long ago, so
    /// it would campaign.
    pub(crate) fn keep_awake(&self) {
        if self.is_leader() {
            self.with_quiescence(Quiescence::wake_for_request);
        }
    }

    /// Makes sure that the leader has a lease, without which openraft rejects proposals. A leader that was quiescent
    /// needs one round trip for that. Returns the remainder of `timeout`, and the wake permit if one was needed.
    pub(crate) async fn prepare_proposal(
        &self,
        timeout: Duration,
    ) -> Result<(Duration, Option<WakePermit>), ErrorBody> {
        let (lease, began) = (self.timing.lease(), self.context.clock.boot());
        let left = || timeout.saturating_sub(self.context.clock.boot().since(began));
        if self.proposal_gate.try_read().is_err()
            && stoa_env::timeout(timeout, self.proposal_gate.read()).await.is_err()
        {
            let message = format!(
                "partition {}: the leader is transferring leadership or waiting to wake from quiescence",
                self.partition()
            );
            return Err(ErrorBody::new(ErrorCode::NoQuorum, message));
        }
        let waking = self.wait_to_wake(left() * 3 / 4).await?;
        self.keep_awake();
        self.check_not_replaced()?;
        let has_lease = || self.raft_status().quorum_age.is_some_and(|age| age < lease / 2);
        if self.with_quiescence(|quiescence, now| quiescence.has_just_woken(now)) && !has_lease() {
            self.read_index(left().min(lease)).await?;
        }
        // A newly elected leader gets its lease from the responses to its first entry.
        let is_acked = || self.metrics().last_quorum_acked.is_some() || !self.is_leader();
        if !is_acked() && !self.wait_until((left() / 2).min(lease), is_acked).await {
            let message = format!(
                "partition {}: this node was elected leader but has not heard from a quorum yet",
                self.partition()
            );
            return Err(ErrorBody::new(ErrorCode::NoQuorum, message));
        }
        Ok((left(), waking))
    }

    /// A quiescent leader waits for a wake permit, or until something else wakes it. The metadata group needs no
    /// permit.
    async fn wait_to_wake(&self, timeout: Duration) -> Result<Option<WakePermit>, ErrorBody> {
        let woken = self.woken.notified();
        if !self.is_quiescent() || !self.is_leader() || self.partition() == METADATA_PARTITION {
            return Ok(None);
        }
        // Keep later proposals behind this one.
        let _closed = self.proposal_gate.try_write();
        tokio::select! {
            biased;
            permit = self.budget.wake(timeout) => permit.map(Some),
            () = woken => Ok(None),
        }
    }

    /// Runs a proposal and holds the wake permit until it finishes, but for at most one lease period. A stalled group
    /// must not keep others from waking.
    pub(crate) async fn while_waking<F: Future>(&self, permit: Option<WakePermit>, proposal: F) -> F::Output {
        let mut proposal = std::pin::pin!(proposal);
        if let Some(_permit) = permit
            && let Ok(done) = stoa_env::timeout(self.timing.lease(), &mut proposal).await
        {
            return done;
        }
        proposal.await
    }

    /// Registers a request that waits for heartbeat responses, until the guard is dropped. Also returns whether the
    /// request must trigger a heartbeat itself, because no regular one may follow.
    pub(crate) fn await_heartbeat(&self) -> (HeartbeatWaiter<'_>, bool) {
        let may_quiesce = self.with_quiescence(|quiescence, _| quiescence.begin_wait());
        (HeartbeatWaiter(self), may_quiesce)
    }

    /// Updates quiescence after Raft has responded to a peer, which resets its election timer. `leader_commit` is the
    /// commit index in the request, if that was an AppendEntries.
    pub(crate) fn on_raft_response(&self, response: &RaftResponse, leader_commit: Option<u64>) {
        self.with_quiescence(|quiescence, now| {
            self.wake_if_log_changed(quiescence, now);
            if response.is_append_accepted() {
                // A follower that gets heartbeats but no entries must wake too: an idle node does not check for lag.
                if quiescence.state().is_some_and(|(_, group)| leader_commit > Some(group.at.index)) {
                    quiescence.wake(now);
                }
                quiescence.on_heartbeat(now);
            } else if let RaftResponse::Transfer(_) = response {
                quiescence.on_leadership_transfer(now);
            }
        });
    }

    /// Updates the quiescence state. All access goes through here, so that Raft's timers always match it.
    pub(crate) fn with_quiescence<V>(&self, step: impl FnOnce(&mut Quiescence, BootTime) -> V) -> V {
        let mut quiescence = self.quiescence.lock().unwrap_or_else(PoisonError::into_inner);
        let (did_run, was_awake) = (quiescence.timers_run(), quiescence.is_awake());
        let value = step(&mut quiescence, self.context.clock.boot());
        if quiescence.timers_run() != did_run {
            self.set_timers(&quiescence);
        }
        if quiescence.is_awake() && !was_awake {
            self.woken.notify_waiters();
        }
        value
    }

    /// Starts or stops the heartbeat and election timers.
    pub(crate) fn set_timers(&self, quiescence: &Quiescence) {
        self.raft.runtime_config().tick(quiescence.timers_run());
        self.raft.runtime_config().elect(quiescence.timers_run() && !self.is_in_voting_delay());
    }

    fn wake_if_log_changed(&self, quiescence: &mut Quiescence, now: BootTime) {
        if quiescence.state().is_some_and(|(_, group)| !self.log.ends_at(group.at) || self.is_halted()) {
            quiescence.wake(now);
        }
    }

    /// Whether this replica is a voter, by the same rule that openraft applies before it campaigns.
    fn may_vote(&self) -> bool {
        let metrics = self.metrics();
        let memberships = [&metrics.membership_config, &metrics.committed_membership_config];
        memberships.iter().flat_map(|stored| stored.get_joint_config()).any(|voters| voters.contains(&self.id().0))
    }

    fn idle_group(&self) -> Option<IdleGroup> {
        let metrics = self.metrics();
        let at = metrics.local_committed.map(|id| LogPosition { index: id.index, term: id.leader_id.term })?;
        let membership = metrics.membership_config.membership();
        let [voters] = &membership.get_joint_config()[..] else { return None };
        let is_plain = voters.len() == 3 && membership.nodes().count() == 3 && voters.contains(&self.id().0);
        if !is_plain || metrics.last_log_index != Some(at.index) || metrics.current_term != at.term {
            return None;
        }
        let others = membership.nodes().filter(|(id, _)| **id != self.id().0);
        let mut others = others.map(|(id, member)| (stoa_protocol::ReplicaId(*id), member.node()));
        Some(IdleGroup { at, others: [others.next()?, others.next()?] })
    }
}

fn position_of(heartbeat: &GroupHeartbeat) -> LogPosition {
    LogPosition { index: heartbeat.index.0, term: heartbeat.term }
}
