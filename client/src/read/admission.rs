//! How many reads of one view may wait for their first answer. As a rule, all. But where more come than are answered, each would wait
//! longer than the one before until all are late; and to send one costs too much to leave the refusing to nodes. So under overload as
//! many may wait as are answered in [`QUEUED`] beyond the way itself (Little's law), and the others are refused at once.
//!
//! Many callers that each wait for their answer are no overload, nor is a burst: their queue does not grow.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use stoa_env::BootTime;

/// The time in queues under overload. Less than nodes allow, so that they need not refuse one client's reads.
const QUEUED: Duration = Duration::from_micros(2_500);
/// So many may always wait.
const LIMIT_MIN: u64 = 24;
/// With fewer than a connection carries, only a node can say that there is overload.
const CROWD: u64 = 256;
/// How often it is looked at.
const WINDOW: Duration = Duration::from_millis(10);
/// How long a crowd lasts before it is overload: longer than it takes to eject a silent node.
const BURST: Duration = Duration::from_millis(30);
/// Overload is over when nothing was refused for so long.
const OVER_AFTER: Duration = Duration::from_millis(200);

/// What ended the wait of a read.
#[derive(Debug, Clone, Copy)]
pub(crate) enum First {
    Answer(Duration),
    Overloaded,
    Deadline,
    /// Its caller, or an error in what it asks.
    Nothing,
}

#[derive(Debug, Default)]
pub(crate) struct Admission(Mutex<State>);

/// A read that waits.
pub(crate) struct Ticket<'a>(&'a Admission, First);

#[derive(Debug, Default)]
struct State {
    waiting: u64,
    /// Under overload: how many may wait, and when one was refused last.
    limit: Option<(u64, BootTime)>,
    /// What a read takes without queues.
    way: Duration,
    /// Since when there is a crowd, and of how many then.
    crowd: Option<(BootTime, u64)>,
    window: Window,
}

#[derive(Debug, Default)]
struct Window {
    began: BootTime,
    answered: u64,
    fastest: Option<Duration>,
    refused: u64,
    missed: u64,
}

impl Admission {
    /// Lets a read begin, or says how many wait.
    pub fn enter(&self, now: BootTime) -> Result<Ticket<'_>, u64> {
        let state = &mut *self.lock();
        if now >= state.window.began.plus(WINDOW) {
            state.judge(now);
        }
        if let Some((_, refused)) = state.limit.as_mut().filter(|(limit, _)| state.waiting >= *limit) {
            *refused = now;
            return Err(state.waiting);
        }
        state.waiting += 1;
        Ok(Ticket(self, First::Nothing))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn judge(&mut self, now: BootTime) {
        let window = std::mem::replace(&mut self.window, Window { began: now, ..Window::default() });
        if let Some(fastest) = window.fastest {
            self.way = if self.waiting <= LIMIT_MIN { fastest } else { self.way.min(fastest) };
        }
        // More than the budget of hedges can ask for elsewhere.
        let are_many = |count: u64| count * 1_000 > window.answered * crate::cluster::budget::HEDGE_PER_MILLE;
        let is_slow = window.fastest.is_none_or(|fastest| fastest > self.way + QUEUED);
        self.crowd = (self.waiting > CROWD && is_slow).then(|| self.crowd.unwrap_or((now, self.waiting)));
        let grows = |(since, then): (BootTime, u64)| {
            now.since(since) >= BURST && (self.waiting > then + then / 4 || are_many(window.missed))
        };
        let begins = are_many(window.refused) || self.crowd.is_some_and(grows);
        let refused = self.limit.map(|(_, refused)| refused).max(begins.then_some(window.began));
        let fitting = window.answered as f64 * (self.way + QUEUED).div_duration_f64(now.since(window.began));
        // A limit that nothing came up against says nothing of what nodes can do.
        let is_slack = |(_, refused): &(u64, BootTime)| *refused < window.began && !begins;
        let fitting = self.limit.filter(is_slack).map_or(fitting as u64, |(limit, _)| limit.saturating_mul(2));
        self.limit = refused.filter(|at| now.since(*at) < OVER_AFTER).map(|at| (LIMIT_MIN.max(fitting), at));
    }
}

impl Ticket<'_> {
    pub fn end(mut self, first: First) {
        self.1 = first;
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        let State { waiting, window, .. } = &mut *self.0.lock();
        *waiting -= 1;
        match self.1 {
            First::Answer(took) => {
                window.answered += 1;
                window.fastest = Some(window.fastest.map_or(took, |fastest| fastest.min(took)));
            }
            First::Overloaded => window.refused += 1,
            First::Deadline => window.missed += 1,
            First::Nothing => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// A node that answers 40 reads in a millisecond, `way` after they were sent at the earliest.
    struct Node<'a> {
        admission: &'a Admission,
        way: Duration,
        queue: VecDeque<(Ticket<'a>, BootTime)>,
        now: BootTime,
    }

    impl<'a> Node<'a> {
        fn new(admission: &'a Admission, way: Duration) -> Self {
            Self { admission, way, queue: VecDeque::new(), now: BootTime(0) }
        }

        /// For half a second: reads that were answered, those that were refused, and the longest time.
        fn run(&mut self, coming: impl Fn(usize) -> usize) -> (usize, usize, Duration) {
            let (mut answered, mut refused, mut longest) = (0, 0, Duration::ZERO);
            for _ in 0..500 {
                for _ in 0..coming(self.queue.len()) {
                    match self.admission.enter(self.now) {
                        Ok(ticket) => self.queue.push_back((ticket, self.now)),
                        Err(_) => refused += 1,
                    }
                }
                self.now = self.now.plus(MS);
                let due = std::iter::from_fn(|| self.queue.pop_front_if(|(_, sent)| self.now.since(*sent) >= self.way));
                for (ticket, sent) in due.take(40) {
                    ticket.end(First::Answer(self.now.since(sent)));
                    (answered, longest) = (answered + 1, longest.max(self.now.since(sent)));
                }
            }
            (answered, refused, longest)
        }
    }

    #[test]
    fn under_overload_all_that_can_be_is_answered_soon_and_afterwards_nothing_is_refused() {
        for (way, times) in [(MS, 3), (MS, 10), (MS * 20, 3)] {
            let admission = Admission::default();
            let mut node = Node::new(&admission, way);
            node.run(|_| 1);
            node.run(|_| 40 * times);
            node.run(|_| 40 * times);
            let (answered, _, longest) = node.run(|_| 40 * times);
            assert!(answered >= 19_000 && longest <= way + MS * 5, "{way:?}, {times} x: {answered}, {longest:?}");
            node.run(|_| 20);
            assert_eq!(node.run(|_| 39).1, 0);
        }
    }

    #[test]
    fn callers_that_wait_for_their_answers_are_never_refused() {
        let admission = Admission::default();
        assert_eq!(Node::new(&admission, MS).run(|waiting| 2_000 - waiting).1, 0);
    }
}
