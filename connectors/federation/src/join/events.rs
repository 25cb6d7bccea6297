//! Whether a restored cluster has taken events of its own. Its aggregates do not tell, but its logs do.

use std::time::Duration;

use stoa_client::{After, Change};
use stoa_protocol::{FeatureGroup, RowOp};

use super::JoiningCluster;
use crate::PAUSE;

/// How long the logs of one feature group are read.
const READ_LIMIT: Duration = Duration::from_secs(120);

impl JoiningCluster {
    /// Checks that all events of a feature group came from a backup. The error says why that is not certain.
    pub(super) async fn check_only_restored(&self, group: &FeatureGroup) -> anyhow::Result<()> {
        let is_restored = self.share.catalog.federation().is_none_or(|federation| federation.clusters.len() == 1);
        anyhow::ensure!(is_restored, "it was their primary");
        let read = async {
            let end = self.client.committed_position(group).await?;
            let mut changes = self.client.changes(&group.full_name(), After::Start).await?;
            while !changes.position().has_reached(&end) {
                match changes.next(PAUSE).await? {
                    // Deletes, such as those of the join's erasures, add no events.
                    Some(Change::Batch { batch, .. }) => anyhow::ensure!(
                        (0..batch.rows.rows()).all(|row| batch.rows.op(row) == RowOp::Delete),
                        "it has accepted events since its restore"
                    ),
                    // Each entry of a restore is a gap of its own.
                    Some(Change::Gap { first, last, .. }) => {
                        anyhow::ensure!(first == last, "its logs no longer reach back to its restore");
                    }
                    None => {}
                }
            }
            Ok(())
        };
        stoa_env::timeout(READ_LIMIT, read).await.map_err(|_| anyhow::anyhow!("its logs could not be read in time"))?
    }
}
