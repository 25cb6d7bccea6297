//! The metadata leader starts and ends the [grace periods](stoa_cluster::ttl_grace) of shortened TTLs.

use std::sync::Arc;
use std::time::Duration;

use stoa_raft::metadata::MetadataCommand;

use super::Metadata;
use crate::context::PEER_TIMEOUT;

const CHECK_EVERY: Duration = Duration::from_secs(1);

pub(crate) async fn advance(metadata: Arc<Metadata>) {
    loop {
        if let Some(now_us) = metadata.clock.settled_time_us().filter(|_| metadata.table.leads_metadata())
            && metadata.ctx.state().ttl_graces().is_due(now_us)
            && let Err(error) = metadata.propose(MetadataCommand::AdvanceGraces(now_us), PEER_TIMEOUT).await
        {
            tracing::debug!(%error, "cannot advance the grace periods of shortened TTLs");
        }
        metadata.ctx.idle_sleep(CHECK_EVERY).await;
    }
}
