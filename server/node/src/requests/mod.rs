//! Decodes request frames, runs the checks that all requests share, and dispatches each to its service.
//!
//! This layer has no state and no loop, and no service may know it. Start at `Services::dispatch`. Control requests
//! continue in `control.rs` and `added.rs`, and requests between nodes in `peer.rs`. Most reads take `fast_path.rs`
//! instead.

mod added;
pub(crate) mod admission;
mod control;
pub(crate) mod fast_path;
mod non_members;
mod peer;
mod traced;

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use stoa_env::PeerIdentity;
use stoa_env::trace::SpanSink;
use stoa_protocol::added_operations::{AddedKind, AnyKind};
use stoa_protocol::codec::{Reader, Wire};
use stoa_protocol::frame::{FRAME_HEADER_BYTES, FrameError, FrameHeader, FramedBody, decode_frame, seal_frame};
use stoa_protocol::limits::FRAME_BYTES_MAX;
use stoa_protocol::message::{ANSWER, Caller, KIND_ERROR, Kind, decode_request};
use stoa_protocol::operations::{DataKind, Operation, Permission, Route};
use stoa_protocol::tagged::Tagged;
use stoa_protocol::zone::ZoneAliases;
use stoa_protocol::{ClusterId, ErrorBody, ErrorCode, memory_quota};
use stoa_raft::Epochs;

use crate::access::anonymous::AUDIT_NAME;
use crate::context::CATALOG_WAIT_MAX;
use crate::services::Services;

/// The size of an error besides its message.
const ERROR_FIELDS_BYTES: usize = 32;

/// The size limit of a request that waits for the catalog. It names at most a view or a feature group.
const CATALOG_REQUEST_BYTES_MAX: usize = 64 << 10;

/// Decodes a control request and its tagged fields.
fn decode_control<O: Operation>(body: &[u8]) -> Result<(Caller, Tagged<O::Request>), ErrorBody> {
    Ok(decode_request(body)?)
}

/// The options that the process sets on a [`Node`](crate::Node) after it has started.
#[derive(Clone, Copy, Default)]
pub(crate) struct PostStartOptions<'a> {
    pub spans: Option<&'a SpanSink>,
    pub zone_aliases: Option<&'a ZoneAliases>,
}

impl Services {
    /// Handles one frame. Bytes that are not a frame get an empty response.
    pub(crate) fn handle_frame<'a>(
        &'a self,
        options: PostStartOptions<'a>,
        from: &'a PeerIdentity,
        request: Bytes,
    ) -> BoxFuture<'a, Bytes> {
        Box::pin(self.respond(options, from, request))
    }

    async fn respond(&self, options: PostStartOptions<'_>, from: &PeerIdentity, request: Bytes) -> Bytes {
        let (header, body) = match decode_frame(&request) {
            Ok(parts) => parts,
            Err(FrameError::NotAFrame | FrameError::Damaged(_)) => return Bytes::new(),
            Err(error) => {
                let code = match error {
                    FrameError::Version { .. } => ErrorCode::WrongVersion,
                    _ => ErrorCode::BadRequest,
                };
                return self.error_frame(0, ErrorBody::new(code, error.to_string()));
            }
        };
        if header.kind == Kind::Traced as u16 {
            return Box::pin(self.handle_traced(options, from, header, body)).await;
        }
        self.response_frame(from, &header, &body, self.dispatch(options, from, &header, body.clone()).await)
    }

    /// Encodes the response to the request with this header and body.
    fn response_frame(
        &self,
        from: &PeerIdentity,
        header: &FrameHeader,
        body: &[u8],
        response: Result<FramedBody, ErrorBody>,
    ) -> Bytes {
        match response {
            // Reads on the fast path have not passed `check_epoch`.
            Ok(_) if header.kind == Kind::Read as u16 && self.replicas.is_outdated(header) => {
                self.error_frame(header.request_id, Epochs::outdated(format_args!("node {}", self.ctx.info.id)))
            }
            Ok(response) if response.len() + FRAME_HEADER_BYTES > FRAME_BYTES_MAX => {
                let message =
                    format!("the response of {} bytes exceeds the frame size limit; request less data", response.len());
                self.error_frame(header.request_id, ErrorBody::new(ErrorCode::TooLarge, message))
            }
            Ok(response) => self.frame(header.kind | ANSWER, header.request_id, response),
            Err(error) => {
                let kind = AnyKind::from_number(header.kind);
                // Nodes also send client requests, for the callers of their HTTP API.
                if matches!(from, PeerIdentity::Client(_))
                    || kind.is_some_and(|kind| kind.right() != Permission::BeNode)
                {
                    self.record_error(from, kind, body, &error);
                }
                self.error_frame(header.request_id, self.access.gate.explain(body, error))
            }
        }
    }

    fn record_error(&self, from: &PeerIdentity, kind: Option<AnyKind>, body: &[u8], error: &ErrorBody) {
        // Otherwise one project's quota would raise the alert for a full node.
        if !memory_quota::is_refusal(error) {
            self.ctx.metrics.refused(error.code);
        }
        if error.code == ErrorCode::Forbidden {
            let caller = Caller::get(&mut Reader::new(body)).unwrap_or_default();
            let who = match (self.access.gate.who(from, &caller, &self.ctx.state().catalog), from) {
                (Ok(who), _) => who.to_string(),
                (Err(_), _) if from.is_anonymous() => AUDIT_NAME.to_owned(),
                (Err(_), _) if from.cluster().is_some() => "a node of another cluster".to_owned(),
                (Err(_), PeerIdentity::Client(principal)) => principal.clone(),
                (Err(_), PeerIdentity::Node(node)) => format!("a caller of node {node}"),
            };
            self.access.audit_refusal(&who, &kind.map_or_else(String::new, |kind| format!("{kind:?}")), &error.message);
        }
    }

    fn error_frame(&self, request_id: u64, error: ErrorBody) -> Bytes {
        let error = ErrorBody { map_version: self.ctx.map_version(), ..error };
        let mut body = FramedBody::with_capacity(error.message.len() + ERROR_FIELDS_BYTES);
        error.put(body.out());
        self.frame(KIND_ERROR, request_id, body)
    }

    fn frame(&self, kind: u16, request_id: u64, body: FramedBody) -> Bytes {
        let header = FrameHeader {
            kind,
            request_id,
            cluster: self.ctx.options.cluster,
            map_version: self.ctx.map_version(),
            // A response has no deadline, so this field carries the node's timeline. See `TimelineId::of_response`.
            remaining_us: self.metadata.confirmed_timeline().bits(),
        };
        seal_frame(&header, body)
    }

    pub(crate) async fn dispatch(
        &self,
        options: PostStartOptions<'_>,
        from: &PeerIdentity,
        header: &FrameHeader,
        body: Bytes,
    ) -> Result<FramedBody, ErrorBody> {
        let Some(kind) = AnyKind::from_number(header.kind) else {
            return Err(ErrorBody::new(ErrorCode::BadRequest, format!("there is no request of kind {}", header.kind)));
        };
        self.access.authenticate_request(from, kind, &body)?;
        let first_contact = header.cluster == ClusterId(0) && matches!(kind, AnyKind::Base(Kind::Map | Kind::Ping));
        if header.cluster != self.ctx.options.cluster && !first_contact {
            let message = format!(
                "the request is for cluster {}, but this is cluster {}",
                header.cluster, self.ctx.options.cluster
            );
            return Err(ErrorBody::new(ErrorCode::WrongCluster, message));
        }
        self.replicas.check_epoch(from, kind, header)?;
        if let Some(node) = self.non_member(from, kind) {
            Box::pin(self.await_member(node, kind, header)).await?;
        }
        if from.remote_node().is_some() {
            Box::pin(self.check_remote_member(from, kind, header)).await?;
        }
        let timeout = Duration::from_micros(header.remaining_us);
        if self.metadata.awaits_comparison() {
            Box::pin(self.metadata.await_comparison(from, kind, &body, timeout)).await?;
        }
        // Pings are exempt from the request limits, because they show whether a node is alive. So are peers: their few
        // connections bound their cost, and no client can be served without them. Their requests for HTTP callers do
        // count.
        let is_for_caller =
            matches!(kind.right(), Permission::Find | Permission::Read | Permission::Write | Permission::Define);
        let counted = (is_for_caller || matches!(from, PeerIdentity::Client(_))) && kind != Kind::Ping;
        let charge = self.charge_for(from, kind, &body)?;
        let reads_catalog = kind == Kind::Map || kind.right() == Permission::Find;
        // The caller has seen newer metadata, in which a generation that is still hidden on this node may be current.
        if (kind == Kind::Scan || kind == Kind::Changes)
            && self.ctx.map_version() < header.map_version
            && self.ctx.state().catalog.has_hidden()
        {
            let _permit = self.ctx.requests.reserve_catalog_wait()?;
            self.ctx.wait_version(header.map_version, (timeout / 2).min(CATALOG_WAIT_MAX)).await?;
        }
        if (reads_catalog || kind == Kind::Health) && self.ctx.map_version() < header.map_version {
            // Requests that carry definitions are rare and interactive, so they may be larger.
            let may_be_large = matches!(
                kind,
                AnyKind::Base(Kind::Plan | Kind::Definitions)
                    | AnyKind::Added(AddedKind::PlanExtended | AddedKind::ReviewChange)
            );
            if body.len() > CATALOG_REQUEST_BYTES_MAX && !may_be_large {
                let message = format!(
                    "the request has {} bytes; the limit for catalog requests is {CATALOG_REQUEST_BYTES_MAX}",
                    body.len()
                );
                return Err(ErrorBody::new(ErrorCode::TooLarge, message));
            }
            let _permit = counted.then(|| self.ctx.requests.reserve_catalog_wait()).transpose()?;
            let _share = charge.as_ref().map(|charge| charge.tenant.enter_catalog_wait()).transpose()?;
            let _bytes = (counted && may_be_large).then(|| self.ctx.requests.reserve(body.len())).transpose()?;
            // Time out early, so that the error reaches the caller before its deadline.
            self.ctx.wait_version(header.map_version, (timeout / 4 * 3).min(CATALOG_WAIT_MAX)).await?;
        }
        let _permit = counted.then(|| self.ctx.requests.reserve(body.len())).transpose()?;
        if self.metadata.check_timeline(kind, header.map_version).is_err() {
            Box::pin(self.metadata.await_timeline(kind, header.map_version, timeout)).await?;
        }
        let early_read = self.metadata.early_read(from, kind, &body);
        let response = match charge {
            None => self.route(options, from, header, kind, body).await,
            Some(charge) => {
                let route = |left: Duration| async move {
                    let header = FrameHeader { remaining_us: left.as_micros() as u64, ..*header };
                    self.route(options, from, &header, kind, body).await
                };
                Box::pin(self.run_charged(charge, timeout, route)).await
            }
        };
        early_read.map_or(Ok(()), |read| self.metadata.check_early_read(&read)).and(response)
    }

    async fn route(
        &self,
        options: PostStartOptions<'_>,
        from: &PeerIdentity,
        header: &FrameHeader,
        kind: AnyKind,
        body: Bytes,
    ) -> Result<FramedBody, ErrorBody> {
        let timeout = Duration::from_micros(header.remaining_us);
        let kind = match kind {
            AnyKind::Base(kind) => kind,
            AnyKind::Added(kind) => {
                if kind == AddedKind::FenceGeneration {
                    // After the fence, this leader must not treat a feature group that is online again as offline-only.
                    Box::pin(self.ctx.wait_version(header.map_version, timeout / 2)).await?;
                }
                return Ok(Box::pin(self.handle_added(from, kind, &body, timeout)).await?[..].into());
            }
        };
        match kind.route() {
            Route::Node(kind) => {
                let PeerIdentity::Node(id) = from else {
                    return Err(ErrorBody::new(
                        ErrorCode::Forbidden,
                        format!("{kind:?} requests are accepted only from cluster nodes"),
                    ));
                };
                Box::pin(self.handle_peer(*id, kind, body, timeout)).await.map(|body| body[..].into())
            }
            Route::Data(DataKind::Read) => self.reads.handle_read(from, &body, timeout).await,
            Route::Data(DataKind::Changes) => Box::pin(self.reads.streams.handle_changes(from, &body, timeout)).await,
            Route::Data(DataKind::Scan) => Box::pin(self.reads.streams.handle_scan(from, &body)).await,
            Route::Data(DataKind::Write) => self.writes.handle_write(from, header, &body).await,
            Route::Data(DataKind::Traced) => {
                Err(ErrorBody::new(ErrorCode::Forbidden, "traced requests cannot be nested"))
            }
            // Boxed, or the future of every write would be as large as that of the largest control request.
            Route::Control(kind) => Box::pin(self.handle_control(options, from, header, kind, body)).await,
        }
    }
}
