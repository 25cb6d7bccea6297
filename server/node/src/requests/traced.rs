//! Handles a request that is part of a trace. It runs within a span, which is exported if the node has a span sink.

use std::sync::Arc;

use bytes::Bytes;
use stoa_env::PeerIdentity;
use stoa_env::trace::{SpanKind, Trace};
use stoa_protocol::added_operations::AnyKind;
use stoa_protocol::frame::FrameHeader;
use stoa_protocol::message::Kind;
use stoa_protocol::traffic::TraceHead;
use stoa_protocol::{Reader, Wire};

use super::PostStartOptions;
use crate::services::Services;

impl Services {
    pub(crate) async fn handle_traced(
        &self,
        options: PostStartOptions<'_>,
        from: &PeerIdentity,
        header: FrameHeader,
        body: Bytes,
    ) -> Bytes {
        let mut input = Reader::new(&body);
        let head = match TraceHead::get(&mut input) {
            Ok(head) => head,
            Err(error) => return self.error_frame(header.request_id, error.into()),
        };
        let (header, body) = (FrameHeader { kind: head.kind, ..header }, body.slice(input.position()..));
        let sink = options.spans.cloned().unwrap_or_else(|| Arc::new(|_| {}));
        let name = format!("stoa/{:?}", AnyKind::from_number(head.kind).unwrap_or(Kind::Traced.into()));
        let mut span = Trace { id: head.trace, parent: head.span, sink }.span(SpanKind::Server, name);
        let response = span.child_context().scope(self.dispatch(options, from, &header, body.clone())).await;
        span.error = response.as_ref().err().map(|error| format!("{:?}", error.code));
        self.response_frame(from, &header, &body, response)
    }
}
