//! What groups have to say to one node at the same moment travels in one [bundle](crate::bundle).
//!
//! A call that finds its lane empty leaves at once. Others wait until what is under way has been answered, a bundle is full, or
//! [`LINGER`] has passed: so bundles grow with the load, and a lost one holds nobody up. Each link between two replicas has one call
//! open at a time, which bounds the queues.
//!
//! A node with hundreds of groups awake may need longer than a heartbeat for one round of their tasks. Were calls given up by then, all of its
//! work would be in vain and be done again, and no group would come to rest. So it [gives them slack](Couriers::set_slack).

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use stoa_env::task::Gatherer;
use stoa_env::{Channel, TaskGroup, Transport};
use stoa_protocol::NodeId;
use stoa_protocol::frame::FramedBody;
use stoa_protocol::message::Kind;
use tokio::sync::{Notify, oneshot};

use crate::bundle::{BUNDLE_CALLS_MAX, open_bundle, put_part};
use crate::envelope::{Envelope, RaftCall, seal_into};
use crate::network::append_limit;
use crate::peers::{CallError, Peers};

/// Bytes of entries with which a bundle is full: about a millisecond of a link. A larger call travels by itself.
const BUNDLE_BYTES: usize = 1 << 20;
/// A bundle waits behind those before it, so it has the time of their bytes too: else a busy node would get it twice. Up to so many, so that
/// one that is lost is missed a second later at the most, and answers wait half a second longer for that of a group that hangs.
const AHEAD_BYTES_MAX: usize = crate::network::APPEND_RATE_MIN;
/// What a call has beside its entries, as a rule.
const CALL_BYTES: usize = 96;
/// How long calls wait for the answer to the bundle before theirs: a round trip between zones with its sync.
const LINGER: Duration = Duration::from_millis(3);

/// Calls that may share a bundle, whose answers all wait for the slowest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Lane {
    pub node: NodeId,
    pub channel: Channel,
    /// How long each may take, beside the time of its bytes.
    pub limit: Duration,
    /// Whether the last answer to each came too late.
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
    /// The letters, and their bytes.
    queue: Mutex<(VecDeque<Letter>, usize)>,
    posted: Notify,
}

/// The lanes of a node; clones share them.
#[derive(Clone, Default)]
pub struct Couriers(Arc<Shared>);

#[derive(Default)]
struct Shared {
    bundles: AtomicBool,
    slack_us: Arc<AtomicU64>,
    /// Calls with entries that have no answer yet.
    appends: AtomicUsize,
    lanes: Mutex<BTreeMap<Lane, Arc<Mailbox>>>,
    tasks: TaskGroup,
}

/// Counts a call with entries for as long as it is open.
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
    /// All nodes understand bundles from now on.
    pub fn begin_bundles(&self) {
        self.0.bundles.store(true, Ordering::Relaxed);
    }

    /// Calls have so much time beyond their limits from now on: up to [`RaftTiming::crowd_slack`](crate::RaftTiming::crowd_slack).
    pub fn set_slack(&self, slack: Duration) {
        self.0.slack_us.store(slack.as_micros() as u64, Ordering::Relaxed);
    }

    /// Calls with entries that are open, over all groups.
    pub(crate) fn open_appends(&self) -> usize {
        self.0.appends.load(Ordering::Relaxed)
    }

    /// Sends a call with so many bytes of entries. Gives the envelope of its answer, or no bytes if that was not ready in time.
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
            // Boxed: every link would have room for it.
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

    /// Waits for the first letter, or for a full bundle: `holds` is told the letters and their bytes.
    async fn until(&self, holds: fn(usize, usize) -> bool) {
        let look = || {
            let (letters, bytes) = &*self.lock();
            holds(letters.len(), *bytes)
        };
        while !look() {
            self.posted.notified().await;
        }
    }

    /// The letters that wait, or `usize::MAX` if they fill a bundle.
    fn pending(&self) -> usize {
        let (letters, bytes) = &*self.lock();
        if is_full(letters.len(), *bytes) { usize::MAX } else { letters.len() }
    }

    /// The letters of the next bundle, and their bytes.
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
            // Groups that are ready to run add their calls.
            _ = under_way.next() => stoa_env::task::let_others_run().await,
            _ = stoa_env::timeout(LINGER, mailbox.until(is_full)) => {}
        }
        // Heartbeats and votes have no time to spare.
        if lane.channel == Channel::Append {
            gatherer.gather(|| mailbox.pending()).await;
        }
        under_way.push(deliver(&peers, lane.with_slack(&slack_us), mailbox.take(), &open_bytes));
    }
}

/// `open_bytes` counts the entries of the lane's bundles that have no answer yet.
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
    // A caller that has given up does not listen any more.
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
    use crate::types::Vote;

    /// Answers with what it was asked after 50 ms, and notes the calls and the limit of each message.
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

    /// The calls of each message, when groups call after so many milliseconds with so many bytes.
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
            assert_eq!(crate::open_envelope(&answer).unwrap().0, envelope, "each gets its own answer");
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
