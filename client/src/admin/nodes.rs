//! Administrative calls.

use std::net::SocketAddr;
use std::time::Duration;

use stoa_env::{Peer, Transport};
use stoa_protocol::access::{AuditAnswer, AuditRequest, OpenAnswer};
use stoa_protocol::added_operations::{AddedKind, AnyKind};
use stoa_protocol::message::{
    AbortMove, DigestAnswer, DigestRequest, Empty, Kind, NodeMemory, NodeStatus, PlacementAnswer, PlacementRequest,
    ReplaceNode, ReplaceReplica, RoomAnswer,
};
use stoa_protocol::traffic::TrafficAnswer;
use stoa_protocol::{NodeId, PartitionId, Wire};

use crate::cluster::client::{Client, OPEN_DEADLINE};
use crate::cluster::leader_call::ask_root;
use crate::error::{AdminError, CallError, check_deadline, failed};

impl<T: Transport> Client<T> {
    /// Has a replica of a partition replaced by a new one on a node of the same zone, or on its own node by one that is
    /// built anew. Answers once the root group has taken it; the move goes on by itself. The same call again changes
    /// nothing.
    ///
    /// # Errors
    /// [`AdminError`]: rejected if there is no such partition, replica or node, the zone is another one, or a move of the
    /// partition is under way.
    pub async fn replace_replica(
        &self,
        asked: ReplaceReplica,
        deadline: Duration,
    ) -> Result<PlacementAnswer, AdminError> {
        self.place("replica replacement", PlacementRequest::Replica(asked), deadline).await
    }

    /// Gives up the data of a node: all its replicas are built anew by the next data directory that comes with its number.
    ///
    /// # Errors
    /// [`AdminError`]: rejected if there is no such node, if it has another data directory by now, or if what was lost with
    /// another node is not whole again.
    pub async fn replace_node(&self, asked: ReplaceNode, deadline: Duration) -> Result<PlacementAnswer, AdminError> {
        self.place("replacement of the node's replicas", PlacementRequest::Node(asked), deadline).await
    }

    /// Gives up a move that has not begun to change voters.
    ///
    /// # Errors
    /// [`AdminError`]: rejected if there is no such move, or if it has come too far.
    pub async fn abort_move(&self, asked: AbortMove, deadline: Duration) -> Result<PlacementAnswer, AdminError> {
        self.place("request to abort the move", PlacementRequest::Abort(asked), deadline).await
    }

    async fn place(
        &self,
        what: &'static str,
        request: PlacementRequest,
        deadline: Duration,
    ) -> Result<PlacementAnswer, AdminError> {
        check_deadline(deadline)?;
        let shared = &*self.inner.shared;
        let started = shared.now();
        let end = started.plus(deadline);
        let result = ask_root(shared, Kind::Placement, &request, end).await;
        let answer: PlacementAnswer =
            result.map_err(|failure| failed(what, failure.last, shared.now().since(started), failure.attempts))?;
        shared.hear_of_map(answer.version);
        Ok(answer)
    }

    /// What a node of the map knows of itself.
    ///
    /// # Errors
    /// [`AdminError`].
    pub async fn status(&self, node: NodeId, deadline: Duration) -> Result<NodeStatus, AdminError> {
        let to = self.peer(node)?;
        self.ask("status request", to, Kind::Status, &Empty, deadline).await
    }

    /// What the node at an address knows of itself, be it in the map or not.
    ///
    /// # Errors
    /// [`AdminError`].
    pub async fn status_at(&self, addr: SocketAddr, deadline: Duration) -> Result<NodeStatus, AdminError> {
        self.ask("status request", Peer { addr, node: None }, Kind::Status, &Empty, deadline).await
    }

    /// What a node's memory is used for, by group.
    ///
    /// # Errors
    /// [`AdminError`]: rejected by a node of an earlier version, which does not know the question.
    pub async fn memory(&self, node: NodeId, deadline: Duration) -> Result<NodeMemory, AdminError> {
        let to = self.peer(node)?;
        self.ask("memory usage request", to, Kind::Memory, &Empty, deadline).await
    }

    /// How full a node's memory is, and what its process has.
    ///
    /// # Errors
    /// [`AdminError`]: rejected by a node of an earlier version, which does not know the question.
    pub async fn room(&self, node: NodeId, deadline: Duration) -> Result<RoomAnswer, AdminError> {
        let to = self.peer(node)?;
        self.ask("free memory request", to, Kind::Room, &Empty, deadline).await
    }

    /// What a node has answered in the last hour.
    ///
    /// # Errors
    /// [`AdminError`]: rejected by a node of an earlier version, which does not know the question.
    pub async fn traffic(&self, node: NodeId, deadline: Duration) -> Result<TrafficAnswer, AdminError> {
        self.ask("traffic statistics request", self.peer(node)?, Kind::Traffic, &Empty, deadline).await
    }

    /// Which projects are open to everybody, as a node knows it.
    ///
    /// # Errors
    /// [`AdminError`]: rejected by a node of an earlier version, which does not know the question.
    pub async fn open_projects(&self, node: NodeId, deadline: Duration) -> Result<OpenAnswer, AdminError> {
        let to = self.peer(node)?;
        self.ask("request for open projects", to, Kind::Open, &Empty, deadline).await
    }

    /// Who changed what at a node, and who was refused, from a record on.
    ///
    /// # Errors
    /// [`AdminError`]: rejected for those who do not administrate the cluster.
    pub async fn audit(
        &self,
        node: NodeId,
        request: &AuditRequest,
        deadline: Duration,
    ) -> Result<AuditAnswer, AdminError> {
        let to = self.peer(node)?;
        self.ask("audit request", to, Kind::Audit, request, deadline).await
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
        let to = self.peer(node)?;
        self.ask("digest request", to, Kind::Digest, &DigestRequest { partition }, deadline).await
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
        answer.map_err(|error| failed(what, error, shared.now().since(started), 1))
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
