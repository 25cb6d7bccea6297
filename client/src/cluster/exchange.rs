//! Sends one request frame, and validates the header of its response.

use std::time::Duration;

use bytes::Bytes;
use stoa_env::trace::{Span, SpanKind};
use stoa_env::{Channel, Peer, Transport};
use stoa_protocol::added_operations::AnyKind;
use stoa_protocol::frame::{FRAME_HEADER_BYTES, FrameHeader, FramedBody, decode_frame, seal_frame};
use stoa_protocol::limits::{DEADLINE_US_MAX, FRAME_BYTES_MAX};
use stoa_protocol::message::{ANSWER, KIND_ERROR, Kind};
use stoa_protocol::timeline::TimelineId;
use stoa_protocol::traffic::TraceHead;
use stoa_protocol::{ClusterId, ErrorBody, ErrorCode, MapVersion, Wire};

use crate::cluster::older_nodes::hide_secret;
use crate::error::CallError;

/// The fields of a request header.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RequestParams {
    pub(crate) kind: AnyKind,
    pub(crate) request_id: u64,
    /// 0 only while connecting, when the cluster is not known yet.
    pub(crate) cluster: ClusterId,
    pub(crate) map_version: MapVersion,
    /// How long the node may work on the request, if that is less than the client's timeout.
    pub(crate) remaining: Option<Duration>,
}

/// Sends a request and checks that the response matches it. Returns the response's header and body.
///
/// `timeline` is set to the [timeline](stoa_protocol::timeline) that the node reports, even in an error response. The
/// client uses it to detect a rebuild or rollback of the cluster.
pub(crate) async fn exchange<T: Transport>(
    transport: &T,
    to: Peer,
    params: RequestParams,
    body: FramedBody,
    limit: Duration,
    timeline: &mut TimelineId,
) -> Result<(FrameHeader, Bytes), CallError> {
    if let Some(span) = Span::begin(SpanKind::Client, || format!("stoa/{:?}", params.kind)) {
        return Box::pin(send_traced(transport, to, params, body.into_body(), limit, span, timeline)).await;
    }
    let request = encode_request(params, params.kind, body, limit)?;
    if is_bulk(params.kind) {
        return decode_response(to, params, &Box::pin(transport.call_bulk(to, request, limit)).await?, timeline);
    }
    let response = match params.kind == Kind::Read {
        true => transport.call_unordered(to, request, limit).await,
        false => transport.call(to, Channel::Client, request, limit).await,
    };
    decode_response(to, params, &response?, timeline)
}

/// Like [`exchange`], but without a span, and in a frame of this kind.
pub(crate) async fn exchange_untraced<T: Transport>(
    transport: &T,
    to: Peer,
    params: RequestParams,
    (kind, body): (AnyKind, &[u8]),
    limit: Duration,
    timeline: &mut TimelineId,
) -> Result<(FrameHeader, Bytes), CallError> {
    let request = encode_request(params, kind, body.into(), limit)?;
    let response = match is_bulk(params.kind) {
        true => Box::pin(transport.call_bulk(to, request, limit)).await,
        false => transport.call(to, Channel::Client, request, limit).await,
    };
    decode_response(to, params, &response?, timeline)
}

/// Whether the responses are large, and must not delay reads on the same connection.
fn is_bulk(kind: AnyKind) -> bool {
    matches!(kind, AnyKind::Base(Kind::Scan | Kind::Changes))
}

async fn send_traced<T: Transport>(
    transport: &T,
    to: Peer,
    params: RequestParams,
    body: Vec<u8>,
    limit: Duration,
    mut span: Box<Span>,
    timeline: &mut TimelineId,
) -> Result<(FrameHeader, Bytes), CallError> {
    span.attributes.push(("server.address", to.addr.to_string()));
    let head = TraceHead { trace: span.trace.id, span: span.id, kind: params.kind.number() };
    let traced = [&head.to_bytes()[..], &body].concat();
    let mut outcome = exchange_untraced(transport, to, params, (Kind::Traced.into(), &traced), limit, timeline).await;
    // The request was not executed. The cause may be the trace header, which adds bytes and which older nodes reject.
    let rejects_tracing = |error: &CallError| {
        matches!(error, CallError::TooLarge { .. }) || error.to_body().code == ErrorCode::BadRequest
    };
    if outcome.as_ref().is_err_and(rejects_tracing) {
        outcome = exchange_untraced(transport, to, params, (params.kind, &body), limit, timeline).await;
    }
    span.error = outcome.as_ref().err().map(|error| format!("{:?}", error.to_body().code));
    outcome
}

fn encode_request(params: RequestParams, kind: AnyKind, body: FramedBody, limit: Duration) -> Result<Bytes, CallError> {
    let limit_bytes = FRAME_BYTES_MAX - FRAME_HEADER_BYTES;
    if body.len() > limit_bytes {
        return Err(CallError::TooLarge { bytes: body.len(), limit: limit_bytes });
    }
    let header = FrameHeader {
        kind: kind.number(),
        request_id: params.request_id,
        cluster: params.cluster,
        map_version: params.map_version,
        remaining_us: u64::try_from(params.remaining.unwrap_or(limit).min(limit).as_micros())
            .unwrap_or(u64::MAX)
            .min(DEADLINE_US_MAX),
    };
    Ok(seal_frame(&header, body))
}

fn decode_response(
    to: Peer,
    params: RequestParams,
    answer: &Bytes,
    timeline: &mut TimelineId,
) -> Result<(FrameHeader, Bytes), CallError> {
    let (header, body) = decode_frame(answer).map_err(|error| CallError::Frame { from: to.addr, error })?;
    check_header(to, params, &header)?;
    *timeline = TimelineId::of_response(&header);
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

fn check_header(to: Peer, params: RequestParams, header: &FrameHeader) -> Result<(), CallError> {
    let invalid = |what| Err(CallError::Unfit { from: to.addr, what });
    if params.cluster != ClusterId(0) && header.cluster != params.cluster {
        return Err(CallError::WrongCluster { from: to.addr, wanted: params.cluster, found: header.cluster });
    }
    if header.request_id != params.request_id {
        return invalid(format!("request ID is {}; expected {}", header.request_id, params.request_id));
    }
    let wanted = params.kind.number() | ANSWER;
    if header.kind != wanted && header.kind != KIND_ERROR {
        return invalid(format!("message kind is {:#06x}; expected {wanted:#06x} or {KIND_ERROR:#06x}", header.kind));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use stoa_env::TransportError;
    use stoa_env::trace::Trace;
    use stoa_protocol::frame::encode_frame;

    use super::*;

    /// Echoes the body of each request, and rejects traced requests.
    #[derive(Clone)]
    struct EarlierNode;

    impl Transport for EarlierNode {
        async fn call(&self, _: Peer, _: Channel, request: Bytes, _: Duration) -> Result<Bytes, TransportError> {
            let (header, body) = decode_frame(&request).unwrap();
            let refusal = ErrorBody::new(ErrorCode::BadRequest, "no such kind").to_bytes();
            Ok(match header.kind == Kind::Traced as u16 {
                true => encode_frame(&FrameHeader { kind: KIND_ERROR, ..header }, &refusal),
                false => encode_frame(&FrameHeader { kind: header.kind | ANSWER, ..header }, &body),
            })
        }
    }

    /// Responds only on the connection for large requests.
    #[derive(Clone)]
    struct BulkOnly;

    impl Transport for BulkOnly {
        async fn call(&self, to: Peer, _: Channel, _: Bytes, _: Duration) -> Result<Bytes, TransportError> {
            Err(TransportError::NotSent { addr: to.addr, reason: "this is the connection for reads".into() })
        }

        async fn call_bulk(&self, to: Peer, request: Bytes, limit: Duration) -> Result<Bytes, TransportError> {
            EarlierNode.call(to, Channel::Client, request, limit).await
        }
    }

    #[tokio::test]
    async fn traced_scans_and_change_streams_stay_off_the_connection_for_reads() {
        let to = Peer { addr: ([127, 0, 0, 1], 1).into(), node: None };
        for (kind, is_bulk) in [(Kind::Scan, true), (Kind::Changes, true), (Kind::Read, false)] {
            let (trace, mut timeline) = (Trace { id: 1, parent: 1, sink: Arc::new(|_| {}) }, TimelineId::default());
            let sent = exchange(&BulkOnly, to, params(kind), [7][..].into(), Duration::from_secs(1), &mut timeline);
            assert_eq!(trace.scope(sent).await.is_ok(), is_bulk, "{kind:?}");
        }
    }

    fn params(kind: Kind) -> RequestParams {
        let (cluster, map_version) = (ClusterId(1), MapVersion(1));
        RequestParams { kind: kind.into(), request_id: 1, cluster, map_version, remaining: None }
    }

    #[tokio::test]
    async fn a_request_goes_without_its_trace_where_that_is_not_known_or_does_not_fit() {
        let to = Peer { addr: ([127, 0, 0, 1], 1).into(), node: None };
        let params = params(Kind::Read);
        let most = FRAME_BYTES_MAX - FRAME_HEADER_BYTES;
        for bytes in [3, most, most + 1] {
            let (body, trace) = (vec![7; bytes], Trace { id: 1, parent: 1, sink: Arc::new(|_| {}) });
            match trace
                .scope(exchange(
                    &EarlierNode,
                    to,
                    params,
                    body[..].into(),
                    Duration::from_secs(1),
                    &mut TimelineId::default(),
                ))
                .await
            {
                Ok((_, answer)) => assert!(answer == body),
                Err(error) => assert!(bytes > most && matches!(error, CallError::TooLarge { .. }), "{error}"),
            }
        }
    }
}
