//! When a replica's timers stand still. A state machine without a clock; `quiet.rs` carries out what it says.
//!
//! ```text
//!             leads, and is idle            a voter rests, too
//!   Awake ───────────────────────► Offers ────────────────────► Leads
//!     │  a beat of its leader
//!     └──────────────────────────► Follows
//! ```
//!
//! A leader leaves `Offers` out on a crowded node, and after a long rest, unless a call waits for a heartbeat: one write a minute is not worth a second of heartbeats.
//! All go back to `Awake` when the log, the leader's commit index or the term moves, or when nobody is heard any more. Rest decides when elections begin and
//! heartbeats are sent, and nothing of who may win or what is committed: it gives no lease.

use stoa_env::BootTime;
use stoa_protocol::{NodeId, ReplicaId};

use crate::options::RaftTiming;
use crate::standing::LogPlace;

/// A group of three voters whose last entry is committed, and of the present term.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Settled {
    pub at: LogPlace,
    /// The other two voters; of one that follows, its leader first.
    pub others: [(ReplicaId, NodeId); 2],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// Sends beats, and heartbeats still.
    Offers,
    Leads,
    /// Of two followers the one of rank 0 campaigns first: both at once would split the vote.
    Follows {
        rank: u32,
    },
}

#[derive(Debug)]
pub(crate) struct Rest {
    timing: RaftTiming,
    state: Option<(Role, Settled)>,
    /// Awake: since when nothing has happened. Else: when the leader was heard, or a follower if this is the leader.
    since: BootTime,
    /// When a beat was sent that a follower has rested by.
    confirmed: Option<BootTime>,
    /// When a beat was sent that its leader has answered.
    answered: Option<BootTime>,
    /// When it began to send heartbeats again.
    woke: Option<BootTime>,
    /// When it last heard a leader, and how often it has campaigned since.
    heard: Option<(BootTime, u8)>,
    /// Whether it has no reason to campaign before the next pulse.
    is_content: bool,
    /// When it last stopped its heartbeats.
    rested: BootTime,
    /// Whether it had rested for long when it woke last.
    is_seldom_woken: bool,
    /// Whether a call has woken it from such a rest, and it may rest again before a heartbeat is due.
    is_hushed: bool,
    /// Calls that wait for the answers to a heartbeat.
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

    /// `None` while it is awake.
    pub fn state(&self) -> Option<(Role, Settled)> {
        self.state
    }

    /// Whether Raft's timers run. A follower that hears its leader has no use for them: the next pulse comes before any could run out.
    pub fn ticks(&self) -> bool {
        self.is_awake() && !self.is_content && !self.is_hushed
    }

    /// Once in each pulse, with the other node that it takes for the leader; one that rests need not say which.
    pub fn note_leader(&mut self, leader: Option<NodeId>, now: BootTime) {
        let follows = leader.is_some() || matches!(self.state, Some((Role::Follows { .. }, _)));
        self.is_content = follows && self.heard.is_some() && !self.doubts_leader(now);
    }

    /// Once in each pulse, in place of [`note_leader`](Self::note_leader): it is no voter, or knows of none yet, so its timers would do nothing.
    pub fn note_no_vote(&mut self) {
        self.is_content = true;
    }

    pub fn is_awake(&self) -> bool {
        matches!(self.state, None | Some((Role::Offers, _)))
    }

    pub fn confirmed(&self) -> Option<BootTime> {
        self.confirmed
    }

    /// Something happens.
    pub fn wake(&mut self, now: BootTime) {
        if let Some((Role::Leads, _)) = self.state {
            self.woke = Some(now);
            self.is_seldom_woken = self.confirmed.is_some_and(|at| at.since(self.rested) >= self.timing.rest_after());
        }
        (self.state, self.since) = (None, now);
    }

    /// A call needs the leader. After a long rest its own messages do for the followers, until a pulse shows whether more calls come.
    pub fn stir(&mut self, now: BootTime) {
        let has_rested = !self.is_awake();
        self.wake(now);
        self.is_hushed |= has_rested && self.is_seldom_woken;
    }

    /// Whether its lease may have run out for no other reason than that it has rested.
    pub fn has_just_woken(&self, now: BootTime) -> bool {
        self.woke.is_some_and(|woke| now.since(woke) < self.timing.lease())
    }

    /// A pulse has passed. `led` is its group, if this replica leads one that could rest. On a crowded node heartbeats stop at once: they would
    /// take the core that all need to settle.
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
            // The first pulse of a calm node comes early.
            (Some(_), Some(_)) if self.waiting > 0 && passed < self.timing.pulse() * 7 / 8 => {}
            (Some((_, settled)), Some(_)) if self.confirmed >= Some(self.since) => {
                self.state = Some((Role::Leads, settled))
            }
            (Some(_), Some(_)) => {}
        }
    }

    /// A call begins to wait for the answers to a heartbeat: if it offers to rest meanwhile, heartbeats go on for a pulse. Says whether the
    /// call has to ask for one.
    pub fn begin_wait(&mut self) -> bool {
        self.waiting += 1;
        self.state.is_some() || !self.ticks()
    }

    pub fn end_wait(&mut self) {
        self.waiting -= 1;
    }

    /// A follower rests by a beat that was sent at `asked`.
    pub fn on_followed(&mut self, asked: BootTime) {
        self.confirmed = self.confirmed.max(Some(asked));
        self.since = self.since.max(asked);
    }

    /// Its leader rests.
    pub fn follow(&mut self, settled: Settled, rank: u32, now: BootTime) {
        self.state = Some((Role::Follows { rank }, settled));
        self.on_heartbeat(now);
    }

    /// Its leader hands over: if nobody takes over, its lease need not be waited for.
    pub fn on_handover(&mut self, now: BootTime) {
        self.is_content = false;
        if let Some((Role::Follows { .. }, _)) = self.state {
            self.since = BootTime(now.0.saturating_sub(self.timing.lease().as_nanos() as u64));
        }
    }

    /// A heartbeat has come.
    pub fn on_heartbeat(&mut self, now: BootTime) {
        (self.since, self.heard) = (now, Some((now, 0)));
    }

    /// Whether a beat of its leader is overdue.
    pub fn doubts_leader(&self, now: BootTime) -> bool {
        self.heard.is_some_and(|(heard, _)| now.since(heard) > self.timing.pulse() * 3 / 2)
    }

    /// Its leader has answered a beat that was sent at `asked`, and its log ends at the same entry.
    pub fn on_leader_answered(&mut self, asked: BootTime) {
        self.answered = self.answered.max(Some(asked));
    }

    /// How many of the other voters get a beat. One answer tells a follower how fresh it is, so it asks its leader alone if that gave the last one.
    pub fn voters_asked(&self, now: BootTime) -> usize {
        let follows = matches!(self.state, Some((Role::Follows { .. }, _)));
        let is_recent = |asked| now.since(asked) <= self.timing.pulse() * 3 / 2;
        if follows && self.answered.is_some_and(is_recent) { 1 } else { 2 }
    }

    /// Whether the leader's lease has run out. It is so for two campaigns: the other follower may have had one beat more.
    pub fn has_lost_leader(&self, now: BootTime) -> bool {
        let wait = self.timing.lease() + self.timing.heartbeat;
        self.heard.is_some_and(|(heard, campaigns)| campaigns < 2 && now.since(heard) > wait)
    }

    /// Whether it may campaign in place of a voter that cannot win: once, when the leader's lease has run out.
    pub fn may_step_in(&self, now: BootTime) -> bool {
        self.heard.is_some_and(|(heard, campaigns)| campaigns == 0 && now.since(heard) > self.timing.lease())
    }

    /// It campaigns ahead of its timers, which run from now on.
    pub fn on_campaign(&mut self, now: BootTime) {
        self.heard = self.heard.map(|(heard, campaigns)| (heard, campaigns.saturating_add(1)));
        self.is_content = false;
        self.wake(now);
    }

    /// Its rank, if it is time to campaign.
    pub fn misses_leader(&self, now: BootTime) -> Option<u32> {
        let (Role::Follows { rank }, _) = self.state? else { return None };
        // As long as Raft waits, on average, though it is looked at only once in a pulse.
        let first = self.timing.lease() + self.timing.election_min - self.timing.pulse() / 2;
        (now.since(self.since) > first + self.timing.pulse() * 2 * rank).then_some(rank)
    }

    /// Whether it knows that the leader lives, which Raft, without heartbeats, does not.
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
        // For how many pulses it sends heartbeats, of so many after a write.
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
        // That it hears its leader does not say that its leader hears it.
        rest.on_heartbeat(ms(190));
        assert_eq!([ms(200), ms(400)].map(|now| rest.voters_asked(now)), [1, 2]);
    }
}
