//! Frames in, frames out: who may ask what, and which part of the node answers.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use stoa_catalog::{Sight, Who};
use stoa_env::trace::SpanSink;
use stoa_env::trace::{Span, SpanKind};
use stoa_env::{Bounds, Gauge, PeerIdentity, Taken};
use stoa_protocol::added_operations::{AddedKind, AnyKind};
use stoa_protocol::codec::{Reader, Wire};
use stoa_protocol::extension::{Extended, ExtensionMap};
use stoa_protocol::frame::{FRAME_HEADER_BYTES, FrameError, FrameHeader, FramedBody, decode_frame, seal_frame};
use stoa_protocol::generation::RESTORE_COUNTS;
use stoa_protocol::limits::FRAME_BYTES_MAX;
use stoa_protocol::map::NodeInfo;
use stoa_protocol::memory_quota;
use stoa_protocol::message::{ANSWER, Caller, Empty, KIND_ERROR, Kind, NewestSessionRequest, decode_request};
use stoa_protocol::operations::{
    CLIENT_VERSION, ControlKind, DataKind, NodeKind, Operation, REQUEST_ID, Right, Route, of,
};
use stoa_protocol::read::{ReadBody, ReadLevel};
use stoa_protocol::repartition::NewestSessionsRequest;
use stoa_protocol::row_block::Form;
use stoa_protocol::tagged::Tagged;
use stoa_protocol::zone::ZoneAliases;
use stoa_protocol::{ClusterId, ClusterMap, ErrorBody, ErrorCode, MapVersion, NodeId, ROOT_PARTITION};
use stoa_raft::root::{RootCommand, RootState};
use stoa_raft::{Epochs, NODE_BYTES_MAX, RaftAnswer, RaftCall, answer_bundle, open_envelope, open_message, seal};

use crate::auth::audit::differences;
use crate::metadata::dropped::refuse_dropped;
use crate::metadata::listing::list;
use crate::metadata::older_clients::{
    ListsDefinitions, check_definitions, check_extensions, encode_group, encode_view,
};
use crate::metadata::propose::Attempt;
use crate::{Services, federation};

/// Requests of clients that this node answers at once, over all connections. A read that waits for nothing takes some
/// hundred microseconds, so that so many are there only if they wait: for other nodes, for a commit, for a device. Each
/// holds some KiB beside its bytes. More are refused with `Overloaded`.
const REQUESTS_MAX: u64 = 16_384;

/// Their bytes. A connection may bring 256 requests of 8 MiB, and there may be thousands of connections; twice what
/// proposals may hold is enough for every write that has a place among them and for as many bytes of reads.
const REQUEST_BYTES_MAX: u64 = 2 * NODE_BYTES_MAX as u64;

/// How long a caller that was refused should pause: some answers of those that wait.
const OVERLOADED_PAUSE_MS: u32 = 5;
/// Room for an error besides its message.
const ERROR_FIELDS_BYTES: usize = 32;

/// Requests of clients that wait until this node's copy of the catalog is as new as what they have heard of. A client may
/// claim to have heard of anything; those that wait for what never comes must not take the places of reads and writes.
const BEHIND_MAX: u64 = 1_024;

/// What each may hold: it names a view or a group at the most.
const CATALOG_REQUEST_BYTES_MAX: usize = 64 << 10;

/// How long they wait. Copies of the catalog are milliseconds old; a version that has not come by then may not exist.
pub(crate) const BEHIND_LIMIT: Duration = Duration::from_secs(2);

const _: () = assert!(FRAME_BYTES_MAX as u64 <= REQUEST_BYTES_MAX, "the largest request must fit");

/// Counts the requests of clients that are being answered, and refuses those beyond the bounds.
#[derive(Debug)]
pub(crate) struct ClientRequests {
    answered: (Gauge, Gauge),
    behind: Gauge,
}

impl ClientRequests {
    pub(crate) fn new(bounds: &Bounds) -> Self {
        let gauge = |name, bound| bounds.node_gauge(name, bound);
        Self {
            answered: (
                gauge("requests of clients", REQUESTS_MAX),
                gauge("bytes of requests of clients", REQUEST_BYTES_MAX),
            ),
            behind: gauge("requests of clients that wait for the catalog", BEHIND_MAX),
        }
    }

    /// A place for a request of so many bytes until what is returned is dropped.
    fn take(&self, bytes: usize) -> Result<(Taken<'_>, Taken<'_>), ErrorBody> {
        let (count, sum) = &self.answered;
        let what = "client requests in progress";
        Ok((
            count.take(1).ok_or_else(|| overloaded(&format!("{REQUESTS_MAX} {what}")))?,
            sum.take(bytes as u64).ok_or_else(|| overloaded(&format!("{REQUEST_BYTES_MAX} bytes of {what}")))?,
        ))
    }

    /// Whether none is being answered.
    pub(crate) fn are_none(&self) -> bool {
        self.answered.0.now() == 0
    }

    /// A place for one that waits for the catalog.
    pub(crate) fn take_behind(&self) -> Result<Taken<'_>, ErrorBody> {
        let full = || overloaded(&format!("{BEHIND_MAX} client requests waiting for a catalog update"));
        self.behind.take(1).ok_or_else(full)
    }
}

/// Decodes a control request and its tagged fields.
fn decode_control<O: Operation>(body: &[u8]) -> Result<(Caller, Tagged<O::Request>), ErrorBody> {
    Ok(decode_request(body)?)
}

fn overloaded(what: &str) -> ErrorBody {
    let message = format!("this node has reached its limit of {what}; retry later");
    ErrorBody { retry_after_ms: OVERLOADED_PAUSE_MS, ..ErrorBody::new(ErrorCode::Overloaded, message) }
}

/// The options that the process sets on a [`Node`](crate::Node) after it has started.
#[derive(Clone, Copy, Default)]
pub(crate) struct LateOptions<'a> {
    pub spans: Option<&'a SpanSink>,
    pub zone_aliases: Option<&'a ZoneAliases>,
}

impl Services {
    /// Answers one frame. Bytes that are no frame get no answer.
    pub(crate) fn handle_frame<'a>(
        self: &'a Arc<Self>,
        late: LateOptions<'a>,
        from: &'a PeerIdentity,
        request: Bytes,
    ) -> BoxFuture<'a, Bytes> {
        Box::pin(self.respond(late, from, request))
    }

    async fn respond(self: &Arc<Self>, late: LateOptions<'_>, from: &PeerIdentity, request: Bytes) -> Bytes {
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
            return Box::pin(self.answer_traced(late, from, header, body)).await;
        }
        self.answer_frame(from, &header, &body, self.answer(late, from, &header, body.clone()).await)
    }

    /// The frame of an answer to the request of this header and body.
    pub(crate) fn answer_frame(
        &self,
        from: &PeerIdentity,
        header: &FrameHeader,
        body: &[u8],
        answer: Result<FramedBody, ErrorBody>,
    ) -> Bytes {
        match answer {
            // Reads on the fast path have not passed `check_epoch`.
            Ok(_) if header.kind == Kind::Read as u16 && self.is_outdated(header) => {
                self.error_frame(header.request_id, Epochs::outdated(format_args!("node {}", self.info.id)))
            }
            Ok(answer) if answer.len() + FRAME_HEADER_BYTES > FRAME_BYTES_MAX => {
                let message =
                    format!("the response of {} bytes exceeds the frame size limit; request less data", answer.len());
                self.error_frame(header.request_id, ErrorBody::new(ErrorCode::TooLarge, message))
            }
            Ok(answer) => self.frame(header.kind | ANSWER, header.request_id, answer),
            Err(error) => {
                let kind = AnyKind::from_number(header.kind);
                // A node asks what clients ask for those who come by HTTP.
                if matches!(from, PeerIdentity::Client(_)) || kind.is_some_and(|kind| kind.right() != Right::BeNode) {
                    self.note_refusal(from, kind, body, &error);
                }
                self.error_frame(header.request_id, self.gate.explain(body, error))
            }
        }
    }

    /// Waits until no request of a client is open, `limit` at the most.
    pub(crate) async fn finish_requests(&self, limit: Duration) {
        let until = self.now().plus(limit);
        while !self.requests.are_none() && self.now() < until {
            stoa_env::sleep(Duration::from_millis(OVERLOADED_PAUSE_MS.into())).await;
        }
    }

    fn note_refusal(&self, from: &PeerIdentity, kind: Option<AnyKind>, body: &[u8], error: &ErrorBody) {
        // Otherwise one project's quota would raise the alert for a full node.
        if !memory_quota::is_refusal(error) {
            self.metrics.refused(error.code);
        }
        if error.code == ErrorCode::Forbidden {
            let caller = Caller::get(&mut Reader::new(body)).unwrap_or_default();
            let who = match (self.gate.who(from, &caller, &self.state().catalog), from) {
                (Ok(who), _) => who.to_string(),
                (Err(_), _) if from.is_anonymous() => crate::auth::anonymous::AUDIT_NAME.to_owned(),
                (Err(_), _) if from.cluster().is_some() => "a node of another cluster".to_owned(),
                (Err(_), PeerIdentity::Client(principal)) => principal.clone(),
                (Err(_), PeerIdentity::Node(node)) => format!("a caller of node {node}"),
            };
            self.audit_refusal(&who, &kind.map_or_else(String::new, |kind| format!("{kind:?}")), &error.message);
        }
    }

    pub(crate) fn error_frame(&self, request_id: u64, error: ErrorBody) -> Bytes {
        let error = ErrorBody { map_version: self.map_version(), ..error };
        let mut body = FramedBody::with_capacity(error.message.len() + ERROR_FIELDS_BYTES);
        error.put(body.out());
        self.frame(KIND_ERROR, request_id, body)
    }

    fn frame(&self, kind: u16, request_id: u64, body: FramedBody) -> Bytes {
        let header = FrameHeader {
            kind,
            request_id,
            cluster: self.options.cluster,
            map_version: self.map_version(),
            remaining_us: self.confirmed_timeline().bits(),
        };
        seal_frame(&header, body)
    }

    pub(crate) async fn answer(
        self: &Arc<Self>,
        late: LateOptions<'_>,
        from: &PeerIdentity,
        header: &FrameHeader,
        body: Bytes,
    ) -> Result<FramedBody, ErrorBody> {
        let Some(kind) = AnyKind::from_number(header.kind) else {
            return Err(ErrorBody::new(ErrorCode::BadRequest, format!("there is no request of kind {}", header.kind)));
        };
        self.authenticate_request(from, kind, &body)?;
        let first_contact = header.cluster == ClusterId(0) && matches!(kind, AnyKind::Base(Kind::Map | Kind::Ping));
        if header.cluster != self.options.cluster && !first_contact {
            let message =
                format!("the request is for cluster {}, but this is cluster {}", header.cluster, self.options.cluster);
            return Err(ErrorBody::new(ErrorCode::WrongCluster, message));
        }
        self.check_epoch(from, kind, header)?;
        let limit = Duration::from_micros(header.remaining_us);
        // Pings tell whether a node is there, and are answered at once; other nodes come by few connections, which bound
        // what they can cost, and nobody is served without them. What they ask for callers of their HTTP ports counts.
        let is_for_caller = matches!(kind.right(), Right::Find | Right::Read | Right::Write | Right::Define);
        let counted = (is_for_caller || matches!(from, PeerIdentity::Client(_))) && kind != Kind::Ping;
        let is_of_catalog = kind == Kind::Map || kind.right() == Right::Find;
        // A generation that is hidden here may have become current.
        if (kind == Kind::Scan || kind == Kind::Changes)
            && self.map_version() < header.map_version
            && self.state().catalog.has_hidden()
        {
            let _place = self.requests.take_behind()?;
            self.wait_version(header.map_version, (limit / 2).min(BEHIND_LIMIT)).await?;
        }
        if (is_of_catalog || kind == Kind::Health) && self.map_version() < header.map_version {
            // Those that bring definitions are few, and people wait for them.
            let may_be_large =
                matches!(kind, AnyKind::Base(Kind::Plan | Kind::Definitions) | AnyKind::Added(AddedKind::PlanExtended));
            if body.len() > CATALOG_REQUEST_BYTES_MAX && !may_be_large {
                let message = format!(
                    "the request has {} bytes; the limit for catalog requests is {CATALOG_REQUEST_BYTES_MAX}",
                    body.len()
                );
                return Err(ErrorBody::new(ErrorCode::TooLarge, message));
            }
            let _place = counted.then(|| self.requests.take_behind()).transpose()?;
            let _bytes = (counted && may_be_large).then(|| self.requests.take(body.len())).transpose()?;
            // A refusal that comes within the caller's time is worth more than silence.
            self.wait_version(header.map_version, (limit / 4 * 3).min(BEHIND_LIMIT)).await?;
        }
        let _place = counted.then(|| self.requests.take(body.len())).transpose()?;
        if self.check_timeline(kind, header.map_version).is_err() {
            Box::pin(self.await_timeline(kind, header.map_version, limit)).await?;
        }
        let kind = match kind {
            AnyKind::Base(kind) => kind,
            AnyKind::Added(kind) => return Ok(Box::pin(self.answer_added(from, kind, &body, limit)).await?[..].into()),
        };
        match kind.route() {
            Route::Node(kind) => {
                let PeerIdentity::Node(id) = from else {
                    return Err(ErrorBody::new(
                        ErrorCode::Forbidden,
                        format!("{kind:?} requests are accepted only from cluster nodes"),
                    ));
                };
                Box::pin(self.answer_node(*id, kind, body, limit)).await.map(|body| body[..].into())
            }
            Route::Data(DataKind::Read) => self.answer_read(from, &body, limit).await,
            Route::Data(DataKind::Changes) => Box::pin(self.answer_changes(from, &body, limit)).await,
            Route::Data(DataKind::Scan) => Box::pin(self.answer_scan(from, &body)).await,
            Route::Data(DataKind::Write) => self.answer_write(from, header, &body).await,
            Route::Data(DataKind::Traced) => {
                Err(ErrorBody::new(ErrorCode::Forbidden, "traced requests cannot be nested"))
            }
            // Boxed: every write would have room for the largest of them.
            Route::Control(kind) => Box::pin(self.answer_client(late, from, header, kind, body)).await,
        }
    }

    /// Waits until this node's copy of the catalog is as new as what the caller has heard of: what one node has accepted,
    /// another must not deny.
    pub(crate) async fn wait_version(&self, version: MapVersion, limit: Duration) -> Result<(), ErrorBody> {
        if self.map_version() < version {
            self.fetch_metadata(None);
        }
        let mut watch = self.state.subscribe();
        let waited = stoa_env::timeout(limit, watch.wait_for(|state| state.map.version >= version)).await;
        match waited {
            Ok(Ok(_)) => Ok(()),
            _ => {
                let message = format!(
                    "node {} has catalog version {}, but the client has already seen {version}",
                    self.info.id,
                    self.map_version()
                );
                Err(ErrorBody::new(ErrorCode::NotReady, message))
            }
        }
    }

    async fn answer_node(&self, from: u64, kind: NodeKind, body: Bytes, limit: Duration) -> Result<Vec<u8>, ErrorBody> {
        macro_rules! asked {
            ($kind:ident) => {
                decode_control::<of::$kind>(&body)?.1.message
            };
        }
        match kind {
            NodeKind::Raft => self.answer_raft(from, body).await,
            NodeKind::Bundle => {
                let one = |call| async move { self.answer_raft(from, call).await.unwrap_or_default() };
                Ok(answer_bundle(&body, limit, one).await?)
            }
            NodeKind::Claim => {
                self.grant_claim(NodeId(from), &asked!(Claim)).await;
                Ok(Vec::new())
            }
            NodeKind::Pulse => self.answer_pulse(NodeId(from), &asked!(Pulse)).map(|answer| answer.to_bytes()),
            NodeKind::Join | NodeKind::JoinPool => {
                let (request, pool) = match kind {
                    NodeKind::Join => (asked!(Join), None),
                    _ => {
                        let (request, pool) = asked!(JoinPool);
                        (request, Some(pool))
                    }
                };
                if request.node.id.0 != from {
                    let message = format!("node {from} cannot join as node {}", request.node.id);
                    return Err(ErrorBody::new(ErrorCode::Forbidden, message));
                }
                self.take_join(&request, pool, limit).await.map(|bytes| bytes.to_vec())
            }
            NodeKind::Watch => Ok(self.watch_state(asked!(Watch), limit).await.to_vec()),
            NodeKind::Follow => Ok(self.tell_state(asked!(Follow), limit).await.to_vec()),
            NodeKind::Barrier => {
                let request = asked!(Barrier);
                self.check_known(request.by)?;
                Ok(self.barriers(&request, limit).await.to_bytes())
            }
            NodeKind::Move => self.take_report(&asked!(Move)).await.map(|bytes| bytes.to_vec()),
            NodeKind::Transfer => self.take_transfer(asked!(Transfer), limit).await.map(|answer| answer.to_bytes()),
            NodeKind::ReportRepartition => self.take_repartition_report(asked!(ReportRepartition)).await,
            NodeKind::Witness => Ok(self.bear_witness(NodeId(from), &asked!(Witness)).to_bytes()),
            NodeKind::Clock => {
                let Empty = asked!(Clock);
                Ok(self.tell_clock().to_bytes())
            }
            NodeKind::Spare => {
                let request = asked!(Spare);
                let Some(hosted) = self.hosted(request.partition) else {
                    let message = format!("node {} has no replica of partition {}", self.info.id, request.partition);
                    return Err(ErrorBody::new(ErrorCode::NotHere, message));
                };
                hosted.replica.can_spare(request.replica, limit).await.map(|()| Vec::new())
            }
            NodeKind::Probe => Ok(self.answer_probe(NodeId(from), &asked!(Probe)).to_bytes()),
            NodeKind::Report => {
                let Tagged { message, fields } = decode_control::<of::Report>(&body)?.1;
                if let Some(summary) = message {
                    self.note_summary(summary);
                    self.note_stopped_mirrors(fields.value(federation::STOPPED_MIRRORS)?);
                }
                Ok(self.with_hydration(self.report(), &fields)?.to_bytes())
            }
            NodeKind::Rebuild => {
                let asker = NodeInfo { id: NodeId(from), ..asked!(Rebuild) };
                Box::pin(self.grant_rebuild(&asker)).await.map(|()| Vec::new())
            }
            NodeKind::Inspect => Ok(self.answer_inspect(NodeId(from), asked!(Inspect)).await.to_bytes()),
            NodeKind::Epoch => self.answer_epoch(&decode_control::<of::Epoch>(&body)?.1.fields),
            NodeKind::Hello => self.hello(&asked!(Hello)).map(|answer| answer.to_bytes()),
        }
    }

    async fn answer_raft(&self, from: u64, body: Bytes) -> Result<Vec<u8>, ErrorBody> {
        let (envelope, message) = open_envelope(&body)?;
        let call: RaftCall = open_message(&message)?;
        let back = stoa_raft::Envelope { to: envelope.from, from: envelope.to, partition: envelope.partition };
        let refused = |why: String| {
            tracing::debug!(from, partition = envelope.partition.0, why, "a Raft message was rejected");
            Ok(seal(&back, &RaftAnswer::Refused(why)))
        };
        if !self.is_vouched_by(NodeId(from)) {
            return refused(format!("node {from} has not verified the data directory of node {} yet", self.info.id));
        }
        // A message for another life of this replica must change nothing here.
        let answer = if envelope.partition == ROOT_PARTITION {
            match self.root_replica() {
                Some(root) if root.id() == envelope.to => root.handle(call).await,
                _ => return refused(format!("node {} has no metadata replica {}", self.info.id, envelope.to)),
            }
        } else {
            match self.hosted(envelope.partition) {
                Some(hosted) if hosted.replica.id() == envelope.to => {
                    let answer = hosted.replica.handle(call).await;
                    if answer.is_followed() {
                        hosted.followed.store(self.env.context.clock.boot().0, Ordering::Relaxed);
                    }
                    answer
                }
                _ => return refused(format!("node {} has no replica {} of this partition", self.info.id, envelope.to)),
            }
        };
        Ok(seal(&back, &answer))
    }

    async fn answer_read(
        self: &Arc<Self>,
        from: &PeerIdentity,
        body: &[u8],
        limit: Duration,
    ) -> Result<FramedBody, ErrorBody> {
        let (read, state) = (ReadBody::decode(body)?, self.state());
        let _span = Span::begin(SpanKind::Internal, || "read replicas".into());
        if let Some(answer) =
            self.with_shelves(|shelves| self.read_at_once(shelves, from, &read, Form::Full, Duration::ZERO))
        {
            return answer;
        }
        let admitted = self.gate.admit(from, &read, &state)?;
        self.audit_read(&admitted, read.request.keys.len());
        if let ReadLevel::Linearizable { by } = read.request.level {
            self.check_known(by)?;
        }
        let counters = admitted.row_counters(&self.data_health.coverage, &read.request, &state.catalog);
        self.background().note_read(self.now(), Duration::ZERO);
        let (answer, answered) = self.read(&read.request, counters, limit).await;
        admitted.count(&self.metrics, &read.request, answered, self.now());
        admitted.answered(answer.len());
        if state.catalog.has_hidden() && matches!(read.request.level, ReadLevel::Linearizable { .. }) {
            Box::pin(self.await_switches(&read.request, limit)).await?;
        }
        if self.map_version() != state.map.version {
            // It may have waited for long, and a right that it began with may be gone.
            self.gate.may_read(from, &read, &self.state())?;
        }
        Ok(answer)
    }

    async fn answer_client(
        self: &Arc<Self>,
        late: LateOptions<'_>,
        from: &PeerIdentity,
        header: &FrameHeader,
        kind: ControlKind,
        body: Bytes,
    ) -> Result<FramedBody, ErrorBody> {
        let limit = Duration::from_micros(header.remaining_us);
        let state = self.state();
        let catalog = &state.catalog;
        let mut attempt = Attempt { limit, id: None };
        macro_rules! asked {
            ($kind:ident) => {{
                let (_, who, request) = asked!($kind, for);
                (who, request)
            }};
            // With the project that the caller names.
            ($kind:ident, for) => {{
                let (caller, Tagged { message: request, fields }) = decode_control::<of::$kind>(&body)?;
                attempt.id = fields.value(REQUEST_ID)?;
                // Before the checks: the first attempt may have removed what they look for, even the caller's key.
                if let Some(response) = attempt.id.and_then(|id| state.outcome(id)) {
                    return Ok(response[..].into());
                }
                let who = self.gate.who(from, &caller, catalog)?;
                federation::check_kind(&who, kind)?;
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
                let (_, Empty) = asked!(Map);
                self.answer_map(&state, late.zone_aliases, &decode_control::<of::Map>(&body)?.1.fields)
            }
            ControlKind::View => {
                let (who, request) = asked!(View);
                encode_view(catalog.open_view(&who, &request)?, catalog, client_version!(View))
            }
            ControlKind::Group => {
                let (project, who, request) = asked!(Group, for);
                let group = crate::generations::open_group(&state, (project, who.clone(), request))?;
                Ok(encode_group(group, catalog, &who, client_version!(Group)))
            }
            ControlKind::List => {
                let (who, request) = asked!(List);
                Ok(list(&state, &request, &who).encode_for(catalog, client_version!(List)))
            }
            ControlKind::Definitions => {
                let (who, request) = asked!(Definitions);
                let (page, client_version) = (self.definitions(&request, &who).await?, client_version!(Definitions));
                if request.only.is_empty() {
                    check_extensions(&page.extensions, client_version)?;
                } else {
                    check_definitions(&page.base.definitions, client_version)?;
                }
                Ok(page.encode_for(catalog, client_version))
            }
            ControlKind::Plan => self.plan(unextended(asked!(Plan)), limit).await,
            ControlKind::Search => {
                let (who, request) = asked!(Search);
                Ok(self.search(request, who, limit).await?.encode_for(catalog, client_version!(Search)))
            }
            ControlKind::Lineage => {
                let (who, request) = asked!(Lineage);
                catalog.lineage(&request, &who).map(|answer| answer.to_bytes())
            }
            ControlKind::Facts => {
                let (who, request) = asked!(Facts);
                self.facts(&request, &who, &state).await.map(|answer| answer.to_bytes())
            }
            ControlKind::Sample => {
                let (caller, request) = decode_control::<of::Sample>(&body)?;
                Box::pin(self.sample((from, caller), &request, &state)).await
            }
            ControlKind::Examples => {
                let (who, request) = asked!(Examples);
                self.examples(request.group, &who, &state).map(|keys| keys.to_bytes())
            }
            ControlKind::Register => Box::pin(self.register(asked!(Register), attempt)).await,
            ControlKind::Followers => self.tell_followers(asked!(Followers)),
            ControlKind::HistoryStart => self.history_start(asked!(HistoryStart)),
            ControlKind::HistoryBacklog => {
                let (_, Empty) = asked!(HistoryBacklog);
                Ok(self.history_backlog().to_bytes())
            }
            ControlKind::Release => self.release(asked!(Release)),
            ControlKind::Repartition => Box::pin(self.repartition(asked!(Repartition), attempt)).await,
            ControlKind::Repartitions => {
                let (_, Empty) = asked!(Repartitions);
                Ok(self.tell_repartitions())
            }
            ControlKind::Traffic => {
                let (_, Empty) = asked!(Traffic);
                Ok(self.metrics.traffic().to_bytes())
            }
            ControlKind::Keys => {
                let (who, request) = asked!(Keys);
                self.keys(request, &who, attempt).await
            }
            ControlKind::Open => {
                let (who, Empty) = asked!(Open);
                Ok(self.tell_open(&who, &state).to_bytes())
            }
            ControlKind::Change => self.change(unextended(asked!(Change)), attempt).await,
            ControlKind::Fates => {
                let (project, who, request) = asked!(Fates, for);
                refuse_dropped(&state, request.group)?;
                catalog.may_read(&who, request.group, &[])?;
                catalog.check_readable(request.group, &[])?;
                let _charged = self.gate.charge(catalog, &who, &project, request.keys.len(), body.len())?;
                self.fates(&request, limit).await.map(|answer| answer.to_bytes())
            }
            // Numbers that writers have drawn themselves, and how far they have come: nothing of any row.
            ControlKind::Session => {
                let (_, request) = asked!(Session);
                self.session(request, limit).await.map(|answer| answer.to_bytes())
            }
            ControlKind::NewestSession => {
                let (_, NewestSessionRequest { partition, upper_half }) = asked!(NewestSession);
                let request = NewestSessionsRequest { partition, upper_halves: vec![upper_half] };
                self.newest_session(request, limit).await.map(|answer| answer.to_bytes())
            }
            ControlKind::NewestSessions => {
                let (_, request) = asked!(NewestSessions);
                self.newest_session(request, limit).await.map(|answer| answer.to_bytes())
            }
            ControlKind::Apply => {
                let (who, request) = asked!(Apply);
                catalog.may_change(&who, &request.definitions, &[])?;
                self.check_removed_mirrors(&request.definitions, limit).await?;
                let changes = differences(catalog, &request.definitions, &ExtensionMap::new(), &[]);
                let Some(changes) = changes else {
                    return self.define(request, attempt).await.map(|body| body[..].into());
                };
                let number = self.audit(&who, "change", changes).await?;
                let done = self.define(request, attempt).await;
                self.audit_outcome(&who, number, &done).await;
                done
            }
            ControlKind::Drop => {
                let (who, request) = asked!(Drop);
                catalog.may_drop(&who, &request)?;
                let gone = catalog.ids_of(&request);
                let changes = differences(catalog, [], &ExtensionMap::new(), &gone);
                let Some(changes) = changes else {
                    return self.change_catalog(RootCommand::Drop(request), attempt).await.map(|body| body[..].into());
                };
                let number = self.audit(&who, "change", changes).await?;
                let done = self.change_catalog(RootCommand::Drop(request), attempt).await;
                self.audit_outcome(&who, number, &done).await;
                done
            }
            ControlKind::Status => {
                let (_, Empty) = asked!(Status);
                Ok(self.status().to_bytes())
            }
            ControlKind::Health => {
                let (_, Empty) = asked!(Health);
                Box::pin(self.cluster_health()).await.map(|health| health.to_bytes())
            }
            ControlKind::Recover => self.recover(asked!(Recover)).await.map(|plan| plan.to_bytes()),
            ControlKind::Lifecycle => Box::pin(self.lifecycle(asked!(Lifecycle), attempt)).await,
            ControlKind::CommitIndex => {
                self.commit_index(asked!(CommitIndex).1, limit).await.map(|index| index.to_bytes())
            }
            ControlKind::ExportCatalog => {
                let export = Box::pin(self.export_catalog(asked!(ExportCatalog))).await?;
                check_extensions(&export.extensions, client_version!(ExportCatalog))?;
                Ok(export.encode_for(catalog, client_version!(ExportCatalog)))
            }
            ControlKind::Sources => {
                let fields = decode_control::<of::Sources>(&body)?.1.fields;
                Box::pin(self.source_status(asked!(Sources), &fields, limit)).await
            }
            ControlKind::ReportSources => {
                let fields = decode_control::<of::ReportSources>(&body)?.1.fields;
                Box::pin(self.report_sources(asked!(ReportSources), &fields, limit)).await
            }
            ControlKind::ControlSource => Box::pin(self.control_source(asked!(ControlSource), attempt)).await,
            ControlKind::Histories => {
                Box::pin(self.histories(&asked!(Histories).0, client_version!(Histories), limit)).await
            }
            ControlKind::ReportHistory => Box::pin(self.report_history(asked!(ReportHistory), attempt)).await,
            ControlKind::FlushHistory => Box::pin(self.flush_history(asked!(FlushHistory), attempt)).await,
            ControlKind::TrainingSets => Box::pin(self.training_sets(asked!(TrainingSets), limit)).await,
            ControlKind::TrainingExports => Box::pin(self.training_exports(asked!(TrainingExports), limit)).await,
            ControlKind::ChangeTraining => Box::pin(self.change_training(asked!(ChangeTraining), attempt)).await,
            ControlKind::Backup => {
                Box::pin(self.backup_command(unextended(asked!(Backup)), client_version!(Backup), attempt)).await
            }
            ControlKind::Locate => Ok(federation::locate(catalog, asked!(Locate)).to_bytes()),
            ControlKind::Federation => Box::pin(self.federation_status(&asked!(Federation).0, limit)).await,
            ControlKind::Federate => Box::pin(self.federate(unextended(asked!(Federate)), attempt)).await,
            ControlKind::Sync => Box::pin(self.sync(asked!(Sync), client_version!(Sync), limit)).await,
            ControlKind::Progress => Box::pin(self.progress(asked!(Progress), attempt)).await,
            ControlKind::Fence => Box::pin(self.fence_writes(asked!(Fence), limit)).await.map(|index| index.to_bytes()),
            ControlKind::Restore | ControlKind::Replace => {
                let asked = asked!(Restore, for);
                // Slows down mirrors, whose threads are charged without waiting.
                self.background().pay_cpu(Duration::ZERO).await;
                // The restore may just have added to the erasure lists.
                self.wait_version(header.map_version, (limit / 2).min(BEHIND_LIMIT)).await?;
                let counts = Box::pin(self.restore_rows(asked, kind, limit)).await?;
                let mut response = Tagged::from(Empty);
                response.fields.set(RESTORE_COUNTS, client_version!(Restore).map(|_| &counts));
                Ok(response.to_bytes())
            }
            ControlKind::Erase => Box::pin(self.erase(asked!(Erase), attempt)).await,
            ControlKind::ErasureLists => Ok(crate::erasure::lists(&state, &asked!(ErasureLists).0).to_bytes()),
            ControlKind::ErasurePage => crate::erasure::page(&state, asked!(ErasurePage)).map(|page| page.to_bytes()),
            ControlKind::ErasurePlan => crate::erasure::plan(&state, asked!(ErasurePlan)).map(|plan| plan.to_bytes()),
            ControlKind::Purge => {
                let asked = asked!(Purge);
                // The rows to delete are those of the list as the caller knows it.
                self.wait_version(header.map_version, (limit / 2).min(BEHIND_LIMIT)).await?;
                Box::pin(self.purge(asked, Kind::Purge, limit)).await.map(|purged| purged.to_bytes())
            }
            ControlKind::PurgeMirror => {
                let asked = asked!(PurgeMirror);
                // The rows to delete are those of the list as the caller knows it.
                self.wait_version(header.map_version, (limit / 2).min(BEHIND_LIMIT)).await?;
                Box::pin(self.purge(asked, Kind::PurgeMirror, limit)).await.map(|purged| purged.to_bytes())
            }
            ControlKind::Memory => {
                let (who, Empty) = asked!(Memory);
                let mut memory = self.memory();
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
                let ((who, Empty), fields) = (asked!(Room), decode_control::<of::Room>(&body)?.1.fields);
                let mut response = self.with_hydration(self.room(), &fields)?;
                let wanted = fields.value(memory_quota::WANTS_USAGE)?;
                let usage = wanted.map(|is_detailed| self.usage_for(&who, is_detailed));
                response.fields.set(memory_quota::USAGE, usage.as_ref());
                Ok(response.to_bytes())
            }
            ControlKind::Version => {
                let (_, Empty) = asked!(Version);
                self.newest_version(limit).await.map(|answer| answer.to_bytes())
            }
            ControlKind::Placement => {
                let (who, request) = asked!(Placement);
                let asked = serde_json::json!({"asked": format!("{request:?}")});
                let number = self.audit(&who, "placement", asked).await?;
                let done = self.place(request, attempt).await;
                self.audit_outcome(&who, number, &done).await;
                done
            }
            ControlKind::Audit => {
                let (_, request) = asked!(Audit);
                self.tell_audit(&request).await.map(|answer| answer.to_bytes())
            }
            ControlKind::Digest => {
                let (_, request) = asked!(Digest);
                let hosted = self.hosted(request.partition).ok_or_else(|| {
                    let message = format!("node {} has no replica of partition {}", self.info.id, request.partition);
                    ErrorBody::new(ErrorCode::NotHere, message)
                });
                hosted.map(|hosted| hosted.view.digest().to_bytes())
            }
        };
        self.or_earlier_response(answer, attempt).await.map(|body| body[..].into())
    }

    /// The map, once there is one.
    pub(crate) fn formed_map<'s>(&self, state: &'s RootState) -> Result<&'s ClusterMap, ErrorBody> {
        if !state.map.sets.is_empty() {
            return Ok(&state.map);
        }
        let cause = if self.options.nodes_expected == 0 {
            "this node has not reached an existing cluster, and forms no new one because bootstrap.nodes is 0; \
             remove that setting only to start over without data, such as before a restore"
        } else {
            "not all initial members are connected, or fewer than bootstrap.nodes nodes have joined"
        };
        let mut message = format!("the cluster has not been formed yet: {cause}");
        if let Some(trouble) = self.neighbours.trouble().or_else(|| self.udp_fault().map(|fault| fault.detail)) {
            message += &format!("; {trouble}");
        }
        Err(ErrorBody { retry_after_ms: 100, ..ErrorBody::new(ErrorCode::NotFormed, message) })
    }
}

fn unextended<R>((who, request): (Who, R)) -> (Who, Extended<R>) {
    (who, request.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_of_clients_are_bounded_by_number_and_bytes() {
        let bounds = Bounds::default();
        let requests = ClientRequests::new(&bounds);
        let large = requests.take(REQUEST_BYTES_MAX as usize).unwrap();
        let refused = requests.take(1).unwrap_err();
        assert_eq!((refused.code, refused.retry_after_ms), (ErrorCode::Overloaded, OVERLOADED_PAUSE_MS));
        assert!(refused.message.contains("bytes"), "{refused}");
        drop(large);
        let all: Vec<_> = (0..REQUESTS_MAX).map(|_| requests.take(1).unwrap()).collect();
        let refused = requests.take(0).unwrap_err();
        assert!(refused.message.contains("16384 client requests"), "{refused}");
        let behind: Vec<_> = (0..BEHIND_MAX).map(|_| requests.take_behind().unwrap()).collect();
        let refused = requests.take_behind().unwrap_err();
        assert!(refused.message.contains("1024 client requests waiting"), "{refused}");
        drop((all, behind));
        requests.take(1).unwrap();
        assert!(bounds.table().iter().all(|bounded| bounded.high == bounded.bound), "{:?}", bounds.table());
    }
}
