//! Handles the RPCs of other replicas, and rejects those that openraft must not see.

use std::sync::Arc;

use openraft::EntryPayload;
use openraft::raft::VoteResponse;

use crate::log::types::{Entry, StoaTypes, decode_snapshot_meta};
use crate::network::envelope::{RaftRequest, RaftResponse};
use crate::network::messages::AppendResponse;
use crate::network::snapshot_receiver::BeginRequest;
use crate::replica::{ENTRY_OVERHEAD_BYTES, Replica};
use crate::wal::WalError;

impl Replica {
    /// Handles an RPC from another replica.
    pub async fn handle(&self, request: RaftRequest) -> RaftResponse {
        let leader_commit = match &request {
            RaftRequest::Append(append) => append.leader_commit.map(|id| id.index),
            _ => None,
        };
        let response = self.context.run(self.handle_inner(request)).await.unwrap_or_else(RaftResponse::Refused);
        self.on_raft_response(&response, leader_commit);
        response
    }

    async fn handle_inner(&self, request: RaftRequest) -> Result<RaftResponse, String> {
        if let Some(why) = self.fatal_error() {
            return Err(why);
        }
        let is_delayed = self.is_in_voting_delay();
        Ok(match request {
            RaftRequest::Append(mut request) => {
                if let Err(error) = self.reserve_space(&mut request.entries) {
                    return Ok(RaftResponse::WalFull(error.to_string()));
                }
                let last = request.last_log_id();
                RaftResponse::Append(AppendResponse::of(
                    self.raft.append_entries(request).await.map_err(|e| e.to_string())?,
                    last,
                ))
            }
            RaftRequest::Vote(_) | RaftRequest::PreVote(_) if is_delayed => {
                return Err(format!(
                    "replica {} started less than {:?} ago and does not vote yet",
                    self.id,
                    self.timing.silence_after_start()
                ));
            }
            // Openraft sees no heartbeats while the group is quiescent, so its own lease check would grant this.
            RaftRequest::PreVote(_) if self.with_quiescence(|quiescence, now| quiescence.knows_live_leader(now)) => {
                return Err("the Raft group is quiescent and its leader is alive".into());
            }
            RaftRequest::Vote(request) => {
                let request = request.into_openraft(self.metrics().vote);
                RaftResponse::Vote(self.raft.vote(request).await.map_err(|e| e.to_string())?)
            }
            RaftRequest::PreVote(request) => {
                let request = request.into_openraft(self.metrics().vote);
                let candidate = request.last_log_id;
                let response: VoteResponse<StoaTypes> = self.raft.pre_vote(request).await.map_err(|e| e.to_string())?;
                self.campaign_if_ahead(candidate, response.last_log_id).await;
                RaftResponse::Vote(response)
            }
            RaftRequest::Transfer(_) if is_delayed => {
                return Err(format!("replica {} has just started and cannot accept leadership yet", self.id));
            }
            RaftRequest::Transfer(_) if self.wal.stats().full => {
                return Err(format!("replica {} cannot accept leadership: its disk is full", self.id));
            }
            RaftRequest::Transfer(request) => {
                RaftResponse::Transfer(self.raft.handle_transfer_leader(request).await.map_err(|e| e.to_string())?)
            }
            RaftRequest::SnapshotBegin { transfer, vote, meta, chunks } => {
                let meta = decode_snapshot_meta(&meta).map_err(|e| e.to_string())?;
                let request = BeginRequest { transfer, vote, meta, chunks };
                // The snapshot futures are boxed to keep the future of every heartbeat small.
                Box::pin(self.snapshot_receiver.begin(&self.raft, self.context.clock.boot(), request)).await?
            }
            RaftRequest::SnapshotChunk { transfer, number, chunk } => {
                Box::pin(self.snapshot_receiver.chunk(self.context.clock.boot(), transfer, number, 0, chunk.bytes))
                    .await?
            }
            RaftRequest::SnapshotSlice { transfer, number, offset, slice } => {
                Box::pin(self.snapshot_receiver.chunk(self.context.clock.boot(), transfer, number, offset, slice.bytes))
                    .await?
            }
            RaftRequest::Reserve(bytes) => {
                self.snapshot_receiver.touch(self.context.clock.boot());
                RaftResponse::Reserved(
                    Box::pin(self.pacing.throttle.reserve(&*self.context.clock, bytes as usize)).await,
                )
            }
            RaftRequest::SnapshotEnd { transfer, vote } => {
                Box::pin(self.snapshot_receiver.install(&self.raft, &self.context, transfer, vote)).await?
            }
        })
    }

    /// Reserves WAL space for the entries of an append. This must happen before openraft has them, because openraft can
    /// only halt on a storage error. An append without commands, such as a heartbeat, needs no space.
    fn reserve_space(&self, entries: &mut [Entry]) -> Result<(), WalError> {
        let commands = || {
            entries.iter().filter_map(|entry| match &entry.payload {
                EntryPayload::Normal(command) => Some(command.bytes.len() + ENTRY_OVERHEAD_BYTES),
                _ => None,
            })
        };
        if commands().next().is_none() {
            return Ok(());
        }
        let reservation = Arc::new(self.wal.admit(commands().sum())?);
        for entry in entries {
            if let EntryPayload::Normal(command) = &mut entry.payload {
                command.set_reservation(reservation.clone());
            }
        }
        Ok(())
    }
}
