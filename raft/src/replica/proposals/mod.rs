//! Proposes commands in their order of arrival, and packs concurrent writes into one log entry.
//!
//! A Raft group has at most one partly filled entry of writes in flight. Writes that arrive meanwhile share the next
//! one. Nothing else waits: a lone write, a full pack and any other command go to Raft immediately.

pub(crate) mod budget;
mod proposer;
mod queue;
#[cfg(test)]
mod tests;

use std::time::Duration;

use bytes::Bytes;
use stoa_protocol::versions::PACKING_VERSION;
use stoa_protocol::{ErrorBody, ErrorCode};
use stoa_store::{Command, Pack};
use tokio::sync::oneshot;

pub(crate) use self::proposer::Proposer;
use self::queue::Content;
pub(crate) use self::queue::Queue;
use crate::log::types::Reply;
use crate::machine::metadata::ClusterMetadata;
use crate::machine::partition::partition_entry;
use crate::replica::Replica;

/// How long Raft may take to report why it has dropped a proposal.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// The result of one write of a log entry.
#[derive(Debug)]
#[non_exhaustive]
pub struct Proposed {
    /// The entry's index, and this write's outcome.
    pub reply: Reply,
    /// The number of writes before it in the entry.
    pub position: usize,
}

impl Replica {
    /// Proposes a command, and waits until this replica has applied it as the leader. After the error `OutcomeUnknown`,
    /// the command may or may not take effect. After any other error, it does not.
    pub async fn propose(&self, command: Bytes, timeout: Duration) -> Result<Reply, ErrorBody> {
        self.propose_behind(None, command, timeout).await
    }

    /// Like [`propose`](Self::propose), with another command before it, usually in the same round trip and sync. The
    /// outcome of `first` is not reported: Raft may reject it and accept the second.
    pub async fn propose_behind(
        &self,
        first: Option<Bytes>,
        command: Bytes,
        timeout: Duration,
    ) -> Result<Reply, ErrorBody> {
        Ok(self.enqueue(Content::Encoded { first, command }, timeout).await?.reply)
    }

    /// Like [`propose_behind`](Self::propose_behind), for a write that may share its entry with others. `metadata` is
    /// the state that it was validated against.
    pub fn propose_write(
        &self,
        first: Option<Bytes>,
        write: Command,
        metadata: &ClusterMetadata,
        timeout: Duration,
    ) -> impl Future<Output = Result<Proposed, ErrorBody>> {
        let proposal =
            match first.is_none() && metadata.cluster_version >= PACKING_VERSION && Pack::is_candidate(&write) {
                true => Content::Writes(Box::new(write), metadata.map.version),
                false => Content::Encoded { first, command: partition_entry(write, metadata.cluster_version) },
            };
        self.enqueue(proposal, timeout)
    }

    async fn enqueue(&self, proposal: Content<Box<Command>>, timeout: Duration) -> Result<Proposed, ErrorBody> {
        self.check_running()?;
        let (first_bytes, bytes) = match &proposal {
            Content::Encoded { first, command } => (first.as_ref().map(Bytes::len), command.len()),
            Content::Writes(write, _) => (None, write.write_bytes()),
        };
        let _permits = (first_bytes.map(|bytes| self.budget.admit(bytes)).transpose()?, self.budget.admit(bytes)?);
        let (timeout, waking) = self.prepare_proposal(timeout).await?;
        let deadline = self.context.clock.boot().plus(timeout);
        let (caller, result) = oneshot::channel();
        let ticket = self.proposals.push(proposal, caller);
        let (code, step) = match self.while_waking(waking, stoa_env::timeout(timeout, result)).await {
            // Timers stop while a machine is suspended. After the deadline, the voters' acknowledgements may no longer
            // hold.
            Ok(Ok(result)) if result.is_err() || self.context.clock.boot() <= deadline => return result,
            Ok(Err(_dropped)) => {
                Box::pin(self.wait_until(STOP_TIMEOUT, || self.fatal_error().is_some())).await;
                return Err(self.halt(self.fatal_error().unwrap_or_else(|| "its Raft core has stopped".into())));
            }
            // A proposal that can still be withdrawn from the queue never reached Raft, so it cannot take effect.
            _ if ticket.withdraw() => (ErrorCode::NoQuorum, "proposed"),
            _ => (ErrorCode::OutcomeUnknown, "confirmed"),
        };
        let message = format!("partition {}: the write was not {step} within {timeout:?}", self.partition());
        Err(ErrorBody::new(code, message))
    }
}
