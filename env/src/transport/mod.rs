//! Messages between processes: one request, one answer. The bytes are whole protocol frames; this layer neither reads
//! nor changes them.
//!
//! Each pair of processes has one connection per [`Channel`], because the streams of one QUIC connection share a
//! congestion window: a snapshot must not delay a heartbeat.

mod accept;
mod address;
mod anonymous;
mod boxed;
mod chain;
mod complaints;
pub mod credentials;
mod descriptors;
mod federation;
mod limits;
mod outcome;
mod pool;
pub mod quic;
mod real;
mod refusal;
mod reload;
mod socket;
mod stream;
pub mod tcp;
mod timers;
mod tls;

use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

pub use self::address::{Address, NoAddress};
pub use self::anonymous::ClientCertificates;
pub use self::boxed::BoxedTransport;
pub use self::descriptors::Descriptors;
pub use self::federation::{PeerCluster, share_authority};
pub use self::limits::Over;
pub use self::real::RealTransport;
pub use self::refusal::ConnectionStats;
pub use self::tls::{caller_of, https_config};

/// Where a message goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Peer {
    /// Address of the peer's socket.
    pub addr: SocketAddr,
    /// The node expected there: its certificate must name it. `None` accepts any node of the cluster (seeds).
    pub node: Option<u64>,
}

/// What a message is for; each has a connection of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Channel {
    /// Small, urgent and answered at once: pings, votes, heartbeats. Nothing that a node may hold goes here, or votes
    /// would wait behind it.
    Liveness = 1,
    /// Log entries between replicas.
    Append = 2,
    /// Chunks of snapshots.
    Snapshot = 3,
    /// Clients' requests, administration, and what a node asks of another that may hold it for a while: watches,
    /// barriers, joins.
    Client = 4,
}

/// Who sent a message, as proven by its certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PeerIdentity {
    /// A node of this cluster.
    Node(u64),
    /// A client, with the principal that its certificate names; empty if it has no certificate.
    Client(String),
}

impl PeerIdentity {
    /// A client without a certificate. No certificate can name an empty principal.
    pub const ANONYMOUS: Self = Self::Client(String::new());

    /// Whether this is a client without a certificate.
    #[inline]
    pub fn is_anonymous(&self) -> bool {
        matches!(self, Self::Client(principal) if principal.is_empty())
    }
}

/// Why a call gave no answer. `NotSent` and `NoRoom` say that the peer has not acted on the request, `AnswerDropped` that it
/// has; the others leave that open, `Untrusted` apart: nobody of this cluster was asked.
#[derive(Debug, Clone, thiserror::Error, PartialEq, Eq)]
pub enum TransportError {
    /// No connection could be made, so the peer has not seen the request.
    #[error("no connection to {addr}: {reason}")]
    NotSent {
        /// Where the connection was tried.
        addr: SocketAddr,
        /// What went wrong.
        reason: String,
    },
    /// The peer's certificate is not of this cluster, or names another node: asking again is pointless.
    #[error("TLS authentication with {addr} failed: {reason}")]
    Untrusted {
        /// Where the peer listens.
        addr: SocketAddr,
        /// What went wrong.
        reason: String,
    },
    /// The connection broke after the request was sent.
    #[error("the connection to {addr} was lost: {reason}")]
    Broken {
        /// Where the peer listens.
        addr: SocketAddr,
        /// What went wrong.
        reason: String,
    },
    /// The peer lives and has no room for the request: nobody has begun to work on it.
    #[error("{addr} is too busy to accept the request: {reason}")]
    NoRoom {
        /// Where the peer listens.
        addr: SocketAddr,
        /// What there is too much of.
        reason: String,
    },
    /// The peer lives, has worked on the request, and has dropped its answer, as answers are not read fast enough.
    #[error("{addr} dropped its response: {reason}")]
    AnswerDropped {
        /// Where the peer listens.
        addr: SocketAddr,
        /// What there is too much of.
        reason: String,
    },
    /// No answer came within the call's time limit.
    #[error("no response from {addr} within {limit:?}")]
    TimedOut {
        /// Where the peer listens.
        addr: SocketAddr,
        /// The call's time limit.
        limit: Duration,
    },
    /// The request or its answer is larger than a frame may be.
    #[error("a message of {bytes} bytes to or from {addr} is over the limit of {limit}")]
    TooLarge {
        /// Where the peer listens.
        addr: SocketAddr,
        /// Bytes of the message.
        bytes: usize,
        /// The largest allowed size.
        limit: usize,
    },
}

/// Sends requests and receives answers.
pub trait Transport: Clone + Send + Sync + 'static {
    /// Sends `request` and waits for the answer, `limit` at the most. Ends by `limit` whatever the peer does. Dropping
    /// the future gives the answer up.
    fn call(
        &self,
        to: Peer,
        channel: Channel,
        request: Bytes,
        limit: Duration,
    ) -> impl Future<Output = Result<Bytes, TransportError>> + Send;

    /// Like [`Self::call`] on [`Channel::Client`], but on a connection where the response delays no small request.
    fn call_bulk(
        &self,
        to: Peer,
        request: Bytes,
        limit: Duration,
    ) -> impl Future<Output = Result<Bytes, TransportError>> + Send {
        self.call(to, Channel::Client, request, limit)
    }

    /// As [`call`](Self::call) on [`Channel::Client`], for a request that gains nothing from arriving in order, such as
    /// a read. Under load, it may use an additional connection.
    fn call_unordered(
        &self,
        to: Peer,
        request: Bytes,
        limit: Duration,
    ) -> impl Future<Output = Result<Bytes, TransportError>> + Send {
        self.call(to, Channel::Client, request, limit)
    }

    /// Whether a small request could go out now by its best way, without a handshake. A transport without connections says yes.
    fn is_connected(&self, _to: Peer, _channel: Channel) -> bool {
        true
    }

    /// Whether [`Self::for_cluster`] is implemented.
    fn reaches_other_clusters(&self) -> bool {
        false
    }

    /// A transport with the same identity that trusts only the CA certificates of another cluster, given in DER.
    /// Calling it again for that cluster updates the certificates.
    ///
    /// # Errors
    /// Why there is none.
    fn for_cluster(&self, _id: u128, _authorities: &[Vec<u8>]) -> Result<Self, String> {
        Err("this transport cannot reach other clusters".to_owned())
    }
}

/// What becomes of a request when too many wait before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Haste {
    /// It is refused. Its caller waits for so long.
    Urgent(Duration),
    /// It lets urgent ones go first. Where they need the room, [`Handler::handle`] gets it.
    Patient,
}

/// What does the job of [`Handler::answer_now`] within a stay.
pub type AnswerNow<'a> = dyn FnMut(&PeerIdentity, &Bytes, Duration) -> Option<Bytes> + 'a;

/// Answers requests. An empty answer closes the stream without one.
pub trait Handler: Send + Sync + 'static {
    /// Answers one request. `from` is proven; `request` is foreign bytes.
    fn handle(
        self: Arc<Self>,
        from: Arc<PeerIdentity>,
        channel: Channel,
        request: Bytes,
    ) -> impl Future<Output = Bytes> + Send;

    /// Checks the credentials in a request from a client without a certificate. No other method sees a connection's
    /// requests until one has passed; the handler must check later ones itself. Must not block or panic.
    ///
    /// # Errors
    /// The response to send instead.
    fn authenticate(&self, _request: &Bytes) -> Result<(), Bytes> {
        Err(Bytes::new())
    }

    /// `None` unless this is a request that [`answer_now`](Self::answer_now) may answer. Must not panic.
    fn haste(&self, _request: &[u8]) -> Option<Haste> {
        None
    }

    /// Whether a request from TCP may share one task with others of its kind: it mostly waits, and its work is in proportion to its bytes.
    /// Must not panic.
    fn shares_task(&self, _request: &[u8]) -> bool {
        false
    }

    /// Whether a request from TCP is background work, whose connection belongs on a low-priority thread. Must not panic.
    fn is_bulk(&self, _request: &[u8]) -> bool {
        false
    }

    /// The budget that is charged for such threads, and told when read threads wait for a core.
    fn background(&self) -> Option<&crate::Background> {
        None
    }

    /// Answers on the thread that has read the request from TCP, `waited` ago, if nothing has to be waited for. Else it does nothing, and
    /// [`handle`](Self::handle) gets the request.
    fn answer_now(&self, _from: &PeerIdentity, _request: &Bytes, _waited: Duration) -> Option<Bytes> {
        None
    }

    /// Lets `stay` answer the requests of the next 20 ms, so that what is found out for one can be kept for the others. It waits for them on this
    /// thread, and ends early with a panic in an answer.
    fn during_stay(&self, stay: impl FnOnce(&mut AnswerNow<'_>)) {
        stay(&mut |from, request, waited| self.answer_now(from, request, waited));
    }

    /// Makes `refusal` the answer to an urgent request that would wait too long for that thread. It is empty, or the refusal of one that came with
    /// this one: under overload there are hundreds. Must not panic.
    fn refuse(&self, _request: &[u8], _refusal: &mut Vec<u8>) {}
}
