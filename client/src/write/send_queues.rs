//! Which batches are sent when, as a state machine: a lane for each partition, whose batches end in their order.
//!
//! The first batch of a lane is sent as soon as there is room. Those behind it are sent **ahead** only where they are numbered, so that the partition
//! refuses what overtakes, and only while few are under way: many partitions keep the nodes busy as it is.
//!
//! | what ends | then |
//! |---|---|
//! | a batch is applied | its lane may have one more under way, up to its depth |
//! | one that was sent ahead fails | it waits until it is the first, and its lane sends none ahead for a while, twice as long each time |
//! | the first one fails | its lane sends nothing any more |

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use stoa_protocol::PartitionId;
use stoa_protocol::message::WriteAnswer;

use crate::error::WriteError;

/// Batches under way at once: enough to fill the group commits of three nodes.
pub const BATCHES_IN_FLIGHT_MAX: usize = 64;
/// With so many bytes under way no more are sent: half of what the log of one node lets wait.
pub const BYTES_IN_FLIGHT_MAX: usize = 32 << 20;
/// With so many under way none is sent ahead: four for each of 12 partitions, which leaves room for first batches.
const AHEAD_BELOW: usize = 48;

/// Batches that go one by one after the first that was sent ahead has failed: a refusal costs as much as a write, so it must be rare.
const PAUSE_FIRST: u64 = 16;

pub(crate) type Outcome = Result<WriteAnswer, WriteError>;

/// A batch that was sent: its partition, and how many came into its lane before it.
pub(crate) type Ticket = (PartitionId, u64);

pub(crate) struct Lanes<J> {
    depth_max: usize,
    lanes: BTreeMap<PartitionId, Lane<J>>,
    /// Those whose first batch waits, in the order in which it came to that.
    due: VecDeque<PartitionId>,
    /// Those whose first batch is under way.
    busy: BTreeSet<PartitionId>,
    ended: VecDeque<(J, Outcome)>,
    in_flight: Load,
    /// All that have not ended.
    held: Load,
    is_stopped: bool,
}

/// Some batches.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Load {
    pub batches: usize,
    pub bytes: usize,
}

struct Lane<J> {
    slots: VecDeque<Slot<J>>,
    /// Batches that have left it.
    gone: u64,
    /// How many may be under way.
    depth: usize,
    /// That does not grow before so many have left it, and the next pause is so long.
    paused_until: u64,
    pause: u64,
    has_failed: bool,
}

struct Slot<J> {
    bytes: usize,
    state: State<J>,
}

enum State<J> {
    /// With the failure of an attempt that may have happened.
    Waits(J, Option<WriteError>),
    Sent {
        ahead: bool,
        open: Option<WriteError>,
    },
    Ended(J, Outcome),
}

impl Load {
    fn add(&mut self, bytes: usize) {
        *self = Self { batches: self.batches + 1, bytes: self.bytes + bytes };
    }

    fn remove(&mut self, bytes: usize) {
        *self = Self { batches: self.batches - 1, bytes: self.bytes - bytes };
    }
}

impl<J> Lanes<J> {
    /// With up to so many batches of a partition under way.
    pub fn new(depth_max: usize) -> Self {
        let (lanes, due, busy, ended, in_flight, held) = Default::default();
        Self { depth_max, lanes, due, busy, ended, in_flight, held, is_stopped: false }
    }

    pub fn in_flight(&self) -> Load {
        self.in_flight
    }

    pub fn held(&self) -> Load {
        self.held
    }

    pub fn push(&mut self, partition: PartitionId, bytes: usize, job: J) {
        let has_failed = self.is_stopped;
        let new =
            || Lane { slots: VecDeque::new(), gone: 0, depth: 1, paused_until: 0, pause: PAUSE_FIRST, has_failed };
        let lane = self.lanes.entry(partition).or_insert_with(new);
        lane.slots.push_back(Slot { bytes, state: State::Waits(job, None) });
        self.held.add(bytes);
        if lane.slots.len() == 1 {
            self.advance(partition);
        }
    }

    /// Sends nothing more; what is under way goes on.
    pub fn stop(&mut self) {
        self.is_stopped = true;
        self.lanes.values_mut().for_each(|lane| lane.has_failed = true);
        std::mem::take(&mut self.due).into_iter().for_each(|partition| self.advance(partition));
    }

    /// The next batch to send, which [`on_end`](Self::on_end) is to bring back.
    pub fn poll_send(&mut self) -> Option<(Ticket, J)> {
        if self.in_flight.batches >= BATCHES_IN_FLIGHT_MAX || self.in_flight.bytes >= BYTES_IN_FLIGHT_MAX {
            return None;
        }
        let (partition, at) = self.due.pop_front().map(|partition| (partition, 0)).or_else(|| self.next_ahead())?;
        let lane = self.lanes.get_mut(&partition).expect("it has a batch");
        let slot = &mut lane.slots[at];
        let State::Waits(job, open) = slot.take() else { unreachable!("it was chosen because it waits") };
        slot.state = State::Sent { ahead: at > 0, open };
        self.in_flight.add(slot.bytes);
        self.busy.insert(partition);
        Some(((partition, lane.gone + at as u64), job))
    }

    pub fn on_end(&mut self, (partition, number): Ticket, job: J, outcome: Outcome) {
        let lane = self.lanes.get_mut(&partition).expect("it has a batch");
        let at = (number - lane.gone) as usize;
        let slot = &mut lane.slots[at];
        let State::Sent { ahead, open } = slot.take() else { unreachable!("a batch ends once") };
        self.in_flight.remove(slot.bytes);
        slot.state = match outcome {
            Ok(answer) => {
                lane.depth = self.depth_max.min(lane.depth + usize::from(number >= lane.paused_until));
                State::Ended(job, Ok(answer))
            }
            Err(error) if ahead => {
                // Those behind it fail for the same reason.
                if std::mem::replace(&mut lane.depth, 1) > 1 {
                    (lane.paused_until, lane.pause) = (number + lane.pause, lane.pause * 2);
                }
                State::Waits(job, Some(still_open(open, error)).filter(WriteError::may_have_happened))
            }
            Err(error) => State::Ended(job, Err(still_open(open, error))),
        };
        if at == 0 {
            self.advance(partition);
        }
    }

    /// The next batch that has ended, with all before it in its partition.
    pub fn poll_ended(&mut self) -> Option<(J, Outcome)> {
        self.ended.pop_front()
    }

    fn next_ahead(&self) -> Option<(PartitionId, usize)> {
        let waits = |slot: &Slot<J>| matches!(slot.state, State::Waits(..));
        let next = |partition: &PartitionId| {
            let lane = Some(&self.lanes[partition]).filter(|lane| !lane.has_failed)?;
            Some((*partition, lane.slots.iter().take(lane.depth).position(waits)?))
        };
        (self.in_flight.batches < AHEAD_BELOW).then(|| self.busy.iter().filter_map(next).min_by_key(|(_, at)| *at))?
    }

    /// A lane has another first batch, or that has ended.
    fn advance(&mut self, partition: PartitionId) {
        let lane = self.lanes.get_mut(&partition).expect("it has a batch");
        self.busy.remove(&partition);
        while let Some(first) = lane.slots.front_mut() {
            let (job, outcome) = match first.take() {
                State::Ended(job, outcome) => (job, outcome),
                State::Waits(job, open) if lane.has_failed => {
                    (job, Err(open.unwrap_or(WriteError::Skipped { partition })))
                }
                goes_on => {
                    match goes_on {
                        State::Sent { .. } => self.busy.extend([partition]),
                        _ => self.due.push_back(partition),
                    }
                    first.state = goes_on;
                    return;
                }
            };
            self.held.remove(first.bytes);
            lane.slots.pop_front();
            (lane.gone, lane.has_failed) = (lane.gone + 1, lane.has_failed || outcome.is_err());
            self.ended.push_back((job, outcome));
        }
    }
}

/// That a batch was not taken this time says nothing of an attempt before that may have happened.
fn still_open(before: Option<WriteError>, now: WriteError) -> WriteError {
    match (before, now) {
        (
            Some(WriteError::OutcomeUnknown { waited, .. }),
            WriteError::Rejected(last) | WriteError::NotTaken { last, .. },
        ) => WriteError::OutcomeUnknown { waited, last },
        (before, now) => before.unwrap_or(now),
    }
}

impl<J> Slot<J> {
    /// Its state, in whose place another is to be put.
    fn take(&mut self) -> State<J> {
        std::mem::replace(&mut self.state, State::Sent { ahead: false, open: None })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use stoa_protocol::LogIndex;

    use super::*;
    use crate::error::CallError;

    const ONE: PartitionId = PartitionId(1);

    fn applied() -> Outcome {
        Ok(WriteAnswer { index: LogIndex(1), incarnation: 0, applied: 1, older: Vec::new(), repeated: false })
    }

    fn refused() -> Outcome {
        Err(WriteError::Overloaded { under_way: 0 })
    }

    fn unknown() -> Outcome {
        Err(WriteError::OutcomeUnknown {
            waited: Duration::ZERO,
            last: Box::new(CallError::TooLarge { bytes: 0, limit: 0 }),
        })
    }

    fn sent<J>(lanes: &mut Lanes<J>) -> Vec<(Ticket, J)> {
        std::iter::from_fn(|| lanes.poll_send()).collect()
    }

    /// A lane of ten batches, of which the first is applied.
    fn begun() -> Lanes<u64> {
        let mut lanes = Lanes::new(4);
        (0..10).for_each(|number| lanes.push(ONE, 100, number));
        assert_eq!(sent(&mut lanes), [((ONE, 0), 0)], "the first goes alone");
        lanes.on_end((ONE, 0), 0, applied());
        assert_eq!(lanes.poll_ended(), Some((0, applied())));
        lanes
    }

    #[test]
    fn a_lane_sends_further_ahead_with_each_batch_that_is_applied() {
        let mut lanes = begun();
        for count in [2, 4, 3] {
            let all = sent(&mut lanes);
            assert_eq!(all.len(), count);
            all.into_iter().rev().for_each(|(ticket, job)| lanes.on_end(ticket, job, applied()));
        }
        assert!(std::iter::from_fn(|| lanes.poll_ended()).map(|(job, _)| job).eq(1..10));
    }

    #[test]
    fn twelve_partitions_reach_their_full_depth() {
        let mut lanes = Lanes::new(4);
        (0..120).for_each(|number| lanes.push(PartitionId(number % 12), 100, ()));
        for count in [12, 24, 48] {
            let all = sent(&mut lanes);
            assert_eq!(all.len(), count);
            all.into_iter().for_each(|(ticket, ())| lanes.on_end(ticket, (), applied()));
        }
    }

    #[test]
    fn a_lane_whose_batches_always_overtake_tries_less_and_less_often() {
        let (mut lanes, mut refusals) = (Lanes::new(4), 0);
        (0..1_000).for_each(|_| lanes.push(ONE, 100, ()));
        while lanes.held().batches > 0 {
            let mut all = sent(&mut lanes);
            let (first, ()) = all.remove(0);
            refusals += all.len();
            all.into_iter().for_each(|(ticket, ())| lanes.on_end(ticket, (), refused()));
            lanes.on_end(first, (), applied());
        }
        assert_eq!(refusals, 6, "after pauses of 16, 32, 64, 128, 256 and 512");
    }

    #[test]
    fn what_may_have_happened_is_told_so_though_the_batch_before_it_fails_or_its_next_attempt_does() {
        for before in [applied(), refused()] {
            let mut lanes = begun();
            assert_eq!(sent(&mut lanes).len(), 2);
            lanes.on_end((ONE, 2), 2, unknown());
            assert_eq!(sent(&mut lanes), []);
            lanes.on_end((ONE, 1), 1, before.clone());
            sent(&mut lanes).into_iter().for_each(|(ticket, job)| lanes.on_end(ticket, job, refused()));
            let ended: Vec<_> = std::iter::from_fn(|| lanes.poll_ended()).collect();
            assert_eq!(ended[..3], [(1, before), (2, unknown()), (3, Err(WriteError::Skipped { partition: ONE }))]);
            assert_eq!((ended.len(), lanes.held()), (9, Load::default()));
        }
    }

    #[test]
    fn batches_and_bytes_under_way_are_bounded_and_a_stop_ends_the_others() {
        for (bytes, most) in [(100, BATCHES_IN_FLIGHT_MAX), (2 << 20, 16)] {
            let mut lanes = Lanes::new(4);
            (0..200).for_each(|partition| lanes.push(PartitionId(partition), bytes, ()));
            assert_eq!(sent(&mut lanes).len(), most);
            lanes.stop();
            lanes.push(PartitionId(200), bytes, ());
            assert_eq!(std::iter::from_fn(|| lanes.poll_ended()).filter(|(_, end)| end.is_err()).count(), 201 - most);
            assert_eq!(lanes.held(), lanes.in_flight());
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(7), failure_persistence: None, ..ProptestConfig::default() })]

        /// Partitions take a number only after the one before, and batches reach them in any order. One may be refused for good.
        #[test]
        fn every_batch_ends_once_and_in_its_order_and_only_those_behind_a_bad_one_fail(
            partitions in prop::collection::vec(0..3_u64, 1..60),
            picks in prop::collection::vec(0..100_usize, 64),
            bad in 0..40_u64,
            depth in 1..5_usize,
        ) {
            let (mut lanes, mut pushed, mut taken, mut told) = (Lanes::new(depth), [0; 3], [0; 3], [0; 3]);
            let (mut partitions, mut under_way) = (partitions.into_iter(), Vec::new());
            for pick in picks.iter().cycle() {
                for of in partitions.by_ref().take(1 + pick % 4) {
                    lanes.push(PartitionId(of), 1, (of as usize, pushed[of as usize]));
                    pushed[of as usize] += 1;
                }
                under_way.extend(sent(&mut lanes));
                prop_assert!((0..3).all(|of| under_way.iter().filter(|(_, job)| job.0 == of).count() <= depth));
                if !under_way.is_empty() {
                    let (ticket, job @ (of, number)) = under_way.swap_remove(pick % under_way.len());
                    prop_assert!(number >= taken[of], "what was applied is not sent again");
                    let is_next = number == taken[of] && (of, number) != (0, bad);
                    taken[of] += u64::from(is_next);
                    lanes.on_end(ticket, job, if is_next { applied() } else { refused() });
                } else if partitions.len() == 0 && lanes.held().batches > 0 {
                    prop_assert!(false, "batches wait, and none is under way");
                }
                while let Some(((of, number), outcome)) = lanes.poll_ended() {
                    prop_assert_eq!((number, outcome.is_ok()), (told[of], of != 0 || number < bad));
                    told[of] += 1;
                }
                if partitions.len() == 0 && lanes.held().batches == 0 {
                    break;
                }
            }
            prop_assert_eq!((told, lanes.in_flight()), (pushed, Load::default()));
        }
    }
}
