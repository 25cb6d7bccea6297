//! Requests that list, undo and discard [kept drops](stoa_protocol::kept_drop). The metadata leader serves them.

use std::cmp::Reverse;
use std::time::Duration;

use serde_json::json;
use stoa_catalog::Principal;
use stoa_protocol::about::Subject;
use stoa_protocol::kept_drop::{KEPT_DROPS_MAX, KeptDropCommand, KeptDrops};
use stoa_protocol::{ErrorBody, Wire};
use stoa_raft::metadata::MetadataCommand;

use super::GenerationManager;
use crate::metadata::Attempt;

impl GenerationManager {
    pub(crate) async fn list_kept_drops(
        &self,
        (who, project): (Principal, Option<String>),
        timeout: Duration,
    ) -> Result<Vec<u8>, ErrorBody> {
        let state = self.metadata.read_metadata(timeout, |machine| machine.state().clone()).await?;
        let mut all = Vec::from_iter(state.catalog.kept_drops());
        all.retain(|dropped| project.as_ref().is_none_or(|project| project == dropped.project()));
        all.retain(|dropped| state.catalog.may_see(&who, &Subject::Project(dropped.project().to_owned())));
        all.sort_by_key(|dropped| Reverse(dropped.order()));
        let (now_us, mut response) = (self.clock.cluster_time_us(), KeptDrops::default());
        response.version = state.map.version;
        response.drops = all.into_iter().take(KEPT_DROPS_MAX).map(|of| state.describe_drop(of, now_us)).collect();
        Ok(response.to_bytes())
    }

    /// Whoever may drop may undo the drop, or make it final.
    pub(crate) async fn change_kept_drop(
        &self,
        (who, command): (Principal, KeptDropCommand),
        attempt: Attempt,
    ) -> Result<Vec<u8>, ErrorBody> {
        self.metadata.catch_up_as_leader().await?;
        let state = self.ctx.state();
        let dropped = state.find_drop(command.id())?;
        state.catalog.may_define(&who, dropped.project())?;
        let what = match &command {
            KeptDropCommand::Undo(_) => {
                state.catalog.may_change(&who, &dropped.view().map(|known| known.to_definition()), &[])?;
                "undo drop"
            }
            _ => "discard drop",
        };
        let details = json!({"definition": dropped.subject.to_string(), "id": dropped.id.number});
        self.metadata.change_audited(&who, what, details, MetadataCommand::KeptDrop(command), attempt).await
    }
}
