//! Forms a new cluster, and joins a node to an existing one.
//!
//! A cluster is formed once:
//! 1. Each initial member starts an empty metadata replica. Its replica ID is the node's *incarnation*, the random
//!    number that identifies the data directory.
//! 2. Each handshakes with the other two. If one of them knows a cluster that was formed without this data directory,
//!    the node has lost its data. It then forms nothing, and waits until the cluster accepts its new directory.
//! 3. The member with the lowest ID initializes the Raft group with the three incarnations. With
//!    `bootstrap.nodes: 0`, it waits until the administrator asks for that. The first leader records the members in the
//!    metadata.
//! 4. Once the expected number of nodes has joined, the metadata leader creates the default partition set.
//!
//! A crash at any step is safe, because both Raft and the metadata reject forming again with other incarnations.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use stoa_cluster::state::placeholder_addr;
use stoa_env::{Channel, JoinSet};
use stoa_protocol::codec::Wire;
use stoa_protocol::map::{NodeInfo, ReplicaInfo, SHARED_POOL};
use stoa_protocol::message::{Caller, HelloAnswer, HelloRequest, JoinRequest, Kind, encode_request};
use stoa_protocol::versions::CATALOG_VERSION;
use stoa_protocol::{ErrorBody, ErrorCode, NodeId, ReplicaId};
use stoa_raft::CallError;
use stoa_raft::metadata::command::{CreateSet, Form};
use stoa_raft::metadata::{ClusterMetadata, MetadataCommand};

use super::Metadata;
use crate::context::{BLOCKING_CHANNEL, LOOP_INTERVAL, PEER_TIMEOUT, RootMember, join_each, lock};

/// How long a rejected node waits before it tries again. Each attempt adds an entry to the metadata log.
const REJECTED_RETRY: Duration = Duration::from_secs(1);

/// The name of the partition set that projects share unless they have one of their own.
pub const DEFAULT_SET: &str = SHARED_POOL;

impl Metadata {
    /// Responds to a handshake. A node that cannot know whether the cluster has been formed returns an error.
    pub(crate) fn hello(&self, _request: &HelloRequest) -> Result<HelloAnswer, ErrorBody> {
        let state = self.ctx.membership();
        let mut formed = state.map.root.clone();
        if formed.is_empty() {
            let Some(replica) = self.table.metadata_replica() else {
                let message = format!(
                    "node {} has no metadata group replica and no copy of the cluster metadata",
                    self.ctx.info.id
                );
                return Err(ErrorBody::new(ErrorCode::NotReady, message));
            };
            // The group may be initialized although its members are not recorded yet.
            formed = replica.voters().into_iter().map(|(id, node)| ReplicaInfo { id, node }).collect();
        }
        Ok(HelloAnswer { node: self.ctx.current_info(), formed })
    }

    async fn handshake(&self, node: NodeId) -> Result<HelloAnswer, CallError> {
        let request = HelloRequest { node: self.ctx.current_info() };
        let response = self.ctx.call(node, Channel::Liveness, Kind::Hello, &request, PEER_TIMEOUT).await?;
        HelloAnswer::from_bytes(&response).map_err(|e| CallError::BadAnswer { node, why: e.to_string() })
    }

    /// Records the initial members in the metadata, if they are exactly the voters of the Raft group.
    async fn record_members(&self, infos: Vec<NodeInfo>, voters: &[(ReplicaId, NodeId)]) -> Result<(), String> {
        let replicas: Vec<ReplicaInfo> =
            infos.iter().map(|info| ReplicaInfo { id: ReplicaId(info.incarnation), node: info.id }).collect();
        if !replicas.iter().all(|replica| voters.contains(&(replica.id, replica.node))) {
            return Err("a metadata group member differs from the initial member".into());
        }
        // Each member has yet to report its versions.
        infos.iter().for_each(|info| self.join_requests.record(info.id, self.ctx.now()));
        let form = MetadataCommand::Form(Form { replicas, nodes: infos });
        self.propose(form, PEER_TIMEOUT).await.map(drop).map_err(|e| e.to_string())
    }

    /// Handshakes with the other initial members concurrently, because any of them may know that this node must not
    /// continue while the rest are silent. Returns all members including this node, or the error of a missing one.
    pub(super) async fn handshake_with_members(self: &Arc<Self>) -> Result<Vec<NodeInfo>, String> {
        let others: Vec<_> = self.ctx.options.root.iter().filter(|m| m.node != self.ctx.info.id).cloned().collect();
        let mut calls = JoinSet::new();
        for member in others.clone() {
            let metadata = self.clone();
            calls.spawn(async move { (member.node, metadata.handshake(member.node).await) });
        }
        let mut responses = BTreeMap::new();
        join_each(calls, |(member, response)| drop(responses.insert(member, response))).await;
        let mut infos = vec![self.ctx.current_info()];
        let mut missing = None;
        for member in &others {
            match responses.remove(&member.node).ok_or("no handshake was sent to a member")? {
                Ok(response) => {
                    self.check_handshake(member, &response)?;
                    self.identity_check.record_match(member.node);
                    infos.push(response.node);
                }
                Err(error) => {
                    self.record_failed_call(member.node, &error).await;
                    missing = Some(error.to_string());
                }
            }
        }
        missing.map_or(Ok(infos), Err)
    }

    /// Fails if a member knows a cluster that was formed without this node. Stops the node if a member's ID or zone
    /// differs from the configuration.
    fn check_handshake(&self, member: &RootMember, response: &HelloAnswer) -> Result<(), String> {
        let (me, mine) = (self.ctx.info.id, ReplicaId(self.ctx.info.incarnation));
        if !response.formed.is_empty() && response.formed.iter().all(|replica| replica.id != mine) {
            // This node must not form another cluster. It joins the existing one once it has fetched the metadata.
            let why = format!("node {} belongs to a cluster that was formed without this data directory", member.node);
            if response.formed.iter().any(|replica| replica.node == me) {
                self.table.reject_data_directory(why.clone());
            }
            return Err(why);
        }
        if response.node.zone == member.zone && response.node.id == member.node {
            return Ok(());
        }
        let why = format!(
            "{} identifies as node {} in zone {}, but the local configuration expects node {} in zone {}",
            self.ctx.env.peers.addr(member.node).map_or_else(|| "a node".to_owned(), |addr| addr.to_string()),
            response.node.id,
            response.node.zone,
            member.node,
            member.zone
        );
        self.ctx.fail(why.clone());
        Err(why)
    }

    /// Adds a node to the cluster. Fails unless this node is the metadata leader. The address takes effect only once it
    /// is committed, so that a rejected caller cannot change the address of the node that it claims to be.
    pub(crate) async fn handle_join(
        &self,
        request: &JoinRequest,
        pool: Option<String>,
        timeout: Duration,
    ) -> Result<Bytes, ErrorBody> {
        if request.cluster != self.ctx.options.cluster {
            let message = format!(
                "node {} belongs to cluster {}, not {}",
                request.node.id, request.cluster, self.ctx.options.cluster
            );
            return Err(ErrorBody::new(ErrorCode::WrongCluster, message));
        }
        let join = stoa_raft::metadata::command::Join {
            node: request.node.clone(),
            version_min: request.versions.0,
            version_max: request.versions.1,
        };
        let state = self.ctx.state();
        if state.map.sets.is_empty() {
            self.join_requests.record(request.node.id, self.ctx.now());
        }
        // The handshake is boxed, because a request handler that calls other nodes would have a recursive type.
        if state.has_different_disk(&request.node)
            && state.supported_versions(request.node.id) != Some(request.versions)
            && let Some(known) = state.map.node(request.node.id)
            && let Ok(Ok(response)) = stoa_env::timeout(timeout, self.handshake(known.id).boxed()).await
            && response.node.incarnation == known.incarnation
        {
            let message = format!(
                "node {} is already running at {} with its registered data directory {:016x}; this one is {:016x}",
                known.id, known.addr, known.incarnation, request.node.incarnation
            );
            return Err(ErrorBody::new(ErrorCode::WrongIdentity, message));
        }
        self.free_address(&request.node, timeout).await?;
        let command = match pool {
            Some(pool) => MetadataCommand::JoinPool((join, pool)),
            None => MetadataCommand::Join(join),
        };
        self.propose(command, timeout).await
    }

    /// Addresses get reused: a restarted node may have the address of another node that is still down. That other node
    /// then gets a placeholder address until it joins again.
    async fn free_address(&self, node: &NodeInfo, timeout: Duration) -> Result<(), ErrorBody> {
        // The future is boxed, because a request handler that calls other nodes would have a recursive type.
        let is_at = |node: NodeId, addr| self.ctx.env.peers.is_at(Some(node), addr, timeout / 2).boxed();
        let state = self.ctx.state();
        let Some(gone) = state.map.nodes.iter().find(|other| other.addr == node.addr && other.id != node.id) else {
            return Ok(());
        };
        let Some((version_min, version_max)) = state.supported_versions(gone.id) else { return Ok(()) };
        let is_here = node.id == self.ctx.info.id || is_at(node.id, node.addr).await;
        if !is_here {
            return Ok(());
        }
        let node = NodeInfo { addr: placeholder_addr(gone.id), ..gone.clone() };
        let join = stoa_raft::metadata::command::Join { node, version_min, version_max };
        self.propose(MetadataCommand::Join(join), timeout / 2).await.map(drop)
    }
}

/// Forms the cluster and creates its default partition set. Runs on every initial member until that set exists.
pub(crate) async fn form(metadata: Arc<Metadata>) {
    while metadata.ctx.state().map.sets.is_empty() {
        if let Err(why) = form_step(&metadata).await {
            tracing::debug!(why, "the cluster is not formed yet");
        }
        stoa_env::sleep(LOOP_INTERVAL).await;
    }
}

pub(crate) async fn form_step(metadata: &Arc<Metadata>) -> Result<(), String> {
    let replica = metadata.table.metadata_replica().ok_or("this node has no metadata group replica")?;
    let first = metadata.ctx.options.root.iter().map(|m| m.node).min() == Some(metadata.ctx.info.id);
    let state = metadata.ctx.state();
    if state.map.root.is_empty() {
        // Every member handshakes, so that one that has lost its data learns of the existing cluster.
        let infos = metadata.handshake_with_members().await?;
        if replica.is_leader() {
            return metadata.record_members(infos, &replica.voters()).await;
        }
        if !first || metadata.ctx.options.nodes_expected == 0 || replica.is_initialized().await {
            return Ok(());
        }
        let members: Vec<(ReplicaId, NodeId)> = infos.iter().map(|i| (ReplicaId(i.incarnation), i.id)).collect();
        return replica.initialize(&members).await.map_err(|e| e.to_string());
    }
    if !replica.is_leader() {
        return Ok(());
    }
    let enough = match metadata.ctx.options.nodes_expected {
        0 => metadata.join_requests.are_complete(&state, metadata.ctx.now()),
        expected => state.map.nodes.len() >= expected as usize,
    };
    if enough && state.zones().len() >= 3 {
        let seed = metadata.ctx.env.context.entropy.next_u64();
        let create = CreateSet { name: DEFAULT_SET.into(), partitions: metadata.ctx.options.partitions, seed };
        metadata.propose(MetadataCommand::CreateSet(create), PEER_TIMEOUT).await.map_err(|e| e.to_string())?;
    }
    Ok(())
}

/// Joins the cluster, and joins again whenever the metadata has an outdated address, pool or version range for this
/// node.
pub(crate) async fn join(metadata: Arc<Metadata>) {
    let mut has_waited = false;
    loop {
        let state = metadata.ctx.membership();
        let (id, pool) = (metadata.ctx.info.id, &metadata.ctx.options.pool);
        let is_early = pool != SHARED_POOL && !has_pools(&state);
        if is_early && !std::mem::replace(&mut has_waited, true) {
            tracing::info!(
                "this node will join its pool once the nodes of the shared pool have formed a cluster at version \
                 {CATALOG_VERSION}"
            );
        }
        let known = state.map.node(id) == Some(&metadata.ctx.current_info())
            && state.supported_versions(id) == Some(metadata.ctx.options.versions)
            && (is_early || state.pool_of(id) == pool);
        // A new node that joined too early would be put in the shared pool. A known node must still report its
        // versions, or the cluster could never be upgraded.
        let waits =
            is_early && state.map.node(id).is_none() || !known && state.placement().was_removed(&metadata.ctx.info);
        if !known
            && !waits
            && (!state.map.root.is_empty() || !metadata.ctx.options.root.iter().any(|m| m.node == metadata.ctx.info.id))
        {
            join_step(&metadata).await;
        }
        let refused = lock(&metadata.table.rejection).is_some();
        drop(state);
        metadata.ctx.idle_sleep(if refused { REJECTED_RETRY } else { LOOP_INTERVAL }).await;
    }
}

fn has_pools(state: &ClusterMetadata) -> bool {
    !state.map.sets.is_empty() && state.cluster_version >= CATALOG_VERSION
}

async fn join_step(metadata: &Arc<Metadata>) {
    let (pool, state) = (&metadata.ctx.options.pool, metadata.ctx.membership());
    let (options, node) = (&metadata.ctx.options, metadata.ctx.current_info());
    let request = JoinRequest { cluster: options.cluster, node, versions: options.versions };
    let (kind, body) = match !has_pools(&state) || state.pool_of(metadata.ctx.info.id) == pool {
        true => (Kind::Join, encode_request(&Caller::default(), &request)),
        false => (Kind::JoinPool, encode_request(&Caller::default(), &(request.clone(), pool.clone()))),
    };
    let mut targets = metadata.table.metadata_nodes();
    let mut at = 0;
    // Each node can redirect to another, so the number of attempts is limited to end cycles.
    while at < targets.len() && at < 8 {
        let to = targets[at];
        at += 1;
        let response = match to == metadata.ctx.info.id {
            true => metadata.handle_join(&request, None, PEER_TIMEOUT).await.map(drop),
            false => match metadata.ctx.env.peers.call(to, BLOCKING_CHANNEL, kind, &body, PEER_TIMEOUT).await {
                Ok(_) => Ok(()),
                Err(CallError::Refused(error)) if error.code != ErrorCode::WrongCluster => Err(error),
                Err(error) => {
                    metadata.record_failed_call(to, &error).await;
                    Err(ErrorBody::new(ErrorCode::NoQuorum, error.to_string()))
                }
            },
        };
        match response {
            Ok(()) => return metadata.identity_check.record_match(to),
            Err(error) => match error.code {
                ErrorCode::WrongIdentity => return metadata.table.reject_data_directory(error.message),
                // A stale DNS record can hold an address that another node has taken over.
                ErrorCode::Conflict
                    if metadata.ctx.resolved_addr().is_some()
                        && error.message.starts_with(&request.node.addr.to_string()) =>
                {
                    tracing::warn!(%error, "this node's host name resolves to another node; waiting for DNS to change");
                    return stoa_env::sleep(REJECTED_RETRY).await;
                }
                ErrorCode::WrongVersion | ErrorCode::Conflict => {
                    return metadata.ctx.fail(format!("the cluster rejected this node: {}", error.message));
                }
                ErrorCode::NotLeader => targets.extend(error.leader),
                _ => tracing::debug!(to = to.0, %error, "join request failed"),
            },
        }
    }
}
