//! Replaces replicas, splits and merges partitions, and asks nodes about their state and memory usage.

use std::cmp::Reverse;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use stoa_env::{Peer, Transport};
use stoa_protocol::access::{AuditAnswer, AuditRequest, OpenAnswer};
use stoa_protocol::added_operations::{AddedKind, AnyKind};
use stoa_protocol::memory_quota::{ProjectMemory, USAGE, WANTS_USAGE};
use stoa_protocol::message::{
    AbortMove, DigestAnswer, DigestRequest, Empty, Kind, MemoryUsageAnswer, NodeMemory, NodeStatus, PlacementAnswer,
    PlacementRequest, ReplaceNode, ReplaceReplica,
};
use stoa_protocol::repartition::{Repartition, RepartitionRequest, RepartitionsAnswer};
use stoa_protocol::tagged::Tagged;
use stoa_protocol::traffic::TrafficAnswer;
use stoa_protocol::{NodeId, PartitionId, PartitionSetId, Wire};

use crate::cluster::client::{Client, OPEN_DEADLINE};
use crate::error::{AdminError, CallError, admin_error, check_deadline, local_error};

/// The memory of the caller's projects in a cluster.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct ClusterMemory {
    /// Each project on the node where it is closest to its limit, or else largest. Sorted by name.
    pub projects: Vec<ProjectMemory>,
    /// Nodes with replicas that did not respond, or whose release does not measure projects.
    pub unreachable: Vec<NodeId>,
}

impl<T: Transport> Client<T> {
    /// Replaces a replica with a new one on a node in the same zone, or rebuilds it on its current node. It returns
    /// once the metadata group has committed the move, which then runs in the background. Repeating the call changes
    /// nothing.
    ///
    /// # Errors
    /// [`AdminError`]: rejected if the partition, replica or node does not exist, the destination is in another zone,
    /// or the partition is already being moved.
    pub async fn replace_replica(
        &self,
        asked: ReplaceReplica,
        deadline: Duration,
    ) -> Result<PlacementAnswer, AdminError> {
        self.change_placement("replica replacement", PlacementRequest::Replica(asked), deadline).await
    }

    /// Discards a node's data. All of its replicas are rebuilt when the node next starts with a new data directory.
    ///
    /// # Errors
    /// [`AdminError`]: rejected if the node does not exist, it already has another data directory, or the replicas that
    /// were lost with another node have not been rebuilt yet.
    pub async fn replace_node(&self, asked: ReplaceNode, deadline: Duration) -> Result<PlacementAnswer, AdminError> {
        self.change_placement("replacement of the node's replicas", PlacementRequest::Node(asked), deadline).await
    }

    /// Aborts a move that has not started to change the voters.
    ///
    /// # Errors
    /// [`AdminError`]: rejected if the move does not exist or can no longer be aborted.
    pub async fn abort_move(&self, asked: AbortMove, deadline: Duration) -> Result<PlacementAnswer, AdminError> {
        self.change_placement("request to abort the move", PlacementRequest::Abort(asked), deadline).await
    }

    /// Asks every node with replicas for the projects that have rows or a memory quota.
    pub async fn project_memory(&self, deadline: Duration) -> ClusterMemory {
        let (map, mut all) = (self.map(), ClusterMemory::default());
        let nodes = map.nodes.iter().map(|node| node.id);
        let nodes = Vec::from_iter(nodes.filter(|node| map.sets.iter().any(|set| set.share_of(*node) > 0.0)));
        let asked = Vec::from_iter(nodes.iter().map(|node| self.project_memory_on(*node, deadline)));
        for (node, response) in nodes.into_iter().zip(join_all(asked).await) {
            match response {
                Ok((_, Some(projects))) => all.projects.extend(projects),
                _ => all.unreachable.push(node),
            }
        }
        all.projects.sort_by_cached_key(|of| (of.project.clone(), of.free().unwrap_or(u64::MAX), Reverse(of.used)));
        all.projects.dedup_by(|next, first| next.project == first.project);
        all
    }

    /// [`Self::memory_usage`], with the caller's projects on that node unless its release does not measure them.
    ///
    /// # Errors
    /// If the node does not respond.
    pub async fn project_memory_on(
        &self,
        node: NodeId,
        deadline: Duration,
    ) -> Result<(MemoryUsageAnswer, Option<Vec<ProjectMemory>>), AdminError> {
        let mut request = Tagged::from(Empty);
        request.fields.set(WANTS_USAGE, Some(&true));
        let response: Tagged<MemoryUsageAnswer> =
            self.ask("memory usage request", self.peer(node)?, Kind::Room, &request, deadline).await?;
        Ok((response.message, response.fields.value(USAGE)?.map(|usage| usage.projects)))
    }

    /// Splits a partition in two. It returns once the metadata group has committed the split, which then runs in the
    /// background. Repeating the call changes nothing.
    ///
    /// # Errors
    /// [`AdminError`]: rejected if there is no such partition, or another of its set is being split or merged.
    pub async fn split(&self, partition: PartitionId, deadline: Duration) -> Result<Repartition, AdminError> {
        self.begin_repartition("split", RepartitionRequest::Split(partition), deadline).await
    }

    /// Merges a partition with the next one of its set. In other respects it is like [`split`](Self::split).
    ///
    /// # Errors
    /// As for [`split`](Self::split).
    pub async fn merge(&self, partition: PartitionId, deadline: Duration) -> Result<Repartition, AdminError> {
        self.begin_repartition("merge", RepartitionRequest::Merge(partition), deadline).await
    }

    /// Aborts a split or merge by its ID.
    ///
    /// # Errors
    /// [`AdminError`]: rejected if the new partitions have already taken over.
    pub async fn abort_repartition(&self, id: PartitionSetId, deadline: Duration) -> Result<(), AdminError> {
        self.repartition("request to abort the split or merge", RepartitionRequest::Abort(id), deadline).await.map(drop)
    }

    async fn begin_repartition(
        &self,
        what: &'static str,
        asked: RepartitionRequest,
        deadline: Duration,
    ) -> Result<Repartition, AdminError> {
        let missing = || local_error(format!("the {what} is missing from the response"));
        let begun = self.repartition(what, asked, deadline).await?.pop();
        begun.ok_or_else(|| admin_error(what, missing(), Duration::ZERO, 1))
    }

    async fn repartition(
        &self,
        what: &'static str,
        asked: RepartitionRequest,
        deadline: Duration,
    ) -> Result<Vec<Repartition>, AdminError> {
        let answer: RepartitionsAnswer = self.ask_metadata(what, Kind::Repartition, &asked, deadline).await?;
        self.inner.shared.observe_version(answer.version);
        Ok(answer.repartitions)
    }

    async fn change_placement(
        &self,
        what: &'static str,
        request: PlacementRequest,
        deadline: Duration,
    ) -> Result<PlacementAnswer, AdminError> {
        let answer: PlacementAnswer = self.ask_metadata(what, Kind::Placement, &request, deadline).await?;
        self.inner.shared.observe_version(answer.version);
        Ok(answer)
    }

    /// The status that a node in the map reports about itself.
    ///
    /// # Errors
    /// [`AdminError`].
    pub async fn status(&self, node: NodeId, deadline: Duration) -> Result<NodeStatus, AdminError> {
        self.ask("status request", self.peer(node)?, Kind::Status, &Empty, deadline).await
    }

    /// The status of the node at an address, whether or not it is in the map.
    ///
    /// # Errors
    /// [`AdminError`].
    pub async fn status_at(&self, addr: SocketAddr, deadline: Duration) -> Result<NodeStatus, AdminError> {
        self.ask("status request", Peer { addr, node: None }, Kind::Status, &Empty, deadline).await
    }

    /// A node's memory usage, by feature group.
    ///
    /// # Errors
    /// [`AdminError`]: rejected by nodes of earlier releases, which do not support the request.
    pub async fn memory(&self, node: NodeId, deadline: Duration) -> Result<NodeMemory, AdminError> {
        self.ask("memory usage request", self.peer(node)?, Kind::Memory, &Empty, deadline).await
    }

    /// How close a node is to its memory limit, and how much memory its process uses.
    ///
    /// # Errors
    /// [`AdminError`]: rejected by nodes of earlier releases, which do not support the request.
    pub async fn memory_usage(&self, node: NodeId, deadline: Duration) -> Result<MemoryUsageAnswer, AdminError> {
        self.ask("free memory request", self.peer(node)?, Kind::Room, &Empty, deadline).await
    }

    /// Statistics on the requests that a node has served in the last hour.
    ///
    /// # Errors
    /// [`AdminError`]: rejected by nodes of earlier releases, which do not support the request.
    pub async fn traffic(&self, node: NodeId, deadline: Duration) -> Result<TrafficAnswer, AdminError> {
        self.ask("traffic statistics request", self.peer(node)?, Kind::Traffic, &Empty, deadline).await
    }

    /// The projects that are open to every caller, according to one node.
    ///
    /// # Errors
    /// [`AdminError`]: rejected by nodes of earlier releases, which do not support the request.
    pub async fn open_projects(&self, node: NodeId, deadline: Duration) -> Result<OpenAnswer, AdminError> {
        self.ask("request for open projects", self.peer(node)?, Kind::Open, &Empty, deadline).await
    }

    /// A node's audit log from a given record on: who changed what, and who was denied access.
    ///
    /// # Errors
    /// [`AdminError`]: rejected unless the caller administers the cluster.
    pub async fn audit(
        &self,
        node: NodeId,
        request: &AuditRequest,
        deadline: Duration,
    ) -> Result<AuditAnswer, AdminError> {
        self.ask("audit request", self.peer(node)?, Kind::Audit, request, deadline).await
    }

    /// The logical digests of a node's replica of a partition.
    ///
    /// # Errors
    /// [`AdminError`].
    pub async fn digest(
        &self,
        node: NodeId,
        partition: PartitionId,
        deadline: Duration,
    ) -> Result<DigestAnswer, AdminError> {
        self.ask("digest request", self.peer(node)?, Kind::Digest, &DigestRequest { partition }, deadline).await
    }

    pub(crate) async fn ask<R: Wire, A: Wire>(
        &self,
        what: &'static str,
        to: Peer,
        kind: impl Into<AnyKind>,
        request: &R,
        deadline: Duration,
    ) -> Result<A, AdminError> {
        check_deadline(deadline)?;
        let shared = &*self.inner.shared;
        let started = shared.now();
        let result = shared.call(to, kind, &shared.body(request), deadline).await;
        let answer = result.and_then(|(_, body)| {
            A::from_bytes(&body).map_err(|error| CallError::Unfit { from: to.addr, what: error.to_string() })
        });
        answer.map_err(|error| admin_error(what, error, shared.now().since(started), 1))
    }

    /// Makes a node take cluster time from the nodes' clocks after they have jumped, and returns the new time. Call it
    /// for every node.
    ///
    /// # Errors
    /// Rejected unless the caller is an operator, and most clocks agree and are within a minute of `expected_us`.
    pub async fn accept_clocks(&self, node: NodeId, expected_us: Option<i64>) -> Result<i64, AdminError> {
        let kind = AnyKind::Added(AddedKind::AcceptClocks);
        self.ask("clock change", self.peer(node)?, kind, &expected_us, OPEN_DEADLINE).await
    }
}
