//! A state machine that decides when batches are sent. Each partition has a queue, whose batches complete in order.
//!
//! The first batch of a queue is sent as soon as the limits allow. Later ones are sent **ahead** only if they have
//! sequence numbers, so that the partition rejects any that arrive out of order. That happens only while few batches
//! are in flight, because many partitions keep the nodes busy anyway.
//!
//! | Event | Reaction |
//! |---|---|
//! | A batch is applied | Its queue may have one more batch in flight, up to the maximum depth |
//! | A batch sent ahead fails | It waits until it is first. Sending ahead pauses, twice as long each time |
//! | The first batch fails | Its queue sends nothing more |

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use stoa_protocol::PartitionId;
use stoa_protocol::message::WriteAnswer;

use crate::error::WriteError;

/// The most batches in flight: enough to fill the group commits of three nodes.
pub const BATCHES_IN_FLIGHT_MAX: usize = 64;
/// No more batches are sent while this many bytes are in flight. It is half of what one node's log can queue.
pub const BYTES_IN_FLIGHT_MAX: usize = 32 << 20;
/// No batch is sent ahead while this many are in flight. That allows four for each of 12 partitions, and leaves room
/// for the first batches of other queues.
const AHEAD_BELOW: usize = 48;

/// How many batches are sent one at a time after the first failure of a batch sent ahead. A rejection costs as much as
/// a write, so it must be rare.
const PAUSE_FIRST: u64 = 16;

pub(crate) type Outcome = Result<WriteAnswer, WriteError>;

/// Identifies a sent batch by its partition and the number of batches that entered the queue before it.
pub(crate) type Ticket = (PartitionId, u64);

pub(crate) struct Lanes<J> {
    depth_max: usize,
    lanes: BTreeMap<PartitionId, Lane<J>>,
    /// The partitions whose first batch is waiting to be sent, in order of arrival.
    due: VecDeque<PartitionId>,
    /// The partitions whose first batch is in flight.
    busy: BTreeSet<PartitionId>,
    ended: VecDeque<(J, Outcome)>,
    in_flight: Load,
    /// All batches that have not completed.
    held: Load,
    is_stopped: bool,
}

/// A number of batches, and their total size.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Load {
    pub batches: usize,
    pub bytes: usize,
}

struct Lane<J> {
    slots: VecDeque<Slot<J>>,
    /// The number of batches that have left the queue.
    gone: u64,
    /// How many batches may be in flight.
    depth: usize,
    /// `depth` does not grow until this many batches have left. `pause` is the length of the next such pause, in
    /// batches.
    paused_until: u64,
    pause: u64,
    has_failed: bool,
}

struct Slot<J> {
    bytes: usize,
    state: State<J>,
}

enum State<J> {
    /// Not in flight. It has the error of an earlier attempt, if that attempt may have been applied.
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
    /// Queues that each have at most `depth_max` batches in flight.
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

    /// Stops sending. Batches in flight still complete.
    pub fn stop(&mut self) {
        self.is_stopped = true;
        self.lanes.values_mut().for_each(|lane| lane.has_failed = true);
        std::mem::take(&mut self.due).into_iter().for_each(|partition| self.advance(partition));
    }

    /// The next batch to send. Report its outcome with [`on_end`](Self::on_end).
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
                // The batches behind it fail for the same reason, so only the first failure starts a pause.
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

    /// The next batch that has completed, along with all earlier ones of its partition.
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

    /// Updates a queue after its first batch has changed or completed.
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

/// Keeps an unknown outcome: that this attempt was not accepted says nothing about an earlier one.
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
    /// Takes the state and leaves a placeholder, which the caller must overwrite.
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

    /// A queue of ten batches, of which the first has been applied.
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

        /// Partitions accept sequence numbers only in order, batches arrive in any order, and one may be rejected
        /// permanently.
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
