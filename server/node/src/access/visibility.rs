//! Finds a feature group for a caller, and rejects requests that name a dropped definition.
//!
//! Partitions keep a dropped feature group until its rows are swept, so each request is checked against this node's
//! copy of the catalog. Applying a log entry makes no such check: its result must not depend on that copy.

use stoa_catalog::Principal;
use stoa_protocol::message::Caller;
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroup, FeatureGroupId};
use stoa_raft::metadata::ClusterMetadata;

/// A current, staged or previous generation in this node's catalog.
pub(crate) fn known_group(state: &ClusterMetadata, id: FeatureGroupId) -> Result<&FeatureGroup, ErrorBody> {
    state.catalog.stored_group(id).map(|known| &known.group).ok_or_else(|| match state.was_dropped(id) {
        true => dropped(id),
        false => ErrorBody::new(ErrorCode::SchemaNotReady, format!("feature group {id} is not known to this node yet")),
    })
}

/// Like [`known_group`], but also checks that the caller may read the feature group's change stream.
pub(crate) fn group_to_consume<'s>(
    state: &'s ClusterMetadata,
    who: &Principal,
    id: FeatureGroupId,
) -> Result<&'s FeatureGroup, ErrorBody> {
    let group = known_group(state, id)?;
    state.catalog.may_consume(who, group)?;
    // A node scans its own mirrors while they are incomplete.
    if state.catalog.federation().is_some() && *who != Principal::Node {
        state.catalog.check_readable(id, &Vec::from_iter(group.live_features().map(|(at, _)| at)))?;
    }
    Ok(group)
}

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
