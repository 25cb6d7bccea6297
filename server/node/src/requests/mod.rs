//! Decodes request frames, runs the checks that all requests share, and dispatches each to its service.
//!
//! This layer has no state and no loop, and no service may know it. Start at `Services::dispatch`. Control requests
//! continue in `control.rs` and `added.rs`, and requests between nodes in `peer.rs`. Most reads take `fast_path.rs`
//! instead.

pub(crate) mod added;
pub(crate) mod fast_path;
pub(crate) mod traced;

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use stoa_catalog::{Sight, Who};
use stoa_env::PeerIdentity;
use stoa_env::trace::SpanSink;
use stoa_protocol::added_operations::{AddedKind, AnyKind};
use stoa_protocol::codec::{Reader, Wire};
use stoa_protocol::extension::{Extended, ExtensionMap};
use stoa_protocol::frame::{FRAME_HEADER_BYTES, FrameError, FrameHeader, FramedBody, decode_frame, seal_frame};
use stoa_protocol::generation::RESTORE_COUNTS;
use stoa_protocol::limits::FRAME_BYTES_MAX;
use stoa_protocol::map::NodeInfo;
use stoa_protocol::message::{ANSWER, Caller, Empty, KIND_ERROR, Kind, NewestSessionRequest, decode_request};
use stoa_protocol::operations::{
    CLIENT_VERSION, ControlKind, DataKind, NodeKind, Operation, REQUEST_ID, Right, Route, of,
};
use stoa_protocol::repartition::NewestSessionsRequest;
use stoa_protocol::tagged::{Tagged, TaggedFields};
use stoa_protocol::timeline::{TIMELINES, WANTS_TIMELINES};
use stoa_protocol::zone::{WANTS_ZONE_ALIASES, ZONE_ALIASES, ZoneAliases};
use stoa_protocol::{ClusterId, ErrorBody, ErrorCode, NodeId, memory_quota};
use stoa_raft::root::{RootCommand, RootState};
use stoa_raft::{Epochs, answer_bundle};

use crate::access::anonymous::AUDIT_NAME;
use crate::access::audit::describe_changes;
use crate::access::dropped::check_not_dropped;
use crate::access::generations::open_group;
use crate::access::mirrors;
use crate::context::request_limits::CATALOG_WAIT_MAX;
use crate::maintenance::erasure::{lists, page, plan};
use crate::maintenance::federation;
use crate::metadata::catalog::listing::list;
use crate::metadata::catalog::older_clients::{
    ListsDefinitions, check_definitions, check_extensions, encode_group, encode_view,
};
use crate::metadata::propose::Attempt;
use crate::reads::stopped_mirrors::STOPPED_MIRRORS;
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
pub(crate) struct LateOptions<'a> {
    pub spans: Option<&'a SpanSink>,
    pub zone_aliases: Option<&'a ZoneAliases>,
}

impl Services {
    /// Handles one frame. Bytes that are not a frame get an empty response.
    pub(crate) fn handle_frame<'a>(
        &'a self,
        late: LateOptions<'a>,
        from: &'a PeerIdentity,
        request: Bytes,
    ) -> BoxFuture<'a, Bytes> {
        Box::pin(self.respond(late, from, request))
    }

    async fn respond(&self, late: LateOptions<'_>, from: &PeerIdentity, request: Bytes) -> Bytes {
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
            return Box::pin(self.handle_traced(late, from, header, body)).await;
        }
        self.response_frame(from, &header, &body, self.dispatch(late, from, &header, body.clone()).await)
    }

    /// Encodes the response to the request with this header and body.
    pub(crate) fn response_frame(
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
                if matches!(from, PeerIdentity::Client(_)) || kind.is_some_and(|kind| kind.right() != Right::BeNode) {
                    self.note_refusal(from, kind, body, &error);
                }
                self.error_frame(header.request_id, self.access.gate.explain(body, error))
            }
        }
    }

    fn note_refusal(&self, from: &PeerIdentity, kind: Option<AnyKind>, body: &[u8], error: &ErrorBody) {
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

    pub(crate) fn error_frame(&self, request_id: u64, error: ErrorBody) -> Bytes {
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
            remaining_us: self.metadata.confirmed_timeline().bits(),
        };
        seal_frame(&header, body)
    }

    pub(crate) async fn dispatch(
        &self,
        late: LateOptions<'_>,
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
        let limit = Duration::from_micros(header.remaining_us);
        // Pings are exempt from the request limits, because they show whether a node is alive. So are peers: their few
        // connections bound their cost, and no client can be served without them. Their requests for HTTP callers do
        // count.
        let is_for_caller = matches!(kind.right(), Right::Find | Right::Read | Right::Write | Right::Define);
        let counted = (is_for_caller || matches!(from, PeerIdentity::Client(_))) && kind != Kind::Ping;
        let is_of_catalog = kind == Kind::Map || kind.right() == Right::Find;
        // A generation that is hidden here may have become current.
        if (kind == Kind::Scan || kind == Kind::Changes)
            && self.ctx.map_version() < header.map_version
            && self.ctx.state().catalog.has_hidden()
        {
            let _place = self.ctx.requests.reserve_catalog_wait()?;
            self.ctx.wait_version(header.map_version, (limit / 2).min(CATALOG_WAIT_MAX)).await?;
        }
        if (is_of_catalog || kind == Kind::Health) && self.ctx.map_version() < header.map_version {
            // Requests that carry definitions are rare and interactive, so they may be larger.
            let may_be_large =
                matches!(kind, AnyKind::Base(Kind::Plan | Kind::Definitions) | AnyKind::Added(AddedKind::PlanExtended));
            if body.len() > CATALOG_REQUEST_BYTES_MAX && !may_be_large {
                let message = format!(
                    "the request has {} bytes; the limit for catalog requests is {CATALOG_REQUEST_BYTES_MAX}",
                    body.len()
                );
                return Err(ErrorBody::new(ErrorCode::TooLarge, message));
            }
            let _place = counted.then(|| self.ctx.requests.reserve_catalog_wait()).transpose()?;
            let _bytes = (counted && may_be_large).then(|| self.ctx.requests.reserve(body.len())).transpose()?;
            // Time out early, so that the error reaches the caller before its deadline.
            self.ctx.wait_version(header.map_version, (limit / 4 * 3).min(CATALOG_WAIT_MAX)).await?;
        }
        let _place = counted.then(|| self.ctx.requests.reserve(body.len())).transpose()?;
        if self.metadata.check_timeline(kind, header.map_version).is_err() {
            Box::pin(self.metadata.await_timeline(kind, header.map_version, limit)).await?;
        }
        let kind = match kind {
            AnyKind::Base(kind) => kind,
            AnyKind::Added(kind) => return Ok(Box::pin(self.handle_added(from, kind, &body, limit)).await?[..].into()),
        };
        match kind.route() {
            Route::Node(kind) => {
                let PeerIdentity::Node(id) = from else {
                    return Err(ErrorBody::new(
                        ErrorCode::Forbidden,
                        format!("{kind:?} requests are accepted only from cluster nodes"),
                    ));
                };
                Box::pin(self.handle_peer(*id, kind, body, limit)).await.map(|body| body[..].into())
            }
            Route::Data(DataKind::Read) => self.reads.handle_read(from, &body, limit).await,
            Route::Data(DataKind::Changes) => Box::pin(self.reads.streams.handle_changes(from, &body, limit)).await,
            Route::Data(DataKind::Scan) => Box::pin(self.reads.streams.handle_scan(from, &body)).await,
            Route::Data(DataKind::Write) => self.writes.handle_write(from, header, &body).await,
            Route::Data(DataKind::Traced) => {
                Err(ErrorBody::new(ErrorCode::Forbidden, "traced requests cannot be nested"))
            }
            // Boxed, or the future of every write would be as large as that of the largest control request.
            Route::Control(kind) => Box::pin(self.handle_control(late, from, header, kind, body)).await,
        }
    }

    async fn handle_peer(&self, from: u64, kind: NodeKind, body: Bytes, limit: Duration) -> Result<Vec<u8>, ErrorBody> {
        macro_rules! request {
            ($kind:ident) => {
                decode_control::<of::$kind>(&body)?.1.message
            };
        }
        match kind {
            NodeKind::Raft => self.replicas.handle_raft(from, body).await,
            NodeKind::Bundle => {
                let one = |call| async move { self.replicas.handle_raft(from, call).await.unwrap_or_default() };
                Ok(answer_bundle(&body, limit, one).await?)
            }
            NodeKind::Claim => {
                self.placement.handle_transfer_request(NodeId(from), &request!(Claim)).await;
                Ok(Vec::new())
            }
            NodeKind::Pulse => {
                self.replicas.handle_heartbeat(NodeId(from), &request!(Pulse)).map(|response| response.to_bytes())
            }
            NodeKind::Join | NodeKind::JoinPool => {
                let (request, pool) = match kind {
                    NodeKind::Join => (request!(Join), None),
                    _ => {
                        let (request, pool) = request!(JoinPool);
                        (request, Some(pool))
                    }
                };
                if request.node.id.0 != from {
                    let message = format!("node {from} cannot join as node {}", request.node.id);
                    return Err(ErrorBody::new(ErrorCode::Forbidden, message));
                }
                self.metadata.handle_join(&request, pool, limit).await.map(|bytes| bytes.to_vec())
            }
            NodeKind::Watch => Ok(self.metadata.handle_watch(request!(Watch), limit).await.to_vec()),
            NodeKind::Follow => Ok(self.metadata.handle_sync(request!(Follow), limit).await.to_vec()),
            NodeKind::Barrier => {
                let request = request!(Barrier);
                self.ctx.check_confirm_supported(request.by)?;
                Ok(self.replicas.confirm_read_indexes(&request, limit).await.to_bytes())
            }
            NodeKind::Move => self.placement.handle_move_report(&request!(Move)).await.map(|bytes| bytes.to_vec()),
            NodeKind::Transfer => self
                .placement
                .handle_repartition_command(request!(Transfer), limit)
                .await
                .map(|response| response.to_bytes()),
            NodeKind::ReportRepartition => self.placement.handle_repartition_report(request!(ReportRepartition)).await,
            NodeKind::Witness => Ok(self.replicas.handle_rollback_check(NodeId(from), &request!(Witness)).to_bytes()),
            NodeKind::Clock => {
                let Empty = request!(Clock);
                Ok(self.replicas.clock.handle_clock().to_bytes())
            }
            NodeKind::Spare => {
                let request = request!(Spare);
                let Some(hosted) = self.replicas.table.hosted(request.partition) else {
                    let message =
                        format!("node {} has no replica of partition {}", self.ctx.info.id, request.partition);
                    return Err(ErrorBody::new(ErrorCode::NotHere, message));
                };
                hosted.replica.can_spare(request.replica, limit).await.map(|()| Vec::new())
            }
            NodeKind::Probe => Ok(self.maintenance.health.handle_probe(NodeId(from), &request!(Probe)).to_bytes()),
            NodeKind::Report => {
                let Tagged { message, fields } = decode_control::<of::Report>(&body)?.1;
                if let Some(summary) = message {
                    self.maintenance.health.note_summary(summary);
                    self.reads.note_stopped_mirrors(fields.value(STOPPED_MIRRORS)?);
                }
                Ok(self.maintenance.health.with_hydration(self.maintenance.health.report(), &fields)?.to_bytes())
            }
            NodeKind::Rebuild => {
                let requester = NodeInfo { id: NodeId(from), ..request!(Rebuild) };
                Box::pin(self.placement.handle_rebuild_request(&requester)).await.map(|()| Vec::new())
            }
            NodeKind::Inspect => {
                Ok(self.maintenance.recovery.handle_inspect(NodeId(from), request!(Inspect)).await.to_bytes())
            }
            NodeKind::Epoch => self.metadata.handle_epoch(&decode_control::<of::Epoch>(&body)?.1.fields),
            NodeKind::Hello => self.metadata.hello(&request!(Hello)).map(|response| response.to_bytes()),
        }
    }

    async fn handle_control(
        &self,
        late: LateOptions<'_>,
        from: &PeerIdentity,
        header: &FrameHeader,
        kind: ControlKind,
        body: Bytes,
    ) -> Result<FramedBody, ErrorBody> {
        let limit = Duration::from_micros(header.remaining_us);
        let state = self.ctx.state();
        let catalog = &state.catalog;
        let mut attempt = Attempt { limit, id: None };
        macro_rules! request {
            ($kind:ident) => {{
                let (_, who, request) = request!($kind, for);
                (who, request)
            }};
            // Also returns the project that the caller names.
            ($kind:ident, for) => {{
                let (caller, Tagged { message: request, fields }) = decode_control::<of::$kind>(&body)?;
                attempt.id = fields.value(REQUEST_ID)?;
                // Before the checks: the first attempt may have removed what they look for, even the caller's key.
                if let Some(response) = attempt.id.and_then(|id| state.outcome(id)) {
                    return Ok(response[..].into());
                }
                let who = self.access.gate.who(from, &caller, catalog)?;
                mirrors::check_kind(&who, kind)?;
                if of::$kind::KIND.right() == Right::Operate {
                    catalog.may_operate(&who)?;
                }
                (caller.project, who, request)
            }};
        }
        macro_rules! client_version {
            ($kind:ident) => {
                decode_control::<of::$kind>(&body)?.1.fields.value(CLIENT_VERSION)?
            };
        }
        let answer = match kind {
            ControlKind::Ping => Ok(Vec::new()),
            ControlKind::Map => {
                let (_, Empty) = request!(Map);
                self.handle_map(&state, late.zone_aliases, &decode_control::<of::Map>(&body)?.1.fields)
            }
            ControlKind::View => {
                let (who, request) = request!(View);
                encode_view(catalog.open_view(&who, &request)?, catalog, client_version!(View))
            }
            ControlKind::Group => {
                let (project, who, request) = request!(Group, for);
                let group = open_group(&state, (project, who.clone(), request))?;
                Ok(encode_group(group, catalog, &who, client_version!(Group)))
            }
            ControlKind::List => {
                let (who, request) = request!(List);
                Ok(list(&state, &request, &who).encode_for(catalog, client_version!(List)))
            }
            ControlKind::Definitions => {
                let (who, request) = request!(Definitions);
                let (page, client_version) =
                    (self.catalog.definitions(&request, &who).await?, client_version!(Definitions));
                if request.only.is_empty() {
                    check_extensions(&page.extensions, client_version)?;
                } else {
                    check_definitions(&page.base.definitions, client_version)?;
                }
                Ok(page.encode_for(catalog, client_version))
            }
            ControlKind::Plan => self.catalog.plan(unextended(request!(Plan)), limit).await,
            ControlKind::Search => {
                let (who, request) = request!(Search);
                Ok(self.catalog.search(request, who, limit).await?.encode_for(catalog, client_version!(Search)))
            }
            ControlKind::Lineage => {
                let (who, request) = request!(Lineage);
                catalog.lineage(&request, &who).map(|answer| answer.to_bytes())
            }
            ControlKind::Facts => {
                let (who, request) = request!(Facts);
                self.reads.statistics(&request, &who, &state).await.map(|answer| answer.to_bytes())
            }
            ControlKind::Sample => {
                let (caller, request) = decode_control::<of::Sample>(&body)?;
                Box::pin(self.reads.sample((from, caller), &request, &state)).await
            }
            ControlKind::Examples => {
                let (who, request) = request!(Examples);
                self.reads.example_keys(request.group, &who, &state).map(|keys| keys.to_bytes())
            }
            ControlKind::Register => Box::pin(self.reads.streams.register(request!(Register), attempt)).await,
            ControlKind::Followers => self.reads.streams.list_consumers(request!(Followers)),
            ControlKind::HistoryStart => self.reads.streams.history_start(request!(HistoryStart)),
            ControlKind::HistoryBacklog => {
                let (_, Empty) = request!(HistoryBacklog);
                Ok(self.reads.streams.history_backlog().to_bytes())
            }
            ControlKind::Release => self.reads.streams.acknowledge(request!(Release)),
            ControlKind::Repartition => Box::pin(self.placement.repartition(request!(Repartition), attempt)).await,
            ControlKind::Repartitions => {
                let (_, Empty) = request!(Repartitions);
                Ok(self.placement.list_repartitions())
            }
            ControlKind::Traffic => {
                let (_, Empty) = request!(Traffic);
                Ok(self.ctx.metrics.traffic().to_bytes())
            }
            ControlKind::Keys => {
                let (who, request) = request!(Keys);
                self.catalog.keys(request, &who, attempt).await
            }
            ControlKind::Open => {
                let (who, Empty) = request!(Open);
                Ok(self.metadata.open_projects(&who, &state).to_bytes())
            }
            ControlKind::Change => self.catalog.change(unextended(request!(Change)), attempt).await,
            ControlKind::Fates => {
                let (project, who, request) = request!(Fates, for);
                check_not_dropped(&state, request.group)?;
                catalog.may_read(&who, request.group, &[])?;
                catalog.check_readable(request.group, &[])?;
                let _charged = self.access.gate.charge(catalog, &who, &project, request.keys.len(), body.len())?;
                self.reads.key_status(&request, limit).await.map(|answer| answer.to_bytes())
            }
            // These need no permission: they reveal only session IDs that writers chose, and their sequence numbers.
            ControlKind::Session => {
                let (_, request) = request!(Session);
                self.writes.session(request, limit).await.map(|answer| answer.to_bytes())
            }
            ControlKind::NewestSession => {
                let (_, NewestSessionRequest { partition, upper_half }) = request!(NewestSession);
                let request = NewestSessionsRequest { partition, upper_halves: vec![upper_half] };
                self.writes.newest_session(request, limit).await.map(|answer| answer.to_bytes())
            }
            ControlKind::NewestSessions => {
                let (_, request) = request!(NewestSessions);
                self.writes.newest_session(request, limit).await.map(|answer| answer.to_bytes())
            }
            ControlKind::Apply => {
                let (who, request) = request!(Apply);
                catalog.may_change(&who, &request.definitions, &[])?;
                self.catalog.check_removed_mirrors(&request.definitions, limit).await?;
                let changes = describe_changes(catalog, &request.definitions, &ExtensionMap::new(), &[]);
                let Some(changes) = changes else {
                    return self.catalog.define(request, attempt).await.map(|body| body[..].into());
                };
                let number = self.access.audit(&who, "change", changes).await?;
                let done = self.catalog.define(request, attempt).await;
                self.access.audit_outcome(&who, number, &done).await;
                done
            }
            ControlKind::Drop => {
                let (who, request) = request!(Drop);
                catalog.may_drop(&who, &request)?;
                let gone = catalog.ids_of(&request);
                let changes = describe_changes(catalog, [], &ExtensionMap::new(), &gone);
                let Some(changes) = changes else {
                    return self
                        .metadata
                        .change_catalog(RootCommand::Drop(request), attempt)
                        .await
                        .map(|body| body[..].into());
                };
                let number = self.access.audit(&who, "change", changes).await?;
                let done = self.metadata.change_catalog(RootCommand::Drop(request), attempt).await;
                self.access.audit_outcome(&who, number, &done).await;
                done
            }
            ControlKind::Status => {
                let (_, Empty) = request!(Status);
                Ok(self.maintenance.health.status().to_bytes())
            }
            ControlKind::Health => {
                let (_, Empty) = request!(Health);
                Box::pin(self.maintenance.health.cluster_health()).await.map(|health| health.to_bytes())
            }
            ControlKind::Recover => {
                self.maintenance.recovery.recover(request!(Recover)).await.map(|plan| plan.to_bytes())
            }
            ControlKind::Lifecycle => Box::pin(self.placement.lifecycle(request!(Lifecycle), attempt)).await,
            ControlKind::CommitIndex => {
                self.replicas.table.commit_index(request!(CommitIndex).1, limit).await.map(|index| index.to_bytes())
            }
            ControlKind::ExportCatalog => {
                let export = Box::pin(self.maintenance.backups.export_catalog(request!(ExportCatalog))).await?;
                check_extensions(&export.extensions, client_version!(ExportCatalog))?;
                Ok(export.encode_for(catalog, client_version!(ExportCatalog)))
            }
            ControlKind::Sources => {
                let fields = decode_control::<of::Sources>(&body)?.1.fields;
                Box::pin(self.catalog.source_status(request!(Sources), &fields, limit)).await
            }
            ControlKind::ReportSources => {
                let fields = decode_control::<of::ReportSources>(&body)?.1.fields;
                Box::pin(self.catalog.report_sources(request!(ReportSources), &fields, limit)).await
            }
            ControlKind::ControlSource => Box::pin(self.catalog.control_source(request!(ControlSource), attempt)).await,
            ControlKind::Histories => {
                Box::pin(self.catalog.histories(&request!(Histories).0, client_version!(Histories), limit)).await
            }
            ControlKind::ReportHistory => Box::pin(self.catalog.report_history(request!(ReportHistory), attempt)).await,
            ControlKind::FlushHistory => Box::pin(self.catalog.flush_history(request!(FlushHistory), attempt)).await,
            ControlKind::TrainingSets => Box::pin(self.catalog.training_sets(request!(TrainingSets), limit)).await,
            ControlKind::TrainingExports => {
                Box::pin(self.catalog.training_exports(request!(TrainingExports), limit)).await
            }
            ControlKind::ChangeTraining => {
                Box::pin(self.catalog.change_training(request!(ChangeTraining), attempt)).await
            }
            ControlKind::Backup => {
                Box::pin(self.maintenance.backups.backup_command(
                    unextended(request!(Backup)),
                    client_version!(Backup),
                    attempt,
                ))
                .await
            }
            ControlKind::Locate => Ok(federation::locate(catalog, request!(Locate)).to_bytes()),
            ControlKind::Federation => {
                Box::pin(self.maintenance.federation.federation_status(&request!(Federation).0, limit)).await
            }
            ControlKind::Federate => {
                Box::pin(self.maintenance.federation.federate(unextended(request!(Federate)), attempt)).await
            }
            ControlKind::Sync => {
                Box::pin(self.maintenance.federation.sync(request!(Sync), client_version!(Sync), limit)).await
            }
            ControlKind::Progress => Box::pin(self.maintenance.federation.progress(request!(Progress), attempt)).await,
            ControlKind::Fence => {
                Box::pin(self.writes.fence_writes(request!(Fence), limit)).await.map(|index| index.to_bytes())
            }
            ControlKind::Restore | ControlKind::Replace => {
                let requested = request!(Restore, for);
                // Slows down mirrors, whose threads are charged without waiting.
                self.ctx.background().pay_cpu(Duration::ZERO).await;
                // The restore may just have added to the erasure lists.
                self.ctx.wait_version(header.map_version, (limit / 2).min(CATALOG_WAIT_MAX)).await?;
                let counts = Box::pin(self.writes.restore_rows(requested, kind, limit)).await?;
                let mut response = Tagged::from(Empty);
                response.fields.set(RESTORE_COUNTS, client_version!(Restore).map(|_| &counts));
                Ok(response.to_bytes())
            }
            ControlKind::Erase => Box::pin(self.maintenance.erasure.erase(request!(Erase), attempt)).await,
            ControlKind::ErasureLists => Ok(lists(&state, &request!(ErasureLists).0).to_bytes()),
            ControlKind::ErasurePage => page(&state, request!(ErasurePage)).map(|page| page.to_bytes()),
            ControlKind::ErasurePlan => plan(&state, request!(ErasurePlan)).map(|plan| plan.to_bytes()),
            ControlKind::Purge => {
                let requested = request!(Purge);
                // The rows to delete are those of the list as the caller knows it.
                self.ctx.wait_version(header.map_version, (limit / 2).min(CATALOG_WAIT_MAX)).await?;
                Box::pin(self.maintenance.erasure.purge(requested, Kind::Purge, limit))
                    .await
                    .map(|purged| purged.to_bytes())
            }
            ControlKind::PurgeMirror => {
                let requested = request!(PurgeMirror);
                // The rows to delete are those of the list as the caller knows it.
                self.ctx.wait_version(header.map_version, (limit / 2).min(CATALOG_WAIT_MAX)).await?;
                Box::pin(self.maintenance.erasure.purge(requested, Kind::PurgeMirror, limit))
                    .await
                    .map(|purged| purged.to_bytes())
            }
            ControlKind::Memory => {
                let (who, Empty) = request!(Memory);
                let mut memory = self.writes.memory.memory();
                for group in &mut memory.groups {
                    let known = catalog.stored_group(group.group).map(|known| &known.group);
                    if known.is_some_and(|known| catalog.sight(&who, known) == Sight::Nothing) {
                        group.name = format!("group {}", group.group);
                    } else if catalog.hidden(group.group).is_some() {
                        group.name += if catalog.is_retired(group.group) { " (previous)" } else { " (staged)" };
                    }
                }
                Ok(memory.to_bytes())
            }
            ControlKind::Room => {
                let ((who, Empty), fields) = (request!(Room), decode_control::<of::Room>(&body)?.1.fields);
                let mut response =
                    self.maintenance.health.with_hydration(self.writes.memory.memory_usage(), &fields)?;
                let wanted = fields.value(memory_quota::WANTS_USAGE)?;
                let usage = wanted.map(|is_detailed| self.writes.memory.usage_for(&who, is_detailed));
                response.fields.set(memory_quota::USAGE, usage.as_ref());
                Ok(response.to_bytes())
            }
            ControlKind::Version => {
                let (_, Empty) = request!(Version);
                self.metadata.newest_version(limit).await.map(|answer| answer.to_bytes())
            }
            ControlKind::Placement => {
                let (who, request) = request!(Placement);
                let requested = serde_json::json!({"asked": format!("{request:?}")});
                let number = self.access.audit(&who, "placement", requested).await?;
                let done = self.placement.place(request, attempt).await;
                self.access.audit_outcome(&who, number, &done).await;
                done
            }
            ControlKind::Audit => {
                let (_, request) = request!(Audit);
                self.access.read_audit(&request).await.map(|answer| answer.to_bytes())
            }
            ControlKind::Digest => {
                let (_, request) = request!(Digest);
                let hosted = self.replicas.table.hosted(request.partition).ok_or_else(|| {
                    let message =
                        format!("node {} has no replica of partition {}", self.ctx.info.id, request.partition);
                    ErrorBody::new(ErrorCode::NotHere, message)
                });
                hosted.map(|hosted| hosted.view.digest().to_bytes())
            }
        };
        self.metadata.or_earlier_response(answer, attempt).await.map(|body| body[..].into())
    }
}

fn unextended<R>((who, request): (Who, R)) -> (Who, Extended<R>) {
    (who, request.into())
}

impl Services {
    pub(crate) fn handle_map(
        &self,
        state: &RootState,
        aliases: Option<&ZoneAliases>,
        requested: &TaggedFields,
    ) -> Result<Vec<u8>, ErrorBody> {
        let (mut response, mut fields) =
            (self.maintenance.health.formed_map(state)?.to_bytes(), TaggedFields::default());
        fields.set(TIMELINES, requested.value(WANTS_TIMELINES)?.map(|Empty| state.timelines()).as_ref());
        fields.set(ZONE_ALIASES, requested.value(WANTS_ZONE_ALIASES)?.and(aliases));
        fields.put(&mut response);
        Ok(response)
    }
}
