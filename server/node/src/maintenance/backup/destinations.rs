//! The destinations of the cluster's backups. Nodes only store their names.

use std::time::Duration;

use stoa_catalog::Principal;
use stoa_protocol::erasure::ErasureScope;
use stoa_protocol::{ErrorBody, Wire};
use stoa_raft::metadata::MetadataCommand;

use super::Backups;
use crate::metadata::Attempt;

impl Backups {
    pub(crate) async fn backup_destinations(
        &self,
        (who, scope): (Principal, Option<ErasureScope>),
        limit: Duration,
    ) -> Result<Vec<u8>, ErrorBody> {
        let state = self.metadata.read_metadata(limit, |machine| machine.state().versioned()).await?;
        scope.map_or_else(|| state.catalog.may_operate(&who), |scope| state.catalog.may_erase(&who, &scope))?;
        Ok((state.backup_destinations(), state.backups().last_us).to_bytes())
    }

    pub(crate) async fn add_backup_destination(
        &self,
        (who, location): (Principal, String),
        attempt: Attempt,
    ) -> Result<Vec<u8>, ErrorBody> {
        self.access
            .audited(
                &who,
                "backup destination",
                serde_json::json!({"destination": location}),
                self.metadata.change_catalog(MetadataCommand::AddBackupDestination(location), attempt),
            )
            .await
    }
}
