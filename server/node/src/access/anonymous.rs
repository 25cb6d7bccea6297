//! Clients without a certificate: every request needs a valid API key or token.

use bytes::Bytes;
use stoa_env::PeerIdentity;
use stoa_protocol::added_operations::AnyKind;
use stoa_protocol::frame::{FrameHeader, decode_frame, encode_frame};
use stoa_protocol::message::{Caller, KIND_ERROR, Kind};
use stoa_protocol::traffic::TraceHead;
use stoa_protocol::{ErrorBody, ErrorCode, MapVersion, Reader, Wire};

use super::Access;

/// The name in audit records, if the client has no valid API key or token either.
pub(crate) const AUDIT_NAME: &str = "a client without a certificate";

impl Access {
    /// Authenticates a new connection by its request. The error is the response to send, which reveals neither the
    /// cluster's ID nor its map version, and is empty if the request cannot be decoded.
    pub(crate) fn authenticate_connection(&self, request: &Bytes) -> Result<(), Bytes> {
        let (header, body) = decode_frame(request).map_err(|_| Bytes::new())?;
        let mut input = Reader::new(&body);
        if header.kind == Kind::Traced as u16 {
            TraceHead::get(&mut input).map_err(|_| Bytes::new())?;
        }
        self.check_caller(&mut input).map_err(|error| {
            self.ctx.metrics.refused(error.code);
            if error.code == ErrorCode::Forbidden {
                self.audit_refusal(AUDIT_NAME, "SignIn", &error.message);
            }
            let header = FrameHeader { kind: KIND_ERROR, map_version: MapVersion(0), remaining_us: 0, ..header };
            encode_frame(&header, &error.to_bytes())
        })
    }

    /// Authenticates a request without a certificate early: before it can wait, or get a response that has no other
    /// check (a ping, or the stored outcome of a request ID). Reads and writes start with their own check.
    pub(crate) fn authenticate_request(
        &self,
        from: &PeerIdentity,
        kind: AnyKind,
        body: &[u8],
    ) -> Result<(), ErrorBody> {
        if !from.is_anonymous() || matches!(kind, AnyKind::Base(Kind::Read | Kind::Write)) {
            return Ok(());
        }
        self.check_caller(&mut Reader::new(body))
    }

    fn check_caller(&self, body: &mut Reader<'_>) -> Result<(), ErrorBody> {
        let caller = Caller::get(body).unwrap_or_default();
        self.gate.who(&PeerIdentity::ANONYMOUS, &caller, &self.ctx.state().catalog).map(drop)
    }
}
