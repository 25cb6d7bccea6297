//! Handles the RPCs of other replicas, and rejects those that openraft must not see.

use std::sync::Arc;

use openraft::EntryPayload;
use openraft::raft::VoteResponse;

use crate::log::types::{Entry, StoaTypes, decode_snapshot_meta};
use crate::network::envelope::{RaftAnswer, RaftCall};
use crate::network::messages::Appended;
use crate::network::snapshot_receiver::Announcement;
use crate::replica::{ENTRY_OVERHEAD_BYTES, Replica};
use crate::wal::WalError;

impl Replica {
    /// Handles an RPC from another replica.
    pub async fn handle(&self, call: RaftCall) -> RaftAnswer {
        let leader_commit = match &call {
            RaftCall::Append(append) => append.leader_commit.map(|id| id.index),
            _ => None,
        };
        let answer = self.context.run(self.handle_inner(call)).await.unwrap_or_else(RaftAnswer::Refused);
        self.note_answer(&answer, leader_commit);
        answer
    }

    async fn handle_inner(&self, call: RaftCall) -> Result<RaftAnswer, String> {
        if let Some(why) = self.ended() {
            return Err(why);
        }
        let silent = self.is_silent();
        Ok(match call {
            RaftCall::Append(mut request) => {
                if let Err(error) = self.give_room(&mut request.entries) {
                    return Ok(RaftAnswer::NoRoom(error.to_string()));
                }
                let last = request.last_log_id();
                RaftAnswer::Append(Appended::of(
                    self.raft.append_entries(request).await.map_err(|e| e.to_string())?,
                    last,
                ))
            }
            RaftCall::Vote(_) | RaftCall::PreVote(_) if silent => {
                return Err(format!(
                    "replica {} started less than {:?} ago and does not vote yet",
                    self.id,
                    self.timing.silence_after_start()
                ));
            }
            RaftCall::PreVote(_) if self.with_rest(|rest, now| rest.stands_by_leader(now)) => {
                return Err("the Raft group is quiescent and its leader is alive".into());
            }
            RaftCall::Vote(candidacy) => {
                let request = candidacy.request(self.metrics().vote);
                RaftAnswer::Vote(self.raft.vote(request).await.map_err(|e| e.to_string())?)
            }
            RaftCall::PreVote(candidacy) => {
                let request = candidacy.request(self.metrics().vote);
                let theirs = request.last_log_id;
                let answer: VoteResponse<StoaTypes> = self.raft.pre_vote(request).await.map_err(|e| e.to_string())?;
                self.campaign_if_ahead(theirs, answer.last_log_id).await;
                RaftAnswer::Vote(answer)
            }
            RaftCall::Transfer(_) if silent => {
                return Err(format!("replica {} has just started and cannot accept leadership yet", self.id));
            }
            RaftCall::Transfer(_) if self.wal.stats().full => {
                return Err(format!("replica {} cannot accept leadership: its disk is full", self.id));
            }
            RaftCall::Transfer(request) => {
                RaftAnswer::Transfer(self.raft.handle_transfer_leader(request).await.map_err(|e| e.to_string())?)
            }
            RaftCall::SnapshotBegin { transfer, vote, meta, chunks } => {
                let meta = decode_snapshot_meta(&meta).map_err(|e| e.to_string())?;
                let asked = Announcement { transfer, vote, meta, chunks };
                // The snapshot futures are boxed to keep the future of every heartbeat small.
                Box::pin(self.incoming.begin(&self.raft, self.context.clock.boot(), asked)).await?
            }
            RaftCall::SnapshotChunk { transfer, number, chunk } => {
                Box::pin(self.incoming.chunk(self.context.clock.boot(), transfer, number, 0, chunk.bytes)).await?
            }
            RaftCall::SnapshotSlice { transfer, number, offset, slice } => {
                Box::pin(self.incoming.chunk(self.context.clock.boot(), transfer, number, offset, slice.bytes)).await?
            }
            RaftCall::Reserve(bytes) => {
                self.incoming.touch(self.context.clock.boot());
                RaftAnswer::Reserved(Box::pin(self.pacing.throttle.reserve(&*self.context.clock, bytes as usize)).await)
            }
            RaftCall::SnapshotEnd { transfer, vote } => {
                Box::pin(self.incoming.install(&self.raft, &self.context, transfer, vote)).await?
            }
        })
    }

    /// Reserves WAL space for the entries of an append. This must happen before openraft has them, because it could
    /// only halt. An append without commands, such as a heartbeat, needs none.
    fn give_room(&self, entries: &mut [Entry]) -> Result<(), WalError> {
        let commands = || {
            entries.iter().filter_map(|entry| match &entry.payload {
                EntryPayload::Normal(command) => Some(command.bytes.len() + ENTRY_OVERHEAD_BYTES),
                _ => None,
            })
        };
        if commands().next().is_none() {
            return Ok(());
        }
        let room = Arc::new(self.wal.admit(commands().sum())?);
        for entry in entries {
            if let EntryPayload::Normal(command) = &mut entry.payload {
                command.give_room(room.clone());
            }
        }
        Ok(())
    }
}
