//! Proposes changes to the metadata group, and reads it linearizably.

use std::time::Duration;

use bytes::Bytes;
use stoa_catalog::Principal;
use stoa_cluster::outcomes::Once;
use stoa_cluster::records::{Record, RecordChange};
use stoa_env::planted;
use stoa_protocol::added_operations::AnyKind;
use stoa_protocol::codec::Wire;
use stoa_protocol::message::VersionAnswer;
use stoa_protocol::versions::{FIRST_VERSION, PLACEMENT_VERSION};
use stoa_protocol::{ErrorBody, ErrorClass, ErrorCode};
use stoa_raft::CallError;
use stoa_raft::metadata::{ClusterMetadata, MetadataCommand, MetadataMachine};

use super::Metadata;
use crate::context::{BLOCKING_CHANNEL, PEER_TIMEOUT};

/// How long a catalog change waits for a pending upgrade of the cluster version.
const UPGRADE_WAIT_MAX: Duration = Duration::from_secs(5);

/// The most nodes that one submission tries. Each can redirect to another.
const SUBMIT_ATTEMPTS_MAX: usize = 8;

/// One attempt of a client's request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Attempt {
    pub timeout: Duration,
    /// The request ID, which is the same in every attempt. Clients of earlier releases send none.
    pub id: Option<u128>,
}

impl Metadata {
    /// Waits until the cluster version allows a command, if an upgrade is imminent.
    pub(crate) async fn wait_for_upgrade(&self, command: &MetadataCommand, timeout: Duration) {
        // A cluster is upgraded within two seconds after it forms or its last node is upgraded. A node that has not
        // joined yet counts as supporting only the first version.
        let joins = |state: &ClusterMetadata, node| {
            state.supported_versions(node).is_some_and(|(_, high)| high == FIRST_VERSION)
        };
        let is_final = |state: &ClusterMetadata| {
            state.upgradable_version().is_none() && !state.map.nodes.iter().any(|node| joins(state, node.id))
        };
        let is_ready = |state: &ClusterMetadata| state.check_version(command).is_ok() || is_final(state);
        let mut state = self.ctx.state.subscribe();
        let _ = stoa_env::timeout(timeout.min(UPGRADE_WAIT_MAX), state.wait_for(|state| is_ready(state))).await;
    }

    pub(crate) async fn change_catalog(
        &self,
        command: MetadataCommand,
        Attempt { timeout, id }: Attempt,
    ) -> Result<Vec<u8>, ErrorBody> {
        let deadline = self.ctx.now().plus(timeout);
        self.check_holds(&command)?;
        self.await_first_timeline(timeout).await;
        self.wait_for_upgrade(&command, deadline.since(self.ctx.now())).await;
        Box::pin(self.mark_logs_before(&command, deadline.since(self.ctx.now()))).await?;
        self.check_views_of_logs(&command)?;
        let before = (!matches!(command, MetadataCommand::Record(_))).then(|| self.ctx.state());
        let response = self.propose_once(command, Attempt { timeout: deadline.since(self.ctx.now()), id }).await?;
        if let Some(before) = before {
            Box::pin(self.await_recording(&before, deadline.since(self.ctx.now()))).await;
        }
        Ok(response)
    }

    /// Records in the audit log that `who` does `what`, and then calls [`Self::change_catalog`].
    pub(crate) async fn change_audited(
        &self,
        who: &Principal,
        what: &str,
        details: serde_json::Value,
        command: MetadataCommand,
        attempt: Attempt,
    ) -> Result<Vec<u8>, ErrorBody> {
        let command = self.ctx.state().attribute(command, who);
        self.access.audited(who, what, details, self.change_catalog(command, attempt)).await
    }

    /// Proposes a command so that it is applied at most once, however many attempts arrive.
    pub(crate) async fn propose_once(
        &self,
        command: MetadataCommand,
        Attempt { timeout, id }: Attempt,
    ) -> Result<Vec<u8>, ErrorBody> {
        let command = match id.filter(|_| self.ctx.state().cluster_version >= PLACEMENT_VERSION) {
            Some(id) => MetadataCommand::Once(Once { id, command: Box::new(command) }),
            None => command,
        };
        let answer = Box::pin(self.propose(command, timeout)).await;
        answer.map(|bytes| bytes.to_vec()).map_err(|error| self.with_leader_hint(error))
    }

    /// Replaces a rejection by the response to an earlier attempt of the same request, if that attempt was applied
    /// while this one was being checked. In that case the checks saw the request's own effect.
    pub(crate) async fn or_earlier_response(
        &self,
        response: Result<Vec<u8>, ErrorBody>,
        attempt: Attempt,
    ) -> Result<Vec<u8>, ErrorBody> {
        let is_rejected = response.as_ref().is_err_and(|error| error.code.class() == ErrorClass::Reject);
        let Some(id) = attempt.id.filter(|_| is_rejected) else { return response };
        // The checks read either the node's copy or the state machine. Either can be ahead, so look in both.
        let mut earlier = self.ctx.state().outcome(id);
        if let (None, Some(replica)) = (&earlier, self.table.metadata_replica()) {
            let lookup = replica.query_machine(move |machine: &MetadataMachine| machine.state().outcome(id));
            earlier = stoa_env::timeout(attempt.timeout, lookup).await.ok().and_then(Result::ok).flatten();
        }
        earlier.map_or(response, Ok)
    }

    /// Returns a metadata version that includes every change committed before this call, confirmed by a quorum. Nodes
    /// wait for that version before they respond to a client that has seen it.
    pub(crate) async fn newest_version(&self, timeout: Duration) -> Result<VersionAnswer, ErrorBody> {
        self.read_metadata(timeout, |machine| VersionAnswer { version: machine.state().map.version }).await
    }

    /// A linearizable read of the metadata group's state machine. It fails unless this node is the leader.
    pub(crate) async fn read_metadata<V: Send + 'static>(
        &self,
        timeout: Duration,
        read: fn(&MetadataMachine) -> V,
    ) -> Result<V, ErrorBody> {
        let Some(replica) = self.table.metadata_replica() else {
            let message = format!("node {} has no metadata replica", self.ctx.info.id);
            return Err(self.with_leader_hint(ErrorBody::new(ErrorCode::NotLeader, message)));
        };
        let index = replica.read_index(timeout).await.map_err(|error| self.with_leader_hint(error))?;
        replica.wait_applied(index, timeout).await?;
        replica.query_machine(read).await
    }

    /// Proposes a change to a status record. It does not use [`MetadataCommand::Once`], which would raise the metadata
    /// version. Applying a record twice is harmless.
    pub(crate) async fn propose_record(&self, change: RecordChange, attempt: Attempt) -> Result<Vec<u8>, ErrorBody> {
        let record = Record { now_us: self.clock.cluster_time_us(), request: attempt.id, change };
        self.change_catalog(MetadataCommand::Record(record), Attempt { id: None, ..attempt }).await
    }

    /// Brings this node's copy of the metadata up to date; fails unless it leads the metadata group.
    pub(crate) async fn catch_up_as_leader(&self) -> Result<(), ErrorBody> {
        self.ctx.wait_version(self.newest_version(PEER_TIMEOUT).await?.version, PEER_TIMEOUT).await
    }

    /// Submits a command to the metadata group. It is proposed locally if this node leads, and otherwise sent to the
    /// leader as `kind` and `body`.
    pub(crate) async fn submit(
        &self,
        kind: impl Into<AnyKind>,
        body: &[u8],
        command: &MetadataCommand,
    ) -> Result<(), ErrorBody> {
        let kind: AnyKind = kind.into();
        let mut targets = self.table.metadata_nodes();
        let mut last = ErrorBody::new(ErrorCode::NoQuorum, "no metadata group member is known");
        let mut at = 0;
        while at < targets.len() && at < SUBMIT_ATTEMPTS_MAX {
            let to = targets[at];
            at += 1;
            let response = match to == self.ctx.info.id {
                true => self.propose(command.clone(), PEER_TIMEOUT).await.map(drop),
                false => match self.ctx.env.peers.call(to, BLOCKING_CHANNEL, kind, body, PEER_TIMEOUT).await {
                    Ok(_) => Ok(()),
                    Err(CallError::Refused(error)) => Err(error),
                    Err(error) => Err(ErrorBody::new(ErrorCode::NoQuorum, error.to_string())),
                },
            };
            last = match response {
                Ok(()) => return Ok(()),
                Err(error) if error.code == ErrorCode::NotLeader => {
                    targets.extend(error.leader);
                    error
                }
                Err(error) if error.code == ErrorCode::NoQuorum => error,
                Err(error) => return Err(error),
            };
        }
        Err(last)
    }

    /// Suggests a metadata node in a `NotLeader` error that names no leader, so that the client knows where to retry.
    fn with_leader_hint(&self, error: ErrorBody) -> ErrorBody {
        match error.leader {
            None if error.code == ErrorCode::NotLeader => ErrorBody {
                leader: self.table.metadata_nodes().first().copied().filter(|id| *id != self.ctx.info.id),
                ..error
            },
            _ => error,
        }
    }

    /// Proposes a command to the local metadata replica. Fails with `NotLeader` unless that is the leader.
    pub(crate) async fn propose(&self, command: MetadataCommand, timeout: Duration) -> Result<Bytes, ErrorBody> {
        let Some(replica) = self.table.metadata_replica() else {
            return Err(ErrorBody::new(ErrorCode::NotLeader, "this node has no metadata group replica"));
        };
        if self.ctx.state().check_version(&command).is_err() && !planted!(ProposeUngated) {
            // The local copy may be outdated, so the committed state decides.
            let applied = replica.read_index(timeout).await?;
            replica.wait_applied(applied, timeout).await?;
            let checked = command.clone();
            replica.query_machine(move |machine: &MetadataMachine| machine.state().check_version(&checked)).await??;
        }
        Box::pin(self.ensure_timeline(timeout)).await?;
        let command = command.to_bytes();
        // A committed command that cannot be decoded would halt every replica, so one that exceeds a format limit is
        // rejected here.
        MetadataCommand::from_bytes(&command)?;
        let reply = replica.propose(command.into(), timeout).await?;
        reply.outcome.unwrap_or(Ok(Bytes::new()))
    }
}
