//! Admission limits for all inbound connections, and the QUIC server, which runs one task per request.
//!
//! Every resource that a peer can consume is limited: concurrent handshakes, connections, calls per connection, the
//! size and arrival time of a request, the handler's running time, and the size and age of unread responses. A handler
//! with side effects runs to completion even if its caller has gone, because it may have applied part of an effect.
//! Until then, it counts against its connection's limit, and the connection counts against the node's.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use quinn::crypto::rustls::HandshakeData;
use quinn::{Connection, Endpoint, Incoming, RecvStream, SendStream, VarInt};
use rustls::pki_types::CertificateDer;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinError;

use super::anonymous;
use super::credentials::unix;
use super::errors::CloseCode;
use super::federation::Authorities;
use super::limits::{
    ChannelLimits, HANDSHAKES_MAX, HANDSHAKES_UNVALIDATED_MAX, LARGE_REQUESTS_MAX, QuicOptions, RESPONSE_BYTES_MAX,
};
use super::log_limiter::LogLimiter;
use super::rejection::{ConnectionStats, RejectReason};
use super::revocation::{CLOSE_DELAY, RevocationList, RevocationWatch, THEIRS_REVOKED};
use super::shedding::ReadScheduler;
use super::stream::{LargeRequests, Quota, ReadMessageError, ResetCode, read_message};
use super::tls::channel_of;
use super::{Channel, Handler, PeerIdentity};
use crate::task::JoinSet;
use crate::{Gauge, GaugeGuard};

/// Accepts connections until the endpoint is closed. Dropping the future aborts all connections and handlers.
pub(super) async fn accept<H: Handler>(endpoint: Endpoint, node: Arc<Acceptor<H>>) {
    // A `JoinSet` reports panics like `stoa_env::spawn`, but needs no second task to watch each one.
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            biased;
            Some(ended) = connections.join_next(), if !connections.is_empty() => log_panic("connection", ended),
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
    pub scheduler: ReadScheduler,
    accepted: Arc<Authorities>,
    revoked: Option<RevocationList>,
    connections: Arc<Semaphore>,
    clients: Arc<Semaphore>,
    handshakes: Arc<Semaphore>,
    unauthenticated: Arc<Semaphore>,
    pub gauges: Arc<InboundGauges>,
    failure_log: LogLimiter,
    rejection_log: LogLimiter,
    pub options: QuicOptions,
}

/// Gauges for the semaphores of [`Acceptor`], byte budgets that have no semaphore, and counters of rejected
/// connections.
pub(super) struct InboundGauges {
    connections: Gauge,
    clients: Gauge,
    handshakes: Gauge,
    unauthenticated: Gauge,
    pub unauthenticated_requests: Gauge,
    pub client_requests: Gauge,
    pub client_responses: Gauge,
    refused_at_limit: AtomicU64,
    refused_for_files: AtomicU64,
}

impl InboundGauges {
    pub fn stats(&self) -> ConnectionStats {
        ConnectionStats {
            open: self.clients.value(),
            max: self.clients.bound_and_high().0,
            refused_at_limit: self.refused_at_limit.load(Ordering::Relaxed),
            refused_for_files: self.refused_for_files.load(Ordering::Relaxed),
        }
    }
}

/// A semaphore permit with its gauge entry. The gauge is decremented first on drop, so that the next holder of the
/// permit cannot push it over the limit.
pub(super) type Permit = (GaugeGuard, OwnedSemaphorePermit);

/// The permits of an inbound connection, which are released when its last handler has finished.
struct ConnectionPermits {
    _connection: Permit,
    _client: Option<Permit>,
}

impl<H: Handler> Acceptor<H> {
    pub fn new(
        handler: Arc<H>,
        accepted: Arc<Authorities>,
        revoked: Option<RevocationList>,
        options: QuicOptions,
    ) -> Arc<Self> {
        let gauge = |name, bound| options.bounds.node_gauge(name, bound as u64);
        let threads = tokio::runtime::Handle::current().metrics().num_workers();
        Arc::new(Self {
            handler,
            scheduler: ReadScheduler::new(threads, options.clock.clone()),
            accepted,
            revoked,
            gauges: Arc::new(InboundGauges {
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
                client_responses: gauge(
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
            failure_log: LogLimiter::default(),
            rejection_log: LogLimiter::default(),
            options,
        })
    }

    /// The identity of a certificate chain that has passed the handshake, and a watch that calls `on_revoked`.
    pub fn identify(
        &self,
        chain: &[CertificateDer<'_>],
        on_revoked: impl FnOnce() + Send + 'static,
    ) -> Option<(PeerIdentity, Option<RevocationWatch>)> {
        let (identity, certificate) = self.accepted.identify(chain, unix(self.options.clock.wall()))?;
        Some((identity, self.revoked.as_ref().map(|list| list.watch(certificate, on_revoked))))
    }

    /// Takes the permits for a connection and for its handshake, if both are available.
    pub fn try_admit(&self) -> Option<(Permit, Permit)> {
        let connection = self.connections.clone().try_acquire_owned().ok()?;
        let handshake = self.handshakes.clone().try_acquire_owned().ok()?;
        Some(((self.gauges.connections.track(1), connection), (self.gauges.handshakes.track(1), handshake)))
    }

    /// Takes the additional permit that a client's connection needs, if one is available.
    pub fn try_admit_client(&self) -> Option<Permit> {
        let permit = self.clients.clone().try_acquire_owned().ok()?;
        Some((self.gauges.clients.track(1), permit))
    }

    /// How many more clients may connect.
    pub fn free_clients(&self) -> usize {
        self.clients.available_permits()
    }

    /// Counts a rejected connection, and logs it at a limited rate.
    pub fn record_rejection(&self, from: SocketAddr, reason: RejectReason) {
        let count = match reason {
            RejectReason::Limit => &self.gauges.refused_at_limit,
            RejectReason::OpenFiles => &self.gauges.refused_for_files,
        };
        count.fetch_add(1, Ordering::Relaxed);
        if let Some(suppressed) = self.rejection_log.should_log(self.options.clock.boot()) {
            tracing::warn!(%from, not_logged_before = suppressed, "refused a connection: {}", reason.message());
        }
    }

    /// Slots for a connection that has not authenticated yet, if enough are free.
    pub fn try_admit_unauthenticated(&self, slots: u32) -> Option<Permit> {
        let permit = self.unauthenticated.clone().try_acquire_many_owned(slots).ok()?;
        Some((self.gauges.unauthenticated.track(slots.into()), permit))
    }

    /// Rejects the connection, asks the peer to validate its address, or starts the connection's task.
    fn admit(self: &Arc<Self>, incoming: Incoming, connections: &mut JoinSet<()>) {
        let under_load = self.handshakes.available_permits() < HANDSHAKES_MAX - HANDSHAKES_UNVALIDATED_MAX;
        if under_load && !incoming.remote_address_validated() {
            // This fails if the peer cannot be asked again. The connection is then dropped, and the peer reconnects.
            let _asked = incoming.retry();
            return;
        }
        let Some((connection, handshake)) = self.try_admit() else {
            tracing::warn!(from = %incoming.remote_address(), "refused a connection: too many are open");
            incoming.refuse();
            return;
        };
        connections.spawn(self.clone().serve_connection(incoming, connection, handshake));
    }

    async fn serve_connection(self: Arc<Self>, incoming: Incoming, connection_permit: Permit, handshake: Permit) {
        let addr = incoming.remote_address();
        let connecting = match incoming.accept() {
            Ok(connecting) => connecting,
            Err(error) => return tracing::debug!(from = %addr, %error, "an inbound handshake failed"),
        };
        let connection = match tokio::time::timeout(self.options.handshake_within, connecting).await {
            Ok(Ok(connection)) => connection,
            Ok(Err(error)) => return self.log_failed_handshake(addr, &error.to_string()),
            Err(_) => return self.log_failed_handshake(addr, "timed out"),
        };
        drop(handshake);
        let Some((dialer, channel)) = identity_and_channel(&self, &connection) else {
            // The TLS verifier accepted this peer, so it disagrees with `identity_and_channel`. That is a bug.
            tracing::error!(from = %addr, "a connection completed the handshake without an identity or channel");
            return connection.close(CloseCode::NotAllowed.code(), b"no identity or channel");
        };
        let first = match dialer.identity.is_anonymous() {
            false => None,
            true => match self.authenticate(&connection, channel).await {
                Ok(first) => Some(first),
                Err((code, why)) => {
                    self.log_failed_handshake(addr, why);
                    return connection.close(code.code(), why.as_bytes());
                }
            },
        };
        let client_permit = match (&dialer.identity, channel) {
            (PeerIdentity::Node(_), _) => None,
            (PeerIdentity::Client(_), Channel::Client) => {
                let Some(permit) = self.try_admit_client() else {
                    self.record_rejection(addr, RejectReason::Limit);
                    return connection.close(CloseCode::Busy.code(), RejectReason::Limit.message().as_bytes());
                };
                Some(permit)
            }
            (PeerIdentity::Client(principal), channel) => {
                tracing::warn!(from = %addr, principal, ?channel, "a client tried to open an inter-node channel");
                return connection.close(CloseCode::NotAllowed.code(), b"the channel is restricted to nodes");
            }
        };
        let permits = ConnectionPermits { _connection: connection_permit, _client: client_permit };
        self.serve_requests(connection, dialer, channel, permits, first).await;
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
        let _slots =
            self.try_admit_unauthenticated(anonymous::QUIC_SLOTS).ok_or((CloseCode::Busy, anonymous::TOO_MANY))?;
        let quota = self.large_request_quota();
        let large = LargeRequests { quota: &quota, bytes: Some(&self.gauges.unauthenticated_requests) };
        let attempts = async {
            for _ in 0..anonymous::ATTEMPTS_MAX {
                let (send, mut recv) = connection.accept_bi().await.ok()?;
                let mut reply = Reply { send, open: true };
                match read_message(&mut recv, self.options.frame_bytes_max, Some(large)).await {
                    Ok(request) => match self.handler.authenticate(&request) {
                        Ok(()) => return Some((reply, request)),
                        Err(response) => reply.send(response).await,
                    },
                    Err(ReadMessageError::TooLarge(_)) => reply.reject(&mut recv, ResetCode::RequestTooLarge),
                    Err(ReadMessageError::TooMany) => reply.reject(&mut recv, ResetCode::TooManyRequests),
                    Err(ReadMessageError::Read(_)) => {}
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

    fn large_request_quota(&self) -> Quota {
        Quota::new(&self.options.bounds, "transport: large requests of a connection", LARGE_REQUESTS_MAX)
    }

    /// Logs a failed handshake. Anyone can cause one, so warnings are rate limited.
    pub fn log_failed_handshake(&self, from: SocketAddr, why: &str) {
        match self.failure_log.should_log(self.options.clock.boot()) {
            Some(suppressed) => {
                tracing::warn!(%from, why, not_logged_before = suppressed, "an inbound handshake failed")
            }
            None => tracing::debug!(%from, why, "an inbound handshake failed"),
        }
    }

    /// Serves the requests of one connection until it has closed and its last handler has finished.
    async fn serve_requests(
        self: Arc<Self>,
        connection: Connection,
        Dialer { identity, certificate, revoked }: Dialer,
        channel: Channel,
        _permits: ConnectionPermits,
        first: Option<(Reply, Bytes)>,
    ) {
        let limits = ChannelLimits::of(channel);
        connection.set_max_concurrent_bi_streams(VarInt::from_u32(limits.streams_max));
        connection.set_receive_window(limits.receive_window());
        let (name, response_bytes_max) = match &identity {
            PeerIdentity::Client(_) => (
                "transport: bytes of answers that a connection has not taken",
                self.options.connection_response_bytes_max(),
            ),
            PeerIdentity::Node(_) => ("transport: bytes of answers that a node has not taken", RESPONSE_BYTES_MAX),
        };
        let state = Arc::new(ConnectionState {
            from: Arc::new(identity),
            certificate,
            channel,
            large_requests: self.large_request_quota(),
            response_bytes: Quota::new(&self.options.bounds, name, response_bytes_max),
        });
        let open_requests = self.options.bounds.gauge(limits.gauge_name, u64::from(limits.streams_max));
        let mut requests = JoinSet::new();
        if let Some((reply, request)) = first {
            requests.spawn(self.clone().respond(state.clone(), reply, request));
        }
        let mut revoked = std::pin::pin!(revoked.notified());
        loop {
            tokio::select! {
                biased;
                () = &mut revoked => {
                    tokio::time::sleep(CLOSE_DELAY).await;
                    connection.close(CloseCode::Revoked.code(), THEIRS_REVOKED.as_bytes());
                    break;
                }
                Some(ended) = requests.join_next(), if !requests.is_empty() => log_panic("handler", ended),
                // quinn stops counting a stream that the caller has cancelled, but its handler may still be running.
                stream = connection.accept_bi(), if requests.len() < limits.streams_max as usize => match stream {
                    Ok((send, recv)) => {
                        requests.spawn(self.clone().serve_request(state.clone(), Reply { send, open: true }, recv));
                        open_requests.observe_len(requests.len());
                    }
                    Err(error) => {
                        tracing::debug!(from = ?state.from, ?channel, %error, "inbound connection closed");
                        break;
                    }
                },
            }
        }
        drop(connection);
        while let Some(ended) = requests.join_next().await {
            log_panic("handler", ended);
        }
    }

    async fn serve_request(self: Arc<Self>, state: Arc<ConnectionState>, mut reply: Reply, mut recv: RecvStream) {
        let limit = self.options.frame_bytes_max;
        let budget = state.is_client().then_some(&self.gauges.client_requests);
        let large = LargeRequests { quota: &state.large_requests, bytes: budget };
        let read = read_message(&mut recv, limit, Some(large));
        let request = match tokio::time::timeout(self.options.request_within, read).await {
            Ok(Ok(request)) => request,
            Ok(Err(ReadMessageError::Read(_))) => return, // the caller cancelled, or the connection closed
            Ok(Err(ReadMessageError::TooLarge(_))) => return reply.reject(&mut recv, ResetCode::RequestTooLarge),
            Ok(Err(ReadMessageError::TooMany)) => {
                tracing::warn!(from = ?state.from, "rejected a request: the receive buffer limit was reached");
                return reply.reject(&mut recv, ResetCode::TooManyRequests);
            }
            Err(_) => return reply.reject(&mut recv, ResetCode::RequestTooSlow),
        };
        drop(recv);
        self.respond(state, reply, request).await;
    }

    async fn respond(self: Arc<Self>, state: Arc<ConnectionState>, mut reply: Reply, request: Bytes) {
        if state.certificate.as_ref().is_some_and(RevocationWatch::is_revoked) {
            return reply.reset(ResetCode::NoResponse);
        }
        let limit = self.options.frame_bytes_max;
        let ends_with_caller = self.handler.ends_with_caller(&request);
        let handling = self.scheduler.handle(self.handler.clone(), state.from.clone(), state.channel, request);
        let handled = tokio::select! {
            biased;
            handled = tokio::time::timeout(self.options.answer_within, handling) => handled,
            _ = async { reply.send.stopped().await }, if ends_with_caller => return,
        };
        let Ok(response) = handled else {
            tracing::error!(from = ?state.from, channel = ?state.channel, "request handler timed out and was cancelled");
            return reply.reset(ResetCode::HandlerTooSlow);
        };
        if response.is_empty() {
            return reply.reset(ResetCode::NoResponse);
        }
        if response.len() > limit {
            tracing::error!(bytes = response.len(), limit, channel = ?state.channel, "response is too large");
            return reply.reset(ResetCode::ResponseTooLarge(response.len()));
        }
        let bytes = u32::try_from(response.len()).expect("a frame is 16 MiB at the most");
        let Some(_bytes) = state.response_bytes.try_take(bytes) else {
            tracing::warn!(
                from = ?state.from, channel = ?state.channel,
                "dropped a response: the peer is reading too slowly"
            );
            return reply.reset(ResetCode::ReaderTooSlow);
        };
        // Only clients count against the shared budget. Responses to nodes are bounded by their few connections, and
        // must not be blocked by clients, even on the client channel.
        let _shared_bytes = match state.is_client() {
            true => match self.gauges.client_responses.try_reserve(u64::from(bytes)) {
                None => {
                    tracing::warn!(
                        from = ?state.from,
                        "dropped a response: the limit on unread responses across all clients was reached"
                    );
                    return reply.reset(ResetCode::ReaderTooSlow);
                }
                reserved => reserved,
            },
            false => None,
        };
        if tokio::time::timeout(self.options.reply_within, reply.send(response)).await.is_err() {
            tracing::warn!(
                from = ?state.from, channel = ?state.channel,
                "dropped a response: the peer did not read it in time"
            );
            reply.reset(ResetCode::ReaderTooSlow);
        }
    }
}

/// The peer of an inbound QUIC connection.
struct Dialer {
    identity: PeerIdentity,
    certificate: Option<RevocationWatch>,
    revoked: Arc<Notify>,
}

/// The state that the requests of one connection share.
struct ConnectionState {
    from: Arc<PeerIdentity>,
    certificate: Option<RevocationWatch>,
    channel: Channel,
    large_requests: Quota,
    response_bytes: Quota,
}

impl ConnectionState {
    fn is_client(&self) -> bool {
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
    async fn send(&mut self, response: Bytes) {
        if self.send.write_chunk(response).await.is_ok() {
            self.open = false;
            let _already_stopped = self.send.finish();
        }
    }

    fn reset(&mut self, code: ResetCode) {
        self.open = false;
        let _already_stopped = self.send.reset(code.encode());
    }

    fn reject(&mut self, recv: &mut RecvStream, code: ResetCode) {
        let _already_reset = recv.stop(code.encode());
        self.reset(code);
    }
}

impl Drop for Reply {
    fn drop(&mut self) {
        if self.open {
            self.reset(ResetCode::NoResponse);
        }
    }
}

/// The peer's identity and the channel of a connection that has completed its handshake.
fn identity_and_channel<H: Handler>(node: &Acceptor<H>, connection: &Connection) -> Option<(Dialer, Channel)> {
    let revoked = Arc::new(Notify::new());
    let notify = revoked.clone();
    let (identity, certificate) = match peer_chain(connection) {
        Some(chain) => node.identify(&chain, move || notify.notify_one())?,
        None => (PeerIdentity::ANONYMOUS, None),
    };
    let handshake = connection.handshake_data()?.downcast::<HandshakeData>().ok()?;
    Some((Dialer { identity, certificate, revoked }, channel_of(handshake.protocol.as_deref()?)?))
}

pub(super) fn peer_chain(connection: &Connection) -> Option<Vec<CertificateDer<'static>>> {
    connection.peer_identity()?.downcast().ok().map(|chain| *chain)
}

pub(super) fn log_panic(what: &'static str, ended: Result<(), JoinError>) {
    if let Err(error) = ended
        && error.is_panic()
    {
        tracing::error!(task = what, %error, "a task panicked");
    }
}
