//! The read fast path. Nearly all reads need no waiting, and are served on the thread that received them.
//!
//! The node's [`Handler`](stoa_env::Handler) methods forward to the functions of the same names here. That trait
//! documents their contracts.

use std::time::Duration;

use bytes::Bytes;
use stoa_env::transport::{ReadClass, ReadSource};
use stoa_env::{FastPath, PeerIdentity, Urgency};
use stoa_protocol::frame::{FRAME_HEADER_BYTES, FrameHeader, decode_frame, peek_header, set_request_id};
use stoa_protocol::limits::READ_DEADLINE_US_DEFAULT;
use stoa_protocol::message::Kind;
use stoa_protocol::read::{DEADLINE_URGENT_MAX, ReadBody};
use stoa_protocol::row_block::Form;
use stoa_protocol::traffic::TraceHead;
use stoa_protocol::{ErrorBody, ErrorCode, Reader, Wire};

use crate::access::gate::SMALL_READ_BYTES;
use crate::reads::multi_partition::ReadCache;
use crate::services::Services;

/// The retry delay for a read that is rejected under overload. It equals the default read deadline, so a client with
/// that deadline does not retry and add to the overload.
const RETRY_AFTER_MS: u32 = (READ_DEADLINE_US_DEFAULT / 1_000) as u32;

/// Classifies a read by its remaining time. Returns `None` for other requests, which never take the fast path.
pub(crate) fn urgency(request: &[u8]) -> Option<Urgency> {
    let header = peek_header(request).filter(|header| header.kind == Kind::Read as u16)?;
    let remaining = Duration::from_micros(header.remaining_us);
    Some(if remaining <= DEADLINE_URGENT_MAX { Urgency::Urgent(remaining) } else { Urgency::Patient })
}

/// Classifies a read that does not take the fast path, including a traced one.
pub(crate) fn read_class(request: &[u8]) -> Option<ReadClass> {
    let (remaining, _) = peek_read(request)?;
    Some(if remaining <= DEADLINE_URGENT_MAX { ReadClass::Urgent(remaining) } else { ReadClass::Batch(remaining) })
}

/// The remaining time and the body of a read, which may be traced. Nothing is validated.
fn peek_read(request: &[u8]) -> Option<(Duration, &[u8])> {
    let (header, body) = peek_untraced(request)?;
    (header.kind == Kind::Read as u16).then(|| (Duration::from_micros(header.remaining_us), body))
}

/// The header and the body that a request would have without its trace. Nothing is validated.
fn peek_untraced(request: &[u8]) -> Option<(FrameHeader, &[u8])> {
    let (mut header, mut body) = (peek_header(request)?, &request[FRAME_HEADER_BYTES..]);
    if header.kind == Kind::Traced as u16 {
        let mut input = Reader::new(body);
        header.kind = TraceHead::get(&mut input).ok()?.kind;
        body = &body[input.position()..];
    }
    Some((header, body))
}

/// The encoded caller at the start of a body, which is two strings.
fn peek_caller(body: &[u8]) -> Option<&[u8]> {
    let mut input = Reader::new(body);
    for _ in 0..2 {
        let length = u32::get(&mut input).ok()?;
        input.take(length as usize, "the caller").ok()?;
    }
    Some(&body[..input.position()])
}

/// Whether the request is a write. Small writes share one task per TCP thread instead of spawning one each.
pub(crate) fn shares_task(request: &[u8]) -> bool {
    peek_header(request).is_some_and(|header| header.kind == Kind::Write as u16)
}

/// Whether the request is background work, which belongs on a low-priority thread.
pub(crate) fn is_bulk(request: &[u8]) -> bool {
    let kinds = [Kind::Scan, Kind::Changes, Kind::Restore, Kind::Replace].map(|kind| kind as u16);
    peek_untraced(request).is_some_and(|(header, _)| kinds.contains(&header.kind))
}

impl Services {
    /// Serves a read without blocking, or returns `None` to leave it to the slow path.
    pub(crate) fn answer_now(&self, from: &PeerIdentity, request: &Bytes, waited: Duration) -> Option<Bytes> {
        self.reads.with_cache(|cache| self.respond_from_cache(cache, from, request, waited))
    }

    /// Runs `stay`, which serves reads for a short window, with one cache of lookups for all of those reads.
    pub(crate) fn during_stay(&self, stay: impl FnOnce(&mut FastPath<'_>)) {
        self.reads.with_cache(|cache| {
            stay(&mut |from, request, waited| self.respond_from_cache(cache, from, request, waited))
        });
    }

    /// Finds the tenant of a read that has to wait.
    pub(crate) fn read_source(&self, from: &PeerIdentity, request: &[u8]) -> ReadSource {
        let caller = peek_read(request).and_then(|(_, body)| peek_caller(body)).unwrap_or_default();
        self.access.gate.read_source(from, caller, self.ctx.map_version(), || self.ctx.state())
    }

    /// Writes the response for a read that is shed. If `refusal` holds an earlier one, only its request ID changes.
    pub(crate) fn refuse(&self, request: &[u8], refusal: &mut Vec<u8>) {
        self.ctx.metrics.refused(ErrorCode::Overloaded);
        let request_id = peek_header(request).map_or(0, |header| header.request_id);
        if !refusal.is_empty() {
            return set_request_id(refusal, request_id);
        }
        *refusal = self.error_frame(request_id, too_many_reads()).into();
    }

    fn respond_from_cache(
        &self,
        cache: &mut ReadCache<'_, '_>,
        from: &PeerIdentity,
        request: &Bytes,
        waited: Duration,
    ) -> Option<Bytes> {
        urgency(request).filter(|_| !self.metadata.awaits_comparison())?;
        // The slow path reports the errors of malformed requests.
        let (header, body) =
            decode_frame(request).ok().filter(|(header, _)| header.cluster == self.ctx.options.cluster)?;
        let response = match waited > Duration::from_micros(header.remaining_us) {
            true => Err(ErrorBody::new(ErrorCode::DeadlineExceeded, "the deadline expired while the read was queued")),
            false => self.reads.try_read_fast(
                cache,
                from,
                &ReadBody::decode(&body).ok()?,
                (Form::Short, SMALL_READ_BYTES),
                waited,
            )?,
        };
        Some(self.response_frame(from, &header, &body, response))
    }
}

/// The error for a read that is shed.
pub fn too_many_reads() -> ErrorBody {
    let error = ErrorBody::new(ErrorCode::Overloaded, "this node is receiving more reads than it can serve");
    ErrorBody { retry_after_ms: RETRY_AFTER_MS, ..error }
}
