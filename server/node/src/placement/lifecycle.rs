//! Drain, remove and pause requests: the checks that need live reports. The metadata group checks the rest.

use stoa_catalog::Who;
use stoa_cluster::command::Join;
use stoa_cluster::health::Survey;
use stoa_cluster::planner::check_drain;
use stoa_protocol::placement::LifecycleRequest;
use stoa_protocol::versions::PLACEMENT_VERSION;
use stoa_protocol::{ErrorBody, ErrorCode, NodeId};
use stoa_raft::root::{RootCommand, RootState};

use crate::metadata::propose::Attempt;
use crate::{NODE_CALL_LIMIT, Services};

impl Services {
    pub(crate) async fn lifecycle(
        &self,
        (who, request): (Who, LifecycleRequest),
        attempt: Attempt,
    ) -> Result<Vec<u8>, ErrorBody> {
        self.catch_up_as_leader().await?;
        let number = self.audit(&who, "placement", serde_json::json!({"asked": format!("{request:?}")})).await?;
        let done = async {
            match request {
                LifecycleRequest::Drain(node) => {
                    let (state, reports) = self.survey(None).await?;
                    check_drain(&Survey::new(&state, &reports), node)?;
                }
                LifecycleRequest::Remove(node) => Box::pin(self.prepare_removal(&who, node)).await?,
                LifecycleRequest::Undrain(_) | LifecycleRequest::Pause | LifecycleRequest::Resume => {}
            }
            self.change_catalog(RootCommand::Lifecycle(request), attempt).await
        };
        let done = done.await;
        self.audit_outcome(&who, number, &done).await;
        done
    }

    /// Brings this node's copy of the metadata up to date; fails unless it leads the metadata group.
    pub(crate) async fn catch_up_as_leader(&self) -> Result<(), ErrorBody> {
        self.wait_version(self.newest_version(NODE_CALL_LIMIT).await?.version, NODE_CALL_LIMIT).await
    }

    async fn prepare_removal(&self, who: &Who, node: NodeId) -> Result<(), ErrorBody> {
        self.unblock_upgrade(node).await?;
        let status = |state: &RootState| {
            state.map.node(node).map(|info| (info.incarnation, state.placement().draining.contains(&node)))
        };
        let before = status(&self.state());
        self.copy_audit_log(who, node).await?;
        // The copy can outlast the request, and the caller may since have undrained the node.
        if status(&self.state()).is_some_and(|after| Some(after) != before) {
            let message = format!("node {node} changed while its audit log was being copied; repeat the request");
            return Err(ErrorBody::new(ErrorCode::Conflict, message));
        }
        Ok(())
    }

    /// Removing a node needs cluster version 9, which a dead node with an older release would block for ever. If only
    /// dead nodes without replicas are in the way, they are recorded as supporting it.
    async fn unblock_upgrade(&self, node: NodeId) -> Result<(), ErrorBody> {
        let is_old = |state: &RootState, node| state.spoken_by(node).is_some_and(|(_, high)| high < PLACEMENT_VERSION);
        if !is_old(&self.state(), node) {
            return Ok(());
        }
        let (state, reports) = self.survey(None).await?;
        let old: Vec<_> = state.map.nodes.iter().filter(|node| is_old(&state, node.id)).cloned().collect();
        if old.iter().all(|node| reports.get(&node.id).is_some_and(Result::is_err) && state.replica_count(node.id) == 0)
        {
            for node in old {
                let join = Join { node, version_min: state.cluster_version, version_max: PLACEMENT_VERSION };
                self.propose_to_root(RootCommand::Join(join), NODE_CALL_LIMIT).await?;
            }
        }
        self.catch_up_as_leader().await
    }
}
