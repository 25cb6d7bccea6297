//! Load shedding for reads, with the queue of the native protocol.
//!
//! A read normally runs to its end as soon as its connection is polled, so a backlog would stay hidden in the sockets.
//! A busy thread therefore lets each read wait until it has polled the other ready connections. That moves the backlog
//! into a queue whose delay is known, and lets probes and refusals pass it.

use std::cell::Cell;
use std::sync::Mutex;
use std::time::Duration;

use axum::body::Body;
use axum::http::Request;
use axum::response::{IntoResponse, Response};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hyper::body::Incoming;
use stoa_env::transport::tcp::AdmissionQueue;
use stoa_env::{BootTime, Clock, RealClock, Sharded, Urgency};
use stoa_protocol::read::DEADLINE_URGENT_MAX;
use tokio::sync::Semaphore;

use super::api::read::DEADLINE_DEFAULT;
use super::problem::Problem;
use super::{lock, rondb};

/// The reads that a thread serves after waking up, before it counts as busy.
const DIRECT_READS_MAX: u32 = 16;
/// The reads of each [`BoundedQueue`] queue that may be ahead of any other request of their thread.
const QUEUE_PERMITS: usize = 16;
/// Under overload, such reads may wait for one part in this many of their deadline.
const DEADLINE_DIVISOR: u32 = 4;
/// The time to discard the body of a refused read. Otherwise the connection would close, and cost a new handshake.
const DISCARD_LIMIT: Duration = Duration::from_millis(100);

thread_local! {
    static DIRECT_READS: Cell<u32> = const { Cell::new(0) };
}

/// To be called when a thread has been idle.
pub(super) fn note_wakeup() {
    DIRECT_READS.set(0);
}

/// Whether a path reads feature values.
pub(super) fn is_read(path: &str) -> bool {
    match path.rsplit('/').next() {
        Some("read" | "row" | "examples") => path.starts_with("/v1/views/") || path.starts_with("/v1/groups/"),
        Some("feature_store" | "batch_feature_store" | "pk-read" | "batch") => path.starts_with("/0.1.0/"),
        _ => false,
    }
}

/// The response to a read that is shed.
pub(super) async fn refuse(request: Request<Incoming>) -> Response {
    let problem = Problem::from(stoa_node::too_many_reads());
    let response =
        if request.uri().path().starts_with("/v1/") { problem.into_response() } else { rondb::refuse(problem) };
    let mut body = Body::new(request.into_body()).into_data_stream();
    let _closes = tokio::time::timeout(DISCARD_LIMIT, async { while let Some(Ok(_)) = body.next().await {} }).await;
    response
}

/// The waiting reads. A connection has at most one.
#[derive(Default)]
pub(super) struct Shedding(Sharded<Queues>);

#[derive(Default)]
struct Queues {
    urgent: Mutex<AdmissionQueue<()>>,
    normal: BoundedQueue,
    /// Reads with more than the default deadline. Their backlog may be long enough to get all normal reads refused.
    batch: BoundedQueue,
}

struct BoundedQueue {
    queue: Mutex<AdmissionQueue<()>>,
    permits: Semaphore,
}

impl Default for BoundedQueue {
    fn default() -> Self {
        Self { queue: Mutex::default(), permits: Semaphore::new(QUEUE_PERMITS) }
    }
}

/// A read in a queue. It also leaves if its caller disconnects.
struct Queued<'a>(&'a Mutex<AdmissionQueue<()>>);

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        let mut queue = lock(self.0);
        if let Some(((), queued_at)) = queue.pop() {
            queue.record_completion(queued_at, RealClock.boot());
        }
    }
}

impl Shedding {
    /// Waits for a read's turn, or returns false at once if it would wait too long. Reports any wait to `on_wait`.
    pub async fn admit(&self, deadline: Duration, now: BootTime, on_wait: impl FnOnce(Duration)) -> bool {
        if DIRECT_READS.get() < DIRECT_READS_MAX {
            DIRECT_READS.set(DIRECT_READS.get() + 1);
            return true;
        }
        let (queues, can_wait) = (self.0.local(), deadline > DEADLINE_URGENT_MAX);
        let bounded = if deadline > DEADLINE_DEFAULT { &queues.batch } else { &queues.normal };
        let queue = if can_wait { &bounded.queue } else { &queues.urgent };
        if !enter(&mut lock(queue), deadline, now) {
            return false;
        }
        let _queued = Queued(queue);
        let _permit = if can_wait { bounded.permits.acquire().await.ok() } else { None };
        // hyper may poll a handler again without a wakeup, which would end a bare yield early.
        FuturesUnordered::from_iter([tokio::task::yield_now()]).next().await;
        on_wait(RealClock.boot().since(now));
        true
    }
}

fn enter(queue: &mut AdmissionQueue<()>, deadline: Duration, now: BootTime) -> bool {
    let urgency = Urgency::Urgent(deadline);
    let fits = queue.admits(urgency, now)
        || (deadline > DEADLINE_URGENT_MAX && queue.expected_wait() <= deadline / DEADLINE_DIVISOR);
    if fits {
        queue.push((), urgency, now);
    }
    fits
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// The refusals and the last wait, with callers that each keep one read in flight.
    fn run(callers: usize, cost: Duration, deadline: Duration) -> (usize, Duration) {
        let (mut queue, mut now) = (AdmissionQueue::default(), BootTime(1));
        let (mut waiting, mut refused, mut wait) = (0, 0, Duration::ZERO);
        for _ in 0..5_000 {
            waiting += (waiting..callers).take_while(|_| enter(&mut queue, deadline, now)).count();
            refused += callers - waiting;
            now = now.plus(cost);
            let ((), queued_at) = queue.pop().unwrap();
            queue.record_completion(queued_at, now);
            (waiting, wait) = (waiting - 1, now.since(queued_at));
        }
        (refused, wait)
    }

    #[test]
    fn the_wait_under_overload_is_bounded_according_to_the_deadline() {
        for (cost, deadline, longest) in [(MS / 20, MS * 100, MS * 5), (MS, MS * 1_000, MS * 255)] {
            let (refused, wait) = run(1_000, cost, deadline);
            assert!(refused > 0 && wait <= longest, "{refused} and {wait:?}");
        }
    }

    #[tokio::test]
    async fn a_backlog_of_batch_reads_does_not_hold_up_a_read_with_the_default_deadline() {
        let (shedding, now) = (Shedding::default(), RealClock.boot());
        DIRECT_READS.set(DIRECT_READS_MAX);
        let mut batch =
            Vec::from_iter((0..2 * QUEUE_PERMITS).map(|_| Box::pin(shedding.admit(MS * 30_000, now, |_| {}))));
        assert!(batch.iter_mut().all(|read| read.now_or_never().is_none()));
        let normal = tokio::time::timeout(MS * 10_000, shedding.admit(DEADLINE_DEFAULT, now, |_| {})).await;
        assert_eq!(normal.ok(), Some(true));
    }

    #[test]
    fn few_callers_on_a_slow_machine_and_long_deadlines_are_not_shed() {
        assert_eq!(run(40, MS * 500, MS * 50).0, 0);
        assert_eq!(run(1_000, MS, MS * 30_000).0, 0);
    }
}
