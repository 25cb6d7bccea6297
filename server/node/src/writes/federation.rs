//! Checks that this cluster may write a feature group of a federation, before and after the write.

use stoa_env::BootTime;
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroupId};

use super::Writes;
use crate::access::known_group;
use crate::replicas::{HostedReplica, logged_schema};

impl Writes {
    /// Checks that a feature group accepts rows in this cluster, and returns the schema version that was checked. A
    /// [fence](super::fences) logs a higher version, so this first waits for the catalog to catch up with the
    /// partition's log.
    pub(crate) async fn check_writable(
        &self,
        hosted: &HostedReplica,
        id: FeatureGroupId,
        epoch: Option<u64>,
        end: BootTime,
    ) -> Result<u32, ErrorBody> {
        let state = self.table.catalog_for(hosted, id, end).await?;
        let group = known_group(&state, id)?;
        state.catalog.check_writable(group, epoch).map(|()| group.schema_version)
    }

    /// Withholds the acknowledgement of an applied write that may have come after a fence in the log.
    pub(crate) async fn confirm_write(
        &self,
        hosted: &HostedReplica,
        (id, checked): (FeatureGroupId, u32),
        epoch: Option<u64>,
        end: BootTime,
    ) -> Result<(), ErrorBody> {
        if logged_schema(hosted, id) <= checked {
            return Ok(());
        }
        let still_writable = self.check_writable(hosted, id, epoch, end).await;
        still_writable.map(drop).map_err(|error| ErrorBody::new(ErrorCode::OutcomeUnknown, error.message))
    }
}
