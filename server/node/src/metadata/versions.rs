//! Cluster versions: which of them this node speaks, and how the cluster comes to the next one.
//!
//! A node tells in its join what it speaks. Once every node speaks a later version, the leader of the root group raises the
//! cluster to it; from then on commands of that version are proposed, and nobody who does not speak it comes back. Until then
//! any node may go back to an earlier program. A node that is told not to speak more than some version (`cluster.version_max`)
//! keeps that way open for as long as it likes.

use std::sync::Arc;

use stoa_raft::root::RootCommand;

use super::Metadata;
use crate::context::{LOOP_INTERVAL, PEER_TIMEOUT};

/// Raises the cluster's version when every node speaks a later one and this node leads the root group.
pub(crate) async fn upgrade_version(metadata: Arc<Metadata>) {
    loop {
        if let Some(version) =
            metadata.ctx.state().version_ahead().filter(|_| metadata.table.metadata_replica().is_some_and(|r| r.leads()))
        {
            match metadata.propose(RootCommand::RaiseVersion(version), PEER_TIMEOUT).await {
                Ok(_) => tracing::info!(version, "raised the cluster version; all nodes support it"),
                Err(error) => tracing::debug!(version, %error, "cannot raise the cluster version"),
            }
        }
        metadata.ctx.idle_sleep(LOOP_INTERVAL).await;
    }
}
