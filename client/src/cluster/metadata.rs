//! Requests for cluster metadata that several of the client's modules share.

use std::time::Duration;

use futures_util::future::join_all;
use stoa_env::{BootTime, Peer, Transport};
use stoa_protocol::added_operations::{AddedOperation, AnyKind};
use stoa_protocol::catalog::{FeatureGroup, parse_full_name};
use stoa_protocol::federation_status::FederationStatus;
use stoa_protocol::message::{Empty, GroupRequest, Kind};
use stoa_protocol::operations::Encoded;
use stoa_protocol::repartition::{Repartition, RepartitionsAnswer};
use stoa_protocol::tagged::Tagged;
use stoa_protocol::{ClusterMap, NodeId, Wire};

use crate::cluster::bootstrap::check_map;
use crate::cluster::client::{Client, OPEN_DEADLINE};
use crate::cluster::leader_call::ask_metadata_leader_tagged;
use crate::cluster::older_nodes::{federation_upgrade_needed, operation_upgrade_needed, or_empty};
use crate::error::{AdminError, admin_error, check_deadline};

/// How long a drop waits for a node to apply it. Healthy nodes take milliseconds; one that is down costs this much.
const PROPAGATION_LIMIT: Duration = Duration::from_secs(1);

impl<T: Transport> Client<T> {
    /// Fetches a node's current map. The client adopts it if it is newer than its own.
    ///
    /// # Errors
    /// [`AdminError`].
    pub async fn fetch_map(&self, node: NodeId, deadline: Duration) -> Result<ClusterMap, AdminError> {
        check_deadline(deadline)?;
        let to = self.peer(node)?;
        let shared = &*self.inner.shared;
        let body = shared.body(&Empty);
        let result = shared.call_node(node, to, Kind::Map, &body, deadline).await;
        let map = result
            .and_then(|body| check_map(to.addr, shared.routes().map().cluster, &body))
            .map_err(|error| admin_error("partition map request", error, deadline, 1))?;
        shared.take_map(map.clone());
        Ok(map)
    }

    /// The running and recently completed splits and merges, oldest first. Aborted ones are not included.
    ///
    /// # Errors
    /// [`AdminError`]: rejected by nodes of earlier releases, which do not support the request.
    pub async fn repartitions(&self) -> Result<Vec<Repartition>, AdminError> {
        let answer = self.fetch::<_, RepartitionsAnswer>(Kind::Repartitions, &Empty).await;
        let answer =
            answer.map_err(|error| admin_error("request to list splits and merges", error, OPEN_DEADLINE, 1))?;
        self.inner.shared.wait_for_seen_map(OPEN_DEADLINE).await;
        Ok(answer.repartitions)
    }

    /// The federation as this cluster knows it. A standalone cluster has an empty name.
    ///
    /// # Errors
    /// [`AdminError`] if the metadata group has no leader.
    pub async fn federation(&self) -> Result<FederationStatus, AdminError> {
        let status = self.ask_metadata("federation status request", Kind::Federation, &Empty, OPEN_DEADLINE).await;
        or_empty(status.map_err(federation_upgrade_needed))
    }

    pub(crate) async fn definition_of(&self, group: &str) -> Result<FeatureGroup, AdminError> {
        let (project, name, version) = parse_full_name("the name of a feature group", group)?;
        let found = self.fetch(Kind::Group, &GroupRequest { project, name, version }).await;
        found
            .map(|group: Tagged<_>| group.message)
            .map_err(|error| admin_error("feature group lookup", error, OPEN_DEADLINE, 1))
    }

    /// Waits for all nodes to apply the newest metadata that this client has seen, so that none still serves what was
    /// just dropped.
    /// The drop is committed either way, so half of the time until `end` is left for the caller.
    pub(crate) async fn wait_for_nodes(&self, end: BootTime) {
        let limit = PROPAGATION_LIMIT.min(end.since(self.inner.shared.now()) / 2);
        join_all(self.map().nodes.iter().map(|node| self.fetch_map(node.id, limit))).await;
    }

    pub(crate) fn peer(&self, node: NodeId) -> Result<Peer, AdminError> {
        let routes = self.inner.shared.routes();
        let known = || routes.map().nodes.iter().map(|info| info.id).collect();
        routes.peer(node).ok_or_else(|| AdminError::NoNode { node, known: known() })
    }

    /// Sends an [added operation](stoa_protocol::added_operations) to the metadata leader. The rejection by a node that
    /// predates the operation becomes `WrongVersion`.
    pub(crate) async fn ask_added<O: AddedOperation>(
        &self,
        what: &'static str,
        request: &O::Request,
        deadline: Duration,
    ) -> Result<O::Answer, AdminError> {
        let result = self.ask_metadata(what, AnyKind::Added(O::KIND), request, deadline).await;
        result.map_err(|error| operation_upgrade_needed(error, O::KIND.version()))
    }

    pub(crate) async fn ask_metadata<R: Wire, A: Wire + Send>(
        &self,
        what: &'static str,
        kind: impl Into<AnyKind>,
        request: &R,
        deadline: Duration,
    ) -> Result<A, AdminError> {
        self.ask_metadata_tagged(what, kind.into(), Encoded(request.to_bytes()).into(), deadline).await
    }

    pub(crate) async fn ask_metadata_tagged<A: Wire + Send>(
        &self,
        what: &'static str,
        kind: AnyKind,
        request: Tagged<Encoded>,
        deadline: Duration,
    ) -> Result<A, AdminError> {
        check_deadline(deadline)?;
        let shared = &*self.inner.shared;
        let started = shared.now();
        let answer = ask_metadata_leader_tagged(shared, kind, request, started.plus(deadline)).await;
        answer.map_err(|failure| admin_error(what, failure.last, shared.now().since(started), failure.attempts))
    }
}
