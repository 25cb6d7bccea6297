//! Upgrades the cluster version.
//!
//! A node reports its supported versions when it joins. Once all nodes support a later version, the metadata leader
//! upgrades the cluster. From then on, commands of that version are proposed, and nodes that do not support it cannot
//! rejoin. Until then, any node can be rolled back to an earlier release. Setting `cluster.version_max` keeps that
//! possible.

use std::sync::Arc;

use stoa_raft::metadata::MetadataCommand;

use super::Metadata;
use crate::context::{LOOP_INTERVAL, PEER_TIMEOUT};

/// On the metadata leader, upgrades the cluster version as soon as all nodes support a later one.
pub(crate) async fn upgrade_version(metadata: Arc<Metadata>) {
    loop {
        if let Some(version) = metadata.ctx.state().upgradable_version()
            && metadata.table.metadata_leader().is_some()
        {
            match metadata.propose(MetadataCommand::RaiseVersion(version), PEER_TIMEOUT).await {
                Ok(_) => tracing::info!(version, "raised the cluster version; all nodes support it"),
                Err(error) => tracing::debug!(version, %error, "cannot raise the cluster version"),
            }
        }
        metadata.ctx.idle_sleep(LOOP_INTERVAL).await;
    }
}
