//! The simulated network: a queue of messages ordered by arrival time, subject to the [link rules](super::links). It
//! replaces QUIC, so it has no handshakes, retransmission or congestion. A call whose message is lost times out.

use std::collections::{BTreeMap, BinaryHeap};
use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use stoa_env::{Channel, Handler, Peer, PeerIdentity, Process, Transport, TransportError};
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use crate::environment::clock::now;
use crate::environment::links::{Delivery, Endpoint, Links};
use crate::environment::trace::Trace;
use crate::rng::Rng;

/// QUIC's idle timeout. A call to a dead process fails after it, even if the caller would wait longer.
const IDLE_MAX: Duration = Duration::from_secs(3);
/// The number of requests between nodes that are kept for replays. Only one in [`KEEP_ONE_IN`] is kept, so that they
/// span the whole run.
const KEPT_MAX: usize = 256;
const KEEP_ONE_IN: u64 = 32;

/// An object-safe [`Handler`].
pub trait DynHandler: Send + Sync {
    /// Handles one request.
    fn serve(self: Arc<Self>, from: Arc<PeerIdentity>, channel: Channel, request: Bytes) -> Answer;
}

/// The future of a response.
pub type Answer = Pin<Box<dyn Future<Output = Bytes> + Send>>;

impl<H: Handler> DynHandler for H {
    fn serve(self: Arc<Self>, from: Arc<PeerIdentity>, channel: Channel, request: Bytes) -> Answer {
        Box::pin(self.handle(from, channel, request))
    }
}

/// Alters a request or response in transit, given its sender, receiver and bytes. Only injected bugs and tests use it.
pub type Tamper = Box<dyn FnMut(&str, &str, Bytes) -> Bytes + Send>;

/// Sees every response as a node sends it, with the node's ID, the time at which it received the request, and the
/// request.
pub type ResponseHook = Arc<dyn Fn(u64, Instant, &Bytes, &Bytes) + Send + Sync>;

/// Counts of messages by outcome.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct NetCounts {
    /// Requests and responses sent.
    pub sent: u64,
    /// Messages delivered.
    pub arrived: u64,
    /// Messages lost at random or on a broken connection.
    pub lost: u64,
    /// Messages lost on a cut link.
    pub cut: u64,
    /// Requests that were duplicated.
    pub duplicated: u64,
    /// Messages with flipped bits.
    pub flipped: u64,
    /// Old requests that were replayed.
    pub replayed: u64,
}

/// The simulated network. Clones refer to the same network.
#[derive(Clone)]
pub struct Net {
    inner: Arc<Mutex<Inner>>,
    wake: Arc<Notify>,
    rng: Rng,
    trace: Trace,
}

struct Inner {
    links: Links,
    queue: BinaryHeap<Queued>,
    next: u64,
    /// The name and zone of the machine at each address, even if no process listens there.
    machines: BTreeMap<SocketAddr, (String, String)>,
    listeners: BTreeMap<SocketAddr, Listener>,
    /// How often a listener was opened or closed at each address. A change tells a caller that its peer has gone.
    listener_changes: BTreeMap<SocketAddr, u64>,
    waiting: BTreeMap<u64, oneshot::Sender<Result<Bytes, TransportError>>>,
    counts: NetCounts,
    tamper: Option<Tamper>,
    /// Old requests between nodes, if replays are enabled.
    kept: Option<Vec<Request>>,
    response_hook: Option<ResponseHook>,
}

#[derive(Clone)]
struct Listener {
    node: u64,
    name: String,
    zone: String,
    process: Process,
    handler: Arc<dyn DynHandler>,
}

/// A sender: its name in the trace, its zone, and the identity in its certificate.
#[derive(Debug, Clone)]
struct Sender {
    name: String,
    zone: String,
    identity: Arc<PeerIdentity>,
}

struct Queued {
    at: Instant,
    number: u64,
    message: Message,
}

/// The kind of a message. It appears in the trace, and decides whether the message can be duplicated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MessageKind {
    Request,
    NodeRequest,
    Answer,
}

#[derive(Debug, Clone)]
struct Request {
    call: u64,
    from: Sender,
    to: Peer,
    channel: Channel,
    bytes: Bytes,
}

enum Message {
    Request(Request),
    Answer { call: u64, to: String, result: Result<Bytes, TransportError> },
}

impl PartialEq for Queued {
    fn eq(&self, other: &Self) -> bool {
        self.number == other.number
    }
}
impl Eq for Queued {}
impl PartialOrd for Queued {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for Queued {
    /// Reversed, so that the earliest message leaves the max-heap first.
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (other.at, other.number).cmp(&(self.at, self.number))
    }
}

impl Net {
    /// A network without listeners or faults.
    pub fn new(seed: u64, trace: Trace) -> Self {
        let inner = Inner {
            links: Links::default(),
            queue: BinaryHeap::new(),
            next: 0,
            machines: BTreeMap::new(),
            listeners: BTreeMap::new(),
            listener_changes: BTreeMap::new(),
            waiting: BTreeMap::new(),
            counts: NetCounts::default(),
            tamper: None,
            kept: None,
            response_hook: None,
        };
        Self { inner: Arc::new(Mutex::new(inner)), wake: Arc::default(), rng: Rng::new(seed, "network"), trace }
    }

    /// Delivers messages when they are due. It never returns.
    pub async fn run(self) {
        loop {
            let due = self.lock().queue.peek().map(|queued| queued.at);
            match due {
                Some(at) if at <= now() => {
                    let queued = self.lock().queue.pop().expect("it was there a line ago");
                    self.deliver(queued.message);
                }
                Some(at) => {
                    tokio::select! {
                        biased;
                        () = self.wake.notified() => {}
                        () = tokio::time::sleep_until(at) => {}
                    }
                }
                None => self.wake.notified().await,
            }
        }
    }

    /// Creates the transport of a process.
    pub fn transport(&self, name: &str, zone: &str, identity: PeerIdentity) -> SimTransport {
        let end = Sender { name: name.to_owned(), zone: zone.to_owned(), identity: Arc::new(identity) };
        SimTransport { net: self.clone(), end, remote: None }
    }

    /// Records the node and zone of an address.
    pub fn register_address(&self, addr: SocketAddr, node: u64, zone: &str) {
        self.lock().machines.insert(addr, (format!("n{node}"), zone.to_owned()));
    }

    /// Delivers requests for `addr` to `handler`, in tasks of `process`.
    pub fn listen(&self, addr: SocketAddr, node: u64, zone: &str, process: &Process, handler: Arc<dyn DynHandler>) {
        let listener =
            Listener { node, name: format!("n{node}"), zone: zone.to_owned(), process: process.clone(), handler };
        let mut inner = self.lock();
        inner.listeners.insert(addr, listener);
        *inner.listener_changes.entry(addr).or_default() += 1;
    }

    /// Stops listening at `addr`.
    pub fn close(&self, addr: SocketAddr) {
        let mut inner = self.lock();
        inner.listeners.remove(&addr);
        *inner.listener_changes.entry(addr).or_default() += 1;
    }

    /// Gives access to the link rules.
    pub fn links<T>(&self, change: impl FnOnce(&mut Links) -> T) -> T {
        change(&mut self.lock().links)
    }

    /// Sets the function that alters messages in transit.
    pub fn set_tamper(&self, tamper: Tamper) {
        self.lock().tamper = Some(tamper);
    }

    /// Sets the hook that sees every response of a node.
    pub fn set_response_hook(&self, hook: ResponseHook) {
        self.lock().response_hook = Some(hook);
    }

    /// The message counts so far.
    pub fn counts(&self) -> NetCounts {
        self.lock().counts
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(|e| e.into_inner())
    }

    fn listener_changes(&self, addr: SocketAddr) -> u64 {
        self.lock().listener_changes.get(&addr).copied().unwrap_or_default()
    }

    fn machine_at(&self, addr: SocketAddr) -> (String, String) {
        let known = self.lock().machines.get(&addr).cloned();
        known.unwrap_or_else(|| (addr.to_string(), String::new()))
    }

    /// Applies the link rules to a message, and queues it unless it is lost. A duplicate is queued as well.
    fn send(
        &self,
        kind: MessageKind,
        from: (&str, &str),
        to: (&str, &str),
        message: impl Fn(Bytes) -> Message,
        bytes: Bytes,
    ) {
        let mut inner = self.lock();
        inner.counts.sent += 1;
        let bytes = match &mut inner.tamper {
            Some(tamper) => tamper(from.0, to.0, bytes),
            None => bytes,
        };
        let number = inner.next;
        inner.next += 1;
        let [sender, receiver] = [from, to].map(|(name, zone)| Endpoint { name, zone });
        let delivery = inner.links.delivery(sender, receiver, &self.rng);
        let bytes = match matches!(delivery, Delivery::Arrives(_)) && inner.links.flips(sender, receiver, &self.rng) {
            true => {
                inner.counts.flipped += 1;
                self.flip(bytes)
            }
            false => bytes,
        };
        let (length, hash) = (bytes.len(), xxh3_64(&bytes));
        self.trace.note(format_args!("{kind:?} m{number} {}>{} {length} {hash:016x} {delivery:?}", from.0, to.0));
        let delay = match delivery {
            Delivery::Arrives(delay) => delay,
            Delivery::Lost => return inner.counts.lost += 1,
            Delivery::Cut => return inner.counts.cut += 1,
            Delivery::Broken(delay) => {
                inner.counts.lost += 1;
                let error = connection_error(message(bytes));
                inner.queue.push(Queued { at: now() + delay, number, message: error });
                return self.wake.notify_one();
            }
        };
        let at = now() + delay;
        let again = match kind {
            MessageKind::NodeRequest => inner.links.duplicate(sender, receiver, &self.rng),
            MessageKind::Request | MessageKind::Answer => None,
        };
        if kind == MessageKind::NodeRequest
            && inner.kept.is_some()
            && let Message::Request(request) = message(bytes.clone())
        {
            self.keep(&mut inner, request);
        }
        if let Some(later) = again.map(|again| at + again) {
            inner.counts.duplicated += 1;
            let again = inner.next;
            inner.next += 1;
            self.trace.note(format_args!("double m{number} as m{again}"));
            inner.queue.push(Queued { at: later, number: again, message: message(bytes.clone()) });
        }
        inner.queue.push(Queued { at, number, message: message(bytes) });
        self.wake.notify_one();
    }

    /// Flips one or two bits. The frame checksum is guaranteed to detect that.
    fn flip(&self, bytes: Bytes) -> Bytes {
        let mut bytes = bytes.to_vec();
        for _ in 0..=self.rng.below(2) {
            let bit = self.rng.below(bytes.len() as u64 * 8);
            if let Some(byte) = bytes.get_mut(bit as usize / 8) {
                *byte ^= 1 << (bit % 8);
            }
        }
        bytes.into()
    }

    fn keep(&self, inner: &mut Inner, request: Request) {
        let Some(kept) = &mut inner.kept else { return };
        if self.rng.below(KEEP_ONE_IN) > 0 {
            return;
        }
        match kept.len() < KEPT_MAX {
            true => kept.push(request),
            false => kept[self.rng.below(KEPT_MAX as u64) as usize] = request,
        }
    }

    /// Starts to keep a sample of the requests between nodes, for [`replay`](Self::replay).
    pub fn keep_requests(&self) {
        self.lock().kept.get_or_insert_default();
    }

    /// Delivers `count` old requests again, at random times within `within`. Returns `count`, or 0 if none were kept.
    pub fn replay(&self, count: u64, within: Duration) -> u64 {
        let mut inner = self.lock();
        let inner = &mut *inner;
        let Some(kept) = inner.kept.as_ref().filter(|kept| !kept.is_empty()) else { return 0 };
        for _ in 0..count {
            let request = self.rng.pick(kept).clone();
            let (number, at) = (inner.next, now() + self.rng.between(Duration::ZERO, within));
            inner.next += 1;
            inner.counts.replayed += 1;
            self.trace.note(format_args!("replay c{} as m{number}", request.call));
            inner.queue.push(Queued { at, number, message: Message::Request(request) });
        }
        self.wake.notify_one();
        count
    }

    fn deliver(&self, message: Message) {
        self.lock().counts.arrived += 1;
        match message {
            Message::Answer { call, to, result } => {
                self.trace.note(format_args!("answered c{call} {to} {}", result.is_ok()));
                if let Some(waiting) = self.lock().waiting.remove(&call) {
                    // The caller may have timed out.
                    let _ = waiting.send(result);
                }
            }
            Message::Request(request) => self.take_request(request),
        }
    }

    fn take_request(&self, Request { call, from, to, channel, bytes }: Request) {
        let listener = self.lock().listeners.get(&to.addr).cloned();
        let Some(listener) = listener.filter(|l| to.node.is_none_or(|node| node == l.node)) else {
            return self.trace.note(format_args!("nobody c{call} at {}", to.addr));
        };
        self.trace.note(format_args!("take c{call} {}>{} {channel:?}", from.name, listener.name));
        let net = self.clone();
        let (name, zone) = (listener.name.clone(), listener.zone.clone());
        listener.process.spawn("request", async move {
            let received = now();
            let answer = listener.handler.serve(from.identity.clone(), channel, bytes.clone()).await;
            let hook = net.lock().response_hook.clone();
            if let Some(hook) = hook {
                hook(listener.node, received, &bytes, &answer);
            }
            let addr = to.addr;
            let back = |bytes: Bytes| Message::Answer {
                call,
                to: from.name.clone(),
                result: match bytes.is_empty() {
                    true => Err(TransportError::Broken { addr, reason: "no answer".into() }),
                    false => Ok(bytes),
                },
            };
            net.send(MessageKind::Answer, (&name, &zone), (&from.name, &from.zone), back, answer);
        });
    }
}

/// The error that the caller gets in place of a message whose connection broke.
fn connection_error(message: Message) -> Message {
    let reason = "the connection broke".to_owned();
    match message {
        Message::Request(Request { call, from, to, .. }) => {
            Message::Answer { call, to: from.name, result: Err(TransportError::Broken { addr: to.addr, reason }) }
        }
        Message::Answer { call, to, .. } => {
            let addr = SocketAddr::from(([0, 0, 0, 0], 0));
            Message::Answer { call, to, result: Err(TransportError::Broken { addr, reason }) }
        }
    }
}

/// The [`Transport`] of one simulated process.
#[derive(Clone)]
pub struct SimTransport {
    net: Net,
    end: Sender,
    remote: Option<Arc<Self>>,
}

impl SimTransport {
    /// The same, with a transport in the network of the federation's other cluster.
    #[must_use]
    pub fn with_remote(self, remote: Self) -> Self {
        Self { remote: Some(remote.into()), ..self }
    }
}

/// Unregisters a call when its caller stops waiting.
struct Waiting<'a> {
    net: &'a Net,
    call: u64,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.net.lock().waiting.remove(&self.call);
    }
}

impl Transport for SimTransport {
    fn for_cluster(&self, _id: u128, _authorities: &[Vec<u8>]) -> Result<Self, String> {
        self.remote.as_deref().cloned().ok_or_else(|| "there is no other cluster".to_owned())
    }

    async fn call(&self, to: Peer, channel: Channel, request: Bytes, limit: Duration) -> Result<Bytes, TransportError> {
        let (answer, answered) = oneshot::channel();
        let call = {
            let mut inner = self.net.lock();
            inner.next += 1;
            let call = inner.next;
            inner.waiting.insert(call, answer);
            call
        };
        let _waiting = Waiting { net: &self.net, call };
        let (name, zone) = self.net.machine_at(to.addr);
        let from = self.end.clone();
        let message = |bytes| Message::Request(Request { call, from: from.clone(), to, channel, bytes });
        // QUIC delivers a client's request at most once, but Raft must tolerate duplicate messages.
        let kind = if channel == Channel::Client { MessageKind::Request } else { MessageKind::NodeRequest };
        self.net.send(kind, (&self.end.name, &self.end.zone), (&name, &zone), message, request);
        let listener_changes = self.net.listener_changes(to.addr);
        let mut answered = answered;
        let mut left = limit;
        loop {
            let step = left.min(IDLE_MAX);
            match stoa_env::timeout(step, &mut answered).await {
                Ok(Ok(result)) => return result,
                Ok(Err(_)) => return Err(TransportError::Broken { addr: to.addr, reason: "the network ended".into() }),
                Err(_) => left -= step,
            }
            if left.is_zero() {
                return Err(TransportError::TimedOut { addr: to.addr, limit });
            }
            if self.net.listener_changes(to.addr) != listener_changes {
                return Err(TransportError::Broken { addr: to.addr, reason: "the peer has gone silent".into() });
            }
        }
    }
}
