//! Batches the Raft requests that all groups send to one peer. [`super::batch`] has the wire format.
//!
//! A request is sent immediately if no batch is in flight on its route (the same peer, channel and timeout, with slow
//! links kept apart). Otherwise it waits until that batch is answered, its own batch is full, or [`LINGER`] has passed.
//! So batches grow with the load, and a lost batch delays the next only briefly. Each link between two replicas has one
//! request outstanding at a time, which bounds the queues.
//!
//! An overloaded node can need longer than one heartbeat interval to respond. Timing out then would cause retries that
//! keep every group awake, so the node [extends the timeouts](MessageBatcher::set_extra_timeout) while many groups are
//! active.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use stoa_env::task::BatchWaiter;
use stoa_env::{Channel, TaskGroup};
use stoa_protocol::NodeId;
use stoa_protocol::frame::FramedBody;
use stoa_protocol::message::Kind;
use tokio::sync::{Notify, oneshot};

use crate::network::batch::{BATCH_MESSAGES_MAX, decode_batch, put_message};
use crate::network::envelope::{Envelope, RaftRequest, encode_message_into};
use crate::network::link::append_timeout;
use crate::network::peers::{CallError, Peers};

/// A batch is full at this many bytes of entries, about a millisecond on a fast link. A larger request is sent alone.
const BATCH_BYTES: usize = 1 << 20;
/// The most bytes of earlier batches that extend a batch's timeout. A batch queues behind those bytes, so without the
/// extension it would time out on a busy node and be sent twice. The extension delays the detection of a lost batch by
/// up to a second, and responses that wait for a stuck group by up to half a second.
const AHEAD_BYTES_MAX: usize = crate::network::link::APPEND_RATE_MIN;
/// The typical size of a request without its entries.
const REQUEST_BYTES: usize = 96;
/// How long requests wait for the response to the previous batch: one round trip between zones, including the sync.
const LINGER: Duration = Duration::from_millis(3);

/// Identifies the requests that may share a batch. All responses of a batch wait for the slowest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Route {
    pub node: NodeId,
    pub channel: Channel,
    /// The timeout of each request, excluding the time to transfer its entries.
    pub timeout: Duration,
    /// Whether the link's last response was not ready when the peer answered the batch. Slow links share a route, so
    /// that they do not delay the others.
    pub is_slow: bool,
}

impl Route {
    fn with_extra_timeout(self, extra_us: &AtomicU64) -> Self {
        Self { timeout: self.timeout + Duration::from_micros(extra_us.load(Ordering::Relaxed)), ..self }
    }
}

struct PendingRequest {
    envelope: Envelope,
    request: RaftRequest,
    bytes: usize,
    response: oneshot::Sender<Result<Bytes, CallError>>,
}

#[derive(Default)]
struct RouteQueue {
    /// The pending requests, and the total bytes of their entries.
    state: Mutex<(VecDeque<PendingRequest>, usize)>,
    pushed: Notify,
}

/// Sends the Raft requests of all groups on a node in batches, with one queue and task per route. Clones share them.
#[derive(Clone, Default)]
pub struct MessageBatcher(Arc<Shared>);

#[derive(Default)]
struct Shared {
    is_batching: AtomicBool,
    /// The extra timeout of every request.
    extra_us: Arc<AtomicU64>,
    /// The number of requests with entries that await a response.
    appends: AtomicUsize,
    queues: Mutex<BTreeMap<Route, Arc<RouteQueue>>>,
    tasks: TaskGroup,
}

/// Counts a request with entries until it is dropped.
struct InFlightAppend<'a>(&'a AtomicUsize);

impl<'a> InFlightAppend<'a> {
    fn new(count: &'a AtomicUsize) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        Self(count)
    }
}

impl Drop for InFlightAppend<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl MessageBatcher {
    /// Enables batching. Call it once the cluster version guarantees that all nodes can decode batches.
    pub fn enable_batching(&self) {
        self.0.is_batching.store(true, Ordering::Relaxed);
    }

    /// Adds this time to the timeouts of later requests. It must not exceed
    /// [`RaftTiming::overload_timeout_extension`](crate::RaftTiming::overload_timeout_extension).
    pub fn set_extra_timeout(&self, extra: Duration) {
        self.0.extra_us.store(extra.as_micros() as u64, Ordering::Relaxed);
    }

    /// The number of requests with entries that await a response, over all groups.
    pub(crate) fn appends_in_flight(&self) -> usize {
        self.0.appends.load(Ordering::Relaxed)
    }

    /// Sends a request that has `bytes` of entries. Returns the encoded response, which is empty if it was not ready in
    /// time.
    pub(crate) async fn call(
        &self,
        peers: &Peers,
        route: Route,
        (envelope, request): (Envelope, RaftRequest),
        bytes: usize,
    ) -> Result<Bytes, CallError> {
        if route.channel == Channel::Snapshot || !self.0.is_batching.load(Ordering::Relaxed) {
            let mut body = FramedBody::with_capacity(REQUEST_BYTES + bytes);
            encode_message_into(&envelope, &request, body.out());
            let timeout = append_timeout(route.with_extra_timeout(&self.0.extra_us).timeout, bytes);
            // Boxed to keep the future of every link small.
            return Box::pin(peers.send(route.node, route.channel, Kind::Raft, body, timeout)).await;
        }
        let _in_flight = (bytes > 0).then(|| InFlightAppend::new(&self.0.appends));
        let (response, receiver) = oneshot::channel();
        self.queue(peers, route).push(PendingRequest { envelope, request, bytes, response });
        receiver
            .await
            .map_err(|_| CallError::BadAnswer { node: route.node, why: "the response batch is incomplete".into() })?
    }

    fn queue(&self, peers: &Peers, route: Route) -> Arc<RouteQueue> {
        let open = || {
            let queue = Arc::new(RouteQueue::default());
            self.0.tasks.spawn("batcher", run_route(peers.clone(), route, queue.clone(), self.0.extra_us.clone()));
            queue
        };
        self.0.queues.lock().unwrap_or_else(PoisonError::into_inner).entry(route).or_insert_with(open).clone()
    }
}

impl RouteQueue {
    fn lock(&self) -> MutexGuard<'_, (VecDeque<PendingRequest>, usize)> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn push(&self, pending: PendingRequest) {
        let (requests, bytes) = &mut *self.lock();
        *bytes += pending.bytes;
        requests.push_back(pending);
        if requests.len() == 1 || is_full(requests.len(), *bytes) {
            self.pushed.notify_one();
        }
    }

    /// Waits until `condition` holds for the number of pending requests and their bytes. It is checked only when the
    /// first request arrives and when a batch is full.
    async fn wait_until(&self, condition: fn(usize, usize) -> bool) {
        let is_met = || {
            let (requests, bytes) = &*self.lock();
            condition(requests.len(), *bytes)
        };
        while !is_met() {
            self.pushed.notified().await;
        }
    }

    /// The number of pending requests, or `usize::MAX` if they fill a batch.
    fn pending(&self) -> usize {
        let (requests, bytes) = &*self.lock();
        if is_full(requests.len(), *bytes) { usize::MAX } else { requests.len() }
    }

    /// Removes the requests of the next batch, and returns them with the bytes of their entries.
    fn take(&self) -> (Vec<PendingRequest>, usize) {
        let (requests, left) = &mut *self.lock();
        let (mut taken, mut bytes) = (Vec::with_capacity(requests.len().min(BATCH_MESSAGES_MAX)), 0);
        while let Some(pending) =
            requests.pop_front_if(|next| taken.is_empty() || !is_full(taken.len(), bytes + next.bytes))
        {
            bytes += pending.bytes;
            taken.push(pending);
        }
        *left -= bytes;
        (taken, bytes)
    }
}

fn is_full(requests: usize, bytes: usize) -> bool {
    requests >= BATCH_MESSAGES_MAX || bytes > BATCH_BYTES
}

async fn run_route(peers: Peers, route: Route, queue: Arc<RouteQueue>, extra_us: Arc<AtomicU64>) {
    let unacked = AtomicUsize::new(0);
    let (mut in_flight, mut batch_waiter) = (FuturesUnordered::new(), BatchWaiter::default());
    loop {
        tokio::select! {
            biased;
            Some(()) = in_flight.next() => continue,
            () = queue.wait_until(|requests, _| requests > 0) => {}
        }
        tokio::select! {
            biased;
            // Let runnable groups add their requests.
            _ = in_flight.next() => stoa_env::task::yield_to_ready_tasks().await,
            _ = stoa_env::timeout(LINGER, queue.wait_until(is_full)) => {}
        }
        // Heartbeats and votes must not wait for a larger batch.
        if route.channel == Channel::Append {
            batch_waiter.wait_for_batch(|| queue.pending()).await;
        }
        in_flight.push(send(&peers, route.with_extra_timeout(&extra_us), queue.take(), &unacked));
    }
}

/// Sends one batch and distributes its responses. `unacked` is the bytes of entries in the route's unanswered batches.
async fn send(peers: &Peers, route: Route, (requests, bytes): (Vec<PendingRequest>, usize), unacked: &AtomicUsize) {
    let mut body = FramedBody::with_capacity(requests.len() * REQUEST_BYTES + bytes);
    let mut callers = Vec::with_capacity(requests.len());
    for PendingRequest { envelope, request, response, .. } in requests {
        put_message(body.out(), |out| encode_message_into(&envelope, &request, out));
        callers.push(response);
    }
    let ahead = unacked.fetch_add(bytes, Ordering::Relaxed).min(AHEAD_BYTES_MAX);
    let response =
        peers.send(route.node, route.channel, Kind::Bundle, body, append_timeout(route.timeout, ahead + bytes)).await;
    unacked.fetch_sub(bytes, Ordering::Relaxed);
    let bad = |error: stoa_protocol::DecodeError| CallError::BadAnswer { node: route.node, why: error.to_string() };
    // Sending fails if the caller was cancelled, which is harmless.
    match response.and_then(|response| decode_batch(&response).map_err(bad)) {
        Ok(responses) => callers.into_iter().zip(responses).for_each(|(caller, bytes)| drop(caller.send(Ok(bytes)))),
        Err(error) => callers.into_iter().for_each(|caller| drop(caller.send(Err(error.clone())))),
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use stoa_env::{Peer, Transport, TransportError};
    use stoa_protocol::frame::{FrameHeader, decode_frame, encode_frame};
    use stoa_protocol::message::ANSWER;
    use stoa_protocol::{ClusterId, PartitionId, ReplicaId};

    use super::*;
    use crate::log::types::Vote;

    /// Echoes each message after 50 ms, and records its number of requests and its timeout.
    #[derive(Clone, Default)]
    struct EchoTransport(Arc<Mutex<Vec<(usize, Duration)>>>);

    impl Transport for EchoTransport {
        async fn call(&self, _: Peer, _: Channel, request: Bytes, timeout: Duration) -> Result<Bytes, TransportError> {
            let (header, body) = decode_frame(&request).unwrap();
            let calls = if header.kind == Kind::Raft as u16 { 1 } else { decode_batch(&body).unwrap().len() };
            self.0.lock().unwrap().push((calls, timeout));
            stoa_env::sleep(Duration::from_millis(50)).await;
            Ok(encode_frame(&FrameHeader { kind: header.kind | ANSWER, ..header }, &body))
        }
    }

    /// Returns the number of requests in each message. Each call is a delay in milliseconds and a size in bytes.
    async fn messages(batcher: &MessageBatcher, calls: &[(u64, usize)]) -> Vec<usize> {
        with_limits(batcher, calls).await.into_iter().map(|(calls, _)| calls).collect()
    }

    async fn with_limits(batcher: &MessageBatcher, calls: &[(u64, usize)]) -> Vec<(usize, Duration)> {
        let transport = EchoTransport::default();
        let peers = Peers::new(transport.clone(), ClusterId(1));
        peers.learn(NodeId(2), "127.0.0.1:2".parse().unwrap());
        let route =
            Route { node: NodeId(2), channel: Channel::Append, timeout: Duration::from_secs(1), is_slow: false };
        let send = async |(group, &(after_ms, bytes)): (u64, &(u64, usize))| {
            stoa_env::sleep(Duration::from_millis(after_ms)).await;
            let envelope = Envelope { partition: PartitionId(group), to: ReplicaId(2), from: ReplicaId(1) };
            let request = RaftRequest::SnapshotEnd { transfer: 0, vote: Vote::new(1, 1) };
            let response = batcher.call(&peers, route, (envelope, request), bytes).await.unwrap();
            assert_eq!(
                crate::network::envelope::decode_envelope(&response).unwrap().0,
                envelope,
                "each gets its own answer"
            );
        };
        tokio::task::coop::unconstrained(join_all((0..).zip(calls).map(send))).await;
        assert_eq!(batcher.appends_in_flight(), 0);
        transport.0.lock().unwrap().clone()
    }

    fn batching() -> MessageBatcher {
        let batcher = MessageBatcher::default();
        batcher.enable_batching();
        batcher
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_requests_share_a_batch_up_to_its_limits_once_batching_is_enabled() {
        assert_eq!(messages(&MessageBatcher::default(), &[(1, 10); 3]).await, [1, 1, 1]);
        assert_eq!(messages(&batching(), &[(1, 10); 300]).await, [256, 44]);
        assert_eq!(messages(&batching(), &[(1, 400_000), (1, 400_000), (1, 4_000_000), (1, 10)]).await, [2, 1, 1]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_batch_timeout_covers_earlier_batches_for_up_to_a_second() {
        let half = AHEAD_BYTES_MAX / 2;
        let sent = with_limits(&batching(), &[(1, half), (10, half), (20, half), (30, half), (200, half)]).await;
        let limits: Vec<_> = sent.iter().map(|(_, timeout)| timeout.as_millis()).collect();
        assert_eq!(limits, [1_500, 2_000, 2_500, 2_500, 1_500]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_batch_gets_the_extra_timeout_that_applies_when_it_is_sent() {
        let batcher = batching();
        let overload = async {
            for extra in [300, 0] {
                stoa_env::sleep(Duration::from_millis(100)).await;
                batcher.set_extra_timeout(Duration::from_millis(extra));
            }
        };
        let (sent, ()) = tokio::join!(with_limits(&batcher, &[(1, 0), (150, 0), (250, 0)]), overload);
        assert_eq!(sent.iter().map(|(_, timeout)| timeout.as_millis()).collect::<Vec<_>>(), [1_000, 1_300, 1_000]);
    }

    #[tokio::test(start_paused = true)]
    async fn requests_accumulate_behind_a_batch_but_wait_only_briefly_for_its_response() {
        assert_eq!(messages(&batching(), &[(1, 10), (10, 10), (11, 10), (30, 10)]).await, [1, 2, 1]);
    }
}
