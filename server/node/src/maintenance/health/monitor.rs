//! The health check loop, which probes the nodes that this one shares partitions with. Comparing applied indexes
//! detects lag whatever its cause, and probing every pair detects a broken link between two followers, which Raft would
//! only notice in an election.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use stoa_env::{BootTime, Channel, JoinSet, planted};
use stoa_protocol::codec::Wire;
use stoa_protocol::health::{Cause, ProbeAnswer, ProbeRequest};
use stoa_protocol::message::Kind;
use stoa_protocol::{ErrorCode, METADATA_PARTITION, MapVersion, NodeId, PartitionId, ReplicaId};
use stoa_raft::metadata::ClusterMetadata;
use stoa_raft::{CallError, Replica};

use super::Health;
use super::backlog::Backlog;
use crate::context::{join_each, lock};
use crate::replicas::HostedReplica;

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// The shorter interval while something is wrong, so that a recovery is noticed quickly.
const RECHECK_EVERY: Duration = Duration::from_millis(400);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Lag or silence for this long is a fault. With the check interval, a fault shows within 10 s.
const LAG_TOLERANCE: Duration = Duration::from_secs(4);

/// The result of the last check.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    pub replicas: BTreeMap<(PartitionId, ReplicaId), Finding>,
    pub unreachable: Vec<NodeId>,
    /// The unreachable peers, and also the silent metadata nodes, which are known before the cluster has formed.
    pub silent: BTreeSet<NodeId>,
    /// False until peers have been probed: an empty `unreachable` says nothing before that.
    pub probed: bool,
    /// Why this node's copy of the metadata may be out of date, or `None` if it is current.
    pub stale_metadata: Option<String>,
    /// Whether a peer has refused this node's certificate as revoked.
    pub is_revoked: bool,
    /// Whether this node had no faults apart from clock skew and network faults, and whether a peer said the same.
    pub healthy: bool,
    pub has_healthy_peer: bool,
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Finding {
    /// [`Cause::NoQuorum`] or [`Cause::Lagging`], and its duration.
    pub behind: Option<(Cause, Duration)>,
    /// Whether the replica has caught up with its peers at least once since it started.
    pub has_caught_up: bool,
    pub keys_per_s: u64,
}

struct Tracked {
    backlog: Backlog,
    /// When the replica was last in contact with a quorum.
    contact: BootTime,
    has_caught_up: bool,
}

struct Monitor {
    /// The partitions shared with each peer, as of a metadata version.
    shared: (MapVersion, BTreeMap<NodeId, Vec<PartitionId>>),
    last_contact: BTreeMap<NodeId, BootTime>,
    replicas: BTreeMap<(PartitionId, ReplicaId), Tracked>,
    /// The epoch that `replicas` belongs to. Each recovery from a lost quorum starts a new epoch.
    epoch: u64,
    metadata: Backlog,
    metadata_contact: BootTime,
    checked: BootTime,
    checks: usize,
    is_revoked: bool,
}

pub(crate) async fn run(health: Arc<Health>) {
    let now = health.ctx.now();
    let mut monitor = Monitor {
        shared: Default::default(),
        last_contact: BTreeMap::new(),
        replicas: BTreeMap::new(),
        epoch: 0,
        metadata: Backlog::default(),
        metadata_contact: now,
        checked: now,
        checks: 0,
        is_revoked: false,
    };
    let mut logged = Vec::new();
    loop {
        let began = health.ctx.now();
        let responses = monitor.probe(&health).await;
        let findings = monitor.evaluate(&health, &responses);
        let reaches_all = findings.unreachable.is_empty();
        *lock(&health.findings) = findings;
        let mut faults = health.faults();
        // A node with only these faults still serves, so it can stand in for a peer.
        let healthy = faults
            .iter()
            .all(|fault| matches!(fault.cause, Cause::ClockSkew | Cause::Network | Cause::CertificatesUnusable));
        lock(&health.findings).healthy = healthy;

        faults.retain(|fault| {
            matches!(
                fault.cause,
                Cause::Removed | Cause::LogFull | Cause::Lagging | Cause::MetadataStale | Cause::ClockSkew
            )
        });
        for fault in faults.iter().filter(|fault| !logged.contains(&fault.cause)) {
            tracing::warn!(cause = fault.cause.name(), "this node is unhealthy: {fault}");
        }
        logged = faults.iter().map(|fault| fault.cause).collect();

        let took = health.ctx.now().since(began);
        let idle_sleep = health.ctx.idle_sleep(CHECK_EVERY.saturating_sub(took));
        if healthy && reaches_all {
            idle_sleep.await
        } else {
            stoa_env::sleep(RECHECK_EVERY.saturating_sub(took)).await
        }
    }
}

fn shared_partitions(state: &ClusterMetadata, me: NodeId) -> BTreeMap<NodeId, Vec<PartitionId>> {
    let incoming: BTreeMap<_, _> = state.moves.iter().map(|moved| (moved.partition, moved.to.node)).collect();
    let data = state.map.sets.iter().flat_map(|set| &set.partitions).map(|of| (of.id, &of.replicas));
    let mut shared: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (partition, replicas) in data.chain([(METADATA_PARTITION, &state.map.root)]) {
        let nodes = replicas.iter().map(|replica| replica.node).chain(incoming.get(&partition).copied());
        if nodes.clone().any(|node| node == me) {
            nodes.filter(|node| *node != me).for_each(|node| shared.entry(node).or_default().push(partition));
        }
    }
    shared
}

impl Monitor {
    async fn probe(&mut self, health: &Health) -> BTreeMap<NodeId, (ProbeRequest, ProbeAnswer)> {
        let (state, now) = (health.ctx.membership(), health.ctx.now());
        if self.shared.0 != state.map.version {
            self.shared = (state.map.version, shared_partitions(&state, health.ctx.info.id));
        }
        let mut peers: BTreeSet<NodeId> = self.shared.1.keys().copied().chain(health.table.metadata_nodes()).collect();
        if now.since(self.metadata_contact) >= LAG_TOLERANCE {
            // The metadata group may have moved while this node was down, and any node can say where to. Initial
            // members that were removed are not asked, because they may have formed a cluster of their own.
            let removed = state.placement().removed;
            let seeds = health.ctx.options.root.iter().map(|member| member.node);
            peers.extend(seeds.filter(|seed| removed.iter().all(|(id, _)| id != seed)));
            peers.extend(self.checks.checked_rem(state.map.nodes.len()).map(|turn| state.map.nodes[turn].id));
        }
        self.checks += 1;
        // A quiescent replica wakes when it falls behind, so an idle node need not compare positions.
        let idle = health.ctx.idle_backoff.is_idle();
        let mut probes = JoinSet::new();
        for to in peers.into_iter().filter(|to| *to != health.ctx.info.id) {
            let partitions = self.shared.1.get(&to).filter(|_| !idle).cloned().unwrap_or_default();
            let request = ProbeRequest { sender: health.ctx.current_info().addr, partitions };
            let call = health.ctx.call(to, Channel::Liveness, Kind::Probe, &request, PROBE_TIMEOUT);
            probes.spawn(async move {
                let response = match call.await {
                    Ok(bytes) => ProbeAnswer::from_bytes(&bytes).map_err(|_| None)?,
                    // A peer with an earlier release does not know this request. Its refusal shows only that it is
                    // reachable.
                    Err(CallError::Refused(error)) if error.code == ErrorCode::BadRequest => ProbeAnswer::default(),
                    Err(error) => return Err(Some(error)),
                };
                Ok((to, (request, response)))
            });
        }
        let mut responses = BTreeMap::new();
        self.is_revoked = false;
        join_each(probes, |response| match response {
            Err(Some(CallError::Transport(error))) => self.is_revoked |= error.is_own_certificate_revoked(),
            response => responses.extend(response),
        })
        .await;
        responses
    }

    fn evaluate(&mut self, health: &Health, responses: &BTreeMap<NodeId, (ProbeRequest, ProbeAnswer)>) -> Findings {
        let now = health.ctx.now();
        let elapsed = now.since(std::mem::replace(&mut self.checked, now));
        self.last_contact.extend(responses.keys().map(|peer| (*peer, now)));
        self.last_contact.retain(|_, at| now.since(*at) < LAG_TOLERANCE);
        let silent =
            self.shared.1.keys().filter(|peer| !self.last_contact.contains_key(peer) && !planted!(IgnoreBrokenLinks));
        let needed = self.shared.1.keys().copied().chain(health.table.metadata_nodes());
        let mut findings = Findings {
            unreachable: silent.copied().collect(),
            silent: needed
                .filter(|peer| *peer != health.ctx.info.id && !self.last_contact.contains_key(peer))
                .collect(),
            probed: !self.shared.1.is_empty(),
            stale_metadata: self.check_metadata(health, responses),
            is_revoked: self.is_revoked,
            has_healthy_peer: responses.values().any(|(_, response)| response.healthy),
            ..Findings::default()
        };

        // A recovery shortens logs, so a position from before it may never be reached.
        let epoch = health.ctx.map_version().epoch();
        if std::mem::replace(&mut self.epoch, epoch) != epoch {
            self.replicas.clear();
        }
        let comparable = responses.values().filter(|(_, response)| response.map_version.epoch() == epoch);
        let mut highest_applied: BTreeMap<PartitionId, u64> = BTreeMap::new();
        for (partition, applied) in
            comparable.flat_map(|(request, response)| request.partitions.iter().zip(&response.applied))
        {
            highest_applied.entry(*partition).and_modify(|known| *known = (*known).max(*applied)).or_insert(*applied);
        }
        let mut before = std::mem::take(&mut self.replicas);
        let mut track = |replica: &Replica, applied: u64, leader_seen_at: Option<BootTime>, keys: u64| {
            let key = (replica.partition(), replica.id());
            let new = || Tracked { backlog: Backlog::default(), contact: now, has_caught_up: false };
            let tracked = self.replicas.entry(key).or_insert(before.remove(&key).unwrap_or_else(new));
            let contact = if replica.is_leader() { replica.quorum_acked() } else { leader_seen_at };
            tracked.contact = contact.map_or(tracked.contact, |contact| contact.max(tracked.contact));
            let had_backlog = !tracked.backlog.is_empty();
            let lag = tracked.backlog.observe(applied, highest_applied.get(&key.0).copied().unwrap_or(0), now);
            tracked.has_caught_up |= contact.is_some() && (tracked.backlog.is_empty() || had_backlog && lag.is_zero());
            let leaderless = now.since(tracked.contact);
            let behind = match leaderless >= LAG_TOLERANCE.max(health.ctx.leaderless_max()) {
                true => Some((Cause::NoQuorum, leaderless)),
                false => (lag >= LAG_TOLERANCE).then_some((Cause::Lagging, lag)),
            };
            let keys_per_s = (keys as f64 / elapsed.max(RECHECK_EVERY).as_secs_f64()) as u64;
            findings.replicas.insert(key, Finding { behind, has_caught_up: tracked.has_caught_up, keys_per_s });
            behind.is_some()
        };
        if let Some(metadata_replica) = health.table.metadata_replica() {
            track(
                &metadata_replica,
                metadata_replica.status().applied.0,
                metadata_replica.live_leader().map(|_| now),
                0,
            );
        }
        for hosted in health.table.all_hosted() {
            let leader_seen_at = BootTime(hosted.leader_seen_at.load(Ordering::Relaxed));
            let keys = hosted.keys_read.swap(0, Ordering::Relaxed);
            let behind = track(&hosted.replica, applied(&hosted), Some(leader_seen_at), keys);
            hosted.behind.store(behind, Ordering::Relaxed);
        }
        findings
    }

    fn check_metadata(
        &mut self,
        health: &Health,
        responses: &BTreeMap<NodeId, (ProbeRequest, ProbeAnswer)>,
    ) -> Option<String> {
        let (now, own_version) = (health.ctx.now(), health.ctx.map_version());
        if health.table.metadata_nodes().iter().any(|member| responses.contains_key(member)) {
            self.metadata_contact = now;
            health.metadata.record_contact();
        }
        let newest = responses.iter().map(|(peer, (_, response))| (response.map_version, *peer)).max();
        if let Some((_, peer)) = newest.filter(|(version, _)| *version > own_version) {
            health.ctx.fetch_metadata(Some(peer));
        }
        let lag = self.metadata.observe(own_version.0, newest.map_or(0, |(version, _)| version.0), now);
        match now.since(self.metadata_contact) {
            _ if own_version == MapVersion(0) => None,
            _ if lag >= LAG_TOLERANCE => Some(format!("its metadata and permissions are {} s behind", lag.as_secs())),
            silent => (silent >= LAG_TOLERANCE).then(|| {
                format!("no contact with the metadata group for {} s; permissions may be outdated", silent.as_secs())
            }),
        }
    }
}

fn applied(hosted: &HostedReplica) -> u64 {
    hosted.view.reader().applied().0
}

impl Health {
    /// Asks a node that is not a known member for metadata, but only if this node has lost the metadata group. The
    /// group may have moved to nodes that joined while this one was down.
    pub(crate) fn fetch_if_cut_off(&self, unknown: NodeId) {
        if lock(&self.findings).stale_metadata.is_some() {
            self.recovery.fetch_from(unknown);
        }
    }

    pub(crate) fn handle_probe(&self, from: NodeId, request: &ProbeRequest) -> ProbeAnswer {
        self.recovery.record_sender(from, request.sender);
        if self.ctx.map_version() == MapVersion(0) && self.ctx.env.peers.addr(from).is_none() {
            self.ctx.env.peers.learn(from, request.sender);
        }
        if self.ctx.map_version() == MapVersion(0) {
            self.ctx.fetch_metadata(Some(from));
        }
        let state = self.ctx.state();
        if state.excludes(from) {
            self.fetch_if_cut_off(from);
        }
        // After a recovery, the replica of the old metadata group runs for a moment longer.
        let replica = || {
            self.table
                .metadata_replica()
                .filter(|replica| !state.is_obsolete_metadata_replica(&self.ctx.info, replica.id()))
        };
        let position = |partition: &PartitionId| match *partition {
            METADATA_PARTITION => replica().map_or(0, |replica| replica.status().applied.0),
            partition => self.table.hosted(partition).map_or(0, |hosted| applied(&hosted)),
        };
        let healthy = lock(&self.findings).healthy;
        ProbeAnswer {
            healthy,
            map_version: state.map.version,
            applied: request.partitions.iter().filter(|_| !state.excludes(from)).map(position).collect(),
        }
    }
}
