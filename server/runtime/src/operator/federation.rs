//! The status of all clusters of a federation, as `--json` and the HTTP API show it. The comments appear in the OpenAPI
//! document.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join3;
use serde::Serialize;
use stoa_client::{AdminError, Client};
use stoa_env::Transport;
use stoa_protocol::federation::ClusterInfo;
use stoa_protocol::federation_status::{DISCONNECTED_AFTER_US, FederationStatus, MemberStatus, MirrorStatus};
use stoa_protocol::search::{FOUND_MAX, FoundKind, SearchRequest};
use stoa_protocol::{ClusterId, ErrorBody, ErrorCode};
use utoipa::ToSchema;

use super::rejection;
use super::sources::seconds;
use crate::operator::survey::{Overview, node_statuses};

/// How long a node, a cluster's health check, and a whole cluster get to respond.
const NODE_LIMIT: Duration = Duration::from_secs(2);
const HEALTH_LIMIT: Duration = Duration::from_secs(5);
const CLUSTER_LIMIT: Duration = Duration::from_secs(8);

/// A cluster that did not respond, or has not confirmed a change.
#[derive(Debug, Serialize, ToSchema)]
pub struct MissingCluster {
    /// Its name.
    pub cluster: String,
    /// What went wrong.
    pub reason: String,
}

impl MissingCluster {
    /// Converts the client's pairs of name and reason.
    pub fn list(pairs: Vec<(String, String)>) -> Vec<Self> {
        pairs.into_iter().map(|(cluster, reason)| Self { cluster, reason }).collect()
    }
}

/// The clusters of a federation, limited to the projects that the caller may see.
#[derive(Debug, Serialize, ToSchema)]
pub struct Federation {
    /// The name of the cluster that was asked. Null if it is standalone.
    pub cluster: Option<String>,
    /// All clusters, starting with the home cluster.
    pub clusters: Vec<FederatedCluster>,
}

/// One cluster of a federation.
#[derive(Debug, Serialize, ToSchema)]
pub struct FederatedCluster {
    /// Its name.
    pub name: String,
    /// Its cluster ID.
    pub id: String,
    /// `home` or `member`.
    pub role: &'static str,
    /// Its seed nodes.
    pub seeds: Vec<String>,
    /// `healthy`, `unhealthy`, `unreachable`, or `no_access` if the caller's credentials are not valid there.
    pub health: &'static str,
    /// The reason for any other health than `healthy`.
    pub problem: Option<String>,
    /// The projects whose writes it accepts.
    pub projects: BTreeSet<String>,
    /// A member's copy of the catalog. Null if neither it nor the home cluster has reported on it.
    pub catalog: Option<CatalogCopy>,
    /// The feature groups that it copies from other clusters. Empty if it did not respond.
    pub mirrors: Vec<Mirror>,
    /// The callers that it rejects. Only operators see them.
    pub denied: Vec<String>,
}

/// A member's copy of the catalog.
#[derive(Debug, Serialize, ToSchema)]
pub struct CatalogCopy {
    /// Whether the member is in contact with the home cluster. Revocations wait while it is not.
    pub connected: bool,
    /// The time since it last synchronized, if it ever has.
    pub age_seconds: Option<f64>,
    /// Why it differs from the home cluster's catalog.
    pub problems: Vec<String>,
}

/// A read-only copy of a feature group.
#[derive(Debug, Serialize, ToSchema)]
pub struct Mirror {
    /// The feature group.
    pub group: String,
    /// The cluster that it is copied from.
    pub source: String,
    /// `unused`, `copying`, `streaming` or `stalled`.
    pub state: &'static str,
    /// An upper estimate of how far it is behind. Null until it has been complete.
    pub lag_seconds: Option<f64>,
    /// The progress of the current scan, from 0 to 100.
    pub scanned_percent: u8,
    /// Why it is stalled.
    pub problem: Option<String>,
}

/// A cluster's own report.
struct Reply {
    /// `None` while it has no metadata leader.
    status: Option<FederationStatus>,
    problem: Option<String>,
    /// At home, all projects: the status omits those that were never assigned.
    projects: Vec<String>,
}

impl Federation {
    /// Asks all clusters concurrently. It fails only if the client's own cluster has no metadata leader.
    pub async fn collect<T: Transport>(client: &Client<T>) -> Result<Self, AdminError> {
        let own = client.federation().await?;
        let replies = client.ask_clusters(&own, |_| true, CLUSTER_LIMIT, Reply::of).await;
        let home = replies.first().and_then(|(_, reply)| reply.as_ref().ok()?.status.as_ref()).unwrap_or(&own);
        let clusters =
            own.clusters.iter().zip(&replies).map(|(info, (_, reply))| FederatedCluster::new(info, reply, home));
        let primaries = own.projects.iter().map(|location| &location.definition.cluster);
        let awaited = BTreeSet::from_iter(primaries.filter(|name| own.clusters.iter().all(|of| of.name != **name)));
        let clusters = clusters.chain(awaited.into_iter().map(|name| FederatedCluster::awaited(name, home)));
        Ok(Self { cluster: Some(own.name.clone()).filter(|name| !name.is_empty()), clusters: clusters.collect() })
    }
}

impl Reply {
    async fn of<T: Transport>(client: Client<T>) -> Result<Self, AdminError> {
        let map = client.map();
        let (status, nodes, health) =
            join3(client.federation(), node_statuses(&client, &map, NODE_LIMIT), client.health(HEALTH_LIMIT)).await;
        let status = match status {
            Err(error) if rejection(&error).is_some() || nodes.values().all(Result::is_err) => return Err(error),
            status => status,
        };
        let problem = Overview { map, nodes, health }.problem().or(status.as_ref().err().map(ToString::to_string));
        let mut projects = Vec::new();
        if status.as_ref().is_ok_and(FederationStatus::is_home) {
            let request = SearchRequest { kind: Some(FoundKind::Project), limit: FOUND_MAX, ..Default::default() };
            projects = client.search(&request).await?.found.into_iter().map(|found| found.name).collect();
        }
        Ok(Self { status: status.ok(), problem, projects })
    }
}

impl FederatedCluster {
    /// Whether an operator should look at it.
    pub fn needs_attention(&self) -> bool {
        matches!(self.health, "unhealthy" | "unreachable")
            || self.catalog.as_ref().is_some_and(|copy| !copy.connected || !copy.problems.is_empty())
            || self.mirrors.iter().any(|mirror| mirror.problem.is_some())
    }

    /// A cluster that a restored catalog names, before the join.
    fn awaited(name: &str, known: &FederationStatus) -> Self {
        let info =
            ClusterInfo { name: name.to_owned(), id: ClusterId(0), seeds: Vec::new(), contact: Default::default() };
        let problem = "not joined since the restore; in each member, run `stoa federation join` with --replace";
        Self::new(&info, &Err(ErrorBody::new(ErrorCode::NotReady, problem)), known)
    }

    /// `known` stands in for a cluster that has not reported.
    fn new(info: &ClusterInfo, reply: &Result<Reply, ErrorBody>, known: &FederationStatus) -> Self {
        let (health, problem) = match reply {
            Ok(Reply { problem: None, .. }) => ("healthy", None),
            Ok(Reply { problem, .. }) => ("unhealthy", problem.clone()),
            Err(error) if error.code == ErrorCode::Forbidden => ("no_access", Some(error.message.clone())),
            Err(error) => ("unreachable", Some(error.message.clone())),
        };
        let own = reply.as_ref().ok().and_then(|reply| reply.status.as_ref());
        let status = if known.is_home() { known } else { own.unwrap_or(known) };
        let assigned = status.projects.iter().map(|location| &location.definition.project);
        let projects = assigned.chain(reply.iter().flat_map(|reply| &reply.projects));
        let mut catalog: Option<CatalogCopy> =
            own.and_then(|own| own.member(&info.name)).or(known.member(&info.name)).map(CatalogCopy::from);
        // Only the home cluster knows what it withholds from an older member, and which takeovers it has refused.
        if let Some((copy, at_home)) = catalog.as_mut().zip(known.member(&info.name)) {
            let more = Vec::from_iter(at_home.problems.iter().filter(|of| !copy.problems.contains(of)).cloned());
            copy.problems.extend(more);
        }
        Self {
            name: info.name.clone(),
            id: info.id.to_string(),
            role: if info.name == known.home { "home" } else { "member" },
            seeds: info.seeds.clone(),
            health,
            problem,
            projects: projects.filter(|project| status.primary(project) == info.name).cloned().collect(),
            catalog,
            mirrors: own.iter().flat_map(|own| &own.mirrors).map(Mirror::from).collect(),
            denied: own.map(|own| own.denied.clone()).unwrap_or_default(),
        }
    }
}

impl From<&MemberStatus> for CatalogCopy {
    fn from(member: &MemberStatus) -> Self {
        Self {
            connected: member.age_us.is_some_and(|us| us < DISCONNECTED_AFTER_US),
            age_seconds: member.age_us.map(seconds),
            problems: member.problems.clone(),
        }
    }
}

impl From<&MirrorStatus> for Mirror {
    fn from(mirror: &MirrorStatus) -> Self {
        Self {
            group: mirror.group.to_string(),
            source: mirror.source.clone(),
            state: mirror.state.name(),
            lag_seconds: mirror.lag_us.map(seconds),
            scanned_percent: mirror.scanned_percent,
            problem: mirror.problem.clone(),
        }
    }
}
