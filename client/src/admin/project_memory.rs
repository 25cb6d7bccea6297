//! The memory usage and limits of projects.

use std::cmp::Reverse;
use std::time::Duration;

use futures_util::future::join_all;
use stoa_env::Transport;
use stoa_protocol::NodeId;
use stoa_protocol::memory_quota::{ProjectMemory, USAGE, WANTS_USAGE};
use stoa_protocol::message::{Empty, Kind, MemoryUsageAnswer};
use stoa_protocol::tagged::Tagged;

use crate::cluster::client::Client;
use crate::error::AdminError;

/// The memory of the caller's projects in a cluster.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct ClusterMemory {
    /// Each project on the node where it is closest to its limit, or else largest. Sorted by name.
    pub projects: Vec<ProjectMemory>,
    /// Nodes with replicas that did not respond, or whose release does not measure projects.
    pub unreachable: Vec<NodeId>,
}

impl<T: Transport> Client<T> {
    /// Asks every node with replicas for the projects that have rows or a memory quota.
    pub async fn project_memory(&self, deadline: Duration) -> ClusterMemory {
        let (map, mut all) = (self.map(), ClusterMemory::default());
        let nodes = map.nodes.iter().map(|node| node.id);
        let nodes = Vec::from_iter(nodes.filter(|node| map.sets.iter().any(|set| set.share_of(*node) > 0.0)));
        let asked = Vec::from_iter(nodes.iter().map(|node| self.project_memory_on(*node, deadline)));
        for (node, response) in nodes.into_iter().zip(join_all(asked).await) {
            match response {
                Ok((_, Some(projects))) => all.projects.extend(projects),
                _ => all.unreachable.push(node),
            }
        }
        all.projects.sort_by_cached_key(|of| (of.project.clone(), of.free().unwrap_or(u64::MAX), Reverse(of.used)));
        all.projects.dedup_by(|next, first| next.project == first.project);
        all
    }

    /// [`Self::memory_usage`], with the caller's projects on that node unless its release does not measure them.
    ///
    /// # Errors
    /// If the node does not respond.
    pub async fn project_memory_on(
        &self,
        node: NodeId,
        deadline: Duration,
    ) -> Result<(MemoryUsageAnswer, Option<Vec<ProjectMemory>>), AdminError> {
        let mut request = Tagged::from(Empty);
        request.fields.set(WANTS_USAGE, Some(&true));
        let response: Tagged<MemoryUsageAnswer> =
            self.ask("memory usage request", self.peer(node)?, Kind::Room, &request, deadline).await?;
        Ok((response.message, response.fields.value(USAGE)?.map(|usage| usage.projects)))
    }
}
