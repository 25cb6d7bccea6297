//! Admission limits for all inbound connections, and the QUIC server, which runs one task per request.
//!
//! Every resource that a peer can consume is limited: concurrent handshakes, connections, calls per connection, the
//! size and arrival time of a request, the handler's running time, and the size and age of unread responses. A handler
//! that has started runs to completion even if its caller has gone, because it may have applied part of an effect.
//! Until then, it counts against its connection's limit, and the connection counts against the node's.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use quinn::crypto::rustls::HandshakeData;
use quinn::{Connection, Endpoint, Incoming, RecvStream, SendStream, VarInt};
use rustls::pki_types::CertificateDer;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinError;

use super::anonymous;
use super::credentials::unix;
use super::errors::CloseCode;
use super::federation::Authorities;
use super::limits::{
    ANSWER_BYTES_MAX, ChannelLimits, HANDSHAKES_MAX, HANDSHAKES_UNPROVEN_MAX, LARGE_REQUESTS_MAX, QuicOptions,
};
use super::log_limiter::Complaints;
use super::rejection::{ConnectionStats, Refusal};
use super::stream::{LargeRequests, Places, ResetCode, WholeError, read_whole};
use super::tls::channel_of;
use super::{Channel, Handler, PeerIdentity};
use crate::task::JoinSet;
use crate::{Gauge, Hold};

/// Accepts connections until the endpoint is closed. Dropping the future aborts all connections and handlers.
pub(super) async fn accept<H: Handler>(endpoint: Endpoint, node: Arc<Acceptor<H>>) {
    // A `JoinSet` reports panics like `stoa_env::spawn`, but needs no second task to watch each one.
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            biased;
            Some(ended) = connections.join_next(), if !connections.is_empty() => report("connection", ended),
            incoming = endpoint.accept() => match incoming {
                Some(incoming) => node.admit(incoming, &mut connections),
                None => return,
            },
        }
    }
}

/// The handler and limits that all inbound connections of a node share, over both QUIC and TCP.
pub(super) struct Acceptor<H> {
    pub handler: Arc<H>,
    accepted: Arc<Authorities>,
    connections: Arc<Semaphore>,
    clients: Arc<Semaphore>,
    handshakes: Arc<Semaphore>,
    unauthenticated: Arc<Semaphore>,
    pub counted: Arc<Counted>,
    failures: Complaints,
    refusals: Complaints,
    pub options: QuicOptions,
}

/// Gauges for the semaphores of [`Acceptor`], byte budgets that have no semaphore, and counters of rejected
/// connections.
pub(super) struct Counted {
    connections: Gauge,
    clients: Gauge,
    handshakes: Gauge,
    unauthenticated: Gauge,
    pub unauthenticated_requests: Gauge,
    pub client_requests: Gauge,
    pub client_answers: Gauge,
    refused_at_limit: AtomicU64,
    refused_for_files: AtomicU64,
}

impl Counted {
    pub fn stats(&self) -> ConnectionStats {
        ConnectionStats {
            open: self.clients.now(),
            max: self.clients.bound_and_high().0,
            refused_at_limit: self.refused_at_limit.load(Ordering::Relaxed),
            refused_for_files: self.refused_for_files.load(Ordering::Relaxed),
        }
    }
}

/// A semaphore permit with its gauge entry. The gauge is decremented first on drop, so that the next holder of the
/// permit cannot push it over the limit.
pub(super) type Permit = (Hold, OwnedSemaphorePermit);

/// The permits of an inbound connection, which are released when its last handler has finished.
struct Place {
    _connection: Permit,
    _client: Option<Permit>,
}

impl<H: Handler> Acceptor<H> {
    pub fn new(handler: Arc<H>, accepted: Arc<Authorities>, options: QuicOptions) -> Arc<Self> {
        let gauge = |name, bound| options.bounds.node_gauge(name, bound as u64);
        Arc::new(Self {
            handler,
            accepted,
            counted: Arc::new(Counted {
                connections: gauge("transport: inbound connections", options.inbound_connections_max),
                clients: gauge("transport: inbound connections of clients", options.inbound_clients_max),
                handshakes: gauge("transport: handshakes", HANDSHAKES_MAX),
                unauthenticated: gauge("transport: slots of unauthenticated connections", anonymous::SLOTS_MAX),
                unauthenticated_requests: gauge(
                    "transport: bytes of large unauthenticated requests",
                    anonymous::REQUEST_BYTES_MAX,
                ),
                client_requests: gauge(
                    "transport: bytes of large requests of clients that are read",
                    options.client_request_bytes_max,
                ),
                client_answers: gauge(
                    "transport: bytes of answers that clients have not taken",
                    options.client_answer_bytes_max,
                ),
                refused_at_limit: AtomicU64::new(0),
                refused_for_files: AtomicU64::new(0),
            }),
            connections: Arc::new(Semaphore::new(options.inbound_connections_max)),
            clients: Arc::new(Semaphore::new(options.inbound_clients_max)),
            handshakes: Arc::new(Semaphore::new(HANDSHAKES_MAX)),
            unauthenticated: Arc::new(Semaphore::new(anonymous::SLOTS_MAX)),
            failures: Complaints::default(),
            refusals: Complaints::default(),
            options,
        })
    }

    /// The identity of a certificate chain that has passed the handshake.
    pub fn identify(&self, chain: &[CertificateDer<'_>]) -> Option<PeerIdentity> {
        self.accepted.identify(chain, unix(self.options.clock.wall()))
    }

    /// Takes the permits for a connection and for its handshake, if both are available.
    pub fn enter(&self) -> Option<(Permit, Permit)> {
        let connection = self.connections.clone().try_acquire_owned().ok()?;
        let handshake = self.handshakes.clone().try_acquire_owned().ok()?;
        Some(((self.counted.connections.hold(1), connection), (self.counted.handshakes.hold(1), handshake)))
    }

    /// Takes the additional permit that a client's connection needs, if one is available.
    pub fn enter_client(&self) -> Option<Permit> {
        let place = self.clients.clone().try_acquire_owned().ok()?;
        Some((self.counted.clients.hold(1), place))
    }

    /// How many more clients may connect.
    pub fn free_clients(&self) -> usize {
        self.clients.available_permits()
    }

    /// Counts a rejected connection, and logs it at a limited rate.
    pub fn note_refusal(&self, from: SocketAddr, refusal: Refusal) {
        let count = match refusal {
            Refusal::Limit => &self.counted.refused_at_limit,
            Refusal::OpenFiles => &self.counted.refused_for_files,
        };
        count.fetch_add(1, Ordering::Relaxed);
        if let Some(held_back) = self.refusals.due(self.options.clock.boot()) {
            tracing::warn!(%from, not_logged_before = held_back, "refused a connection: {}", refusal.reason());
        }
    }

    /// Slots for a connection that has not authenticated yet, if enough are free.
    pub fn enter_unauthenticated(&self, slots: u32) -> Option<Permit> {
        let permit = self.unauthenticated.clone().try_acquire_many_owned(slots).ok()?;
        Some((self.counted.unauthenticated.hold(slots.into()), permit))
    }

    /// Rejects the connection, asks the peer to validate its address, or starts the connection's task.
    fn admit(self: &Arc<Self>, incoming: Incoming, connections: &mut JoinSet<()>) {
        let under_load = self.handshakes.available_permits() < HANDSHAKES_MAX - HANDSHAKES_UNPROVEN_MAX;
        if under_load && !incoming.remote_address_validated() {
            // This fails if the peer cannot be asked again. The connection is then dropped, and the peer reconnects.
            let _asked = incoming.retry();
            return;
        }
        let Some((connection, handshake)) = self.enter() else {
            tracing::warn!(from = %incoming.remote_address(), "refused a connection: too many are open");
            incoming.refuse();
            return;
        };
        connections.spawn(self.clone().connection(incoming, connection, handshake));
    }

    async fn connection(self: Arc<Self>, incoming: Incoming, connection_place: Permit, handshake: Permit) {
        let addr = incoming.remote_address();
        let connecting = match incoming.accept() {
            Ok(connecting) => connecting,
            Err(error) => return tracing::debug!(from = %addr, %error, "an inbound handshake failed"),
        };
        let connection = match tokio::time::timeout(self.options.handshake_within, connecting).await {
            Ok(Ok(connection)) => connection,
            Ok(Err(error)) => return self.complain(addr, &error.to_string()),
            Err(_) => return self.complain(addr, "timed out"),
        };
        drop(handshake);
        let Some((from, channel)) = proven(&self, &connection) else {
            // The TLS verifier accepted this peer, so it disagrees with `identity_and_channel`. That is a bug.
            tracing::error!(from = %addr, "a connection completed the handshake without an identity or channel");
            return connection.close(CloseCode::NotAllowed.code(), b"no identity or channel");
        };
        let first = match from.is_anonymous() {
            false => None,
            true => match self.authenticate(&connection, channel).await {
                Ok(first) => Some(first),
                Err((code, why)) => {
                    self.complain(addr, why);
                    return connection.close(code.code(), why.as_bytes());
                }
            },
        };
        let client_place = match (&from, channel) {
            (PeerIdentity::Node(_), _) => None,
            (PeerIdentity::Client(_), Channel::Client) => {
                let Some(place) = self.enter_client() else {
                    self.note_refusal(addr, Refusal::Limit);
                    return connection.close(CloseCode::Busy.code(), Refusal::Limit.reason().as_bytes());
                };
                Some(place)
            }
            (PeerIdentity::Client(principal), channel) => {
                tracing::warn!(from = %addr, principal, ?channel, "a client tried to open an inter-node channel");
                return connection.close(CloseCode::NotAllowed.code(), b"the channel is restricted to nodes");
            }
        };
        let place = Place { _connection: connection_place, _client: client_place };
        self.requests(connection, Arc::new(from), channel, place, first).await;
    }

    /// Reads the requests of a client without a certificate one at a time, and returns the first that authenticates.
    async fn authenticate(
        &self,
        connection: &Connection,
        channel: Channel,
    ) -> Result<(Reply, Bytes), (CloseCode, &'static str)> {
        if channel != Channel::Client {
            return Err((CloseCode::NotAllowed, "the channel is restricted to nodes"));
        }
        let _slots = self.enter_unauthenticated(anonymous::QUIC_SLOTS).ok_or((CloseCode::Busy, anonymous::TOO_MANY))?;
        let places = self.large_request_places();
        let large = LargeRequests { places: &places, bytes: Some(&self.counted.unauthenticated_requests) };
        let attempts = async {
            for _ in 0..anonymous::ATTEMPTS_MAX {
                let (send, mut recv) = connection.accept_bi().await.ok()?;
                let mut reply = Reply { send, open: true };
                match read_whole(&mut recv, self.options.frame_bytes_max, Some(large)).await {
                    Ok(request) => match self.handler.authenticate(&request) {
                        Ok(()) => return Some((reply, request)),
                        Err(refusal) => reply.send(refusal).await,
                    },
                    Err(WholeError::TooLarge(_)) => reply.refuse(&mut recv, ResetCode::RequestTooLarge),
                    Err(WholeError::TooMany) => reply.refuse(&mut recv, ResetCode::RequestsTooMany),
                    Err(WholeError::Read(_)) => {}
                }
            }
            // Closing now could discard the last response.
            let _one_too_many = connection.accept_bi().await;
            connection.close(CloseCode::NotAllowed.code(), anonymous::NOT_AUTHENTICATED.as_bytes());
            None
        };
        let first = tokio::time::timeout(anonymous::AUTHENTICATE_WITHIN, attempts).await;
        first.ok().flatten().ok_or((CloseCode::NotAllowed, anonymous::NOT_AUTHENTICATED))
    }

    fn large_request_places(&self) -> Places {
        Places::new(&self.options.bounds, "transport: large requests of a connection", LARGE_REQUESTS_MAX)
    }

    /// Logs a failed handshake. Anyone can cause one, so warnings are rate limited.
    pub fn complain(&self, from: SocketAddr, why: &str) {
        match self.failures.due(self.options.clock.boot()) {
            Some(held_back) => tracing::warn!(%from, why, not_logged_before = held_back, "an inbound handshake failed"),
            None => tracing::debug!(%from, why, "an inbound handshake failed"),
        }
    }

    /// Serves the requests of one connection until it has closed and its last handler has finished.
    async fn requests(
        self: Arc<Self>,
        connection: Connection,
        from: Arc<PeerIdentity>,
        channel: Channel,
        _place: Place,
        first: Option<(Reply, Bytes)>,
    ) {
        let limits = ChannelLimits::of(channel);
        connection.set_max_concurrent_bi_streams(VarInt::from_u32(limits.streams_max));
        connection.set_receive_window(limits.receive_window());
        let line = Arc::new(Line {
            from,
            channel,
            large_requests: self.large_request_places(),
            answer_bytes: Places::new(
                &self.options.bounds,
                "transport: bytes of answers that a connection has not taken",
                ANSWER_BYTES_MAX,
            ),
        });
        let counted = self.options.bounds.gauge(limits.requests, u64::from(limits.streams_max));
        let mut requests = JoinSet::new();
        if let Some((reply, request)) = first {
            requests.spawn(self.clone().respond(line.clone(), reply, request));
        }
        loop {
            tokio::select! {
                biased;
                Some(ended) = requests.join_next(), if !requests.is_empty() => report("handler", ended),
                // quinn stops counting a stream that the caller has cancelled, but its handler may still be running.
                stream = connection.accept_bi(), if requests.len() < limits.streams_max as usize => match stream {
                    Ok((send, recv)) => {
                        requests.spawn(self.clone().request(line.clone(), Reply { send, open: true }, recv));
                        counted.note_len(requests.len());
                    }
                    Err(error) => {
                        tracing::debug!(from = ?line.from, ?channel, %error, "inbound connection closed");
                        break;
                    }
                },
            }
        }
        drop(connection);
        while let Some(ended) = requests.join_next().await {
            report("handler", ended);
        }
    }

    async fn request(self: Arc<Self>, line: Arc<Line>, mut reply: Reply, mut recv: RecvStream) {
        let limit = self.options.frame_bytes_max;
        let counted = Some(&self.counted.client_requests).filter(|_| line.is_clients());
        let large = LargeRequests { places: &line.large_requests, bytes: counted };
        let read = read_whole(&mut recv, limit, Some(large));
        let request = match tokio::time::timeout(self.options.request_within, read).await {
            Ok(Ok(request)) => request,
            Ok(Err(WholeError::Read(_))) => return, // the caller or its connection is gone
            Ok(Err(WholeError::TooLarge(_))) => return reply.refuse(&mut recv, ResetCode::RequestTooLarge),
            Ok(Err(WholeError::TooMany)) => {
                tracing::warn!(from = ?line.from, "rejected a request: the receive buffer limit was reached");
                return reply.refuse(&mut recv, ResetCode::RequestsTooMany);
            }
            Err(_) => return reply.refuse(&mut recv, ResetCode::RequestTooSlow),
        };
        drop(recv);
        self.respond(line, reply, request).await;
    }

    async fn respond(self: Arc<Self>, line: Arc<Line>, mut reply: Reply, request: Bytes) {
        let limit = self.options.frame_bytes_max;
        let handling = self.handler.clone().handle(line.from.clone(), line.channel, request);
        let Ok(answer) = tokio::time::timeout(self.options.answer_within, handling).await else {
            tracing::error!(from = ?line.from, channel = ?line.channel, "request handler timed out and was cancelled");
            return reply.reset(ResetCode::HandlerTooSlow);
        };
        if answer.is_empty() {
            return reply.reset(ResetCode::NoAnswer);
        }
        if answer.len() > limit {
            tracing::error!(bytes = answer.len(), limit, channel = ?line.channel, "response is too large");
            return reply.reset(ResetCode::AnswerTooLarge(answer.len()));
        }
        let bytes = u32::try_from(answer.len()).expect("a frame is 16 MiB at the most");
        let Some(_bytes) = line.answer_bytes.try_take(bytes) else {
            tracing::warn!(
                from = ?line.from, channel = ?line.channel,
                "dropped a response: the peer is reading too slowly"
            );
            return reply.reset(ResetCode::ReaderTooSlow);
        };
        // Only clients count against the shared budget. Responses to nodes are bounded by their few connections, and
        // must not be blocked by clients, even on the client channel.
        let _bytes_of_all = match line.is_clients() {
            true => match self.counted.client_answers.take(u64::from(bytes)) {
                None => {
                    tracing::warn!(
                        from = ?line.from,
                        "dropped a response: the limit on unread responses across all clients was reached"
                    );
                    return reply.reset(ResetCode::ReaderTooSlow);
                }
                taken => taken,
            },
            false => None,
        };
        if tokio::time::timeout(self.options.reply_within, reply.send(answer)).await.is_err() {
            tracing::warn!(
                from = ?line.from, channel = ?line.channel,
                "dropped a response: the peer did not read it in time"
            );
            reply.reset(ResetCode::ReaderTooSlow);
        }
    }
}

/// The state that the requests of one connection share.
struct Line {
    from: Arc<PeerIdentity>,
    channel: Channel,
    large_requests: Places,
    answer_bytes: Places,
}

impl Line {
    fn is_clients(&self) -> bool {
        matches!(*self.from, PeerIdentity::Client(_))
    }
}

/// The sending half of a request's stream. quinn finishes a dropped stream, which would look like a complete, empty
/// response. This type resets it instead, so that the caller can detect a panic or an abort.
struct Reply {
    send: SendStream,
    open: bool,
}

impl Reply {
    /// Sends the response. Errors are ignored, because they mean that the caller is no longer waiting.
    async fn send(&mut self, answer: Bytes) {
        if self.send.write_chunk(answer).await.is_ok() {
            self.open = false;
            let _already_stopped = self.send.finish();
        }
    }

    fn reset(&mut self, code: ResetCode) {
        self.open = false;
        let _already_stopped = self.send.reset(code.encode());
    }

    fn refuse(&mut self, recv: &mut RecvStream, code: ResetCode) {
        let _already_reset = recv.stop(code.encode());
        self.reset(code);
    }
}

impl Drop for Reply {
    fn drop(&mut self) {
        if self.open {
            self.reset(ResetCode::NoAnswer);
        }
    }
}

/// The peer's identity and the channel of a connection that has completed its handshake.
fn proven<H: Handler>(node: &Acceptor<H>, connection: &Connection) -> Option<(PeerIdentity, Channel)> {
    let identity = match connection.peer_identity() {
        Some(chain) => node.identify(&chain.downcast::<Vec<CertificateDer<'static>>>().ok()?)?,
        None => PeerIdentity::ANONYMOUS,
    };
    let handshake = connection.handshake_data()?.downcast::<HandshakeData>().ok()?;
    Some((identity, channel_of(handshake.protocol.as_deref()?)?))
}

pub(super) fn report(what: &'static str, ended: Result<(), JoinError>) {
    if let Err(error) = ended
        && error.is_panic()
    {
        tracing::error!(task = what, %error, "a task panicked");
    }
}
