//! Checks forced takeovers, in which a cluster with a mirror makes itself a project's primary. That cluster may do so
//! only while it cannot reach one that could consent: the home cluster or the current primary.

use std::time::Duration;

use stoa_catalog::Catalog;
use stoa_cluster::member_checks::MemberCheck;
use stoa_protocol::failover::Takeover;
use stoa_protocol::federation_status::DISCONNECTED_AFTER_US;
use stoa_protocol::versions::LOADS_VERSION;
use stoa_protocol::{ErrorBody, ErrorCode};
use stoa_raft::metadata::{ClusterMetadata, MetadataCommand};

use super::FederationEndpoint;
use crate::context::lock;
use crate::metadata::Attempt;

/// The silence after which a member counts as disconnected. It is somewhat shorter than the silence after which the CLI
/// lets a member take over a project.
const CUT_OFF_AFTER: Duration = Duration::from_secs(4);
/// A member may report a takeover only within this many synchronizations after a disconnection. It normally does so
/// after the first, and the rest allow for failed reports.
const REPORT_ROUNDS_MAX: u32 = 5;

impl FederationEndpoint {
    /// Counts a member's synchronizations since it was last cut off. Call it before storing the member's report.
    pub(super) fn count_round(&self, member: &str) {
        let last_contact = lock(&self.metadata.member_reports).get(member).map(|(at, _)| *at);
        let was_cut_off = last_contact.is_none_or(|at| self.ctx.now().since(at) > CUT_OFF_AFTER);
        let mut all = lock(&self.sync_rounds);
        let rounds = all.entry(member.to_owned()).or_default();
        *rounds = if was_cut_off { 0 } else { rounds.saturating_add(1) };
    }

    /// In the home cluster, rejects a takeover that is reported by a member which was connected. The rejection is
    /// stored, so that the member's takeover stays rejected after a later outage.
    pub(super) async fn check_reported(&self, takeover: &Takeover, timeout: Duration) -> Result<(), ErrorBody> {
        let state = self.metadata.read_metadata(timeout, |machine| machine.state().versioned()).await?;
        let Takeover { project, cluster, .. } = takeover;
        let known = state.catalog.location(project);
        if state.cluster_version < LOADS_VERSION || takeover.term <= known.term || known.definition.cluster == *cluster
        {
            return Ok(());
        }
        if !state.refused_takeovers(cluster).contains(project) {
            // Older CLIs fail over in the member even if it can reach the home cluster, so a takeover from a primary
            // that is lost is accepted too.
            let owner = &known.definition.cluster;
            let last_contact = lock(&self.metadata.member_reports).get(owner).map(|(at, _)| *at);
            let is_owner_lost = state.catalog.federation().is_some_and(|of| of.home != *owner)
                && last_contact.is_none_or(|at| self.ctx.now().since(at) > CUT_OFF_AFTER);
            if is_owner_lost || lock(&self.sync_rounds).get(cluster).is_none_or(|rounds| *rounds < REPORT_ROUNDS_MAX) {
                return Ok(());
            }
            let check = MemberCheck::Refused(Takeover::new(project, cluster, known.term));
            self.metadata.propose_once(MetadataCommand::CheckMember(check), Attempt { timeout, id: None }).await?;
        }
        Err(ErrorBody::new(ErrorCode::Conflict, refusal(&state, project, cluster)))
    }

    /// In a member that is cut off from the home cluster, refuses to take over from a primary that it still mirrors.
    pub(super) fn check_owner_lost(&self, catalog: &Catalog, takeover: &Takeover) -> Result<(), ErrorBody> {
        let (project, owner) = (&takeover.project, catalog.primary(&takeover.project));
        if catalog.federation().is_none_or(|of| of.is_home() || of.name != takeover.cluster || of.home == owner) {
            return Ok(());
        }
        let (agent, now_us) = (lock(&self.agent), self.ctx.wall_us());
        let is_recent = |us: Option<i64>| us.is_some_and(|us| (now_us - us).abs() < DISCONNECTED_AFTER_US);
        let mut mirrors = catalog.groups_of_project(project).filter_map(|group| agent.mirrors.get(&group.id));
        if is_recent(agent.synced_us) || !mirrors.any(|of| of.problem.is_none() && is_recent(of.complete_us)) {
            return Ok(());
        }
        let message = format!(
            "cluster {owner} still serves project {project}, so only the home cluster may move it. If it has just \
             failed, try again in a few seconds"
        );
        Err(ErrorBody::new(ErrorCode::Conflict, message))
    }
}

pub(crate) fn refusal(state: &ClusterMetadata, project: &str, member: &str) -> String {
    format!(
        "cluster {member} has taken over project {project} without consent. At home, undo that with `stoa federation \
         promote {project} --to-cluster {} --force`, or accept it with --to-cluster {member}",
        state.catalog.primary(project)
    )
}
