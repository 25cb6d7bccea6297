//! Limits on connections without a client certificate.
//!
//! Anyone can open one. Until a request passes [`Handler::authenticate`](super::Handler::authenticate), such a
//! connection uses budgets of its own, so it cannot exhaust those of authenticated clients.

use std::time::Duration;

use super::accept::Permit;
use crate::BootTime;

/// Whether a node requires a certificate from clients. Other nodes always need one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ClientCertificates {
    /// The handshake fails without one.
    #[default]
    Required,
    /// A client without one is [anonymous](super::PeerIdentity::ANONYMOUS), and authenticates in its requests.
    Optional,
}

/// Slots for unauthenticated connections, each worth at most 1 MiB of buffers. Valid clients release theirs quickly.
pub(super) const SLOTS_MAX: usize = 256;
/// A TCP connection buffers one small request.
pub(super) const TCP_SLOTS: u32 = 1;
/// A QUIC connection also buffers its initial receive window of 4 MiB.
pub(super) const QUIC_SLOTS: u32 = 5;
/// Bytes of large requests being read from all unauthenticated connections. A first request may be a full frame.
pub(super) const REQUEST_BYTES_MAX: usize = 4 * super::limits::FRAME_BYTES_MAX;
/// Requests checked per connection. Their signature checks cost about as much as the handshake.
pub(super) const ATTEMPTS_MAX: u32 = 16;
/// The time to authenticate: as long as a request may take to arrive.
pub(super) const AUTHENTICATE_WITHIN: Duration = Duration::from_secs(5);

pub(super) const NOT_AUTHENTICATED: &str = "the client sent no valid API key or token";
pub(super) const TOO_MANY: &str = "too many unauthenticated connections";
pub(super) const CERTIFICATE_REQUIRED: &str = "the node requires a client certificate; to connect with only an API key \
    or token, set `tls.client_certificates: optional` on all nodes";

/// The state of a TCP connection that has not authenticated yet.
pub(super) struct Unauthenticated {
    pub since: BootTime,
    pub attempts: u32,
    pub _slots: Permit,
}
