//! Reports how far archivers (the processes that write change streams to history tables) lag behind.

use std::time::Duration;

use futures_util::future::join_all;
use stoa_env::Transport;
use stoa_protocol::backlog::{Backlog, BacklogAnswer};
use stoa_protocol::message::{Empty, Kind};
use stoa_protocol::{ErrorClass, PartitionSetId, Wire};

use crate::cluster::client::{Client, OPEN_DEADLINE};
use crate::error::{AdminError, admin_error};

/// The timeout for each node. A node that takes longer is left out of the result.
const NODE_LIMIT: Duration = Duration::from_secs(1);

impl<T: Transport> Client<T> {
    /// Whether any feature group in a partition set has history. It asks one node.
    ///
    /// # Errors
    /// [`AdminError`] if no node responds.
    pub async fn has_history_in(&self, set: PartitionSetId) -> Result<bool, AdminError> {
        match self.fetch_as_seen::<_, BacklogAnswer>(Kind::HistoryBacklog, &Empty).await {
            Ok(answer) => Ok(answer.backlogs.iter().any(|backlog| backlog.set == set)),
            // The node is too old to know the request, so the cluster is too old for history.
            Err(error) if error.class() == ErrorClass::Reject => Ok(false),
            Err(error) => Err(admin_error("history backlog request", error, OPEN_DEADLINE, 1)),
        }
    }

    /// Whether a feature group has history. False if no node responds within a second.
    pub async fn has_history(&self, group: stoa_protocol::FeatureGroupId) -> bool {
        let answer =
            stoa_env::timeout(NODE_LIMIT, self.fetch_as_seen::<_, BacklogAnswer>(Kind::HistoryBacklog, &Empty));
        matches!(answer.await, Ok(Ok(answer)) if answer.backlogs.iter().any(|backlog| backlog.group == group))
    }

    /// The backlog of each feature group with history, on each node that responds within a second.
    pub async fn history_backlogs(&self) -> Vec<Backlog> {
        let shared = &*self.inner.shared;
        let (routes, body, ejected) = (shared.routes(), shared.body(&Empty), shared.nodes().peers.ejected());
        let nodes = routes.nodes().into_iter().filter(|node| !ejected.contains(node));
        let call = |node| Some(shared.call_node(node, routes.peer(node)?, Kind::HistoryBacklog, &body, NODE_LIMIT));
        let calls: Vec<_> = nodes.filter_map(call).collect();
        let answers = join_all(calls).await.into_iter().flatten();
        answers.flat_map(|body| BacklogAnswer::from_bytes(&body).unwrap_or_default().backlogs).collect()
    }
}
