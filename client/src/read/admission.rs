//! Admission control for the reads of one view. Reads with a long deadline, and those that may wait for a leader, a
//! position or quota, bypass it.
//!
//! Normally any number of reads may wait for their first response. When reads arrive faster than they are served, each
//! waits longer than the last, until all miss their deadlines. Letting nodes reject the excess is not enough, because
//! sending a read is itself expensive. Under overload, the client therefore admits as many reads as are served within
//! the base latency plus [`QUEUE_DELAY_TARGET`] (Little's law), and rejects the others immediately.
//!
//! A burst is not overload, and neither are many callers that each wait for their response: their queue does not keep
//! growing.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use stoa_env::BootTime;

/// The target queueing delay under overload. It is below the nodes' own limit, so that they need not reject the reads
/// of a single client.
const QUEUE_DELAY_TARGET: Duration = Duration::from_micros(2_500);
/// This many reads may always wait.
const LIMIT_MIN: u64 = 24;
/// The number of concurrent requests that a connection carries. With fewer waiting reads, only a node's `Overloaded`
/// response indicates overload.
const BACKLOG_MIN: u64 = 256;
/// How often the limit is recomputed.
const WINDOW: Duration = Duration::from_millis(10);
/// How long a backlog must last to count as overload. It exceeds the time needed to eject an unresponsive node.
const BURST: Duration = Duration::from_millis(30);
/// Overload ends when no read has been rejected for this long.
const RECOVERY_TIME: Duration = Duration::from_millis(200);

/// How a read's wait for its first response ended.
#[derive(Debug, Clone, Copy)]
pub(crate) enum WaitOutcome {
    Answer(Duration),
    Overloaded,
    Deadline,
    /// The caller cancelled the read, or it failed for a reason unrelated to load.
    Other,
}

#[derive(Debug, Default)]
pub(crate) struct Admission(Mutex<State>);

/// An admitted read that is waiting for its first response.
pub(crate) struct Ticket<'a>(&'a Admission, WaitOutcome);

#[derive(Debug, Default)]
struct State {
    waiting: u64,
    /// Under overload: how many reads may wait, and when one was last rejected.
    limit: Option<(u64, BootTime)>,
    /// The latency of a read without queueing.
    base_latency: Duration,
    /// When the current backlog began, and its size at that time.
    backlog: Option<(BootTime, u64)>,
    window: Window,
}

#[derive(Debug, Default)]
struct Window {
    started_at: BootTime,
    answered: u64,
    fastest: Option<Duration>,
    /// Reads that a node rejected as `Overloaded`.
    rejected: u64,
    /// Reads that missed their deadline.
    missed: u64,
}

impl Admission {
    /// Admits a read, or returns the number of waiting reads.
    pub fn enter(&self, now: BootTime) -> Result<Ticket<'_>, u64> {
        let state = &mut *self.lock();
        if now >= state.window.started_at.plus(WINDOW) {
            state.update_limit(now);
        }
        if let Some((_, rejected)) = state.limit.as_mut().filter(|(limit, _)| state.waiting >= *limit) {
            *rejected = now;
            return Err(state.waiting);
        }
        state.waiting += 1;
        Ok(Ticket(self, WaitOutcome::Other))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn update_limit(&mut self, now: BootTime) {
        let window = std::mem::replace(&mut self.window, Window { started_at: now, ..Window::default() });
        if let Some(fastest) = window.fastest {
            self.base_latency = if self.waiting <= LIMIT_MIN { fastest } else { self.base_latency.min(fastest) };
        }
        // "Many" means more than the hedge budget can retry on other nodes.
        let is_significant = |count: u64| count * 1_000 > window.answered * crate::cluster::budget::HEDGE_PER_MILLE;
        let is_slow = window.fastest.is_none_or(|fastest| fastest > self.base_latency + QUEUE_DELAY_TARGET);
        self.backlog = (self.waiting > BACKLOG_MIN && is_slow).then(|| self.backlog.unwrap_or((now, self.waiting)));
        let grows = |(since, then): (BootTime, u64)| {
            now.since(since) >= BURST && (self.waiting > then + then / 4 || is_significant(window.missed))
        };
        let is_overloaded = is_significant(window.rejected) || self.backlog.is_some_and(grows);
        let rejected = self.limit.map(|(_, rejected)| rejected).max(is_overloaded.then_some(window.started_at));
        let capacity = window.answered as f64
            * (self.base_latency + QUEUE_DELAY_TARGET).div_duration_f64(now.since(window.started_at));
        // A limit that rejected nothing is no evidence of the nodes' capacity, so it doubles.
        let was_not_reached = |(_, rejected): &(u64, BootTime)| *rejected < window.started_at && !is_overloaded;
        let capacity = self.limit.filter(was_not_reached).map_or(capacity as u64, |(limit, _)| limit.saturating_mul(2));
        self.limit = rejected.filter(|at| now.since(*at) < RECOVERY_TIME).map(|at| (LIMIT_MIN.max(capacity), at));
    }
}

impl Ticket<'_> {
    pub fn end(mut self, outcome: WaitOutcome) {
        self.1 = outcome;
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        let State { waiting, window, .. } = &mut *self.0.lock();
        *waiting -= 1;
        match self.1 {
            WaitOutcome::Answer(took) => {
                window.answered += 1;
                window.fastest = Some(window.fastest.map_or(took, |fastest| fastest.min(took)));
            }
            WaitOutcome::Overloaded => window.rejected += 1,
            WaitOutcome::Deadline => window.missed += 1,
            WaitOutcome::Other => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// A node that serves 40 reads per millisecond, each no earlier than `base_latency` after it was sent.
    struct Node<'a> {
        admission: &'a Admission,
        base_latency: Duration,
        queue: VecDeque<(Ticket<'a>, BootTime)>,
        now: BootTime,
    }

    impl<'a> Node<'a> {
        fn new(admission: &'a Admission, base_latency: Duration) -> Self {
            Self { admission, base_latency, queue: VecDeque::new(), now: BootTime(0) }
        }

        /// Runs for half a second. Returns the number of served and rejected reads, and the highest latency.
        fn run(&mut self, arrivals: impl Fn(usize) -> usize) -> (usize, usize, Duration) {
            let (mut answered, mut rejected, mut longest) = (0, 0, Duration::ZERO);
            for _ in 0..500 {
                for _ in 0..arrivals(self.queue.len()) {
                    match self.admission.enter(self.now) {
                        Ok(ticket) => self.queue.push_back((ticket, self.now)),
                        Err(_) => rejected += 1,
                    }
                }
                self.now = self.now.plus(MS);
                let due = std::iter::from_fn(|| {
                    self.queue.pop_front_if(|(_, sent)| self.now.since(*sent) >= self.base_latency)
                });
                for (ticket, sent) in due.take(40) {
                    ticket.end(WaitOutcome::Answer(self.now.since(sent)));
                    (answered, longest) = (answered + 1, longest.max(self.now.since(sent)));
                }
            }
            (answered, rejected, longest)
        }
    }

    #[test]
    fn overload_keeps_throughput_and_latency_and_rejections_end_with_it() {
        for (base_latency, times) in [(MS, 3), (MS, 10), (MS * 20, 3)] {
            let admission = Admission::default();
            let mut node = Node::new(&admission, base_latency);
            node.run(|_| 1);
            node.run(|_| 40 * times);
            node.run(|_| 40 * times);
            let (answered, _, longest) = node.run(|_| 40 * times);
            assert!(
                answered >= 19_000 && longest <= base_latency + MS * 5,
                "{base_latency:?}, {times} x: {answered}, {longest:?}"
            );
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
