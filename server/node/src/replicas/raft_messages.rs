//! Delivers Raft messages from peers to the local replicas.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use stoa_protocol::{ErrorBody, LogIndex, METADATA_PARTITION, NodeId};
use stoa_raft::{RaftRequest, RaftResponse, decode_envelope, decode_message, encode_message};

use super::{HostedReplica, Replicas};

impl Replicas {
    /// `admit_snapshot` decides whether a partition's replica may receive a snapshot that ends at an index.
    pub(crate) async fn handle_raft(
        &self,
        from: u64,
        body: Bytes,
        admit_snapshot: impl FnOnce(&HostedReplica, LogIndex) -> bool,
    ) -> Result<Vec<u8>, ErrorBody> {
        let (envelope, message) = decode_envelope(&body)?;
        let call: RaftRequest = decode_message(&message)?;
        let back = stoa_raft::Envelope { to: envelope.from, from: envelope.to, partition: envelope.partition };
        let refused = |why: String| {
            tracing::debug!(from, partition = envelope.partition.0, why, "a Raft message was rejected");
            Ok(encode_message(&back, &RaftResponse::Refused(why)))
        };
        if !self.passed_rollback_check(NodeId(from)) {
            return refused(format!(
                "node {from} has not verified the data directory of node {} yet",
                self.ctx.info.id
            ));
        }
        // A message for an earlier or later replica of this partition must have no effect.
        let response = if envelope.partition == METADATA_PARTITION {
            match self.table.metadata_replica() {
                Some(replica) if replica.id() == envelope.to => replica.handle(call).await,
                _ => return refused(format!("node {} has no metadata replica {}", self.ctx.info.id, envelope.to)),
            }
        } else {
            match self.table.hosted(envelope.partition) {
                Some(hosted) if hosted.replica.id() == envelope.to => {
                    if call.snapshot_index().is_some_and(|through| !admit_snapshot(&hosted, through)) {
                        return refused(format!("node {} is copying unarchived rows first", self.ctx.info.id));
                    }
                    let response = hosted.replica.handle(call).await;
                    if response.is_append_accepted() {
                        hosted.leader_seen_at.store(self.ctx.now().0, Ordering::Relaxed);
                    }
                    response
                }
                _ => {
                    return refused(format!(
                        "node {} has no replica {} of this partition",
                        self.ctx.info.id, envelope.to
                    ));
                }
            }
        };
        Ok(encode_message(&back, &response))
    }
}
