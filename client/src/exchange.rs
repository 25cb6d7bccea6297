//! One request and its answer as frames: what goes into the header, and what the answer's must say.

use std::time::Duration;

use bytes::Bytes;
use stoa_env::trace::{Span, SpanKind};
use stoa_env::{Channel, Peer, Transport};
use stoa_protocol::access::{KEY_MARK, TOKEN_MARK};
use stoa_protocol::frame::{FRAME_HEADER_BYTES, FrameHeader, decode_frame, encode_frame};
use stoa_protocol::limits::{DEADLINE_US_MAX, FRAME_BYTES_MAX};
use stoa_protocol::message::{ANSWER, KIND_ERROR, Kind};
use stoa_protocol::traffic::TraceHead;
use stoa_protocol::{ClusterId, ErrorBody, ErrorCode, MapVersion, Wire};

use crate::error::CallError;

/// What the header of a request says.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Ask {
    pub(crate) kind: Kind,
    pub(crate) request_id: u64,
    /// 0 in the first contact alone.
    pub(crate) cluster: ClusterId,
    pub(crate) map_version: MapVersion,
    /// How long the node may work on it, if that is less than the answer is waited for.
    pub(crate) remaining: Option<Duration>,
}

/// Sends a request and checks that what comes back is its answer. The header is that of the answer.
pub(crate) async fn exchange<T: Transport>(
    transport: &T,
    to: Peer,
    ask: Ask,
    body: &[u8],
    limit: Duration,
) -> Result<(FrameHeader, Bytes), CallError> {
    match Span::begin(SpanKind::Client, || format!("stoa/{:?}", ask.kind)) {
        None => send(transport, to, ask, (ask.kind, body), limit).await,
        Some(span) => Box::pin(send_traced(transport, to, ask, body, limit, span)).await,
    }
}

async fn send_traced<T: Transport>(
    transport: &T,
    to: Peer,
    ask: Ask,
    body: &[u8],
    limit: Duration,
    mut span: Box<Span>,
) -> Result<(FrameHeader, Bytes), CallError> {
    span.attributes.push(("server.address", to.addr.to_string()));
    let head = TraceHead { trace: span.trace.id, span: span.id, kind: ask.kind as u16 };
    let mut outcome = send(transport, to, ask, (Kind::Traced, &[&head.to_bytes(), body].concat()), limit).await;
    // Nothing came of it, and the head may be the cause: an earlier node does not know it.
    let is_unfit = |error: &CallError| {
        matches!(error, CallError::TooLarge { .. }) || error.to_body().code == ErrorCode::BadRequest
    };
    if outcome.as_ref().is_err_and(is_unfit) {
        outcome = send(transport, to, ask, (ask.kind, body), limit).await;
    }
    span.error = outcome.as_ref().err().map(|error| format!("{:?}", error.to_body().code));
    outcome
}

async fn send<T: Transport>(
    transport: &T,
    to: Peer,
    ask: Ask,
    (kind, body): (Kind, &[u8]),
    limit: Duration,
) -> Result<(FrameHeader, Bytes), CallError> {
    let limit_bytes = FRAME_BYTES_MAX - FRAME_HEADER_BYTES;
    if body.len() > limit_bytes {
        return Err(CallError::TooLarge { bytes: body.len(), limit: limit_bytes });
    }
    let header = FrameHeader {
        kind: kind as u16,
        request_id: ask.request_id,
        cluster: ask.cluster,
        map_version: ask.map_version,
        remaining_us: u64::try_from(ask.remaining.unwrap_or(limit).min(limit).as_micros())
            .unwrap_or(u64::MAX)
            .min(DEADLINE_US_MAX),
    };
    let answer = transport.call(to, Channel::Client, encode_frame(&header, body), limit).await?;
    let (header, body) = decode_frame(&answer).map_err(|error| CallError::Frame { from: to.addr, error })?;
    check(to, ask, &header)?;
    if header.kind != KIND_ERROR {
        return Ok((header, body));
    }
    match ErrorBody::from_bytes(&body) {
        Ok(mut error) => {
            error.map_version = error.map_version.max(header.map_version);
            hide_secret(&mut error.message);
            Err(CallError::Refused { from: to.addr, error })
        }
        Err(error) => Err(CallError::Unfit { from: to.addr, what: error.to_string() }),
    }
}

/// Nodes that know neither keys nor tokens take one for a name, and repeat it. Errors end up in logs.
fn hide_secret(message: &mut String) {
    let named = message.split_once("the request says it is from ").map(|(_, named)| named);
    if named.is_some_and(|named| named.starts_with(KEY_MARK) || named.starts_with(TOKEN_MARK)) {
        "this node takes no keys or tokens until it is upgraded".clone_into(message);
    }
}

fn check(to: Peer, ask: Ask, header: &FrameHeader) -> Result<(), CallError> {
    let unfit = |what| Err(CallError::Unfit { from: to.addr, what });
    if ask.cluster != ClusterId(0) && header.cluster != ask.cluster {
        return Err(CallError::WrongCluster { from: to.addr, wanted: ask.cluster, found: header.cluster });
    }
    if header.request_id != ask.request_id {
        return unfit(format!("it answers request {}, and this was {}", header.request_id, ask.request_id));
    }
    let wanted = ask.kind as u16 | ANSWER;
    if header.kind != wanted && header.kind != KIND_ERROR {
        return unfit(format!("it is of kind {:#06x}, and may be {wanted:#06x} or {KIND_ERROR:#06x}", header.kind));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_that_an_earlier_node_repeats_is_not_passed_on() {
        for (named, stays) in [("anna", true), ("stoa_abc", false), ("Bearer eyJ", false)] {
            let mut message = format!("the certificate is app's, and the request says it is from {named}");
            hide_secret(&mut message);
            assert_eq!(message.contains(named), stays, "{message}");
        }
    }
}
