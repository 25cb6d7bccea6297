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

use crate::log::LogPosition;
use crate::runtime::timing::RaftTiming;

/// A group that may become quiescent: it has three voters and no learner, and its last entry is committed and of the
/// current term.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct IdleGroup {
    /// The last log entry.
    pub at: LogPosition,
    /// The other two voters. On a follower, the leader comes first.
    pub others: [(ReplicaId, NodeId); 2],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// A leader that sends coalesced heartbeats, and still its regular ones.
    Quiescing,
    /// A leader that sends only coalesced heartbeats.
    Leader,
    /// The follower with rank 0 campaigns first, so that the two do not split the vote.
    Follower { rank: u32 },
}

#[derive(Debug, Default)]
pub(crate) struct Quiescence {
    timing: RaftTiming,
    state: Option<(Mode, IdleGroup)>,
    /// While awake, the time of the last activity. Otherwise, the last contact with the leader, or on the leader with a
    /// follower.
    since: BootTime,
    /// The send time of the last coalesced heartbeat that made or kept a follower quiescent.
    confirmed: Option<BootTime>,
    /// The send time of the last coalesced heartbeat that this follower's leader answered.
    answered: Option<BootTime>,
    /// When this leader last woke.
    woke_at: Option<BootTime>,
    /// When this replica last heard from a leader, and how many times it has campaigned since.
    leader_contact: Option<(BootTime, u8)>,
    /// Whether this replica has no reason to campaign before the next tick.
    is_election_suppressed: bool,
    /// When it last became quiescent.
    quiesced_at: BootTime,
    /// Whether its last quiescence as the leader lasted at least `RaftTiming::quiesce_after`.
    is_rarely_woken: bool,
    /// Whether a request has woken it from a long quiescence, so that it may quiesce again before a heartbeat is due.
    skips_heartbeats: bool,
    /// The number of requests that wait for heartbeat responses.
    waiting: u32,
}

impl Quiescence {
    pub fn new(timing: RaftTiming, now: BootTime) -> Self {
        Self { timing, since: now, quiesced_at: now, ..Self::default() }
    }

    /// `None` while the replica is awake and not quiescing.
    pub fn state(&self) -> Option<(Mode, IdleGroup)> {
        self.state
    }

    /// Whether Raft's timers must run. A follower that hears from its leader needs none, because the next tick comes
    /// before any could expire.
    pub fn timers_run(&self) -> bool {
        self.is_awake() && !self.is_election_suppressed && !self.skips_heartbeats
    }

    /// Call once per tick, with the other node that this replica believes to be the leader. A quiescent follower may
    /// pass `None`.
    pub fn observe_leader(&mut self, leader: Option<NodeId>, now: BootTime) {
        let follows = leader.is_some() || matches!(self.state, Some((Mode::Follower { .. }, _)));
        self.is_election_suppressed = follows && self.leader_contact.is_some() && !self.is_leader_overdue(now);
    }

    /// Call once per tick instead of [`observe_leader`](Self::observe_leader) if the replica is not a voter or knows no
    /// membership yet. Its timers would have no effect.
    pub fn observe_non_voter(&mut self) {
        self.is_election_suppressed = true;
    }

    pub fn is_awake(&self) -> bool {
        matches!(self.state, None | Some((Mode::Quiescing, _)))
    }

    pub fn confirmed(&self) -> Option<BootTime> {
        self.confirmed
    }

    /// Records activity, which ends quiescence.
    pub fn wake(&mut self, now: BootTime) {
        if let Some((Mode::Leader, _)) = self.state {
            self.woke_at = Some(now);
            self.is_rarely_woken =
                self.confirmed.is_some_and(|at| at.since(self.quiesced_at) >= self.timing.quiesce_after());
        }
        (self.state, self.since) = (None, now);
    }

    /// Wakes the leader for a request. After a long quiescence, the request's own messages serve as heartbeats until a
    /// tick shows whether more requests follow.
    pub fn wake_for_request(&mut self, now: BootTime) {
        let was_quiescent = !self.is_awake();
        self.wake(now);
        self.skips_heartbeats |= was_quiescent && self.is_rarely_woken;
    }

    /// Whether the leader woke less than one lease period ago, so that its lease may have expired only because it was
    /// quiescent.
    pub fn has_just_woken(&self, now: BootTime) -> bool {
        self.woke_at.is_some_and(|woke_at| now.since(woke_at) < self.timing.lease())
    }

    /// Advances by one tick. `led_group` is set if this replica leads a group that may become quiescent. On an
    /// overloaded node, heartbeats stop at once, because they would use the CPU that all groups need to finish their
    /// work.
    pub fn on_tick(&mut self, led_group: Option<IdleGroup>, is_overloaded: bool, now: BootTime) {
        let passed = now.since(self.since);
        let quiesces_early = is_overloaded || self.is_rarely_woken;
        let idle_min = match (quiesces_early, self.skips_heartbeats) {
            (_, true) => self.timing.tick() / 4,
            (true, _) => self.timing.tick() / 2,
            _ => self.timing.quiesce_after(),
        };
        self.skips_heartbeats &= self.woke_at.is_some_and(|woke_at| now.since(woke_at) < idle_min);
        let first = if quiesces_early && self.waiting == 0 { Mode::Leader } else { Mode::Quiescing };
        if self.is_awake() {
            self.quiesced_at = now;
        }
        match (self.state, led_group) {
            (Some((Mode::Follower { .. }, _)), _) => {}
            (_, None) => self.wake(now),
            (None, Some(_)) if passed < idle_min => {}
            (None, Some(group)) => (self.state, self.since) = (Some((first, group)), now),
            (Some(_), Some(_)) if passed > self.timing.lease() => self.wake(now),
            // The first tick after a node has become idle comes early.
            (Some(_), Some(_)) if self.waiting > 0 && passed < self.timing.tick() * 7 / 8 => {}
            (Some((_, group)), Some(_)) if self.confirmed >= Some(self.since) => {
                self.state = Some((Mode::Leader, group))
            }
            (Some(_), Some(_)) => {}
        }
    }

    /// Registers a request that waits for heartbeat responses. If the leader starts to quiesce meanwhile, its
    /// heartbeats continue for one more tick. Returns whether the request must trigger a heartbeat itself.
    pub fn begin_wait(&mut self) -> bool {
        self.waiting += 1;
        self.state.is_some() || !self.timers_run()
    }

    pub fn end_wait(&mut self) {
        self.waiting -= 1;
    }

    /// A follower is quiescent because of the coalesced heartbeat that was sent at `sent_at`.
    pub fn on_follower_quiesced(&mut self, sent_at: BootTime) {
        self.confirmed = self.confirmed.max(Some(sent_at));
        self.since = self.since.max(sent_at);
    }

    /// Makes this follower quiescent, because its leader is.
    pub fn quiesce_as_follower(&mut self, group: IdleGroup, rank: u32, now: BootTime) {
        self.state = Some((Mode::Follower { rank }, group));
        self.on_heartbeat(now);
    }

    /// The leader is transferring leadership. If the transfer fails, this follower need not wait for the lease before
    /// it campaigns.
    pub fn on_leadership_transfer(&mut self, now: BootTime) {
        self.is_election_suppressed = false;
        if let Some((Mode::Follower { .. }, _)) = self.state {
            self.since = BootTime(now.0.saturating_sub(self.timing.lease().as_nanos() as u64));
        }
    }

    /// A heartbeat from the leader has arrived.
    pub fn on_heartbeat(&mut self, now: BootTime) {
        (self.since, self.leader_contact) = (now, Some((now, 0)));
    }

    /// Whether the leader's next coalesced heartbeat is overdue.
    pub fn is_leader_overdue(&self, now: BootTime) -> bool {
        self.leader_contact.is_some_and(|(heard_at, _)| now.since(heard_at) > self.timing.tick() * 3 / 2)
    }

    /// The leader has replied to the coalesced heartbeat sent at `sent_at`, and its log ends at the same entry.
    pub fn on_leader_answered(&mut self, sent_at: BootTime) {
        self.answered = self.answered.max(Some(sent_at));
    }

    /// How many of the other voters get a coalesced heartbeat. One reply bounds a follower's staleness, so it queries
    /// only its leader if the leader answered last time.
    pub fn voters_to_query(&self, now: BootTime) -> usize {
        let follows = matches!(self.state, Some((Mode::Follower { .. }, _)));
        let is_recent = |sent_at| now.since(sent_at) <= self.timing.tick() * 3 / 2;
        if follows && self.answered.is_some_and(is_recent) { 1 } else { 2 }
    }

    /// Whether the leader's lease has expired, so that the designated follower should campaign. This allows two
    /// attempts, because the other follower may have received one more heartbeat and reject the first.
    pub fn should_campaign_early(&self, now: BootTime) -> bool {
        let wait = self.timing.lease() + self.timing.heartbeat;
        self.leader_contact.is_some_and(|(heard_at, campaigns)| campaigns < 2 && now.since(heard_at) > wait)
    }

    /// Whether this replica may campaign in place of a candidate that cannot win. It may do so once, after the leader's
    /// lease has expired.
    pub fn may_campaign_instead(&self, now: BootTime) -> bool {
        self.leader_contact
            .is_some_and(|(heard_at, campaigns)| campaigns == 0 && now.since(heard_at) > self.timing.lease())
    }

    /// The replica campaigns ahead of its timers, which run from now on.
    pub fn on_campaign(&mut self, now: BootTime) {
        self.leader_contact = self.leader_contact.map(|(heard_at, campaigns)| (heard_at, campaigns.saturating_add(1)));
        self.is_election_suppressed = false;
        self.wake(now);
    }

    /// Returns this replica's rank (0 campaigns first) if it is a quiescent follower whose election timeout has passed.
    pub fn election_due(&self, now: BootTime) -> Option<u32> {
        let (Mode::Follower { rank }, _) = self.state? else { return None };
        // On average this waits as long as Raft's minimum election timeout, although it is checked only once per tick.
        let first = self.timing.lease() + self.timing.election_min - self.timing.tick() / 2;
        (now.since(self.since) > first + self.timing.tick() * 2 * rank).then_some(rank)
    }

    /// Whether coalesced heartbeats show that the leader is alive. Raft cannot know that, because it sees no
    /// heartbeats.
    pub fn knows_live_leader(&self, now: BootTime) -> bool {
        let heard_at = match self.state {
            Some((Mode::Follower { .. }, _)) => Some(self.since),
            Some((Mode::Leader, _)) => self.confirmed,
            _ => self.confirmed.filter(|_| self.has_just_woken(now)),
        };
        heard_at.is_some_and(|heard_at| now.since(heard_at) < self.timing.lease())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDLE: IdleGroup = IdleGroup {
        at: LogPosition { index: 7, term: 2 },
        others: [(ReplicaId(2), NodeId(2)), (ReplicaId(3), NodeId(3))],
    };

    fn ms(ms: u64) -> BootTime {
        BootTime(ms * 1_000_000)
    }

    #[test]
    fn a_leader_is_quiescent_only_while_a_follower_answers_its_coalesced_heartbeats() {
        let mut quiescence = Quiescence::new(RaftTiming::default(), ms(0));
        quiescence.on_tick(Some(IDLE), false, ms(800));
        assert_eq!(quiescence.state(), None);
        quiescence.on_tick(Some(IDLE), false, ms(1_000));
        quiescence.on_tick(Some(IDLE), false, ms(1_200));
        assert!(quiescence.state().is_some() && quiescence.timers_run());
        quiescence.on_follower_quiesced(ms(1_200));
        quiescence.on_tick(Some(IDLE), false, ms(1_400));
        assert!(!quiescence.timers_run() && quiescence.knows_live_leader(ms(1_400)));
        quiescence.on_tick(Some(IDLE), false, ms(1_900));
        assert!(
            quiescence.timers_run() && quiescence.has_just_woken(ms(2_000)) && !quiescence.has_just_woken(ms(2_500))
        );
    }

    #[test]
    fn on_an_overloaded_node_an_idle_leader_quiesces_at_once_and_wakes_if_no_follower_answers() {
        let mut quiescence = Quiescence::new(RaftTiming::default(), ms(0));
        let timers_run = [50, 250, 450, 650, 851].map(|now| {
            quiescence.on_tick(Some(IDLE), true, ms(now));
            assert!(!quiescence.knows_live_leader(ms(now)), "nobody has answered it");
            quiescence.timers_run()
        });
        assert_eq!(timers_run, [true, false, false, false, true]);
    }

    #[test]
    fn only_a_rarely_woken_leader_quiesces_again_at_once() {
        let mut quiescence = Quiescence::new(RaftTiming::default(), ms(0));
        // Returns in how many of the `tick_count` ticks after a write the leader sends heartbeats.
        let mut awake_for = |write: u64, tick_count: u64| {
            quiescence.wake(ms(write));
            let timers_run = |tick: &u64| {
                let now = ms(write + tick * 200);
                quiescence.on_tick(Some(IDLE), false, now);
                quiescence.state().inspect(|_| quiescence.on_follower_quiesced(now));
                quiescence.timers_run()
            };
            (1..=tick_count).filter(timers_run).count()
        };
        assert_eq!(awake_for(0, 20), 5, "it has never been quiescent");
        assert_eq!(awake_for(4_000, 20), 0);
        assert_eq!(awake_for(8_000, 3), 0);
        assert_eq!(awake_for(8_600, 7), 5, "that quiescence was short");
    }

    #[test]
    fn after_a_long_quiescence_only_repeated_requests_resume_heartbeats() {
        let timers_run = |calls: &[u64], led_group| {
            let mut quiescence = Quiescence::new(RaftTiming::default(), ms(0));
            quiescence.on_tick(Some(IDLE), true, ms(200));
            quiescence.on_follower_quiesced(ms(1_800));
            [2_000, 2_200, 2_400].map(|tick| {
                calls
                    .iter()
                    .filter(|call| (tick - 200..tick).contains(*call))
                    .for_each(|call| quiescence.wake_for_request(ms(*call)));
                quiescence.on_tick(led_group, false, ms(tick));
                quiescence.timers_run()
            })
        };
        assert_eq!(timers_run(&[1_900], Some(IDLE)), [false; 3]);
        assert_eq!(timers_run(&[1_990], Some(IDLE)), [false; 3]);
        assert_eq!(timers_run(&[1_990], None), [false, true, true], "it is not committed");
        assert_eq!(timers_run(&[1_900, 1_990, 2_190], Some(IDLE)), [true, true, false]);
    }

    #[test]
    fn heartbeats_continue_for_a_waiting_request_even_on_an_overloaded_node() {
        let mut quiescence = Quiescence::new(RaftTiming::default(), ms(0));
        assert!(!quiescence.begin_wait());
        quiescence.on_tick(Some(IDLE), true, ms(200));
        assert!(quiescence.timers_run());
        quiescence.on_follower_quiesced(ms(200));
        quiescence.on_tick(Some(IDLE), true, ms(220));
        assert!(quiescence.timers_run(), "a tick that comes early");
        quiescence.on_tick(Some(IDLE), true, ms(400));
        assert!(!quiescence.timers_run(), "later requests trigger a heartbeat themselves");
    }

    #[test]
    fn a_follower_that_wakes_has_timers_only_if_its_leader_is_overdue() {
        for (tick, timers_run) in [(200, false), (400, true)] {
            let mut quiescence = Quiescence::new(RaftTiming::default(), ms(0));
            quiescence.quiesce_as_follower(IDLE, 0, ms(0));
            quiescence.observe_leader(None, ms(tick));
            quiescence.wake(ms(tick));
            assert_eq!(quiescence.timers_run(), timers_run);
        }
    }

    #[test]
    fn a_replica_without_a_vote_has_no_timers_until_it_forms_its_group_or_gets_one() {
        let mut quiescence = Quiescence::new(RaftTiming::default(), ms(0));
        quiescence.observe_non_voter();
        assert!(!quiescence.timers_run());
        quiescence.on_campaign(ms(10));
        assert!(quiescence.timers_run());
        quiescence.observe_non_voter();
        quiescence.observe_leader(None, ms(200));
        assert!(quiescence.timers_run());
    }

    #[test]
    fn a_leader_that_wakes_grants_no_vote_before_its_heartbeats_are_answered() {
        let mut quiescence = Quiescence::new(RaftTiming::default(), ms(0));
        quiescence.on_tick(Some(IDLE), false, ms(1_000));
        quiescence.on_follower_quiesced(ms(1_000));
        quiescence.on_tick(Some(IDLE), false, ms(1_200));
        quiescence.wake(ms(1_300));
        assert!(quiescence.knows_live_leader(ms(1_350)) && !quiescence.knows_live_leader(ms(1_600)));
    }

    #[test]
    fn the_second_follower_would_vote_and_does_not_campaign_when_the_first_does() {
        let [first, second] = [0, 1].map(|rank| {
            let mut quiescence = Quiescence::new(RaftTiming::default(), ms(0));
            quiescence.quiesce_as_follower(IDLE, rank, ms(0));
            quiescence
        });
        assert!(second.knows_live_leader(ms(500)) && first.election_due(ms(900)).is_none());
        for now in [ms(901), ms(1_100)] {
            assert!(
                first.election_due(now).is_some()
                    && second.election_due(now).is_none()
                    && !second.knows_live_leader(now)
            );
        }
        assert!(second.election_due(ms(1_301)).is_some());
    }

    #[test]
    fn a_follower_has_timers_only_while_its_leader_is_overdue_and_campaigns_early_twice_after_the_lease() {
        let mut quiescence = Quiescence::new(RaftTiming::default(), ms(0));
        let mut at = |now, event: fn(&mut Quiescence, BootTime)| {
            event(&mut quiescence, ms(now));
            quiescence.observe_leader(Some(NodeId(2)), ms(now));
            (quiescence.timers_run(), quiescence.should_campaign_early(ms(now)))
        };
        assert_eq!(at(900, |_, _| {}), (true, false), "it has never heard one");
        assert_eq!(at(1_000, Quiescence::on_heartbeat), (false, false));
        assert_eq!(at(1_600, |_, _| {}), (true, false));
        assert_eq!(at(1_800, |_, _| {}), (true, true));
        assert_eq!(at(1_800, Quiescence::on_campaign), (true, true));
        assert_eq!(at(2_000, Quiescence::on_campaign), (true, false));
    }

    #[test]
    fn a_follower_campaigns_in_place_of_another_once_after_the_lease() {
        let mut quiescence = Quiescence::new(RaftTiming::default(), ms(0));
        assert!(!quiescence.may_campaign_instead(ms(900)), "it has never heard a leader");
        quiescence.on_heartbeat(ms(1_000));
        assert!(!quiescence.may_campaign_instead(ms(1_600)) && quiescence.may_campaign_instead(ms(1_601)));
        quiescence.on_campaign(ms(1_700));
        assert!(!quiescence.may_campaign_instead(ms(1_800)));
    }

    #[test]
    fn a_follower_also_queries_the_third_voter_unless_its_leader_answered_last_time() {
        let mut quiescence = Quiescence::new(RaftTiming::default(), ms(0));
        quiescence.on_tick(Some(IDLE), true, ms(100));
        assert_eq!(quiescence.voters_to_query(ms(100)), 2, "a leader asks both");
        quiescence.quiesce_as_follower(IDLE, 0, ms(0));
        assert_eq!(quiescence.voters_to_query(ms(0)), 2);
        quiescence.on_leader_answered(ms(0));
        // Hearing from the leader does not prove that the leader hears this follower.
        quiescence.on_heartbeat(ms(190));
        assert_eq!([ms(200), ms(400)].map(|now| quiescence.voters_to_query(now)), [1, 2]);
    }
}
