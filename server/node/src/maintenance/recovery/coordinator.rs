//! Plans a recovery and commits it in one step: as an entry of the metadata log if that still has a quorum, and otherwise
//! by writing this node's copy of the metadata, which the other nodes then fetch.

use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use stoa_catalog::Principal;
use stoa_cluster::command::Join;
use stoa_cluster::moves::NO_INCARNATION;
use stoa_cluster::recovery::Recover;
use stoa_cluster::recovery::plan::Situation;
use stoa_protocol::recovery::{Inventory, RecoverRequest, RecoveryPlan};
use stoa_protocol::versions::BACKUP_VERSION;
use stoa_protocol::{ErrorBody, ErrorCode, METADATA_PARTITION, MapVersion, NodeId, ReplicaId};
use stoa_raft::metadata::{ClusterMetadata, MetadataCommand};
use tokio::sync::oneshot;

use super::Recovery;
use super::inventory::too_old;
use crate::context::PEER_TIMEOUT;

fn refuse<V>(code: ErrorCode, message: impl Into<String>) -> Result<V, ErrorBody> {
    Err(ErrorBody::new(code, message))
}

impl Recovery {
    /// Plans a recovery, and commits it if the request confirms the plan. The work runs in its own task, so that a
    /// caller who disconnects cannot interrupt the commit.
    pub(crate) fn recover(
        self: &Arc<Self>,
        (who, mut request): (Principal, RecoverRequest),
    ) -> BoxFuture<'static, Result<RecoveryPlan, ErrorBody>> {
        request.lost.sort_unstable();
        request.lost.dedup();
        let (recovery, (done, result)) = (self.clone(), oneshot::channel());
        self.ctx
            .tasks
            .spawn("recover", async move { _ = done.send(recovery.coordinate(&who, &request).await) }.boxed());
        result.map(|result| result.unwrap_or_else(|_| refuse(ErrorCode::NotReady, "the node is stopping"))).boxed()
    }

    async fn coordinate(&self, who: &Principal, request: &RecoverRequest) -> Result<RecoveryPlan, ErrorBody> {
        let (Ok(_exclusive), lost) = (self.coordinating.try_lock(), &request.lost[..]) else {
            return refuse(ErrorCode::NotReady, "another recovery request is in progress");
        };
        self.check_lost(lost)?;
        let outsiders = self.inspect_outsiders(lost).await?;
        let state = self.ctx.state();
        self.check_newest(&state, &outsiders)?;
        if is_repeated(&state, lost, &outsiders) {
            return Ok(RecoveryPlan { applied: true, epoch: state.map.version.epoch(), ..RecoveryPlan::default() });
        }
        let replacements = replacements(&state, lost, outsiders)?;
        let survivors = self.inspect_survivors(&state, lost).await?;
        if let Some(old) = survivors.values().chain(&replacements).find(|node| node.versions.1 < BACKUP_VERSION) {
            return Err(too_old(old.node.id));
        }
        // Authorize the request again, because the first check may have used older metadata.
        state.catalog.may_operate(who)?;
        let situation = Situation { state: &state, lost, survivors: &survivors, replacements: &replacements };
        let base = self.base_metadata(&situation).await?;
        let situation = Situation { state: &base, ..situation };
        let (plan, command) = situation.plan(who);
        if plan.groups.is_empty() {
            let message = "no quorum is lost, so there is nothing to recover; use `stoa replica replace --node ID`";
            return refuse(ErrorCode::Conflict, message);
        }
        if request.confirm.is_none() {
            return Ok(plan);
        }
        check_confirmed(&plan, request)?;
        let number = self.access.audit(who, "recover", audit_record(&plan, lost)).await?;
        let done = match plan.groups[0].partition {
            METADATA_PARTITION => self.commit_without_quorum(&situation, command).await,
            _ => self.commit_with_quorum(&situation, command).await,
        };
        self.access.audit_outcome(who, number, &done).await;
        done?;
        tracing::warn!(epoch = plan.epoch, ?lost, "recovered from a loss of quorum; recent writes may be lost");
        Ok(RecoveryPlan { applied: true, ..plan })
    }

    fn check_lost(&self, lost: &[NodeId]) -> Result<(), ErrorBody> {
        let state = self.ctx.state();
        if !state.is_registered(&self.ctx.info) {
            return refuse(ErrorCode::NotHere, format!("node {} is not a member of the cluster", self.ctx.info.id));
        }
        match lost.iter().find(|node| state.map.node(**node).is_none()) {
            Some(node) => refuse(ErrorCode::NotFound, format!("there is no node {node}")),
            None if lost.is_empty() => refuse(ErrorCode::BadRequest, "specify the nodes that are lost"),
            None => Ok(()),
        }
    }

    /// Fails, and starts a fetch, if an outsider (a node that is not a known survivor) has newer metadata. A node that
    /// joined while this one was down looks like an outsider, but may have the most recent replicas.
    fn check_newest(&self, state: &ClusterMetadata, outsiders: &[Inventory]) -> Result<(), ErrorBody> {
        let newer = outsiders.iter().filter(|of| of.map_version > state.map.version);
        // Among equal versions, prefer a member to an empty node that only has a copy of the metadata.
        let Some(Inventory { node, .. }) = newer.max_by_key(|of| (of.map_version, !of.is_empty)) else { return Ok(()) };
        self.ctx.env.peers.learn(node.id, node.addr);
        self.ctx.fetch_metadata(Some(node.id));
        refuse(ErrorCode::NotReady, format!("node {} has newer metadata than node {}", node.id, self.ctx.info.id))
    }

    /// The metadata that the recovery builds on. Fails with `NotLeader` unless this node is the coordinator: the
    /// metadata leader or, if that group has lost its quorum, the survivor that ranks first.
    async fn base_metadata(&self, situation: &Situation<'_>) -> Result<ClusterMetadata, ErrorBody> {
        let Situation { state, survivors, .. } = *situation;
        if !situation.has_lost_quorum(METADATA_PARTITION, &state.map.root) {
            return self.metadata.catch_up_as_leader().await.map(|()| state.clone());
        }
        // All survivors have the same metadata, so they agree on this choice.
        let rank = |node: &&Inventory| {
            let is_voter = state.map.root.iter().any(|voter| voter.node == node.node.id);
            (!is_voter, state.metadata_replica_on(&node.node).is_none(), node.node.id)
        };
        let leader = survivors.values().min_by_key(rank).map(|node| node.node.id);
        if leader != Some(self.ctx.info.id) {
            return Err(ErrorBody {
                leader,
                ..ErrorBody::new(ErrorCode::NotLeader, "another node coordinates recovery")
            });
        }
        Ok(match self.table.metadata_replica().filter(|replica| !replica.is_halted()) {
            Some(replica) => replica.replay_metadata(state).await,
            None => state.clone(),
        })
    }

    async fn commit_with_quorum(&self, situation: &Situation<'_>, command: Recover) -> Result<(), ErrorBody> {
        let upgrade = upgrade_commands(situation);
        if !upgrade.is_empty() {
            for command in upgrade {
                self.metadata.propose(command, PEER_TIMEOUT).await?;
            }
            return refuse(ErrorCode::NotReady, "the cluster version had to be raised first");
        }
        let recovered = MapVersion::of_epoch(command.base.epoch() + 1);
        self.metadata.propose(MetadataCommand::Recover(command), PEER_TIMEOUT).await?;
        let _committed_anyway = self.ctx.wait_version(recovered, PEER_TIMEOUT).await;
        Ok(())
    }

    async fn commit_without_quorum(&self, situation: &Situation<'_>, command: Recover) -> Result<(), ErrorBody> {
        let mut state = situation.state.clone();
        for command in upgrade_commands(situation).into_iter().chain([MetadataCommand::Recover(command)]) {
            state.apply(&command)?;
        }
        state.raise_version();
        state.check();
        if self.ctx.map_version() > situation.state.map.version {
            return refuse(ErrorCode::NotReady, "the metadata changed while the recovery was being planned");
        }
        // No other node may see this version before it is durable: a second attempt would reuse its number.
        if !self.metadata.write_state(&state).await {
            let message = format!("node {} cannot write the recovered metadata; check its disk", self.ctx.info.id);
            return refuse(ErrorCode::OutcomeUnknown, message);
        }
        self.metadata.install_state(Arc::new(state)).await;
        Ok(())
    }
}

/// Whether the latest recovery declared exactly these nodes lost, and none has been lost again.
fn is_repeated(state: &ClusterMetadata, lost: &[NodeId], outsiders: &[Inventory]) -> bool {
    let mut nodes = lost.iter().filter_map(|node| state.map.node(*node));
    let runs = |incarnation| outsiders.iter().any(|found| found.node.incarnation == incarnation);
    state.recoveries().lost == lost && nodes.all(|node| node.incarnation == NO_INCARNATION || runs(node.incarnation))
}

/// The empty nodes that can join. Fails if a node that is said to be lost is running.
fn replacements(
    state: &ClusterMetadata,
    lost: &[NodeId],
    mut found: Vec<Inventory>,
) -> Result<Vec<Inventory>, ErrorBody> {
    if let Some(node) =
        found.iter().map(|of| &of.node).find(|node| lost.contains(&node.id) && state.is_registered(node))
    {
        let message = format!("node {} is not lost: it is running at {} with its data", node.id, node.addr);
        return refuse(ErrorCode::Conflict, message);
    }
    let (placement, fenced) = (state.placement(), state.recoveries().fenced);
    found.retain(|Inventory { node, is_empty, .. }| {
        let is_excluded = placement.was_removed(node)
            || fenced.contains(&(node.id, node.incarnation))
            || state.root_gone.contains(&ReplicaId(node.incarnation));
        *is_empty && !is_excluded && !state.is_registered(node)
    });
    found.dedup_by_key(|of| of.node.id);
    Ok(found)
}

fn check_confirmed(plan: &RecoveryPlan, request: &RecoverRequest) -> Result<(), ErrorBody> {
    let obstacle = if request.confirm != Some(plan.fingerprint) {
        "the plan has changed since it was shown; run the command again".into()
    } else if !plan.blockers.is_empty() {
        plan.blockers.join("; ")
    } else if !request.accept_missing_rows && plan.groups.iter().any(|group| group.remedy.misses_rows()) {
        "some partitions have no complete replica left; add --accept-missing-rows to continue without their rows".into()
    } else {
        return Ok(());
    };
    refuse(ErrorCode::Conflict, format!("nothing was changed: {obstacle}"))
}

/// The commands that raise the cluster version to the first that supports recovery, if it is lower. All running nodes
/// support that version. The lost ones would block the upgrade forever, so the commands declare that they do too.
fn upgrade_commands(Situation { state, .. }: &Situation<'_>) -> Vec<MetadataCommand> {
    if state.cluster_version >= BACKUP_VERSION {
        return Vec::new();
    }
    let joins = state.map.nodes.iter().cloned().map(|node| {
        MetadataCommand::Join(Join { node, version_min: state.cluster_version, version_max: BACKUP_VERSION })
    });
    joins.chain([MetadataCommand::RaiseVersion(BACKUP_VERSION)]).collect()
}

fn audit_record(plan: &RecoveryPlan, lost: &[NodeId]) -> serde_json::Value {
    let partitions = plan.groups.iter().filter(|group| group.partition != METADATA_PARTITION);
    serde_json::json!({
        "lost": lost.iter().map(|node| node.0).collect::<Vec<_>>(),
        "epoch": plan.epoch,
        "metadata": plan.groups[0].partition == METADATA_PARTITION,
        "partitions": partitions.clone().count(),
        "partitions_missing_rows": partitions.filter(|group| group.remedy.misses_rows()).count(),
    })
}
