//! Requests about the federation, from operators and from the nodes of other clusters.
//!
//! A federation is a set of clusters that share a catalog. The *home* cluster owns the catalog, and the others are its
//! *members*. Each project accepts writes in one cluster, its *primary*, and other clusters can keep *mirrors* of its
//! rows.
//!
//! This service holds the status that the federation agent reports, and counts how often each member has synchronized.
//! It runs no loop and never calls another cluster: the agent outside this crate does that. Start at
//! [`FederationEndpoint::federate`] and `sync.rs`.

mod consent;
mod failover;
mod status;
mod sync;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::{Value, json};
use stoa_catalog::{Catalog, Principal};
use stoa_cluster::federation::AgentReport;
use stoa_cluster::records::RecordChange;
use stoa_env::transport::share_authority;
use stoa_protocol::extension::Extended;
use stoa_protocol::federation::{ClusterInfo, Contact, FederationCommand, ProgressRequest, Step};
use stoa_protocol::{ErrorBody, ErrorCode, Wire};
use stoa_raft::metadata::MetadataCommand;

use crate::context::NodeContext;
use crate::metadata::{Attempt, Metadata};
use crate::reads::Reads;
use crate::replicas::{ClusterTime, ReplicaTable};

/// The most steps that one audit record lists.
const AUDITED_STEPS_MAX: usize = 200;
/// A metadata leader that no quorum has acknowledged for this long may have been replaced.
const LEADER_SILENCE_MAX: Duration = Duration::from_secs(3);

pub(crate) struct FederationEndpoint {
    ctx: Arc<NodeContext>,
    table: Arc<ReplicaTable>,
    clock: Arc<ClusterTime>,
    metadata: Arc<Metadata>,
    reads: Arc<Reads>,
    /// The federation agent updates this report, and this service reads it.
    pub(crate) agent: Arc<Mutex<AgentReport>>,
    /// In the home cluster, how often each member has synchronized since it was last disconnected.
    sync_rounds: Mutex<BTreeMap<String, u32>>,
}

impl FederationEndpoint {
    pub(crate) fn new(metadata: &Arc<Metadata>, reads: &Arc<Reads>) -> Arc<Self> {
        Arc::new(Self {
            ctx: metadata.ctx.clone(),
            table: metadata.table.clone(),
            clock: metadata.clock.clone(),
            metadata: metadata.clone(),
            reads: reads.clone(),
            agent: Arc::default(),
            sync_rounds: Mutex::default(),
        })
    }

    /// Whether this node should run the federation agent.
    pub(crate) fn runs_agent(&self) -> bool {
        let acked = self.table.metadata_leader().and_then(|replica| replica.quorum_acked());
        acked.is_some_and(|at| self.ctx.now().since(at) < LEADER_SILENCE_MAX)
    }

    pub(crate) async fn federate(
        &self,
        (who, Extended { base: command, extensions, .. }): (Principal, Extended<FederationCommand>),
        attempt: Attempt,
    ) -> Result<Vec<u8>, ErrorBody> {
        use FederationCommand as C;
        // Only the leader is sure to have the current permissions, and only it writes the audit record.
        let catalog = self.metadata.read_metadata(attempt.timeout, |machine| machine.state().catalog.clone()).await?;
        match &command {
            C::FinishPromotion((project, _)) if catalog.is_moving_to(&who, project) => {}
            C::FinishPromotion(_) | C::Acknowledge(_) | C::Sync(_) | C::Claim(_) | C::Ready(_) | C::Diverge(_) => {
                require_node(&who)?
            }
            // These commands decide whom the cluster trusts, so they need the administrator. `may_operate` also admits
            // other callers while no project has access rules.
            C::Create(_) | C::Import(_) | C::AddCluster(_) | C::Join(_) if !who.is_administrator() => {
                return Err(ErrorBody::new(
                    ErrorCode::Forbidden,
                    format!("{who} may not join clusters; only admin may"),
                ));
            }
            _ => catalog.may_operate(&who)?,
        }
        if let C::AddCluster(cluster) = &command {
            check_authorities(&catalog, &cluster.name, &cluster.contact)?;
        }
        let details = audit_details(&command);
        let command = MetadataCommand::Federate(command.into()).with(extensions);
        let Some(details) = details else { return self.metadata.change_catalog(command, attempt).await };
        self.metadata.change_audited(&who, "federation", details, command, attempt).await
    }

    pub(crate) async fn progress(
        &self,
        (who, request): (Principal, ProgressRequest),
        attempt: Attempt,
    ) -> Result<Vec<u8>, ErrorBody> {
        require_node(&who)?;
        let checkpoint = match request {
            ProgressRequest::Load(group) => {
                let progress =
                    self.metadata.read_metadata(attempt.timeout, |machine| machine.state().mirroring.clone()).await?;
                progress.checkpoint(group).cloned()
            }
            other => self.metadata.propose_record(RecordChange::Federation(other), attempt).await.map(|_| None)?,
        };
        Ok(checkpoint.to_bytes())
    }
}

/// The primary cluster of a project, if this cluster is federated and knows the project. If `project` is empty, the
/// federation's home cluster returns itself.
pub(crate) fn locate(catalog: &Catalog, (who, project): (Principal, String)) -> Option<ClusterInfo> {
    let federation = catalog.federation()?;
    let is_known = catalog.project(&project).is_some() || (project.is_empty() && federation.is_home());
    federation.cluster(catalog.primary(&project)).filter(|_| is_known).map(|cluster| shown_to(catalog, &who, cluster))
}

/// Omits the addresses of a cluster that must not receive the caller's API key or token, so that no client sends it
/// there.
fn shown_to(catalog: &Catalog, who: &Principal, cluster: &ClusterInfo) -> ClusterInfo {
    match catalog.may_present(who, &cluster.name) {
        true => cluster.clone(),
        false => ClusterInfo { seeds: Vec::new(), contact: Contact::default(), ..cluster.clone() },
    }
}

fn require_node(who: &Principal) -> Result<(), ErrorBody> {
    match who {
        Principal::Node => Ok(()),
        _ => Err(ErrorBody::new(ErrorCode::Forbidden, format!("{who} may not act as this cluster's federation agent"))),
    }
}

/// Rejects a cluster that shares a CA with another. Node certificates name no cluster, so the two could act as each
/// other.
fn check_authorities(catalog: &Catalog, name: &str, contact: &Contact) -> Result<(), ErrorBody> {
    let mut others = catalog.federation().into_iter().flat_map(|of| &of.clusters).filter(|other| other.name != name);
    others.find(|other| share_authority(&other.contact.authorities, &contact.authorities)).map_or(Ok(()), |other| {
        let message = format!("clusters {name} and {} trust the same CA; each cluster needs its own", other.name);
        Err(ErrorBody::new(ErrorCode::Conflict, message))
    })
}

fn audit_details(command: &FederationCommand) -> Option<Value> {
    use FederationCommand as C;
    let listed = |steps: &[Step]| {
        let steps = steps.iter().filter(|step| **step != Step::Advance);
        json!({"count": steps.clone().count(), "first": Vec::from_iter(steps.take(AUDITED_STEPS_MAX).map(Step::to_string))})
    };
    Some(match command {
        C::Create((_, home)) => json!({"created": home.name}),
        C::Import(import) => json!({"imported": listed(&import.steps)}),
        C::AddCluster(cluster) => json!({"added": cluster.name, "seeds": cluster.seeds}),
        C::RemoveCluster(name) => json!({"removed": name}),
        C::Promote((project, to)) => json!({"promoting": project, "to": to}),
        C::FinishPromotion((project, _)) => json!({"promoted": project}),
        C::AbortPromotion((project, _)) => json!({"cancelled": project}),
        C::Join(membership) => json!({"joined": membership.home.name, "as": membership.member.name}),
        C::Leave => json!({"left": true}),
        C::Sync(sync) if sync.steps == [Step::Advance] => return None,
        C::Sync(sync) => json!({"synchronized": listed(&sync.steps), "revision": sync.revision.0}),
        C::Diverge(revision) => json!({"refused_revision": revision.0}),
        C::Deny(name) => json!({"denied": name}),
        C::Allow(name) => json!({"allowed": name}),
        C::Acknowledge(_) | C::Claim(_) | C::Ready(_) => return None,
    })
}
