//! Finds a feature group for a caller.

use stoa_catalog::Principal;
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroup, FeatureGroupId};
use stoa_raft::metadata::ClusterMetadata;

use super::dropped::dropped;

/// A current, staged or previous generation in this node's catalog.
pub(crate) fn known_group(state: &ClusterMetadata, id: FeatureGroupId) -> Result<&FeatureGroup, ErrorBody> {
    state.catalog.stored_group(id).map(|known| &known.group).ok_or_else(|| match state.was_dropped(id) {
        true => dropped(id),
        false => ErrorBody::new(ErrorCode::SchemaNotReady, format!("feature group {id} is not known to this node yet")),
    })
}

/// Like [`known_group`], but also checks that the caller may read the feature group's change stream.
pub(crate) fn followed<'s>(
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
