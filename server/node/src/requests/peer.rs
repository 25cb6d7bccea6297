//! Dispatches the requests that only the nodes of this cluster may send.

use std::time::Duration;

use bytes::Bytes;
use stoa_protocol::codec::Wire;
use stoa_protocol::map::NodeInfo;
use stoa_protocol::message::Empty;
use stoa_protocol::operations::{NodeKind, of};
use stoa_protocol::tagged::Tagged;
use stoa_protocol::{ErrorBody, ErrorCode, NodeId};
use stoa_raft::handle_batch;

use super::decode_control;
use crate::reads::stopped_mirrors::STOPPED_MIRRORS;
use crate::services::Services;

impl Services {
    pub(super) async fn handle_peer(
        &self,
        from: u64,
        kind: NodeKind,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Vec<u8>, ErrorBody> {
        macro_rules! request {
            ($kind:ident) => {
                decode_control::<of::$kind>(&body)?.1.message
            };
        }
        match kind {
            NodeKind::Raft => self.handle_raft(from, body).await,
            NodeKind::Bundle => {
                let one = |call| async move { self.handle_raft(from, call).await.unwrap_or_default() };
                Ok(handle_batch(&body, timeout, one).await?)
            }
            NodeKind::Claim => {
                self.placement.handle_transfer_request(NodeId(from), &request!(Claim)).await;
                Ok(Vec::new())
            }
            NodeKind::Pulse => {
                self.replicas.handle_heartbeat(NodeId(from), &request!(Pulse)).map(|response| response.to_bytes())
            }
            NodeKind::Join | NodeKind::JoinPool => {
                let (request, pool) = match kind {
                    NodeKind::Join => (request!(Join), None),
                    _ => {
                        let (request, pool) = request!(JoinPool);
                        (request, Some(pool))
                    }
                };
                if request.node.id.0 != from {
                    let message = format!("node {from} cannot join as node {}", request.node.id);
                    return Err(ErrorBody::new(ErrorCode::Forbidden, message));
                }
                self.metadata.handle_join(&request, pool, timeout).await.map(|bytes| bytes.to_vec())
            }
            NodeKind::Watch => Ok(self.metadata.handle_watch(NodeId(from), request!(Watch), timeout).await.to_vec()),
            NodeKind::Follow => {
                self.metadata.check_may_sync(NodeId(from))?;
                Ok(self.metadata.handle_sync(request!(Follow), timeout).await.to_vec())
            }
            NodeKind::Barrier => {
                let Tagged { message: request, fields } = decode_control::<of::Barrier>(&body)?.1;
                self.ctx.check_confirm_supported(request.by)?;
                let mut response = Tagged::from(self.replicas.confirm_read_indexes(&request, timeout).await);
                self.reads.mirror_lag.respond(&fields, &mut response.fields).await?;
                Ok(response.to_bytes())
            }
            NodeKind::Move => self.placement.handle_move_report(&request!(Move)).await.map(|bytes| bytes.to_vec()),
            NodeKind::Transfer => {
                Ok(self.placement.handle_repartition_command(request!(Transfer), timeout).await?.to_bytes())
            }
            NodeKind::ReportRepartition => self.placement.handle_repartition_report(request!(ReportRepartition)).await,
            NodeKind::Witness => {
                let request = decode_control::<of::Witness>(&body)?.1;
                Ok(self.replicas.handle_rollback_check(NodeId(from), &request)?.to_bytes())
            }
            NodeKind::Clock => {
                let Empty = request!(Clock);
                Ok(self.replicas.clock.handle_clock().to_bytes())
            }
            NodeKind::Spare => {
                let request = request!(Spare);
                let Some(hosted) = self.replicas.table.hosted(request.partition) else {
                    let message =
                        format!("node {} has no replica of partition {}", self.ctx.info.id, request.partition);
                    return Err(ErrorBody::new(ErrorCode::NotHere, message));
                };
                hosted.replica.check_removable(request.replica, timeout).await.map(|()| Vec::new())
            }
            NodeKind::Probe => Ok(self.maintenance.health.handle_probe(NodeId(from), &request!(Probe)).to_bytes()),
            NodeKind::Report => {
                let Tagged { message, fields } = decode_control::<of::Report>(&body)?.1;
                if let Some(summary) = message {
                    self.maintenance.health.set_summary(summary);
                    self.reads.set_stopped_mirrors(fields.value(STOPPED_MIRRORS)?);
                }
                Ok(self.maintenance.health.with_hydration(self.maintenance.health.report(), &fields)?.to_bytes())
            }
            NodeKind::Rebuild => {
                let requester = NodeInfo { id: NodeId(from), ..request!(Rebuild) };
                Box::pin(self.placement.handle_rebuild_request(&requester)).await.map(|()| Vec::new())
            }
            NodeKind::Inspect => {
                Ok(self.maintenance.recovery.handle_inspect(NodeId(from), request!(Inspect)).await.to_bytes())
            }
            NodeKind::Epoch => self.metadata.handle_epoch(&decode_control::<of::Epoch>(&body)?.1.fields),
            NodeKind::Hello => self.metadata.hello(&request!(Hello)).map(|response| response.to_bytes()),
        }
    }

    async fn handle_raft(&self, from: u64, body: Bytes) -> Result<Vec<u8>, ErrorBody> {
        let streams = &self.reads.streams;
        self.replicas.handle_raft(from, body, |hosted, index| streams.admit_snapshot(hosted, index, NodeId(from))).await
    }
}
