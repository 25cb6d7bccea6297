//! Registers change stream consumers, for which nodes retain their logs.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use stoa_env::Transport;
use stoa_protocol::NodeId;
use stoa_protocol::change_position::ChangePosition;
use stoa_protocol::change_stream::{AcknowledgeRequest, Consumer, ConsumersAnswer, RegisterRequest};
use stoa_protocol::message::Kind;

use crate::cluster::client::{Client, OPEN_DEADLINE};
use crate::cluster::leader_call::ask_metadata_leader;
use crate::error::{AdminError, admin_error, check_deadline};

impl<T: Transport> Client<T> {
    /// Makes each node retain up to `hold_bytes` (at most 1 GiB) of the logs of a feature group's partitions, until the
    /// consumer [acknowledges](Self::acknowledge_changes) them. For a consumer that is already registered, it changes
    /// the limit.
    ///
    /// # Errors
    /// [`AdminError`]: rejected without permission to consume the change stream, if the name belongs to another caller,
    /// or if a limit is exceeded.
    pub async fn register_consumer(
        &self,
        group: &str,
        name: &str,
        hold_bytes: u64,
        deadline: Duration,
    ) -> Result<(), AdminError> {
        self.register(group, name, Some(hold_bytes), deadline).await
    }

    /// Removes a consumer, if it is registered.
    ///
    /// # Errors
    /// [`AdminError`]: rejected if it belongs to another caller.
    pub async fn remove_consumer(&self, group: &str, name: &str, deadline: Duration) -> Result<(), AdminError> {
        self.register(group, name, None, deadline).await
    }

    /// The registered consumers of a feature group, oldest first.
    ///
    /// # Errors
    /// [`AdminError`]: rejected without permission to consume or change the feature group.
    pub async fn consumers(&self, group: &str) -> Result<Vec<Consumer>, AdminError> {
        let group = self.definition_of(group).await?.id;
        let answer = self.fetch_no_sync::<_, ConsumersAnswer>(Kind::Followers, &group).await;
        Ok(answer.map_err(|error| admin_error("consumer listing", error, OPEN_DEADLINE, 1))?.followers)
    }

    /// Tells the nodes that a consumer no longer needs anything up to a position. A node that is not reached retains
    /// those entries until a later call, within the consumer's limit.
    ///
    /// # Errors
    /// [`AdminError`] if no node accepted it.
    pub async fn acknowledge_changes(
        &self,
        name: &str,
        position: &ChangePosition,
        deadline: Duration,
    ) -> Result<(), AdminError> {
        check_deadline(deadline)?;
        let shared = &*self.inner.shared;
        let (routes, started) = (shared.routes(), shared.now());
        let body = shared.body(&AcknowledgeRequest { name: name.to_owned(), position: position.clone() });
        let mut nodes: BTreeSet<NodeId> =
            position.ranges.iter().flat_map(|range| routes.of(range.partition)).map(|route| route.node).collect();
        // The source of a split or merge is kept until its nodes know that the consumer has passed it.
        let sources = routes.map().sets.iter().filter(|set| set.is_auxiliary()).flat_map(|set| &set.partitions);
        nodes.extend(sources.flat_map(|partition| &partition.replicas).map(|replica| replica.node));
        // An ejected node would use up the whole deadline on every call.
        let ejected = shared.nodes().peers.ejected();
        nodes.retain(|node| !ejected.contains(node));
        if nodes.is_empty() {
            nodes.extend(routes.nodes());
        }
        let call = |node| Some(shared.call_node(node, routes.peer(node)?, Kind::Release, &body, deadline));
        let calls: Vec<_> = nodes.into_iter().filter_map(call).collect();
        // Prefer a success, then an error that a node returned.
        let errors = join_all(calls).await.into_iter().map(Result::err);
        let error = errors.min_by_key(|error| error.as_ref().map(|error| error.refusal().is_none())).flatten();
        error
            .map_or(Ok(()), |error| Err(admin_error("consumer acknowledgement", error, shared.now().since(started), 1)))
    }

    async fn register(
        &self,
        group: &str,
        name: &str,
        hold_bytes: Option<u64>,
        deadline: Duration,
    ) -> Result<(), AdminError> {
        check_deadline(deadline)?;
        let shared = &*self.inner.shared;
        let started = shared.now();
        let request = RegisterRequest { group: self.definition_of(group).await?.id, name: name.to_owned(), hold_bytes };
        let result = ask_metadata_leader(shared, Kind::Register, &request, started.plus(deadline)).await;
        let answer: ConsumersAnswer = result.map_err(|failure| {
            admin_error("consumer update", failure.last, shared.now().since(started), failure.attempts)
        })?;
        shared.observe_version(answer.version);
        Ok(())
    }
}
