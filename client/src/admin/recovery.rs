//! Recovery from the permanent loss of a quorum.

use std::time::Duration;

use futures_util::future::join_all;
use stoa_env::Transport;
use stoa_protocol::message::{Empty, Kind, VersionAnswer};
use stoa_protocol::recovery::{RecoverRequest, RecoveryPlan};
use stoa_protocol::tagged::Tagged;
use stoa_protocol::{ErrorClass, METADATA_PARTITION, MapVersion, NodeId, PartitionId};

use crate::cluster::client::Client;
use crate::cluster::leader_call::ask_metadata_leader;
use crate::error::{AdminError, admin_error, local_error};

/// How long a node may take to show that it is running.
const CONTACT_LIMIT: Duration = Duration::from_secs(2);
/// A node may name a member of the metadata group, which then names the leader.
const REDIRECTS_MAX: usize = 3;
const WHAT: &str = "recovery request";

impl<T: Transport> Client<T> {
    /// Plans a recovery, or applies it if the request confirms the plan. **Applying it can lose acknowledged writes.**
    /// It needs no quorum and is safe to repeat. The deadline applies to each node that is asked; allow at least 10 s.
    ///
    /// # Errors
    /// [`AdminError`]: rejected if a lost node is running, another node is down, or no quorum is lost.
    pub async fn recover(&self, request: &RecoverRequest, deadline: Duration) -> Result<RecoveryPlan, AdminError> {
        let mut nodes: Vec<NodeId> = self.map().nodes.iter().map(|node| node.id).collect();
        nodes.sort_by_key(|node| request.lost.contains(node));
        let mut first_error = None;
        for node in nodes {
            // A node whose metadata is older than this client's is skipped like one that is down.
            let error = match self.fetch_map(node, CONTACT_LIMIT).await {
                Ok(_) => match self.ask_coordinator(node, request, deadline).await {
                    Err(error) if !is_postponed(&error) => error,
                    result => return result,
                },
                Err(error) => error,
            };
            if error.class() == ErrorClass::Reject {
                return Err(error);
            }
            first_error.get_or_insert(error);
        }
        Err(first_error.unwrap_or_else(|| admin_error(WHAT, local_error("no node is known".into()), Duration::ZERO, 0)))
    }

    /// Sends the request to `node`, and follows its redirects to the node that coordinates the recovery.
    async fn ask_coordinator(
        &self,
        mut node: NodeId,
        request: &RecoverRequest,
        deadline: Duration,
    ) -> Result<RecoveryPlan, AdminError> {
        let mut redirects = 0..REDIRECTS_MAX;
        loop {
            let result = self.ask(WHAT, self.peer(node)?, Kind::Recover, request, deadline).await;
            match result.as_ref().err().and_then(refusal).and_then(|refusal| refusal.leader) {
                Some(leader) if redirects.next().is_some() && !request.lost.contains(&leader) => node = leader,
                _ => return result.map(|plan: Tagged<RecoveryPlan>| plan.message),
            }
        }
    }

    /// The Raft groups, including the metadata group, that do not confirm a quorum after the recovery that started
    /// `epoch`.
    pub async fn groups_without_quorum(&self, epoch: u64) -> Vec<PartitionId> {
        let shared = &*self.inner.shared;
        shared.observe_version(MapVersion::of_epoch(epoch));
        shared.wait_for_seen_map(CONTACT_LIMIT).await;
        let map = self.map();
        let partitions = map.partitions_in_use().map(|partition| async {
            // The leader responds only after a quorum has confirmed it.
            self.session(partition.id, 0, CONTACT_LIMIT).await.is_err().then_some(partition.id)
        });
        let metadata =
            ask_metadata_leader::<_, _, VersionAnswer>(shared, Kind::Version, &Empty, shared.now().plus(CONTACT_LIMIT));
        let (metadata, partitions) = tokio::join!(metadata, join_all(partitions));
        metadata.is_err().then_some(METADATA_PARTITION).into_iter().chain(partitions.into_iter().flatten()).collect()
    }
}

fn refusal(error: &AdminError) -> Option<&stoa_protocol::ErrorBody> {
    match error {
        AdminError::NotDone { last, .. } => last.refusal(),
        _ => None,
    }
}

/// Whether the cluster is not ready, so that another node would return the same error.
fn is_postponed(error: &AdminError) -> bool {
    refusal(error).is_some_and(|refusal| refusal.code == stoa_protocol::ErrorCode::NotReady)
}
