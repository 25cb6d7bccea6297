//! Cluster versions: which of them this node speaks, and how the cluster comes to the next one.
//!
//! A node tells in its join what it speaks. Once every node speaks a later version, the leader of the root group raises the
//! cluster to it; from then on commands of that version are proposed, and nobody who does not speak it comes back. Until then
//! any node may go back to an earlier program. A node that is told not to speak more than some version (`cluster.version_max`)
//! keeps that way open for as long as it likes.

use std::sync::Weak;

use stoa_protocol::read::ConfirmBy;
use stoa_protocol::versions::HEARTBEAT_VERSION;
use stoa_protocol::{ErrorBody, ErrorCode};
use stoa_raft::root::{RootCommand, RootState};

use crate::{LOOP_PAUSE, NODE_CALL_LIMIT, Services};

impl Services {
    /// Why this node can be no part of a cluster with that state, if so.
    pub(crate) fn cannot_speak(&self, state: &RootState) -> Option<String> {
        let (low, high) = self.options.versions;
        let formed = !state.map.root.is_empty();
        (formed && !(low..=high).contains(&state.cluster_version)).then(|| {
            format!(
                "the cluster is at version {}, but this node supports versions {low} to {high}: run a release that \
                 supports the cluster version, or raise cluster.version_max if that is the limit",
                state.cluster_version
            )
        })
    }

    /// Refuses a way to confirm that no program knows which speaks no later version than this node says it does. One that is
    /// held back is so to others what it says it is.
    pub(crate) fn check_known(&self, by: ConfirmBy) -> Result<(), ErrorBody> {
        let speaks = self.options.versions.1;
        if by != ConfirmBy::Heartbeat || speaks >= HEARTBEAT_VERSION {
            return Ok(());
        }
        let message = format!(
            "confirmation by heartbeat requires cluster version {HEARTBEAT_VERSION}, but node {} only supports up to \
             {speaks}; use confirmation by read index",
            self.info.id
        );
        Err(ErrorBody::new(ErrorCode::BadRequest, message))
    }
}

/// Raises the cluster's version when every node speaks a later one and this node leads the root group.
pub(crate) async fn raise(node: Weak<Services>) {
    loop {
        let Some(strong) = node.upgrade() else { return };
        if let Some(version) =
            strong.state().version_ahead().filter(|_| strong.root_replica().is_some_and(|r| r.leads()))
        {
            match strong.propose_to_root(RootCommand::RaiseVersion(version), NODE_CALL_LIMIT).await {
                Ok(_) => tracing::info!(version, "raised the cluster version; all nodes support it"),
                Err(error) => tracing::debug!(version, %error, "cannot raise the cluster version"),
            }
        }
        let pause = strong.lull(LOOP_PAUSE);
        drop(strong);
        pause.await;
    }
}
