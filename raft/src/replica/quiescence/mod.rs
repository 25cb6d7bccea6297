//! Quiescence: an idle Raft group stops its timers, like a quiesced range in CockroachDB or a hibernated region in
//! TiKV. Instead, its node sends each peer one coalesced heartbeat for all quiescent groups, with a [`GroupHeartbeat`]
//! for each. [`state`] makes the decisions, and this module connects them to openraft. A *tick* is one coalesced
//! heartbeat interval.
//!
//! The reply [`HeartbeatReply::Same`] also proves that the sender is up to date. Every acknowledged write is in two of
//! the three logs. The sender's log ended at a committed entry when it asked, and the receiver's ended at the same
//! entry later, both in that entry's term. So no later entry was acknowledged before the request, and the voters have
//! not changed.

pub(crate) mod state;

use std::sync::PoisonError;
use std::time::Duration;

use stoa_env::{BootTime, planted};
use stoa_protocol::pulse::{Beat, Echo};
use stoa_protocol::{ErrorBody, ErrorCode, LogIndex, NodeId, ROOT_PARTITION};

use crate::log::LogPlace;
use crate::network::envelope::RaftAnswer;
use crate::replica::Replica;
use crate::replica::proposals::budget::Waking;
use crate::replica::quiescence::state::{Rest, Role, Settled};

/// One replica's entries for the coalesced heartbeats of one tick, each with its destination.
type Beats = std::iter::Take<std::array::IntoIter<(NodeId, Beat), 2>>;

/// See [`Replica::await_heartbeat`].
pub(crate) struct AwaitsHeartbeat<'a>(&'a Replica);

impl Drop for AwaitsHeartbeat<'_> {
    fn drop(&mut self) {
        self.0.with_rest(|rest, _| rest.end_wait());
    }
}

impl Replica {
    /// Whether coalesced heartbeats have replaced the group's own.
    pub fn rests(&self) -> bool {
        self.with_rest(|rest, _| !rest.is_awake())
    }

    /// Advances quiescence by one [tick](crate::RaftTiming::pulse), and returns this group's entries for the coalesced
    /// heartbeats, if it has any.
    ///
    /// A follower whose leader has timed out wakes and campaigns if `may_campaign` allows its rank: 0 for the
    /// designated successor, 1 for the other follower. A leader on an overloaded node becomes quiescent sooner.
    pub fn beats(&self, is_crowded: bool, may_campaign: impl FnOnce(u32) -> bool) -> Option<Beats> {
        // A recorded idle state stays valid as long as the log does not change.
        let (mut leader, mut may_vote) = (None, true);
        let led = match self.with_rest(|rest, _| rest.state()) {
            Some((Role::Follows { .. }, _)) => None,
            Some((Role::Leads, settled)) => Some(settled),
            _ if !self.leads() => {
                (leader, may_vote) = (self.leader(), self.may_vote());
                None
            }
            resting => resting.map(|(_, settled)| settled).or_else(|| self.settled()),
        };
        let led = led.filter(|settled| !self.hands_over(settled.at.term));
        let ((role, Settled { at, others }), asked) = self.with_rest(|rest, now| {
            rest.on_pulse(led, is_crowded, now);
            self.wake_if_moved(rest, now);
            if rest.misses_leader(now).is_some_and(may_campaign) {
                rest.wake(now);
            }
            // This comes after everything that can wake the replica, because a follower may have become the leader
            // meanwhile.
            match may_vote {
                true => rest.note_leader(leader, now),
                false => rest.note_no_vote(),
            }
            Some((rest.state()?, rest.voters_asked(now)))
        })?;
        let (partition, leads) = (self.partition(), !matches!(role, Role::Follows { .. }));
        let beat = |(to, node)| (node, Beat { partition, to, term: at.term, index: LogIndex(at.index), leads });
        Some(others.map(beat).into_iter().take(asked))
    }

    /// Replies to this group's entry in a coalesced heartbeat from node `from`. A follower becomes quiescent if the
    /// entry is from its leader and matches the end of its log.
    pub fn echo(&self, from: NodeId, beat: &Beat) -> Echo {
        if beat.to != self.id() || self.is_out() {
            return Echo::Absent;
        }
        if !self.log.ends_at(place_of(beat)) && !planted!(EchoWithoutLooking) {
            return Echo::Differs;
        }
        let goes_on = |rest: &mut Rest, now| {
            let follows = matches!(rest.state(), Some((Role::Follows { .. }, settled)) if settled.at == place_of(beat));
            if follows {
                rest.on_heartbeat(now);
            }
            follows
        };
        if beat.leads && !self.with_rest(goes_on) {
            let settled = self.settled().filter(|settled| settled.at == place_of(beat) && self.leader() == Some(from));
            let Some(mut settled) = settled else { return Echo::Differs };
            settled.others.sort_by_key(|(_, node)| *node != from);
            let rank = u32::from(self.successors(from).first() != Some(&self.id()));
            self.with_rest(|rest, now| rest.follow(settled, rank, now));
        }
        Echo::Same
    }

    /// Handles the reply to an entry of a coalesced heartbeat that was sent at `sent_at`.
    pub fn on_echo(&self, beat: &Beat, echo: Echo, asked: BootTime) {
        self.with_rest(|rest, now| {
            let Some((_, settled)) = rest.state().filter(|(_, settled)| settled.at == place_of(beat)) else { return };
            match (beat.leads, echo) {
                (true, Echo::Same) => rest.on_followed(asked),
                (true, Echo::Differs) => rest.wake(now),
                (false, Echo::Same) if settled.others[0].0 == beat.to => rest.on_leader_answered(asked),
                _ => {}
            }
        });
    }

    /// Wakes a leader, or keeps it awake for longer. A follower is not woken: its election timer expired long ago, so
    /// it would campaign.
    pub(crate) fn stir(&self) {
        if self.leads() {
            self.with_rest(Rest::stir);
        }
    }

    /// Makes sure that the leader has a lease, without which openraft rejects proposals. A leader that was quiescent
    /// needs one round trip for that. Returns the remainder of `limit`, and the wake permit if one was needed.
    pub(crate) async fn rouse(&self, limit: Duration) -> Result<(Duration, Option<Waking>), ErrorBody> {
        let (lease, began) = (self.timing.lease(), self.context.clock.boot());
        let left = || limit.saturating_sub(self.context.clock.boot().since(began));
        if self.door.try_read().is_err() && stoa_env::timeout(limit, self.door.read()).await.is_err() {
            let message = format!(
                "partition {}: the leader is transferring leadership or waiting to wake from quiescence",
                self.partition()
            );
            return Err(ErrorBody::new(ErrorCode::NoQuorum, message));
        }
        let waking = self.wait_to_wake(left() * 3 / 4).await?;
        self.stir();
        self.check_succeeded()?;
        let has_lease = || self.standing().quorum_age.is_some_and(|age| age < lease / 2);
        if self.with_rest(|rest, now| rest.has_just_woken(now)) && !has_lease() {
            self.barrier(left().min(lease)).await?;
        }
        // A newly elected leader gets its lease from the responses to its first entry.
        let is_acked = || self.metrics().last_quorum_acked.is_some() || !self.leads();
        if !is_acked() && !self.until((left() / 2).min(lease), is_acked).await {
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
    async fn wait_to_wake(&self, limit: Duration) -> Result<Option<Waking>, ErrorBody> {
        let woken = self.woken.notified();
        if !self.rests() || !self.leads() || self.partition() == ROOT_PARTITION {
            return Ok(None);
        }
        // Keep later proposals behind this one.
        let _closed = self.door.try_write();
        tokio::select! {
            biased;
            place = self.budget.wake(limit) => place.map(Some),
            () = woken => Ok(None),
        }
    }

    /// Runs a proposal and holds the wake permit until it finishes, but for at most one lease period. A stalled group
    /// must not keep others from waking.
    pub(crate) async fn while_waking<F: Future>(&self, place: Option<Waking>, proposal: F) -> F::Output {
        let mut proposal = std::pin::pin!(proposal);
        if let Some(_place) = place
            && let Ok(done) = stoa_env::timeout(self.timing.lease(), &mut proposal).await
        {
            return done;
        }
        proposal.await
    }

    /// Registers a request that waits for heartbeat responses, until the guard is dropped. Also returns whether the
    /// request must trigger a heartbeat itself, because no regular one may follow.
    pub(crate) fn await_heartbeat(&self) -> (AwaitsHeartbeat<'_>, bool) {
        let may_rest = self.with_rest(|rest, _| rest.begin_wait());
        (AwaitsHeartbeat(self), may_rest)
    }

    /// Updates quiescence after Raft has responded to a peer, which resets its election timer. `leader_commit` is that
    /// of an AppendEntries request.
    pub(crate) fn note_answer(&self, answer: &RaftAnswer, leader_commit: Option<u64>) {
        self.with_rest(|rest, now| {
            self.wake_if_moved(rest, now);
            if answer.is_followed() {
                // A follower that gets heartbeats but no entries must wake too: an idle node does not check for lag.
                if rest.state().is_some_and(|(_, settled)| leader_commit > Some(settled.at.index)) {
                    rest.wake(now);
                }
                rest.on_heartbeat(now);
            } else if let RaftAnswer::Transfer(_) = answer {
                rest.on_handover(now);
            }
        });
    }

    /// Updates the quiescence state. All access goes through here, so that Raft's timers always match it.
    pub(crate) fn with_rest<V>(&self, step: impl FnOnce(&mut Rest, BootTime) -> V) -> V {
        let mut rest = self.rest.lock().unwrap_or_else(PoisonError::into_inner);
        let (ticked, was_awake) = (rest.ticks(), rest.is_awake());
        let value = step(&mut rest, self.context.clock.boot());
        if rest.ticks() != ticked {
            self.set_timers(&rest);
        }
        if rest.is_awake() && !was_awake {
            self.woken.notify_waiters();
        }
        value
    }

    /// Starts or stops the heartbeat and election timers.
    pub(crate) fn set_timers(&self, rest: &Rest) {
        self.raft.runtime_config().tick(rest.ticks());
        self.raft.runtime_config().elect(rest.ticks() && !self.is_silent());
    }

    fn wake_if_moved(&self, rest: &mut Rest, now: BootTime) {
        if rest.state().is_some_and(|(_, settled)| !self.log.ends_at(settled.at) || self.is_out()) {
            rest.wake(now);
        }
    }

    /// Whether this replica is a voter, by the same rule that openraft applies before it campaigns.
    fn may_vote(&self) -> bool {
        let metrics = self.metrics();
        let known = [&metrics.membership_config, &metrics.committed_membership_config];
        known.iter().flat_map(|stored| stored.get_joint_config()).any(|voters| voters.contains(&self.id().0))
    }

    fn settled(&self) -> Option<Settled> {
        let metrics = self.metrics();
        let at = metrics.local_committed.map(|id| LogPlace { index: id.index, term: id.leader_id.term })?;
        let membership = metrics.membership_config.membership();
        let [voters] = &membership.get_joint_config()[..] else { return None };
        let is_plain = voters.len() == 3 && membership.nodes().count() == 3 && voters.contains(&self.id().0);
        if !is_plain || metrics.last_log_index != Some(at.index) || metrics.current_term != at.term {
            return None;
        }
        let others = membership.nodes().filter(|(id, _)| **id != self.id().0);
        let mut others = others.map(|(id, member)| (stoa_protocol::ReplicaId(*id), member.node()));
        Some(Settled { at, others: [others.next()?, others.next()?] })
    }
}

fn place_of(beat: &Beat) -> LogPlace {
    LogPlace { index: beat.index.0, term: beat.term }
}
