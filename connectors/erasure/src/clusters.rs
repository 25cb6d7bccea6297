//! Extends an erasure from a home cluster to its members. Each cluster has its own erasure lists.

use std::collections::BTreeSet;
use std::time::Duration;

use stoa_client::{AdminError, Client, Forgotten};
use stoa_env::Transport;
use stoa_protocol::catalog::Definition;
use stoa_protocol::erasure::{ErasurePlan, ErasurePlanRequest};
use stoa_protocol::erasure_status::ErasureRequest;
use stoa_protocol::federation_status::{FederationStatus, MirrorState};
use stoa_protocol::{DecodeError, ErrorCode, KeyValue};

/// Each request has its own deadline, but an erasure can scan whole feature groups.
const CLUSTER_LIMIT: Duration = Duration::from_hours(24);
/// A connected member synchronizes every second.
const CURRENT_US: i64 = 5_000_000;

/// The erasure in one cluster.
pub(super) struct Erased<T: Transport> {
    pub client: Client<T>,
    /// Limited to the feature groups that have rows there.
    pub forgotten: Forgotten,
    /// The plan with all feature groups in that cluster's catalog.
    pub plan: ErasurePlan,
    federation: FederationStatus,
}

impl<T: Transport> Erased<T> {
    pub async fn run(
        client: Client<T>,
        request: &ErasurePlanRequest,
        keys: &[Vec<KeyValue>],
        record: ErasureRequest,
    ) -> Result<Self, AdminError> {
        let mut forgotten = client.forget_recorded(request, keys, record).await?;
        let (plan, results) = (forgotten.plan.clone(), std::mem::take(&mut forgotten.groups));
        let mut this = Self { federation: client.federation().await?, client, forgotten, plan };
        let mirrors = this.federation.mirrors.iter().filter(|mirror| mirror.state != MirrorState::Unused);
        let mirrors = BTreeSet::from_iter(mirrors.map(|mirror| mirror.group.to_string()));
        let groups = this.plan.groups.iter().cloned().zip(results);
        (this.forgotten.plan.groups, this.forgotten.groups) =
            groups.filter(|(name, _)| this.is_primary(name) || mirrors.contains(name)).unzip();
        Ok(this)
    }

    /// The cluster's name, unless it is standalone.
    pub fn cluster(&self) -> Option<&str> {
        Some(self.federation.name.as_str()).filter(|name| !name.is_empty())
    }

    pub fn is_primary(&self, group: &str) -> bool {
        self.federation.primary(project_of(group)) == self.federation.name
    }

    /// Prefixes a line with the cluster's name, if it has one.
    pub fn label(&self, line: String) -> String {
        self.cluster().map(|cluster| format!("cluster {cluster}: {line}")).unwrap_or(line)
    }
}

/// Runs `change` in every member of a home cluster, so that their future feature groups are covered too. Returns the
/// results and the problems.
pub(super) async fn in_members<T: Transport, V, F: Future<Output = Result<V, AdminError>>>(
    client: &Client<T>,
    federation: &FederationStatus,
    plan: &ErasurePlan,
    change: impl Fn(Client<T>) -> F,
) -> (Vec<V>, Vec<String>) {
    if !federation.is_home() {
        return (Vec::new(), out_of_reach(federation, plan).into_iter().collect());
    }
    let (mut done, mut problems, mut holders) = (Vec::new(), Vec::new(), None);
    for (cluster, result) in
        client.ask_clusters(federation, |name| name != federation.name, CLUSTER_LIMIT, change).await
    {
        let Err(error) = result.map(|result| done.push(result)) else { continue };
        // A project's owner has no permission in a cluster that holds nothing of it. One that is behind may still.
        let copy = federation.member(&cluster).filter(|copy| copy.problems.is_empty());
        if error.code == ErrorCode::Forbidden && copy.and_then(|copy| copy.age_us).is_some_and(|us| us < CURRENT_US) {
            if holders.is_none() {
                holders = clusters_in_scope(client, federation, plan).await;
            }
            if holders.as_ref().is_some_and(|holders| !holders.contains(&cluster)) {
                continue;
            }
        }
        problems.push(format!("cluster {cluster} has not confirmed the change: {}", error.message));
    }
    (done, problems)
}

/// A member can keep feature groups that its home has lost, so its plan can go beyond the one that the user has seen.
pub(super) async fn check_confirmed(
    member: &Client<impl Transport>,
    request: &ErasurePlanRequest,
    is_confirmed: impl Fn(&String) -> bool,
) -> Result<(), AdminError> {
    let other = member.plan_erasure(request).await?.entities.into_iter().find(|entity| !is_confirmed(entity));
    let allowed = "those in the home cluster's plan or in --include";
    other.map_or(Ok(()), |entity| Err(DecodeError::invalid("an entity to erase", entity, allowed).into()))
}

/// What a member cannot change.
pub(super) fn out_of_reach(federation: &FederationStatus, plan: &ErasurePlan) -> Option<String> {
    let FederationStatus { name, home, .. } = federation;
    let others = Vec::from_iter(federation.clusters.iter().map(|of| of.name.as_str()).filter(|other| other != name));
    let foreign = plan.groups.iter().filter(|group| federation.primary(project_of(group)) != name);
    let foreign = Vec::from_iter(foreign.map(String::as_str)).join(", ");
    let foreign = if foreign.is_empty() { foreign } else { format!(", including the originals of {foreign}") };
    (!others.is_empty()).then(|| {
        let others = others.join(", ");
        format!("member {name} cannot reach the data in other clusters ({others}){foreign}; run the command in cluster {home}")
    })
}

/// The clusters of the projects that own the plan's feature groups or have grants on them, if that can be determined.
async fn clusters_in_scope(
    client: &Client<impl Transport>,
    federation: &FederationStatus,
    plan: &ErasurePlan,
) -> Option<BTreeSet<String>> {
    let definitions = client.definitions(&[]).await.ok()?;
    let mut projects = BTreeSet::from_iter(plan.groups.iter().map(|group| project_of(group)));
    for definition in &definitions {
        if let Definition::Grant(grant) = definition
            && plan.groups.contains(&format!("{}/{}@{}", grant.project, grant.group, grant.version))
        {
            projects.insert(&grant.to);
        }
    }
    let primaries = client.clusters_of(projects.clone()).await;
    let locations = federation.projects.iter().map(|location| &location.definition);
    let mirrors = locations.filter(|of| projects.contains(of.project.as_str())).flat_map(|of| of.mirrors.clone());
    (primaries.len() == projects.len()).then(|| primaries.into_values().chain(mirrors).collect())
}

fn project_of(group: &str) -> &str {
    group.split_once('/').map_or(group, |(project, _)| project)
}
