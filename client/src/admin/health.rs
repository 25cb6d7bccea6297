//! Cluster health, node lifecycle, and confirmation that a metadata change has reached every node.

use std::time::Duration;

use futures_util::future::join_all;
use stoa_env::Transport;
use stoa_protocol::about::Subject;
use stoa_protocol::added_operations::{GetDataHealth, GetTrends};
use stoa_protocol::data_health::DataHealth;
use stoa_protocol::federation::Location;
use stoa_protocol::health::ClusterHealth;
use stoa_protocol::hydration::{HYDRATION, Hydration, WANTS_HYDRATION};
use stoa_protocol::machine::{MACHINE, WANTS_MACHINE};
use stoa_protocol::message::{Empty, Kind, MemoryUsageAnswer, VersionAnswer};
use stoa_protocol::placement::LifecycleRequest;
use stoa_protocol::settings::{SETTINGS, SharedSettings, WANTS_SETTINGS};
use stoa_protocol::tagged::Tagged;
use stoa_protocol::trends::{TrendsRequest, ViewTrends};
use stoa_protocol::{NodeId, Wire};

use crate::admin::gather::Gathered;
use crate::cluster::client::{Client, NODE_LIMIT, nodes_by_preference};
use crate::cluster::leader_call::ASSESSMENT_LIMIT;
use crate::error::{AdminError, admin_error, check_deadline};

const PING_LIMIT: Duration = Duration::from_secs(1);
/// How long a node gets to confirm a metadata version.
const CONFIRM_LIMIT: Duration = Duration::from_secs(3);

/// How long a member cluster has for its data health report. It allows for one of its nodes being down.
const REPORT_TIMEOUT: Duration = Duration::from_secs(6);

impl<T: Transport> Client<T> {
    /// The health of every node, assessed now. It works without a metadata leader.
    ///
    /// # Errors
    /// [`AdminError`]: rejected if all reachable nodes run a release without the health model.
    pub async fn health(&self, deadline: Duration) -> Result<ClusterHealth, AdminError> {
        const WHAT: &str = "health request";
        check_deadline(deadline)?;
        let shared = &*self.inner.shared;
        let end = shared.now().plus(deadline);
        let (mut first, mut failure, mut unreached) = (None, None, None);
        let routes = shared.routes();
        let mut nodes = nodes_by_preference(shared, &routes);
        // The metadata nodes are in three zones, so a zone outage costs one attempt.
        nodes.sort_by_key(|node| {
            (shared.nodes().peers.is_ejected(*node), routes.map().root.iter().all(|of| of.node != *node))
        });
        for node in nodes {
            let (Some(to), left) = (routes.peer(node), end.since(shared.now())) else { continue };
            if left.is_zero() {
                break;
            }
            if let Err(error) = shared.call_node(node, to, Kind::Ping, &shared.body(&Empty), left.min(PING_LIMIT)).await
            {
                unreached = Some(admin_error(WHAT, error, deadline - left, 1));
                continue;
            }
            let answer = self.ask(WHAT, to, Kind::Health, &Empty, left.min(ASSESSMENT_LIMIT)).await;
            match answer.map(|health: Tagged<ClusterHealth>| health.message) {
                // A node that cannot reach the metadata leader may be the isolated one, so ask a second.
                Ok(health) if health.planner.is_some() || health.is_healthy() || first.is_some() => return Ok(health),
                Ok(health) => first = Some(health),
                // The rejection by an earlier release must not hide an upgraded node's temporary error.
                Err(error @ AdminError::Rejected { .. }) => failure = failure.or(Some(error)),
                Err(error) => failure = Some(error),
            }
        }
        first.ok_or_else(|| failure.or(unreached).unwrap_or(AdminError::Deadline { given: deadline }))
    }

    /// A node's progress in loading rows from snapshots into memory, unless its release does not report it.
    ///
    /// # Errors
    /// If the node does not respond, or predates tagged fields.
    pub async fn hydration(&self, node: NodeId, deadline: Duration) -> Result<Option<Hydration>, AdminError> {
        let mut request = Tagged::from(Empty);
        request.fields.set(WANTS_HYDRATION, Some(&true));
        let response: Tagged<MemoryUsageAnswer> =
            self.ask("hydration request", self.peer(node)?, Kind::Room, &request, deadline).await?;
        Ok(response.fields.value(HYDRATION)?)
    }

    /// A node's values of the settings that must be equal on all nodes, unless its release does not report them.
    ///
    /// # Errors
    /// If the node does not respond, or predates tagged fields.
    pub async fn shared_settings(
        &self,
        node: NodeId,
        deadline: Duration,
    ) -> Result<Option<SharedSettings>, AdminError> {
        let mut request = Tagged::from(Empty);
        request.fields.set(WANTS_SETTINGS, Some(&Empty));
        let response: Tagged<MemoryUsageAnswer> =
            self.ask("settings request", self.peer(node)?, Kind::Room, &request, deadline).await?;
        Ok(response.fields.value(SETTINGS)?)
    }

    /// A number that is equal for the nodes on one machine. `None` if the node does not report it.
    ///
    /// # Errors
    /// [`AdminError`].
    pub async fn machine(&self, node: NodeId, deadline: Duration) -> Result<Option<u64>, AdminError> {
        let mut request = Tagged::from(Empty);
        request.fields.set(WANTS_MACHINE, Some(&true));
        let response: Tagged<MemoryUsageAnswer> =
            self.ask("machine request", self.peer(node)?, Kind::Room, &request, deadline).await?;
        Ok(response.fields.value(MACHINE)?)
    }

    /// Drains, undrains or removes a node, or pauses or resumes placement. It returns once the change is committed;
    /// replicas then move in the background. Repeating a request changes nothing.
    ///
    /// # Errors
    /// [`AdminError`]: rejected, with nothing changed, if the request is impossible or unsafe.
    pub async fn lifecycle(&self, request: LifecycleRequest, deadline: Duration) -> Result<(), AdminError> {
        let what = match request {
            LifecycleRequest::Drain(_) => "drain request",
            LifecycleRequest::Undrain(_) => "undrain request",
            LifecycleRequest::Remove(_) => "removal request",
            LifecycleRequest::Pause | LifecycleRequest::Resume => "placement request",
        };
        self.ask_version(what, Kind::Lifecycle, &request, deadline).await
    }

    /// Waits up to 3 s for every node to apply all committed metadata changes, such as a revoked key. Returns the
    /// nodes that have not confirmed, each with the reason.
    ///
    /// # Errors
    /// [`AdminError`], if the metadata group does not answer before the deadline.
    pub async fn unconfirmed_nodes(&self, deadline: Duration) -> Result<Vec<(NodeId, String)>, AdminError> {
        let shared = &*self.inner.shared;
        let end = shared.now().plus(deadline);
        self.ask_version("metadata version request", Kind::Version, &Empty, deadline).await?;
        shared.wait_for_seen_map(NODE_LIMIT.min(end.since(shared.now()) / 2)).await;
        let limit = end.since(shared.now()).clamp(Duration::from_millis(1), CONFIRM_LIMIT);
        // A node serves a map request only once it has the newest version that the client has seen.
        let confirm = |node| async move { self.fetch_map(node, limit).await.err().map(|why| (node, why.to_string())) };
        let nodes: Vec<NodeId> = self.map().nodes.iter().map(|node| node.id).collect();
        Ok(join_all(nodes.into_iter().map(confirm)).await.into_iter().flatten().collect())
    }

    /// This cluster's report on a project, feature group or view, or on everything that the caller may see.
    ///
    /// # Errors
    /// [`AdminError`]: rejected if the caller may not see the subject, or before cluster version 18.
    pub async fn data_health(&self, subject: Option<&Subject>, deadline: Duration) -> Result<DataHealth, AdminError> {
        self.ask_added::<GetDataHealth>("data health request", &subject.cloned(), deadline).await
    }

    /// Like [`Self::data_health`], from this cluster and, in a home cluster, from the members concerned. Each report
    /// comes with the name of its cluster, which is empty for a standalone one.
    ///
    /// # Errors
    /// [`AdminError`] if this cluster fails.
    pub async fn all_data_health(
        &self,
        subject: Option<&Subject>,
        deadline: Duration,
    ) -> Result<Gathered<Vec<(String, DataHealth)>>, AdminError> {
        let (own, federation) = (self.data_health(subject, deadline).await?, self.federation().await?);
        let mut all = Gathered { found: vec![(federation.name.clone(), own)], missing: Vec::new() };
        let project = subject.and_then(Subject::project);
        if !federation.is_home() || !self.inner.shared.transport.reaches_other_clusters() {
            let primary = project.and_then(|project| federation.elsewhere(project));
            all.missing.extend(primary.map(|name| (name.to_owned(), "ask that cluster or the home cluster".into())));
            return Ok(all);
        }
        let is_wanted = |cluster: &str| {
            let is_there = |Location { definition, .. }: &Location| {
                project.is_none_or(|name| name == definition.project) && definition.clusters().any(|of| of == cluster)
            };
            cluster != federation.name && federation.projects.iter().any(is_there)
        };
        let ask = |client: Self| async move { client.data_health(subject, deadline).await };
        for (cluster, answer) in self.ask_clusters(&federation, is_wanted, REPORT_TIMEOUT.min(deadline), ask).await {
            match answer {
                Ok(report) => all.found.push((cluster, report)),
                Err(error) => all.missing.push((cluster, error.message)),
            }
        }
        Ok(all)
    }

    /// The past results of a view's drift checks, for the requested features that the caller may read.
    ///
    /// # Errors
    /// [`AdminError`]: rejected if the caller may read none of them, or before cluster version 24.
    pub async fn trends(&self, request: &TrendsRequest, deadline: Duration) -> Result<ViewTrends, AdminError> {
        self.ask_added::<GetTrends>("trends request", request, deadline).await
    }

    async fn ask_version(
        &self,
        what: &'static str,
        kind: Kind,
        request: &impl Wire,
        deadline: Duration,
    ) -> Result<(), AdminError> {
        let VersionAnswer { version } = self.ask_metadata(what, kind, request, deadline).await?;
        self.inner.shared.observe_version(version);
        Ok(())
    }
}
