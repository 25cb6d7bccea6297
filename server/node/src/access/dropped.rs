//! Requests that name a dropped definition. Partitions keep a dropped feature group until its rows are swept, so each
//! request is checked against this node's copy of the catalog. Apply never is: it must not depend on that copy.

use stoa_protocol::message::Caller;
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroupId};
use stoa_raft::metadata::ClusterMetadata;

/// Rejects a feature group that was dropped. One that is newer than this catalog passes.
pub(crate) fn check_not_dropped(state: &ClusterMetadata, group: FeatureGroupId) -> Result<(), ErrorBody> {
    if state.was_dropped(group) { Err(dropped(group)) } else { Ok(()) }
}

pub(crate) fn dropped(group: FeatureGroupId) -> ErrorBody {
    let message = format!("feature group {group} was dropped; if it has been recreated under the same name, reopen it");
    ErrorBody::new(ErrorCode::NotFound, message)
}

/// Rejects a read through a dropped view if the caller asks for that, with a plus sign before the view's ID. The caller
/// then looks up the view's name again. Other callers keep reading while the feature groups exist.
pub(crate) fn check_view_not_dropped(state: &ClusterMetadata, caller: &Caller) -> Result<(), ErrorBody> {
    let (_, view) = caller.behalf();
    match view.filter(|id| caller.project.contains("#+") && id.0 < state.next_id && state.catalog.view(*id).is_none()) {
        Some(id) => Err(ErrorBody::new(ErrorCode::NotFound, format!("view {id} was dropped"))),
        None => Ok(()),
    }
}
