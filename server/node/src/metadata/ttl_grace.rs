//! The metadata leader starts and ends the [grace periods](stoa_cluster::ttl_grace) of shortened TTLs.

use std::sync::Weak;
use std::time::Duration;

use stoa_raft::root::RootCommand;

use crate::{NODE_CALL_LIMIT, Services};

const CHECK_EVERY: Duration = Duration::from_secs(1);

pub(crate) async fn advance(node: Weak<Services>) {
    while let Some(node) = node.upgrade() {
        if let Some(now_us) = node.settled_time_us().filter(|_| node.leads_metadata())
            && node.state().ttl_graces().is_due(now_us)
            && let Err(error) = node.propose_to_root(RootCommand::AdvanceGraces(now_us), NODE_CALL_LIMIT).await
        {
            tracing::debug!(%error, "cannot advance the grace periods of shortened TTLs");
        }
        let pause = node.lull(CHECK_EVERY);
        drop(node);
        pause.await;
    }
}
