//! The leader of a target partition proposes the commands that the leader of a source sends.

use std::time::Duration;

use bytes::Bytes;
use stoa_protocol::codec::Wire;
use stoa_protocol::repartition::TransferRequest;
use stoa_protocol::{ErrorBody, ErrorCode, LogIndex};
use stoa_store::{Command, RepartitionStep};

use crate::placement::Placement;
use crate::replicas::HostedReplica;

impl Placement {
    /// Validates and proposes a command, and returns its result.
    pub(crate) async fn handle_repartition_command(
        &self,
        request: TransferRequest,
        timeout: Duration,
    ) -> Result<LogIndex, ErrorBody> {
        let (partition, entry) = (request.partition, Bytes::from(request.command));
        let hosted = self.table.hosted_leader(partition)?;
        if !self.ctx.state().is_pending_target(partition) {
            return Err(ErrorBody::new(
                ErrorCode::Conflict,
                format!("partition {partition} is not accepting rows from other partitions"),
            ));
        }
        // At least one replica must be able to serve as soon as the target takes over from its sources.
        if !hosted.replica.is_caught_up() {
            return Err(ErrorBody::new(ErrorCode::NotReady, format!("partition {partition} is catching up")));
        }
        // A committed command that cannot be decoded would halt every replica.
        match Command::decode(&entry)? {
            Command::Repartition { transfer: RepartitionStep::Rows(_), .. } => {
                self.memory.check_memory_for_rows(&hosted)?
            }
            Command::Define(_)
            | Command::Repartition { transfer: RepartitionStep::Mark(_) | RepartitionStep::Finish(_), .. } => {}
            _ => {
                return Err(ErrorBody::new(
                    ErrorCode::BadRequest,
                    "invalid command for the target of a split or merge",
                ));
            }
        }
        propose(&hosted, entry, timeout).await
    }
}

/// Proposes a command of a split or merge. Returns its result, or its log index if the command has no result, as is the
/// case for [`Command::Define`].
pub(crate) async fn propose(hosted: &HostedReplica, entry: Bytes, timeout: Duration) -> Result<LogIndex, ErrorBody> {
    let reply = hosted.replica.propose(entry, timeout).await?;
    let response =
        reply.outcome.ok_or_else(|| ErrorBody::new(ErrorCode::OutcomeUnknown, "the entry carried no command"))??;
    Ok(if response.is_empty() { reply.index } else { LogIndex::from_bytes(&response)? })
}
