//! Sends a request to the leader of a partition or of the metadata group, with retries until the deadline.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use stoa_env::{BootTime, Channel, Peer, Transport, TransportError, planted};
use stoa_protocol::added_operations::{AddedKind, AnyKind};
use stoa_protocol::checks::{CHECKED_AGAINST, WriteMark};
use stoa_protocol::limits::DEADLINE_US_MAX;
use stoa_protocol::message::{Empty, Kind, encode_request};
use stoa_protocol::operations::{CLIENT_VERSION, Encoded, REQUEST_ID, Repeat};
use stoa_protocol::tagged::Tagged;
use stoa_protocol::versions::SUPPORTED_VERSIONS;
use stoa_protocol::{DecodeError, ErrorClass, ErrorCode, METADATA_PARTITION, MapVersion, NodeId, PartitionId, Wire};

use crate::cluster::client::{Client, NODE_LIMIT};
use crate::cluster::leaders::{LeaderSearch, Step};
use crate::cluster::older_nodes::rejects_tagged_fields;
use crate::cluster::peers::{PeerFailure, Peers};
use crate::cluster::retry::Backoff;
use crate::cluster::shared::{Shared, WRITES_MAX};
use crate::error::{CallError, WriteError, local_error};

/// How long a responsive leader gets for a slow administrative request before it is sent again.
pub(crate) const ATTEMPT_LIMIT: Duration = Duration::from_secs(10);
/// How long one node gets to assess the cluster's health. It may have to wait for unresponsive nodes twice.
pub(crate) const ASSESSMENT_LIMIT: Duration = Duration::from_secs(4);

/// How long a node with a pending request may leave a ping and everything else unanswered. It is about as long as its
/// followers wait before an election.
const SILENCE_MAX: Duration = Duration::from_millis(600);

/// For this long, about the length of an election, an unresponsive node gets a request only after it has responded to a
/// ping. Without the ping, the request could wait on a dead node while a new leader is ready.
const PROBE_PERIOD: Duration = Duration::from_secs(2);
const PROBE_LIMIT: Duration = Duration::from_millis(100);
/// The timeout for [`Resend::AfterLongTimeout`]. It is long because a batch that is resent to a slow leader adds to the
/// leader's load, and the batch's events are then reported as duplicates.
const LONG_ATTEMPT_LIMIT: Duration = Duration::from_millis(2_500);

/// Whether a request is resent after its response was lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Resend {
    Never,
    Always,
    /// Like `Always`, but a leader that answers pings gets [`LONG_ATTEMPT_LIMIT`].
    AfterLongTimeout,
    /// The request is resent. It has a sequence number in a session, so the response also gives the outcome of earlier
    /// attempts.
    InSession,
}

/// Why a call to a leader failed.
pub(crate) struct LeaderFailure {
    pub(crate) last: CallError,
    pub(crate) attempts: u32,
    /// Whether any attempt may have been executed.
    pub(crate) may_be_applied: bool,
}

/// Decodes a response and keeps it for the caller. The leader search takes this instead of a type parameter, so that it
/// is not compiled again for every operation.
pub(crate) type Decode<'a> = &'a mut (dyn FnMut(&[u8]) -> Result<(), DecodeError> + Send);

pub(crate) fn decode_into<A: Wire>(answer: &mut Option<A>) -> impl FnMut(&[u8]) -> Result<(), DecodeError> {
    |body| A::from_bytes(body).map(|decoded| *answer = Some(decoded))
}

impl<T: Transport> Client<T> {
    /// Sends a request to the current leader of a partition.
    pub(crate) async fn ask_leader<R: Wire, A: Wire + Send>(
        &self,
        partition: PartitionId,
        kind: impl Into<AnyKind>,
        request: &R,
        deadline: Duration,
        resend: Resend,
    ) -> Result<A, WriteError> {
        let (shared, kind, mut answer) = (&self.inner.shared, kind.into(), None);
        let body = match shared.write_mark.filter(|_| kind == Kind::Write) {
            None => shared.body(request),
            Some(mark) => {
                let mut caller = shared.caller.borrow().clone();
                caller.project = mark.append_to(&caller.project);
                encode_request(&caller, request)
            }
        };
        self.call_leader(partition, (kind, &body), deadline, resend, &mut decode_into(&mut answer)).await?;
        Ok(answer.expect("a successful call has decoded its response"))
    }

    async fn call_leader(
        &self,
        partition: PartitionId,
        request: (AnyKind, &[u8]),
        deadline: Duration,
        resend: Resend,
        decode: Decode<'_>,
    ) -> Result<(), WriteError> {
        if deadline.is_zero() || deadline > Duration::from_micros(DEADLINE_US_MAX) {
            return Err(WriteError::Deadline { given: deadline });
        }
        let shared = &*self.inner.shared;
        let _counted = shared.gauges.writes.try_reserve(1).ok_or(WriteError::Overloaded { under_way: WRITES_MAX })?;
        let started = shared.now();
        if replicas(shared, partition).is_empty() {
            let map_version = shared.routes().map().version.0;
            return Err(WriteError::NoPartition { what: format!("no partition {partition}"), map_version });
        }
        let Err(failure) = search_leader(shared, partition, request, started.plus(deadline), resend, decode).await
        else {
            return Ok(());
        };
        let waited = shared.now().since(started);
        let last = Box::new(failure.last);
        if last.refusal().is_some_and(|refusal| refusal.code == ErrorCode::EventInFuture) {
            shared.cluster_clock.invalidate();
        }
        Err(match last.class() {
            _ if failure.may_be_applied => WriteError::OutcomeUnknown { waited, last },
            ErrorClass::Reject => WriteError::Rejected(last),
            _ => WriteError::NotTaken { waited, attempts: failure.attempts, last },
        })
    }
}

/// Turns an unknown outcome into a plain failure, for a request that changes nothing.
pub(crate) fn as_query_error(error: WriteError) -> WriteError {
    match error {
        WriteError::OutcomeUnknown { waited, last } => WriteError::NotTaken { waited, attempts: 0, last },
        other => other,
    }
}

/// Sends a request to the metadata leader. After a lost response it is resent, if its operation may be repeated.
pub(crate) async fn ask_metadata_leader<T: Transport, R: Wire, A: Wire + Send>(
    shared: &Shared<T>,
    kind: impl Into<AnyKind>,
    request: &R,
    deadline: BootTime,
) -> Result<A, LeaderFailure> {
    ask_metadata_leader_tagged(shared, kind.into(), Encoded(request.to_bytes()).into(), deadline).await
}

/// Like [`ask_metadata_leader`], with tagged fields, which an older node may ignore.
pub(crate) async fn ask_metadata_leader_tagged<T: Transport, A: Wire + Send>(
    shared: &Shared<T>,
    kind: AnyKind,
    request: Tagged<Encoded>,
    deadline: BootTime,
) -> Result<A, LeaderFailure> {
    let mut answer = None;
    call_metadata_leader(shared, kind, request, deadline, &mut decode_into(&mut answer)).await?;
    Ok(answer.expect("a successful call has decoded its response"))
}

/// Boxed, so that its state and drop code are not part of every caller's future.
#[inline(never)]
fn call_metadata_leader<'a, T: Transport>(
    shared: &'a Shared<T>,
    kind: AnyKind,
    mut tagged: Tagged<Encoded>,
    deadline: BootTime,
    decode: Decode<'a>,
) -> BoxFuture<'a, Result<(), LeaderFailure>> {
    Box::pin(async move {
        let resend = if kind.repeat() == Repeat::Freely { Resend::Always } else { Resend::Never };
        if kind != Kind::Version {
            let id = u128::from(shared.entropy.next_u64()) << 64 | u128::from(shared.entropy.next_u64());
            tagged.fields.set(REQUEST_ID, Some(&id));
            let states_version = matches!(
                kind,
                AnyKind::Base(Kind::Sync | Kind::Backup | Kind::Histories)
                    | AnyKind::Added(AddedKind::BackupExtended | AddedKind::HoldGroups | AddedKind::ListGenerations)
                    | AnyKind::Added(AddedKind::RecordLoad | AddedKind::ListLoads | AddedKind::GetDataHealth)
                    | AnyKind::Added(AddedKind::ReviewChange)
            );
            tagged.fields.set(CLIENT_VERSION, states_version.then_some(&SUPPORTED_VERSIONS.1));
            if let (AnyKind::Added(AddedKind::ChangeGeneration), Some(WriteMark::Checked(checks))) =
                (kind, shared.write_mark)
            {
                tagged.fields.set(CHECKED_AGAINST, Some(&checks));
            }
            match search_leader(shared, METADATA_PARTITION, (kind, &shared.body(&tagged)), deadline, resend, decode)
                .await
            {
                Err(failure) if rejects_tagged_fields(&failure.last) => {}
                outcome => return outcome,
            }
        }
        search_leader(shared, METADATA_PARTITION, (kind, &shared.body(&tagged.message)), deadline, resend, decode).await
    })
}

/// Finds the leader of a partition and sends it a request, retrying until the deadline.
///
/// A request with an unknown outcome is resent only if `resend` allows that. If it does not, a short timeout gains
/// nothing, so the attempt gets all of the remaining time. A slow commit must not make the client send the same batch
/// repeatedly. A write therefore starts with the [adaptive timeout](crate::cluster::write_timeout), which doubles
/// whenever a node that responds to other requests times out.
async fn search_leader<T: Transport>(
    shared: &Shared<T>,
    partition: PartitionId,
    (kind, body): (AnyKind, &[u8]),
    deadline: BootTime,
    resend: Resend,
    decode: Decode<'_>,
) -> Result<(), LeaderFailure> {
    let may_resend = resend != Resend::Never;
    let mut search = LeaderSearch::new(shared.leaders().get(&partition).copied());
    let mut backoff = Backoff::default();
    let mut may_be_applied = false;
    let mut retry_after = Duration::ZERO;
    let (mut last, mut probe_error): (Option<CallError>, _) = (None, None);
    let mut min_limit = if may_resend { NODE_LIMIT } else { deadline.since(shared.now()) };
    let halfway = shared.now().plus(deadline.since(shared.now()) / 2);
    let probe_until = shared.now().plus(PROBE_PERIOD).min(halfway);
    while shared.now() < deadline && backoff.attempt() {
        shared.gauges.attempts.observe(backoff.attempts().into());
        let step = {
            let known = replicas(shared, partition);
            if known.is_empty() && partition != METADATA_PARTITION {
                break;
            }
            let nodes = shared.nodes();
            search.next(&known, |node| nodes.peers.is_ejected(node))
        };
        let node = match step {
            Step::Ask(node) => node,
            Step::Pause => {
                let pause = backoff.pause(std::mem::take(&mut retry_after), shared.entropy.next_u64());
                stoa_env::sleep(pause.min(deadline.since(shared.now()))).await;
                continue;
            }
        };
        let routes = shared.routes();
        let Some(to) = routes.peer(node) else {
            // The hint names a node that the map lacks.
            shared.want_map(MapVersion(routes.map().version.0 + 1));
            continue;
        };
        // Without a connection, the request would wait for the same handshake as a ping, so probing continues for
        // longer.
        let until = if shared.transport.is_connected(to, Channel::Client) { probe_until } else { halfway };
        if let Err(error) = probe_if_silent(shared, (node, to), until).await {
            probe_error = Some(error);
            continue;
        }
        let sent = shared.now();
        let others = shared.gauges.writes.value().saturating_sub(1) as u32;
        let adaptive_limit =
            if kind == Kind::Write { shared.write_timeout.limit(others, sent) } else { Duration::ZERO };
        let default_limit = attempt_limit(kind, resend).max(adaptive_limit);
        // Half of the time is kept for a new leader, in case this one is cut off from its followers.
        let left = deadline.since(sent);
        let limit = min_limit.max(default_limit.min(left / 2)).min(left);
        let (answer, alive) = call_watched(shared, (node, to), kind, body, limit, resend).await;
        let answer = answer.and_then(|body| {
            decode(&body).map_err(|error| CallError::Unfit { from: to.addr, what: error.to_string() })
        });
        let error = match answer {
            Ok(()) => {
                if kind == Kind::Write {
                    let now = shared.now();
                    shared.write_timeout.on_answer(now.since(sent), now);
                }
                shared.set_leader(partition, node);
                return Ok(());
            }
            Err(error) => error,
        };
        if error.refusal().is_some_and(|refusal| refusal.code == ErrorCode::Sealed) {
            // A split or merge has sealed the partition. Until the map replaces it, the seal may be lifted, and an
            // earlier attempt that is still in transit may be applied.
            if routes.is_retired(partition) {
                return Err(LeaderFailure {
                    last: error,
                    attempts: backoff.attempts(),
                    may_be_applied: may_be_applied && resend != Resend::InSession,
                });
            }
            (search, last) = (LeaderSearch::new(Some(node)), Some(error));
            let pause = backoff.pause(Duration::ZERO, shared.entropy.next_u64()).min(deadline.since(shared.now()));
            shared.wait_for_map(pause, |routes| routes.is_retired(partition)).await;
            continue;
        }
        if error.refusal().is_some_and(|refusal| refusal.code == ErrorCode::QuotaExceeded) {
            // This node is the leader, so the request waits for quota here.
            search = LeaderSearch::new(Some(node));
            let asked = error.refusal().map_or(0, |refusal| refusal.retry_after_ms);
            let pause = backoff.pause(Duration::from_millis(asked.into()), shared.entropy.next_u64());
            stoa_env::sleep(pause.min(deadline.since(shared.now()))).await;
            last = Some(error);
            continue;
        }
        // A full memory quota outlasts any deadline, and waiting would hold up the client's other writes.
        if error.refusal().is_some_and(stoa_protocol::memory_quota::is_refusal) {
            last = Some(error);
            break;
        }
        // A node that has no capacity for the request may still be the leader.
        if !matches!(error, CallError::Transport(TransportError::NoRoom { .. })) {
            shared.leaders().remove(&partition);
        }
        // A node that still responds is only slow. A silent one may be dead, and must not delay the failover further.
        if matches!(error, CallError::Transport(TransportError::TimedOut { .. })) && alive {
            min_limit = limit.saturating_mul(2);
        }
        may_be_applied |= error.leaves_outcome_open() && !planted!(UnknownIsFailed);
        if let Some(refusal) = error.refusal() {
            if let Some(leader) = refusal.leader {
                search.on_hint(leader);
            } else if refusal.code == ErrorCode::NotLeader {
                search.on_leaderless();
            }
            if refusal.code == ErrorCode::NotHere {
                shared.want_map(MapVersion(routes.map().version.0 + 1));
            }
            retry_after = retry_after.max(Duration::from_millis(u64::from(refusal.retry_after_ms)));
        }
        let is_final = error.class() == ErrorClass::Reject || (may_be_applied && !may_resend);
        // A redirect must not hide the error that the actual leader returned.
        last = match last {
            Some(earlier) if error.class() == ErrorClass::Redirect && earlier.class() != ErrorClass::Redirect => {
                Some(earlier)
            }
            _ => Some(error),
        };
        if is_final {
            break;
        }
    }
    let last = last.or(probe_error).unwrap_or_else(|| no_leader(partition));
    Err(LeaderFailure { last, attempts: backoff.attempts(), may_be_applied })
}

/// The timeout of a first attempt. A write gets the adaptive timeout if that is longer.
fn attempt_limit(kind: AnyKind, resend: Resend) -> Duration {
    match kind {
        AnyKind::Base(Kind::Lifecycle) => ASSESSMENT_LIMIT,
        AnyKind::Base(Kind::Restore | Kind::Backup | Kind::Erase | Kind::Purge)
        | AnyKind::Base(Kind::Federate | Kind::Sync | Kind::Fence)
        | AnyKind::Added(AddedKind::BackupExtended | AddedKind::FederateExtended | AddedKind::Failover)
        | AnyKind::Added(AddedKind::ChangeGeneration | AddedKind::FenceGeneration) => ATTEMPT_LIMIT,
        _ if resend == Resend::AfterLongTimeout => LONG_ATTEMPT_LIMIT,
        _ => NODE_LIMIT,
    }
}

/// Pings a node that is ejected and has not responded recently, and fails if the ping gets no response. Other errors
/// are left for the request to find.
async fn probe_if_silent<T: Transport>(
    shared: &Shared<T>,
    (node, to): (NodeId, Peer),
    until: BootTime,
) -> Result<(), CallError> {
    let now = shared.now();
    let is_silent = |peers: &Peers| peers.is_ejected(node) && now.since(peers.last_heard(node)) >= NODE_LIMIT;
    if until.since(now) < PROBE_LIMIT || !is_silent(&shared.nodes().peers) {
        return Ok(());
    }
    match shared.call(to, Kind::Ping, &shared.body(&Empty), PROBE_LIMIT).await {
        Err(error @ CallError::Transport(TransportError::TimedOut { .. } | TransportError::NotSent { .. })) => {
            Err(error)
        }
        _ => Ok(()),
    }
}

/// Calls a node, and pings it whenever it has been silent for a while: a slow leader responds to pings, and a dead one
/// does not. A request that may be resent stops waiting for an unresponsive node before `limit`. Returns the outcome,
/// and whether the node was still responsive at the end.
pub(crate) async fn call_watched<T: Transport>(
    shared: &Shared<T>,
    (node, to): (NodeId, Peer),
    kind: AnyKind,
    body: &[u8],
    limit: Duration,
    resend: Resend,
) -> (Result<Bytes, CallError>, bool) {
    let (sent, mut alive) = (shared.now(), false);
    let (pause, ping_limit) = (NODE_LIMIT.min(limit / 2), SILENCE_MAX.min(limit / 2));
    let last_heard = || shared.nodes().peers.last_heard(node);
    let silence = async {
        let mut silent_since = sent;
        loop {
            stoa_env::sleep(silent_since.plus(pause).since(shared.now())).await;
            let (asked, heard) = (shared.now(), last_heard());
            if heard > silent_since {
                (silent_since, alive) = (heard, true);
                continue;
            }
            let ping = shared.call(to, Kind::Ping, &shared.body(&Empty), ping_limit).await;
            let now = shared.now();
            if ping.is_ok() {
                shared.nodes().peers.on_heard(node, now);
            }
            (silent_since, alive) = (now, ping.is_ok() || last_heard() > asked);
            // A ping that failed immediately says nothing about the pending call. One that failed after waiting does.
            if !alive && now.since(asked) > ping_limit / 2 && resend != Resend::Never {
                shared.nodes().peers.on_failure(node, asked, PeerFailure::Silent, now);
                return TransportError::TimedOut { addr: to.addr, limit: now.since(sent) };
            }
        }
    };
    let answer = tokio::select! {
        biased;
        answer = shared.call_node(node, to, kind, body, limit) => answer,
        silent = silence => Err(silent.into()),
    };
    (answer, alive)
}

/// The error when no node could be contacted.
fn no_leader(partition: PartitionId) -> CallError {
    local_error(format!("no replica of partition {partition} could be contacted before the deadline"))
}

/// The replicas of a partition in the order of the map, the preferred leader first.
fn replicas<T: Transport>(shared: &Shared<T>, partition: PartitionId) -> Vec<NodeId> {
    let routes = shared.routes();
    let map = routes.map();
    let of = if partition == METADATA_PARTITION {
        &map.root
    } else {
        let Some(info) = map.partition(partition) else { return Vec::new() };
        &info.replicas
    };
    of.iter().map(|replica| replica.node).filter(|node| map.node(*node).is_some()).collect()
}
