//! Batches the Raft requests that all groups send to one peer. [`super::batch`] has the wire format.
//!
//! A request is sent immediately if no batch is in flight in its lane. Otherwise it waits until that batch is answered,
//! its own batch is full, or [`LINGER`] has passed. So batches grow with the load, and a lost batch delays the next
//! only briefly. Each link between two replicas has one request outstanding at a time, which bounds the queues.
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
use stoa_env::task::Gatherer;
use stoa_env::{Channel, TaskGroup};
use stoa_protocol::NodeId;
use stoa_protocol::frame::FramedBody;
use stoa_protocol::message::Kind;
use tokio::sync::{Notify, oneshot};

use crate::network::batch::{BUNDLE_CALLS_MAX, open_bundle, put_part};
use crate::network::envelope::{Envelope, RaftCall, seal_into};
use crate::network::link::append_limit;
use crate::network::peers::{CallError, Peers};

/// A batch is full at this many bytes of entries, about a millisecond on a fast link. A larger request is sent alone.
const BUNDLE_BYTES: usize = 1 << 20;
/// A batch queues behind earlier ones, so its timeout also covers their bytes; otherwise a busy node would be sent it
/// twice. At most this many bytes count. That delays the detection of a lost batch by up to a second, and responses
/// that wait for a stuck group by up to half a second.
const AHEAD_BYTES_MAX: usize = crate::network::link::APPEND_RATE_MIN;
/// The typical size of a request without its entries.
const CALL_BYTES: usize = 96;
/// How long requests wait for the response to the previous batch: one round trip between zones, including the sync.
const LINGER: Duration = Duration::from_millis(3);

/// Identifies the requests that may share a batch. All responses of a batch wait for the slowest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Lane {
    pub node: NodeId,
    pub channel: Channel,
    /// The timeout of each request, excluding the time to transfer its entries.
    pub limit: Duration,
    /// Whether the link's last response missed its batch. Slow links share a lane, so that they do not delay the
    /// others.
    pub is_slow: bool,
}

impl Lane {
    fn with_slack(self, slack_us: &AtomicU64) -> Self {
        Self { limit: self.limit + Duration::from_micros(slack_us.load(Ordering::Relaxed)), ..self }
    }
}

struct Letter {
    envelope: Envelope,
    call: RaftCall,
    bytes: usize,
    answer: oneshot::Sender<Result<Bytes, CallError>>,
}

#[derive(Default)]
struct Mailbox {
    /// The pending requests, and the total bytes of their entries.
    queue: Mutex<(VecDeque<Letter>, usize)>,
    posted: Notify,
}

/// Sends the Raft requests of all groups on a node in batches, with one queue and task per lane. Clones share them.
#[derive(Clone, Default)]
pub struct Couriers(Arc<Shared>);

#[derive(Default)]
struct Shared {
    bundles: AtomicBool,
    slack_us: Arc<AtomicU64>,
    /// The number of requests with entries that await a response.
    appends: AtomicUsize,
    lanes: Mutex<BTreeMap<Lane, Arc<Mailbox>>>,
    tasks: TaskGroup,
}

/// Counts a request with entries until it is dropped.
struct OpenAppend<'a>(&'a AtomicUsize);

impl<'a> OpenAppend<'a> {
    fn new(count: &'a AtomicUsize) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        Self(count)
    }
}

impl Drop for OpenAppend<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Couriers {
    /// Enables batching. Call it once the cluster version guarantees that all nodes can decode batches.
    pub fn begin_bundles(&self) {
        self.0.bundles.store(true, Ordering::Relaxed);
    }

    /// Adds this time to the timeouts of later requests. It must not exceed
    /// [`RaftTiming::crowd_slack`](crate::RaftTiming::crowd_slack).
    pub fn set_slack(&self, slack: Duration) {
        self.0.slack_us.store(slack.as_micros() as u64, Ordering::Relaxed);
    }

    /// The number of requests with entries that await a response, over all groups.
    pub(crate) fn open_appends(&self) -> usize {
        self.0.appends.load(Ordering::Relaxed)
    }

    /// Sends a request that has `bytes` of entries. Returns the encoded response, which is empty if it was not ready in
    /// time.
    pub(crate) async fn call(
        &self,
        peers: &Peers,
        lane: Lane,
        (envelope, call): (Envelope, RaftCall),
        bytes: usize,
    ) -> Result<Bytes, CallError> {
        if lane.channel == Channel::Snapshot || !self.0.bundles.load(Ordering::Relaxed) {
            let mut body = FramedBody::with_capacity(CALL_BYTES + bytes);
            seal_into(&envelope, &call, body.out());
            let limit = append_limit(lane.with_slack(&self.0.slack_us).limit, bytes);
            // Boxed to keep the future of every link small.
            return Box::pin(peers.send(lane.node, lane.channel, Kind::Raft, body, limit)).await;
        }
        let _open = (bytes > 0).then(|| OpenAppend::new(&self.0.appends));
        let (answer, answered) = oneshot::channel();
        self.mailbox(peers, lane).post(Letter { envelope, call, bytes, answer });
        answered
            .await
            .map_err(|_| CallError::BadAnswer { node: lane.node, why: "the response batch is incomplete".into() })?
    }

    fn mailbox(&self, peers: &Peers, lane: Lane) -> Arc<Mailbox> {
        let open = || {
            let mailbox = Arc::new(Mailbox::default());
            self.0.tasks.spawn("courier", carry(peers.clone(), lane, mailbox.clone(), self.0.slack_us.clone()));
            mailbox
        };
        self.0.lanes.lock().unwrap_or_else(PoisonError::into_inner).entry(lane).or_insert_with(open).clone()
    }
}

impl Mailbox {
    fn lock(&self) -> MutexGuard<'_, (VecDeque<Letter>, usize)> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn post(&self, letter: Letter) {
        let (letters, bytes) = &mut *self.lock();
        *bytes += letter.bytes;
        letters.push_back(letter);
        if letters.len() == 1 || is_full(letters.len(), *bytes) {
            self.posted.notify_one();
        }
    }

    /// Waits until `condition` holds for the number of pending requests and their bytes. It is checked only when the
    /// first request arrives and when a batch is full.
    async fn until(&self, holds: fn(usize, usize) -> bool) {
        let look = || {
            let (letters, bytes) = &*self.lock();
            holds(letters.len(), *bytes)
        };
        while !look() {
            self.posted.notified().await;
        }
    }

    /// The number of pending requests, or `usize::MAX` if they fill a batch.
    fn pending(&self) -> usize {
        let (letters, bytes) = &*self.lock();
        if is_full(letters.len(), *bytes) { usize::MAX } else { letters.len() }
    }

    /// Removes the requests of the next batch, and returns them with the bytes of their entries.
    fn take(&self) -> (Vec<Letter>, usize) {
        let (letters, left) = &mut *self.lock();
        let (mut taken, mut bytes) = (Vec::with_capacity(letters.len().min(BUNDLE_CALLS_MAX)), 0);
        while let Some(letter) =
            letters.pop_front_if(|next| taken.is_empty() || !is_full(taken.len(), bytes + next.bytes))
        {
            bytes += letter.bytes;
            taken.push(letter);
        }
        *left -= bytes;
        (taken, bytes)
    }
}

fn is_full(letters: usize, bytes: usize) -> bool {
    letters >= BUNDLE_CALLS_MAX || bytes > BUNDLE_BYTES
}

async fn carry(peers: Peers, lane: Lane, mailbox: Arc<Mailbox>, slack_us: Arc<AtomicU64>) {
    let open_bytes = AtomicUsize::new(0);
    let (mut under_way, mut gatherer) = (FuturesUnordered::new(), Gatherer::default());
    loop {
        tokio::select! {
            biased;
            Some(()) = under_way.next() => continue,
            () = mailbox.until(|letters, _| letters > 0) => {}
        }
        tokio::select! {
            biased;
            // Let runnable groups add their requests.
            _ = under_way.next() => stoa_env::task::let_others_run().await,
            _ = stoa_env::timeout(LINGER, mailbox.until(is_full)) => {}
        }
        // Heartbeats and votes must not wait for a larger batch.
        if lane.channel == Channel::Append {
            gatherer.gather(|| mailbox.pending()).await;
        }
        under_way.push(deliver(&peers, lane.with_slack(&slack_us), mailbox.take(), &open_bytes));
    }
}

/// Sends one batch and distributes its responses. `in_flight_bytes` counts the entries of the lane's unanswered
/// batches.
async fn deliver(peers: &Peers, lane: Lane, (letters, bytes): (Vec<Letter>, usize), open_bytes: &AtomicUsize) {
    let mut body = FramedBody::with_capacity(letters.len() * CALL_BYTES + bytes);
    let mut callers = Vec::with_capacity(letters.len());
    for Letter { envelope, call, answer, .. } in letters {
        put_part(body.out(), |out| seal_into(&envelope, &call, out));
        callers.push(answer);
    }
    let ahead = open_bytes.fetch_add(bytes, Ordering::Relaxed).min(AHEAD_BYTES_MAX);
    let answer = peers.send(lane.node, lane.channel, Kind::Bundle, body, append_limit(lane.limit, ahead + bytes)).await;
    open_bytes.fetch_sub(bytes, Ordering::Relaxed);
    let bad = |error: stoa_protocol::DecodeError| CallError::BadAnswer { node: lane.node, why: error.to_string() };
    // Sending fails if the caller was cancelled, which is harmless.
    match answer.and_then(|answer| open_bundle(&answer).map_err(bad)) {
        Ok(answers) => callers.into_iter().zip(answers).for_each(|(caller, answer)| drop(caller.send(Ok(answer)))),
        Err(error) => callers.into_iter().for_each(|caller| drop(caller.send(Err(error.clone())))),
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use stoa_env::{Peer, TransportError};
    use stoa_protocol::frame::{FrameHeader, decode_frame, encode_frame};
    use stoa_protocol::message::ANSWER;
    use stoa_protocol::{ClusterId, PartitionId, ReplicaId};

    use super::*;
    use crate::log::types::Vote;

    /// Echoes each message after 50 ms, and records its number of requests and its timeout.
    #[derive(Clone, Default)]
    struct Mirror(Arc<Mutex<Vec<(usize, Duration)>>>);

    impl Transport for Mirror {
        async fn call(&self, _: Peer, _: Channel, request: Bytes, limit: Duration) -> Result<Bytes, TransportError> {
            let (header, body) = decode_frame(&request).unwrap();
            let calls = if header.kind == Kind::Raft as u16 { 1 } else { open_bundle(&body).unwrap().len() };
            self.0.lock().unwrap().push((calls, limit));
            stoa_env::sleep(Duration::from_millis(50)).await;
            Ok(encode_frame(&FrameHeader { kind: header.kind | ANSWER, ..header }, &body))
        }
    }

    /// Returns the number of requests in each message. Each call is a delay in milliseconds and a size in bytes.
    async fn messages(couriers: &Couriers, calls: &[(u64, usize)]) -> Vec<usize> {
        with_limits(couriers, calls).await.into_iter().map(|(calls, _)| calls).collect()
    }

    async fn with_limits(couriers: &Couriers, calls: &[(u64, usize)]) -> Vec<(usize, Duration)> {
        let mirror = Mirror::default();
        let peers = Peers::new(mirror.clone(), ClusterId(1));
        peers.learn(NodeId(2), "127.0.0.1:2".parse().unwrap());
        let lane = Lane { node: NodeId(2), channel: Channel::Append, limit: Duration::from_secs(1), is_slow: false };
        let call = async |(group, &(after_ms, bytes)): (u64, &(u64, usize))| {
            stoa_env::sleep(Duration::from_millis(after_ms)).await;
            let envelope = Envelope { partition: PartitionId(group), to: ReplicaId(2), from: ReplicaId(1) };
            let call = RaftCall::SnapshotEnd { transfer: 0, vote: Vote::new(1, 1) };
            let answer = couriers.call(&peers, lane, (envelope, call), bytes).await.unwrap();
            assert_eq!(
                crate::network::envelope::open_envelope(&answer).unwrap().0,
                envelope,
                "each gets its own answer"
            );
        };
        tokio::task::coop::unconstrained(join_all((0..).zip(calls).map(call))).await;
        assert_eq!(couriers.open_appends(), 0);
        mirror.0.lock().unwrap().clone()
    }

    fn bundling() -> Couriers {
        let couriers = Couriers::default();
        couriers.begin_bundles();
        couriers
    }

    #[tokio::test(start_paused = true)]
    async fn calls_of_one_moment_share_a_message_up_to_its_bounds_once_all_nodes_understand_that() {
        assert_eq!(messages(&Couriers::default(), &[(1, 10); 3]).await, [1, 1, 1]);
        assert_eq!(messages(&bundling(), &[(1, 10); 300]).await, [256, 44]);
        assert_eq!(messages(&bundling(), &[(1, 400_000), (1, 400_000), (1, 4_000_000), (1, 10)]).await, [2, 1, 1]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_bundle_has_the_time_of_those_that_are_still_before_it_up_to_a_second() {
        let half = AHEAD_BYTES_MAX / 2;
        let sent = with_limits(&bundling(), &[(1, half), (10, half), (20, half), (30, half), (200, half)]).await;
        let limits: Vec<_> = sent.iter().map(|(_, limit)| limit.as_millis()).collect();
        assert_eq!(limits, [1_500, 2_000, 2_500, 2_500, 1_500]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_bundle_has_the_slack_of_the_moment_at_which_it_leaves() {
        let couriers = bundling();
        let crowd = async {
            for slack in [300, 0] {
                stoa_env::sleep(Duration::from_millis(100)).await;
                couriers.set_slack(Duration::from_millis(slack));
            }
        };
        let (sent, ()) = tokio::join!(with_limits(&couriers, &[(1, 0), (150, 0), (250, 0)]), crowd);
        assert_eq!(sent.iter().map(|(_, limit)| limit.as_millis()).collect::<Vec<_>>(), [1_000, 1_300, 1_000]);
    }

    #[tokio::test(start_paused = true)]
    async fn calls_gather_behind_a_bundle_and_do_not_wait_for_its_answer_for_long() {
        assert_eq!(messages(&bundling(), &[(1, 10), (10, 10), (11, 10), (30, 10)]).await, [1, 2, 1]);
    }
}
