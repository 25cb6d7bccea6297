//! The task that passes a replica's queued proposals to Raft, and returns the results to their callers.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use openraft::errors::{ClientWriteError, ForwardReason};
use openraft::impls::ProgressResponder;
use stoa_protocol::{ErrorBody, ErrorCode, PartitionId};

use super::Proposed;
use super::queue::{Caller, Content, Draft, Queue};
use crate::log::types::{Command, Reply, StoaTypes};
use crate::machine::adapter::StateMachine;
use crate::machine::partition::unpack_results;
use crate::replica::{ENTRY_OVERHEAD_BYTES, not_leader, wal_error_body};
use crate::runtime::timing::RaftTiming;
use crate::wal::Wal;

pub(crate) struct Proposer {
    pub partition: PartitionId,
    pub queue: Arc<Queue>,
    pub raft: openraft::Raft<StoaTypes, StateMachine>,
    pub wal: Wal,
    pub timing: RaftTiming,
}

/// Completes when the callers of an entry have their results.
type InFlight<'a> = BoxFuture<'a, ()>;

impl Proposer {
    pub async fn run(self) {
        // The partly filled entry in flight, if any, and all others.
        let (mut partial, mut others) = (FuturesUnordered::new(), FuturesUnordered::new());
        loop {
            while let Some(draft) = self.queue.pop_complete() {
                others.extend(Box::pin(self.submit(draft)).await);
                // A queue that never empties must not delay the results.
                while let Some(Some(())) = others.next().now_or_never() {}
                others.extend(partial.next().now_or_never().flatten().flatten());
            }
            if partial.is_empty()
                && let Some(draft) = self.queue.pop()
            {
                partial.extend(Box::pin(self.submit(draft)).await.map(|entry| self.until_stalled(entry)));
                continue;
            }
            tokio::select! {
                biased;
                Some(stalled) = partial.next() => others.extend(stalled),
                Some(()) = others.next() => {}
                () = self.queue.has_new_draft.notified() => {}
            }
        }
    }

    /// Waits up to one heartbeat interval for an entry to complete, and returns the entry if it has not. Later writes
    /// then go to Raft, which rejects them if it has lost its quorum.
    async fn until_stalled<'a>(&self, mut entry: InFlight<'a>) -> Option<InFlight<'a>> {
        let is_stalled = stoa_env::timeout(self.timing.heartbeat, &mut entry).await.is_err();
        is_stalled.then_some(entry)
    }

    /// Passes the entry to Raft, and returns a future that answers its callers. Returns `None` if the WAL has rejected
    /// the entry or Raft has stopped.
    async fn submit(&self, Draft { content, callers }: Draft) -> Option<InFlight<'_>> {
        let (first, command) = match content {
            Content::Encoded { first, command } => (first, command),
            Content::Writes(pack, _) => (None, pack.finish().encode()),
        };
        let (first, command) =
            match (first.map(|first| self.reserve_space(first)).transpose(), self.reserve_space(command)) {
                (Ok(first), Ok(command)) => (first, command),
                (Err(error), _) | (_, Err(error)) => {
                    fail(callers, &error);
                    return None;
                }
            };
        if let Some(first) = first {
            self.raft.client_write_ff(first, None).await.ok()?;
        }
        let (responder, response) = ProgressResponder::complete_only();
        self.raft.client_write_ff(command, Some(responder)).await.ok()?;
        Some(Box::pin(async move {
            match response.await {
                Ok(Ok(response)) => reply(callers, response.data),
                Ok(Err(error)) => fail(callers, &self.explain(error)),
                Err(_stopped) => {}
            }
        }))
    }

    /// Reserves log space for a command, before openraft has it.
    fn reserve_space(&self, bytes: Bytes) -> Result<Command, ErrorBody> {
        let reservation = self.wal.admit(bytes.len() + ENTRY_OVERHEAD_BYTES);
        let mut command = Command::new(bytes);
        command.set_reservation(Arc::new(reservation.map_err(|error| wal_error_body(self.partition, &error))?));
        Ok(command)
    }

    fn explain(&self, error: ClientWriteError<StoaTypes>) -> ErrorBody {
        let partition = self.partition;
        match error {
            ClientWriteError::ForwardToLeader(forward) if forward.reason == ForwardReason::LeaseExpired => {
                let message = format!(
                    "partition {partition}: this node was the leader but has not heard from a quorum for {:?}",
                    self.timing.lease()
                );
                ErrorBody::new(ErrorCode::NoQuorum, message)
            }
            ClientWriteError::ForwardToLeader(forward) => not_leader(partition, forward.leader_node),
            other => ErrorBody::new(ErrorCode::OutcomeUnknown, format!("partition {partition}: {other}")),
        }
    }
}

impl Drop for Proposer {
    fn drop(&mut self) {
        self.queue.close();
    }
}

fn reply(callers: Vec<(u64, Caller)>, Reply { index, outcome }: Reply) {
    let mut outcomes = match outcome {
        Some(Ok(packed)) if callers.len() > 1 => unpack_results(&packed).expect("this replica has just encoded them"),
        outcome => Vec::from_iter(outcome),
    }
    .into_iter();
    for (position, (_, caller)) in callers.into_iter().enumerate() {
        _ = caller.send(Ok(Proposed { reply: Reply { index, outcome: outcomes.next() }, position }));
    }
}

fn fail(callers: Vec<(u64, Caller)>, error: &ErrorBody) {
    callers.into_iter().for_each(|(_, caller)| _ = caller.send(Err(error.clone())));
}
