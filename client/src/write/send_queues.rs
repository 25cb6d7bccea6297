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
const SEND_AHEAD_BELOW: usize = 48;

/// How many batches are sent one at a time after the first failure of a batch sent ahead. A rejection costs as much as
/// a write, so it must be rare.
const PAUSE_FIRST: u64 = 16;

pub(crate) type Outcome = Result<WriteAnswer, WriteError>;

/// Identifies a sent batch by its partition and the number of batches that entered the queue before it.
pub(crate) type Ticket = (PartitionId, u64);

pub(crate) struct SendQueues<J> {
    depth_max: usize,
    queues: BTreeMap<PartitionId, SendQueue<J>>,
    /// The partitions whose first batch is waiting to be sent, in order of arrival.
    ready: VecDeque<PartitionId>,
    /// The partitions whose first batch is in flight.
    sending: BTreeSet<PartitionId>,
    ended: VecDeque<(J, Outcome)>,
    in_flight: Load,
    /// All batches that have not completed.
    queued: Load,
    is_stopped: bool,
}

/// A number of batches, and their total size.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Load {
    pub batches: usize,
    pub bytes: usize,
}

struct SendQueue<J> {
    slots: VecDeque<Slot<J>>,
    /// The number of batches that have left the queue.
    completed: u64,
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
    Waiting(J, Option<WriteError>),
    Sent {
        ahead: bool,
        earlier_error: Option<WriteError>,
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

impl<J> SendQueues<J> {
    /// Queues that each have at most `depth_max` batches in flight.
    pub fn new(depth_max: usize) -> Self {
        let (queues, ready, sending, ended, in_flight, queued) = Default::default();
        Self { depth_max, queues, ready, sending, ended, in_flight, queued, is_stopped: false }
    }

    pub fn in_flight(&self) -> Load {
        self.in_flight
    }

    pub fn queued(&self) -> Load {
        self.queued
    }

    pub fn push(&mut self, partition: PartitionId, bytes: usize, job: J) {
        let has_failed = self.is_stopped;
        let new = || SendQueue {
            slots: VecDeque::new(),
            completed: 0,
            depth: 1,
            paused_until: 0,
            pause: PAUSE_FIRST,
            has_failed,
        };
        let queue = self.queues.entry(partition).or_insert_with(new);
        queue.slots.push_back(Slot { bytes, state: State::Waiting(job, None) });
        self.queued.add(bytes);
        if queue.slots.len() == 1 {
            self.advance(partition);
        }
    }

    /// Stops sending. Batches in flight still complete.
    pub fn stop(&mut self) {
        self.is_stopped = true;
        self.queues.values_mut().for_each(|queue| queue.has_failed = true);
        std::mem::take(&mut self.ready).into_iter().for_each(|partition| self.advance(partition));
    }

    /// The next batch to send. Report its outcome with [`on_end`](Self::on_end).
    pub fn poll_send(&mut self) -> Option<(Ticket, J)> {
        if self.in_flight.batches >= BATCHES_IN_FLIGHT_MAX || self.in_flight.bytes >= BYTES_IN_FLIGHT_MAX {
            return None;
        }
        let (partition, at) = self.ready.pop_front().map(|partition| (partition, 0)).or_else(|| self.next_ahead())?;
        let queue = self.queues.get_mut(&partition).expect("it has a batch");
        let slot = &mut queue.slots[at];
        let State::Waiting(job, earlier_error) = slot.take() else { unreachable!("it was chosen because it waits") };
        slot.state = State::Sent { ahead: at > 0, earlier_error };
        self.in_flight.add(slot.bytes);
        self.sending.insert(partition);
        Some(((partition, queue.completed + at as u64), job))
    }

    pub fn on_end(&mut self, (partition, number): Ticket, job: J, outcome: Outcome) {
        let queue = self.queues.get_mut(&partition).expect("it has a batch");
        let at = (number - queue.completed) as usize;
        let slot = &mut queue.slots[at];
        let State::Sent { ahead, earlier_error } = slot.take() else { unreachable!("a batch ends once") };
        self.in_flight.remove(slot.bytes);
        slot.state = match outcome {
            Ok(answer) => {
                queue.depth = self.depth_max.min(queue.depth + usize::from(number >= queue.paused_until));
                State::Ended(job, Ok(answer))
            }
            Err(error) if ahead => {
                // The batches behind it fail for the same reason, so only the first failure starts a pause.
                if std::mem::replace(&mut queue.depth, 1) > 1 {
                    (queue.paused_until, queue.pause) = (number + queue.pause, queue.pause * 2);
                }
                State::Waiting(job, Some(keep_unknown(earlier_error, error)).filter(WriteError::may_have_happened))
            }
            Err(error) => State::Ended(job, Err(keep_unknown(earlier_error, error))),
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
        let is_waiting = |slot: &Slot<J>| matches!(slot.state, State::Waiting(..));
        let next = |partition: &PartitionId| {
            let queue = Some(&self.queues[partition]).filter(|queue| !queue.has_failed)?;
            Some((*partition, queue.slots.iter().take(queue.depth).position(is_waiting)?))
        };
        (self.in_flight.batches < SEND_AHEAD_BELOW)
            .then(|| self.sending.iter().filter_map(next).min_by_key(|(_, at)| *at))?
    }

    /// Updates a queue after its first batch has changed or completed.
    fn advance(&mut self, partition: PartitionId) {
        let queue = self.queues.get_mut(&partition).expect("it has a batch");
        self.sending.remove(&partition);
        while let Some(first) = queue.slots.front_mut() {
            let (job, outcome) = match first.take() {
                State::Ended(job, outcome) => (job, outcome),
                State::Waiting(job, earlier_error) if queue.has_failed => {
                    (job, Err(earlier_error.unwrap_or(WriteError::Skipped { partition })))
                }
                pending => {
                    match pending {
                        State::Sent { .. } => self.sending.extend([partition]),
                        _ => self.ready.push_back(partition),
                    }
                    first.state = pending;
                    return;
                }
            };
            self.queued.remove(first.bytes);
            queue.slots.pop_front();
            (queue.completed, queue.has_failed) = (queue.completed + 1, queue.has_failed || outcome.is_err());
            self.ended.push_back((job, outcome));
        }
    }
}

/// Keeps an unknown outcome: that this attempt was not accepted says nothing about an earlier one.
fn keep_unknown(before: Option<WriteError>, now: WriteError) -> WriteError {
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
        std::mem::replace(&mut self.state, State::Sent { ahead: false, earlier_error: None })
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

    fn sent<J>(queues: &mut SendQueues<J>) -> Vec<(Ticket, J)> {
        std::iter::from_fn(|| queues.poll_send()).collect()
    }

    /// A queue of ten batches, of which the first has been applied.
    fn begun() -> SendQueues<u64> {
        let mut queues = SendQueues::new(4);
        (0..10).for_each(|number| queues.push(ONE, 100, number));
        assert_eq!(sent(&mut queues), [((ONE, 0), 0)], "the first goes alone");
        queues.on_end((ONE, 0), 0, applied());
        assert_eq!(queues.poll_ended(), Some((0, applied())));
        queues
    }

    #[test]
    fn a_queue_sends_further_ahead_with_each_batch_that_is_applied() {
        let mut queues = begun();
        for count in [2, 4, 3] {
            let all = sent(&mut queues);
            assert_eq!(all.len(), count);
            all.into_iter().rev().for_each(|(ticket, job)| queues.on_end(ticket, job, applied()));
        }
        assert!(std::iter::from_fn(|| queues.poll_ended()).map(|(job, _)| job).eq(1..10));
    }

    #[test]
    fn twelve_partitions_reach_their_full_depth() {
        let mut queues = SendQueues::new(4);
        (0..120).for_each(|number| queues.push(PartitionId(number % 12), 100, ()));
        for count in [12, 24, 48] {
            let all = sent(&mut queues);
            assert_eq!(all.len(), count);
            all.into_iter().for_each(|(ticket, ())| queues.on_end(ticket, (), applied()));
        }
    }

    #[test]
    fn a_queue_whose_batches_always_overtake_sends_ahead_less_and_less_often() {
        let (mut queues, mut refusals) = (SendQueues::new(4), 0);
        (0..1_000).for_each(|_| queues.push(ONE, 100, ()));
        while queues.queued().batches > 0 {
            let mut all = sent(&mut queues);
            let (first, ()) = all.remove(0);
            refusals += all.len();
            all.into_iter().for_each(|(ticket, ())| queues.on_end(ticket, (), refused()));
            queues.on_end(first, (), applied());
        }
        assert_eq!(refusals, 6, "after pauses of 16, 32, 64, 128, 256 and 512");
    }

    #[test]
    fn an_unknown_outcome_survives_the_failure_of_the_previous_batch_or_of_a_retry() {
        for before in [applied(), refused()] {
            let mut queues = begun();
            assert_eq!(sent(&mut queues).len(), 2);
            queues.on_end((ONE, 2), 2, unknown());
            assert_eq!(sent(&mut queues), []);
            queues.on_end((ONE, 1), 1, before.clone());
            sent(&mut queues).into_iter().for_each(|(ticket, job)| queues.on_end(ticket, job, refused()));
            let ended: Vec<_> = std::iter::from_fn(|| queues.poll_ended()).collect();
            assert_eq!(ended[..3], [(1, before), (2, unknown()), (3, Err(WriteError::Skipped { partition: ONE }))]);
            assert_eq!((ended.len(), queues.queued()), (9, Load::default()));
        }
    }

    #[test]
    fn batches_and_bytes_in_flight_are_bounded_and_a_stop_fails_the_rest() {
        for (bytes, most) in [(100, BATCHES_IN_FLIGHT_MAX), (2 << 20, 16)] {
            let mut queues = SendQueues::new(4);
            (0..200).for_each(|partition| queues.push(PartitionId(partition), bytes, ()));
            assert_eq!(sent(&mut queues).len(), most);
            queues.stop();
            queues.push(PartitionId(200), bytes, ());
            assert_eq!(std::iter::from_fn(|| queues.poll_ended()).filter(|(_, end)| end.is_err()).count(), 201 - most);
            assert_eq!(queues.queued(), queues.in_flight());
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
            let (mut queues, mut pushed, mut taken, mut reported) = (SendQueues::new(depth), [0; 3], [0; 3], [0; 3]);
            let (mut partitions, mut under_way) = (partitions.into_iter(), Vec::new());
            for pick in picks.iter().cycle() {
                for of in partitions.by_ref().take(1 + pick % 4) {
                    queues.push(PartitionId(of), 1, (of as usize, pushed[of as usize]));
                    pushed[of as usize] += 1;
                }
                under_way.extend(sent(&mut queues));
                prop_assert!((0..3).all(|of| under_way.iter().filter(|(_, job)| job.0 == of).count() <= depth));
                if !under_way.is_empty() {
                    let (ticket, job @ (of, number)) = under_way.swap_remove(pick % under_way.len());
                    prop_assert!(number >= taken[of], "what was applied is not sent again");
                    let is_next = number == taken[of] && (of, number) != (0, bad);
                    taken[of] += u64::from(is_next);
                    queues.on_end(ticket, job, if is_next { applied() } else { refused() });
                } else if partitions.len() == 0 && queues.queued().batches > 0 {
                    prop_assert!(false, "batches wait, and none is under way");
                }
                while let Some(((of, number), outcome)) = queues.poll_ended() {
                    prop_assert_eq!((number, outcome.is_ok()), (reported[of], of != 0 || number < bad));
                    reported[of] += 1;
                }
                if partitions.len() == 0 && queues.queued().batches == 0 {
                    break;
                }
            }
            prop_assert_eq!((reported, queues.in_flight()), (pushed, Load::default()));
        }
    }
}
