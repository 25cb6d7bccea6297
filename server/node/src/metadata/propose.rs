//! Clients' changes to the metadata.

use std::time::Duration;

use stoa_cluster::outcomes::Once;
use stoa_protocol::message::{ApplyRequest, VersionAnswer};
use stoa_protocol::versions::{FIRST_VERSION, PLACEMENT_VERSION};
use stoa_protocol::{ErrorBody, ErrorClass, ErrorCode};
use stoa_raft::root::command::Definitions;
use stoa_raft::root::{RootCommand, RootMachine, RootState};

use crate::Services;
use crate::write::writes::check_json_defaults;

/// How long a change of the catalog waits for the cluster to be raised to a version that all its nodes speak.
const RAISE_LIMIT: Duration = Duration::from_secs(5);

/// One attempt of a client's request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Attempt {
    pub limit: Duration,
    /// The same in every attempt. Earlier clients send none.
    pub id: Option<u128>,
}

impl Services {
    /// Takes definitions into the catalog, and answers once this node's copy has them.
    pub(crate) async fn define(&self, request: ApplyRequest, attempt: Attempt) -> Result<Vec<u8>, ErrorBody> {
        check_json_defaults(&request.definitions)?;
        self.change_catalog(RootCommand::Define(Definitions { definitions: request.definitions }), attempt).await
    }

    /// Waits until the cluster speaks of a command, if it may come to that soon.
    pub(crate) async fn wait_raised(&self, command: &RootCommand, limit: Duration) {
        // A cluster that has just formed, or whose last node has just been upgraded, is raised within a second or two.
        // Before a node has joined, it counts as one that speaks the first version alone.
        let joins = |state: &RootState, node| state.spoken_by(node).is_some_and(|(_, high)| high == FIRST_VERSION);
        let is_final = |state: &RootState| {
            state.version_ahead().is_none() && !state.map.nodes.iter().any(|node| joins(state, node.id))
        };
        let is_ready = |state: &RootState| state.check_version(command).is_ok() || is_final(state);
        let mut state = self.state.subscribe();
        let _ = stoa_env::timeout(limit.min(RAISE_LIMIT), state.wait_for(|state| is_ready(state))).await;
    }

    pub(crate) async fn change_catalog(
        &self,
        command: RootCommand,
        Attempt { limit, id }: Attempt,
    ) -> Result<Vec<u8>, ErrorBody> {
        let end = self.now().plus(limit);
        self.check_holds(&command)?;
        self.await_first_timeline(limit).await;
        self.wait_raised(&command, end.since(self.now())).await;
        Box::pin(self.mark_logs_before(&command, end.since(self.now()))).await?;
        self.propose_once(command, Attempt { limit: end.since(self.now()), id }).await
    }

    /// Proposes a command so that it is applied at most once, however many attempts arrive.
    pub(crate) async fn propose_once(
        &self,
        command: RootCommand,
        Attempt { limit, id }: Attempt,
    ) -> Result<Vec<u8>, ErrorBody> {
        let command = match id.filter(|_| self.state().cluster_version >= PLACEMENT_VERSION) {
            Some(id) => RootCommand::Once(Once { id, command: Box::new(command) }),
            None => command,
        };
        let answer = Box::pin(self.propose_to_root(command, limit)).await;
        answer.map(|bytes| bytes.to_vec()).map_err(|error| self.hint_root(error))
    }

    /// Replaces a rejection by the response to an earlier attempt, if that was applied while this one was being checked.
    /// The checks have then seen the request's own effect.
    pub(crate) async fn or_earlier_response(
        &self,
        response: Result<Vec<u8>, ErrorBody>,
        attempt: Attempt,
    ) -> Result<Vec<u8>, ErrorBody> {
        let is_rejected = response.as_ref().is_err_and(|error| error.code.class() == ErrorClass::Reject);
        let Some(id) = attempt.id.filter(|_| is_rejected) else { return response };
        // Checks read the node's copy or the state machine, and either can be ahead.
        let mut earlier = self.state().outcome(id);
        if let (None, Some(root)) = (&earlier, self.root_replica()) {
            let lookup = root.ask_machine(move |machine: &RootMachine| machine.state().outcome(id));
            earlier = stoa_env::timeout(attempt.limit, lookup).await.ok().and_then(Result::ok).flatten();
        }
        earlier.map_or(response, Ok)
    }

    /// The version of map and catalog that has all that was taken before this call, as a quorum of the root group confirms it.
    /// Whoever has heard of it is told of nothing older ([`Node::wait_version`]).
    pub(crate) async fn newest_version(&self, limit: Duration) -> Result<VersionAnswer, ErrorBody> {
        self.read_metadata(limit, |machine| VersionAnswer { version: machine.state().map.version }).await
    }

    /// A linearizable read of the metadata group's state machine. It fails unless this node is the leader.
    pub(crate) async fn read_metadata<V: Send + 'static>(
        &self,
        limit: Duration,
        read: fn(&RootMachine) -> V,
    ) -> Result<V, ErrorBody> {
        let Some(root) = self.root_replica() else {
            let message = format!("node {} has no metadata replica", self.info.id);
            return Err(self.hint_root(ErrorBody::new(ErrorCode::NotLeader, message)));
        };
        let index = root.barrier(limit).await.map_err(|error| self.hint_root(error))?;
        root.wait_applied(index, limit).await?;
        root.ask_machine(read).await
    }
}
