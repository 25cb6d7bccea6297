//! The requests that wait for one thread. One that would wait for too long is turned away when it comes, and not after it has waited.
//!
//! A burst may wait for as long as its callers do. A queue that stays long is overload, and is then held to [`WAIT_MAX`]: a longer one
//! would answer no more requests, and each of them later (Nichols and Jacobson, "Controlling Queue Delay", 2012).

use std::collections::VecDeque;
use std::time::Duration;

use crate::{BootTime, Haste};

/// The wait under overload: less than half of the 10 ms of a read.
const WAIT_MAX: Duration = Duration::from_millis(4);
/// For so long the wait may be longer before that is overload, and it is until nothing was turned away for so long.
const BURST: Duration = Duration::from_millis(100);
/// So many may always wait: a few callers of large reads are no overload.
const LENGTH_MIN: usize = 40;
/// So many patient ones may stand before an urgent one. Further ones wait aside: on the runtime they would wait for replication.
const PATIENT_MAX: usize = 32;
/// And never more, with those aside, however little each is thought to take: up to 128 MiB.
const LENGTH_MAX: usize = 2_048;
/// Of these, so many may be aside.
const ASIDE_MAX: usize = LENGTH_MAX / 2;

/// The HTTP server sheds load with this queue too.
pub struct Queue<T> {
    waiting: VecDeque<(T, Haste, BootTime)>,
    /// How many of them are patient.
    patient: usize,
    /// Patient ones, of which the first comes in when another has its turn.
    aside: VecDeque<(T, Haste, BootTime)>,
    /// What one takes, of late.
    cost: Duration,
    last_done: BootTime,
    long_since: Option<BootTime>,
    overloaded_until: BootTime,
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> Queue<T> {
    pub(super) fn new() -> Self {
        Self {
            waiting: VecDeque::new(),
            patient: 0,
            aside: VecDeque::new(),
            cost: Duration::ZERO,
            last_done: BootTime(0),
            long_since: None,
            overloaded_until: BootTime(0),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn any(&self, matches: impl Fn(&T) -> bool) -> bool {
        self.waiting.iter().chain(&self.aside).any(|(request, ..)| matches(request))
    }

    /// The expected wait of a request that arrives now.
    pub fn wait(&self) -> Duration {
        self.cost * self.waiting.len() as u32
    }

    /// Whether one that comes now may [wait](Self::push).
    pub fn lets_in(&mut self, haste: Haste, now: BootTime) -> bool {
        let length = self.waiting.len();
        let wait = self.wait();
        if length + self.aside.len() >= LENGTH_MAX {
            return false;
        } else if haste == Haste::Patient {
            return !self.is_needed() && self.aside.len() < ASIDE_MAX;
        } else if length < LENGTH_MIN || wait <= WAIT_MAX {
            self.long_since = None;
        } else if now < self.overloaded_until || now.since(*self.long_since.get_or_insert(now)) > BURST {
            self.overloaded_until = now.plus(BURST);
            return false;
        } else if matches!(haste, Haste::Urgent(patience) if wait > patience) {
            return false;
        }
        true
    }

    /// Adds a request.
    pub fn push(&mut self, request: T, haste: Haste, now: BootTime) {
        if haste == Haste::Patient && self.patient == PATIENT_MAX {
            return self.aside.push_back((request, haste, now));
        }
        self.patient += usize::from(haste == Haste::Patient);
        self.waiting.push_back((request, haste, now));
    }

    /// Those aside, if the thread is to be left to urgent ones.
    pub(super) fn displace(&mut self) -> impl Iterator<Item = T> {
        let count = if self.is_needed() { self.aside.len() } else { 0 };
        self.aside.drain(..count).map(|(request, ..)| request)
    }

    /// Whether urgent ones have taken the places that patient ones always leave them.
    fn is_needed(&self) -> bool {
        self.waiting.len() >= PATIENT_MAX && self.waiting.len() - self.patient >= LENGTH_MIN - PATIENT_MAX
    }

    /// The next one, and when it came.
    pub fn pop(&mut self) -> Option<(T, BootTime)> {
        let (request, haste, came) = self.waiting.pop_front()?;
        if haste == Haste::Patient {
            match self.aside.pop_front() {
                Some(next) => self.waiting.push_back(next),
                None => self.patient -= 1,
            }
        }
        Some((request, came))
    }

    /// One is answered that came at `came`.
    pub fn done(&mut self, came: BootTime, now: BootTime) {
        // Once that the thread had no core is not what requests cost.
        let took = now.since(came.max(self.last_done)).min(self.cost * 16 + Duration::from_micros(100));
        (self.cost, self.last_done) = ((self.cost * 127 + took) / 128, now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COST: Duration = Duration::from_micros(20);
    const PATIENCE: Duration = Duration::from_millis(50);

    /// `each` come while one is answered, for so many steps: how many were turned away, and the last wait.
    fn run(queue: &mut Queue<()>, now: &mut BootTime, each: usize, steps: usize) -> (usize, Duration) {
        let (mut refused, mut wait) = (0, Duration::ZERO);
        for _ in 0..steps {
            for _ in 0..each {
                match queue.lets_in(Haste::Urgent(PATIENCE), *now) {
                    true => queue.push((), Haste::Urgent(PATIENCE), *now),
                    false => refused += 1,
                }
            }
            *now = now.plus(COST);
            if let Some(((), came)) = queue.pop() {
                queue.done(came, *now);
                wait = now.since(came);
            }
        }
        (refused, wait)
    }

    #[test]
    fn a_burst_of_patient_ones_stays_in_its_order_and_an_urgent_one_waits_for_few_of_them() {
        let (mut queue, now) = (Queue::new(), BootTime(1));
        for _ in 0..2 {
            let mut count = 0;
            while queue.lets_in(Haste::Patient, now) {
                queue.push(Some(count), Haste::Patient, now);
                count += 1;
            }
            assert_eq!(count, PATIENT_MAX + ASIDE_MAX);
            assert!(queue.lets_in(Haste::Urgent(PATIENCE), now));
            queue.push(None, Haste::Urgent(PATIENCE), now);
            let mut order: Vec<_> = std::iter::from_fn(|| queue.pop()).map(|(number, _)| number).collect();
            assert_eq!(order.remove(PATIENT_MAX), None);
            assert_eq!(order, (0..count).map(Some).collect::<Vec<_>>());
        }
    }

    #[test]
    fn patient_ones_leave_a_crowded_queue_to_urgent_ones() {
        let (mut queue, now) = (Queue::new(), BootTime(1));
        (0..100).for_each(|_| queue.push((), Haste::Patient, now));
        for _ in PATIENT_MAX..LENGTH_MIN {
            assert!(queue.lets_in(Haste::Patient, now) && queue.displace().next().is_none());
            queue.push((), Haste::Urgent(PATIENCE), now);
        }
        assert!(!queue.lets_in(Haste::Patient, now));
        assert_eq!(queue.displace().count(), 100 - PATIENT_MAX);
        assert_eq!(std::iter::from_fn(|| queue.pop()).count(), LENGTH_MIN);
    }

    #[test]
    fn a_burst_waits_and_overload_is_turned_away_until_it_ends() {
        let (mut queue, mut now) = (Queue::new(), BootTime(1));
        assert_eq!(run(&mut queue, &mut now, 1, 1_000), (0, COST));
        for _ in 0..2 {
            assert_eq!(run(&mut queue, &mut now, 1_000, 1).0, 0, "20 ms of work at once");
            run(&mut queue, &mut now, 3, 10_000);
            let (refused, wait) = run(&mut queue, &mut now, 3, 10_000);
            assert!(refused.abs_diff(20_000) < 10 && wait < WAIT_MAX + COST * 5, "{refused} and {wait:?}");
            run(&mut queue, &mut now, 0, 10_000);
        }
    }
}
