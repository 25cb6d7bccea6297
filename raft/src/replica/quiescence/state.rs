//! Decides when a replica's Raft timers run. This is a pure state machine: the caller passes the time and applies the
//! result.
//!
//! ```text
//!             idle leader                a follower has quiesced
//!   awake ───────────────────► Quiescing ───────────────────────► Leader
//!     │  coalesced heartbeat from the leader
//!     └─────────────────────────────────────────────────────────► Follower
//! ```
//!
//! A leader skips `Quiescing` on an overloaded node and after a long quiescence, unless a request waits for a
//! heartbeat. One write per minute does not justify a second of heartbeats each time.
//!
//! A replica wakes when its log, the leader's commit index or the term changes, or when it no longer hears from its
//! peers.
//!
//! Quiescence cannot affect safety. It only decides when elections start and heartbeats are sent, never who may win or
//! what is committed, and it grants no lease.

use stoa_env::BootTime;
use stoa_protocol::{NodeId, ReplicaId};

use crate::log::LogPlace;
use crate::runtime::timing::RaftTiming;

/// A group that may become quiescent: it has three voters and no learner, and its last entry is committed and of the
/// current term.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Settled {
    pub at: LogPlace,
    /// The other two voters. On a follower, the leader comes first.
    pub others: [(ReplicaId, NodeId); 2],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// A leader that sends coalesced heartbeats, and still its regular ones.
    Offers,
    Leads,
    /// The follower with rank 0 campaigns first, so that the two do not split the vote.
    Follows {
        rank: u32,
    },
}

#[derive(Debug)]
pub(crate) struct Rest {
    timing: RaftTiming,
    state: Option<(Role, Settled)>,
    /// While awake, the time of the last activity. Otherwise, the last contact with the leader, or on the leader with a
    /// follower.
    since: BootTime,
    /// The send time of the last coalesced heartbeat that made or kept a follower quiescent.
    confirmed: Option<BootTime>,
    /// The send time of the last coalesced heartbeat that this follower's leader answered.
    answered: Option<BootTime>,
    /// When this leader last woke.
    woke: Option<BootTime>,
    /// When this replica last heard from a leader, and how often it has campaigned since.
    heard: Option<(BootTime, u8)>,
    /// Whether it has no reason to campaign before the next tick.
    is_content: bool,
    /// When it last became quiescent.
    rested: BootTime,
    /// Whether its last quiescence was long.
    is_seldom_woken: bool,
    /// Whether a request has woken it from a long quiescence, so that it may quiesce again before a heartbeat is due.
    is_hushed: bool,
    /// The number of requests that wait for heartbeat responses.
    waiting: u32,
}

impl Rest {
    pub fn new(timing: RaftTiming, now: BootTime) -> Self {
        Self {
            timing,
            state: None,
            since: now,
            confirmed: None,
            answered: None,
            woke: None,
            heard: None,
            is_content: false,
            rested: now,
            is_seldom_woken: false,
            is_hushed: false,
            waiting: 0,
        }
    }

    /// `None` while the replica is awake and not quiescing.
    pub fn state(&self) -> Option<(Role, Settled)> {
        self.state
    }

    /// Whether Raft's timers must run. A follower that hears from its leader needs none, because the next tick comes
    /// before any could expire.
    pub fn ticks(&self) -> bool {
        self.is_awake() && !self.is_content && !self.is_hushed
    }

    /// Call once per tick, with the other node that this replica believes to be the leader. A quiescent follower may
    /// pass `None`.
    pub fn note_leader(&mut self, leader: Option<NodeId>, now: BootTime) {
        let follows = leader.is_some() || matches!(self.state, Some((Role::Follows { .. }, _)));
        self.is_content = follows && self.heard.is_some() && !self.doubts_leader(now);
    }

    /// Call once per tick instead of [`observe_leader`](Self::observe_leader) if the replica is not a voter or knows no
    /// membership yet. Its timers would have no effect.
    pub fn note_no_vote(&mut self) {
        self.is_content = true;
    }

    pub fn is_awake(&self) -> bool {
        matches!(self.state, None | Some((Role::Offers, _)))
    }

    pub fn confirmed(&self) -> Option<BootTime> {
        self.confirmed
    }

    /// Records activity, which ends quiescence.
    pub fn wake(&mut self, now: BootTime) {
        if let Some((Role::Leads, _)) = self.state {
            self.woke = Some(now);
            self.is_seldom_woken = self.confirmed.is_some_and(|at| at.since(self.rested) >= self.timing.rest_after());
        }
        (self.state, self.since) = (None, now);
    }

    /// Wakes the leader for a request. After a long quiescence, the request's own messages serve as heartbeats until a
    /// tick shows whether more requests follow.
    pub fn stir(&mut self, now: BootTime) {
        let has_rested = !self.is_awake();
        self.wake(now);
        self.is_hushed |= has_rested && self.is_seldom_woken;
    }

    /// Whether the leader woke less than one lease period ago, so that its lease may have expired only because it was
    /// quiescent.
    pub fn has_just_woken(&self, now: BootTime) -> bool {
        self.woke.is_some_and(|woke| now.since(woke) < self.timing.lease())
    }

    /// Advances by one tick. `idle` is set if this replica leads a group that may become quiescent. On an overloaded
    /// node, heartbeats stop at once, because they would use the CPU that all groups need to finish their work.
    pub fn on_pulse(&mut self, led: Option<Settled>, is_crowded: bool, now: BootTime) {
        let passed = now.since(self.since);
        let is_hasty = is_crowded || self.is_seldom_woken;
        let rest_after = match (is_hasty, self.is_hushed) {
            (_, true) => self.timing.pulse() / 4,
            (true, _) => self.timing.pulse() / 2,
            _ => self.timing.rest_after(),
        };
        self.is_hushed &= self.woke.is_some_and(|woke| now.since(woke) < rest_after);
        let first = if is_hasty && self.waiting == 0 { Role::Leads } else { Role::Offers };
        if self.is_awake() {
            self.rested = now;
        }
        match (self.state, led) {
            (Some((Role::Follows { .. }, _)), _) => {}
            (_, None) => self.wake(now),
            (None, Some(_)) if passed < rest_after => {}
            (None, Some(settled)) => (self.state, self.since) = (Some((first, settled)), now),
            (Some(_), Some(_)) if passed > self.timing.lease() => self.wake(now),
            // The first tick after a node has become idle comes early.
            (Some(_), Some(_)) if self.waiting > 0 && passed < self.timing.pulse() * 7 / 8 => {}
            (Some((_, settled)), Some(_)) if self.confirmed >= Some(self.since) => {
                self.state = Some((Role::Leads, settled))
            }
            (Some(_), Some(_)) => {}
        }
    }

    /// Registers a request that waits for heartbeat responses. If the leader starts to quiesce meanwhile, its
    /// heartbeats continue for one more tick. Returns whether the request must trigger a heartbeat itself.
    pub fn begin_wait(&mut self) -> bool {
        self.waiting += 1;
        self.state.is_some() || !self.ticks()
    }

    pub fn end_wait(&mut self) {
        self.waiting -= 1;
    }

    /// A follower is quiescent because of the coalesced heartbeat that was sent at `sent_at`.
    pub fn on_followed(&mut self, asked: BootTime) {
        self.confirmed = self.confirmed.max(Some(asked));
        self.since = self.since.max(asked);
    }

    /// Makes this follower quiescent, because its leader is.
    pub fn follow(&mut self, settled: Settled, rank: u32, now: BootTime) {
        self.state = Some((Role::Follows { rank }, settled));
        self.on_heartbeat(now);
    }

    /// The leader is transferring leadership. If the transfer fails, this follower need not wait for the lease before
    /// it campaigns.
    pub fn on_handover(&mut self, now: BootTime) {
        self.is_content = false;
        if let Some((Role::Follows { .. }, _)) = self.state {
            self.since = BootTime(now.0.saturating_sub(self.timing.lease().as_nanos() as u64));
        }
    }

    /// A heartbeat from the leader has arrived.
    pub fn on_heartbeat(&mut self, now: BootTime) {
        (self.since, self.heard) = (now, Some((now, 0)));
    }

    /// Whether the leader's next coalesced heartbeat is overdue.
    pub fn doubts_leader(&self, now: BootTime) -> bool {
        self.heard.is_some_and(|(heard, _)| now.since(heard) > self.timing.pulse() * 3 / 2)
    }

    /// The leader has replied to the coalesced heartbeat sent at `sent_at`, and its log ends at the same entry.
    pub fn on_leader_answered(&mut self, asked: BootTime) {
        self.answered = self.answered.max(Some(asked));
    }

    /// How many of the other voters get a coalesced heartbeat. One reply bounds a follower's staleness, so it queries
    /// only its leader if that answered last time.
    pub fn voters_asked(&self, now: BootTime) -> usize {
        let follows = matches!(self.state, Some((Role::Follows { .. }, _)));
        let is_recent = |asked| now.since(asked) <= self.timing.pulse() * 3 / 2;
        if follows && self.answered.is_some_and(is_recent) { 1 } else { 2 }
    }

    /// Whether the leader's lease has expired, so that the designated follower should campaign. This allows two
    /// attempts, because the other follower may have received one more heartbeat and reject the first.
    pub fn has_lost_leader(&self, now: BootTime) -> bool {
        let wait = self.timing.lease() + self.timing.heartbeat;
        self.heard.is_some_and(|(heard, campaigns)| campaigns < 2 && now.since(heard) > wait)
    }

    /// Whether this replica may campaign in place of a candidate that cannot win. It may do so once, after the leader's
    /// lease has expired.
    pub fn may_step_in(&self, now: BootTime) -> bool {
        self.heard.is_some_and(|(heard, campaigns)| campaigns == 0 && now.since(heard) > self.timing.lease())
    }

    /// The replica campaigns ahead of its timers, which run from now on.
    pub fn on_campaign(&mut self, now: BootTime) {
        self.heard = self.heard.map(|(heard, campaigns)| (heard, campaigns.saturating_add(1)));
        self.is_content = false;
        self.wake(now);
    }

    /// Returns the rank of a quiescent follower whose election timeout has passed.
    pub fn misses_leader(&self, now: BootTime) -> Option<u32> {
        let (Role::Follows { rank }, _) = self.state? else { return None };
        // On average this waits as long as Raft's minimum election timeout, although it is checked only once per tick.
        let first = self.timing.lease() + self.timing.election_min - self.timing.pulse() / 2;
        (now.since(self.since) > first + self.timing.pulse() * 2 * rank).then_some(rank)
    }

    /// Whether coalesced heartbeats show that the leader is alive. Raft cannot know that, because it sees no
    /// heartbeats.
    pub fn stands_by_leader(&self, now: BootTime) -> bool {
        let heard = match self.state {
            Some((Role::Follows { .. }, _)) => Some(self.since),
            Some((Role::Leads, _)) => self.confirmed,
            _ => self.confirmed.filter(|_| self.has_just_woken(now)),
        };
        heard.is_some_and(|heard| now.since(heard) < self.timing.lease())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SETTLED: Settled =
        Settled { at: LogPlace { index: 7, term: 2 }, others: [(ReplicaId(2), NodeId(2)), (ReplicaId(3), NodeId(3))] };

    fn ms(ms: u64) -> BootTime {
        BootTime(ms * 1_000_000)
    }

    #[test]
    fn a_leader_stops_its_heartbeats_only_while_a_follower_answers_its_beats() {
        let mut rest = Rest::new(RaftTiming::default(), ms(0));
        rest.on_pulse(Some(SETTLED), false, ms(800));
        assert_eq!(rest.state(), None);
        rest.on_pulse(Some(SETTLED), false, ms(1_000));
        rest.on_pulse(Some(SETTLED), false, ms(1_200));
        assert!(rest.state().is_some() && rest.ticks());
        rest.on_followed(ms(1_200));
        rest.on_pulse(Some(SETTLED), false, ms(1_400));
        assert!(!rest.ticks() && rest.stands_by_leader(ms(1_400)));
        rest.on_pulse(Some(SETTLED), false, ms(1_900));
        assert!(rest.ticks() && rest.has_just_woken(ms(2_000)) && !rest.has_just_woken(ms(2_500)));
    }

    #[test]
    fn on_a_crowded_node_an_idle_leader_stops_its_heartbeats_at_once_and_begins_again_if_nobody_follows() {
        let mut rest = Rest::new(RaftTiming::default(), ms(0));
        let ticks = [50, 250, 450, 650, 851].map(|now| {
            rest.on_pulse(Some(SETTLED), true, ms(now));
            assert!(!rest.stands_by_leader(ms(now)), "nobody has answered it");
            rest.ticks()
        });
        assert_eq!(ticks, [true, false, false, false, true]);
    }

    #[test]
    fn a_leader_that_is_woken_seldom_rests_again_at_once_and_one_that_is_woken_often_does_not() {
        let mut rest = Rest::new(RaftTiming::default(), ms(0));
        // Returns in how many of the `ticks` ticks after a write the leader sends heartbeats.
        let mut awake_for = |write: u64, pulses: u64| {
            rest.wake(ms(write));
            let ticks = |pulse: &u64| {
                let now = ms(write + pulse * 200);
                rest.on_pulse(Some(SETTLED), false, now);
                rest.state().inspect(|_| rest.on_followed(now));
                rest.ticks()
            };
            (1..=pulses).filter(ticks).count()
        };
        assert_eq!(awake_for(0, 20), 5, "it has never rested");
        assert_eq!(awake_for(4_000, 20), 0);
        assert_eq!(awake_for(8_000, 3), 0);
        assert_eq!(awake_for(8_600, 7), 5, "that rest was short");
    }

    #[test]
    fn a_single_call_after_a_long_rest_brings_no_heartbeats_and_further_ones_do() {
        let ticks = |calls: &[u64], led| {
            let mut rest = Rest::new(RaftTiming::default(), ms(0));
            rest.on_pulse(Some(SETTLED), true, ms(200));
            rest.on_followed(ms(1_800));
            [2_000, 2_200, 2_400].map(|pulse| {
                calls.iter().filter(|call| (pulse - 200..pulse).contains(*call)).for_each(|call| rest.stir(ms(*call)));
                rest.on_pulse(led, false, ms(pulse));
                rest.ticks()
            })
        };
        assert_eq!(ticks(&[1_900], Some(SETTLED)), [false; 3]);
        assert_eq!(ticks(&[1_990], Some(SETTLED)), [false; 3]);
        assert_eq!(ticks(&[1_990], None), [false, true, true], "it is not committed");
        assert_eq!(ticks(&[1_900, 1_990, 2_190], Some(SETTLED)), [true, true, false]);
    }

    #[test]
    fn heartbeats_go_on_for_a_call_that_waits_for_one_also_on_a_crowded_node() {
        let mut rest = Rest::new(RaftTiming::default(), ms(0));
        assert!(!rest.begin_wait());
        rest.on_pulse(Some(SETTLED), true, ms(200));
        assert!(rest.ticks());
        rest.on_followed(ms(200));
        rest.on_pulse(Some(SETTLED), true, ms(220));
        assert!(rest.ticks(), "a pulse that comes early");
        rest.on_pulse(Some(SETTLED), true, ms(400));
        assert!(!rest.ticks(), "calls that come from the offer on ask for a heartbeat themselves");
    }

    #[test]
    fn a_follower_that_wakes_has_timers_only_if_its_leader_is_overdue() {
        for (pulse, ticks) in [(200, false), (400, true)] {
            let mut rest = Rest::new(RaftTiming::default(), ms(0));
            rest.follow(SETTLED, 0, ms(0));
            rest.note_leader(None, ms(pulse));
            rest.wake(ms(pulse));
            assert_eq!(rest.ticks(), ticks);
        }
    }

    #[test]
    fn a_replica_without_a_vote_has_no_timers_until_it_forms_its_group_or_gets_one() {
        let mut rest = Rest::new(RaftTiming::default(), ms(0));
        rest.note_no_vote();
        assert!(!rest.ticks());
        rest.on_campaign(ms(10));
        assert!(rest.ticks());
        rest.note_no_vote();
        rest.note_leader(None, ms(200));
        assert!(rest.ticks());
    }

    #[test]
    fn a_leader_that_wakes_grants_no_vote_before_its_heartbeats_are_answered() {
        let mut rest = Rest::new(RaftTiming::default(), ms(0));
        rest.on_pulse(Some(SETTLED), false, ms(1_000));
        rest.on_followed(ms(1_000));
        rest.on_pulse(Some(SETTLED), false, ms(1_200));
        rest.wake(ms(1_300));
        assert!(rest.stands_by_leader(ms(1_350)) && !rest.stands_by_leader(ms(1_600)));
    }

    #[test]
    fn the_second_follower_would_vote_and_does_not_campaign_when_the_first_does() {
        let [first, second] = [0, 1].map(|rank| {
            let mut rest = Rest::new(RaftTiming::default(), ms(0));
            rest.follow(SETTLED, rank, ms(0));
            rest
        });
        assert!(second.stands_by_leader(ms(500)) && first.misses_leader(ms(900)).is_none());
        for now in [ms(901), ms(1_100)] {
            assert!(
                first.misses_leader(now).is_some()
                    && second.misses_leader(now).is_none()
                    && !second.stands_by_leader(now)
            );
        }
        assert!(second.misses_leader(ms(1_301)).is_some());
    }

    #[test]
    fn a_follower_has_timers_only_while_its_leader_is_overdue_and_campaigns_early_twice_after_the_lease() {
        let mut rest = Rest::new(RaftTiming::default(), ms(0));
        let mut at = |now, befalls: fn(&mut Rest, BootTime)| {
            befalls(&mut rest, ms(now));
            rest.note_leader(Some(NodeId(2)), ms(now));
            (rest.ticks(), rest.has_lost_leader(ms(now)))
        };
        assert_eq!(at(900, |_, _| {}), (true, false), "it has never heard one");
        assert_eq!(at(1_000, Rest::on_heartbeat), (false, false));
        assert_eq!(at(1_600, |_, _| {}), (true, false));
        assert_eq!(at(1_800, |_, _| {}), (true, true));
        assert_eq!(at(1_800, Rest::on_campaign), (true, true));
        assert_eq!(at(2_000, Rest::on_campaign), (true, false));
    }

    #[test]
    fn a_follower_steps_in_once_after_the_lease() {
        let mut rest = Rest::new(RaftTiming::default(), ms(0));
        assert!(!rest.may_step_in(ms(900)), "it has never heard a leader");
        rest.on_heartbeat(ms(1_000));
        assert!(!rest.may_step_in(ms(1_600)) && rest.may_step_in(ms(1_601)));
        rest.on_campaign(ms(1_700));
        assert!(!rest.may_step_in(ms(1_800)));
    }

    #[test]
    fn a_follower_asks_the_third_voter_too_unless_its_leader_has_answered_the_last_beat() {
        let mut rest = Rest::new(RaftTiming::default(), ms(0));
        rest.on_pulse(Some(SETTLED), true, ms(100));
        assert_eq!(rest.voters_asked(ms(100)), 2, "a leader asks both");
        rest.follow(SETTLED, 0, ms(0));
        assert_eq!(rest.voters_asked(ms(0)), 2);
        rest.on_leader_answered(ms(0));
        // Hearing from the leader does not prove that the leader hears this follower.
        rest.on_heartbeat(ms(190));
        assert_eq!([ms(200), ms(400)].map(|now| rest.voters_asked(now)), [1, 2]);
    }
}
