//! The leader of a target puts into its log what the leader of a source sends.

use std::time::Duration;

use bytes::Bytes;
use stoa_protocol::codec::Wire;
use stoa_protocol::repartition::TransferRequest;
use stoa_protocol::{ErrorBody, ErrorCode, LogIndex};
use stoa_store::{Command, Transfer};

use crate::placement::Placement;
use crate::replicas::hosted::HostedReplica;

impl Placement {
    /// Answers what the log does.
    pub(crate) async fn handle_repartition_command(&self, request: TransferRequest, limit: Duration) -> Result<LogIndex, ErrorBody> {
        let (partition, entry) = (request.partition, Bytes::from(request.command));
        let hosted = self.table.hosted_leader(partition)?;
        if !self.ctx.state().is_coming(partition) {
            return Err(ErrorBody::new(
                ErrorCode::Conflict,
                format!("partition {partition} is not accepting rows from other partitions"),
            ));
        }
        // One replica at least is to serve from the switch on.
        if !hosted.replica.is_caught_up() {
            return Err(ErrorBody::new(ErrorCode::NotReady, format!("partition {partition} is catching up")));
        }
        // A committed command that cannot be read halts every replica.
        match Command::decode(&entry)? {
            Command::Transfer { transfer: Transfer::Rows(_), .. } => self.memory.check_memory_for_rows(&hosted)?,
            Command::Define(_) | Command::Transfer { transfer: Transfer::Mark(_) | Transfer::Finish(_), .. } => {}
            _ => {
                return Err(ErrorBody::new(
                    ErrorCode::BadRequest,
                    "invalid command for the target of a split or merge",
                ));
            }
        }
        propose(&hosted, entry, limit).await
    }
}

/// The answer to a command of a split or merge; the index of a definition, which has none.
pub(crate) async fn propose(hosted: &HostedReplica, entry: Bytes, limit: Duration) -> Result<LogIndex, ErrorBody> {
    let reply = hosted.replica.propose(entry, limit).await?;
    let response =
        reply.outcome.ok_or_else(|| ErrorBody::new(ErrorCode::OutcomeUnknown, "the entry carried no command"))??;
    Ok(if response.is_empty() { reply.index } else { LogIndex::from_bytes(&response)? })
}
