//! Keeps readers away from retired or incomplete generations. A *generation* is one copy of a feature group's rows,
//! with its own ID. A load or restore can fill a *staged* one and switch to it, which retires the current one.

use stoa_catalog::Principal;
use stoa_protocol::message::{Caller, GroupRequest};
use stoa_protocol::read::Projection;
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroup, FeatureGroupId, LogIndex, PartitionId, ViewId};
use stoa_raft::metadata::ClusterMetadata;

use super::visibility::dropped;

pub(crate) fn replaced(group: &FeatureGroup) -> ErrorBody {
    let message = format!("the rows of {} were replaced by a load, restore or rollback; reopen it", group.full_name());
    ErrorBody::new(ErrorCode::NotFound, message)
}

/// Rejects a read of a hidden (staged or retired) generation, unless the reader has its latest schema version (a later
/// one is needed while it is being filled). Retiring a generation raises that version, so such a reader knows of a
/// switch to this generation, and this node's catalog is behind.
pub(crate) fn check_read(state: &ClusterMetadata, projection: &Projection) -> Result<(), ErrorBody> {
    match state.catalog.hidden(projection.group).map(|hidden| &hidden.known.group) {
        Some(group) if projection.schema_version < group.schema_version + u32::from(group.is_filling()) => {
            Err(replaced(group))
        }
        _ => Ok(()),
    }
}

/// Rejects a scan or change stream of a hidden generation, unless `caller` gives that generation's ID as its view ID.
pub(crate) fn check_scan(state: &ClusterMetadata, caller: &Caller, group: &FeatureGroup) -> Result<(), ErrorBody> {
    match state.catalog.hidden(group.id).filter(|_| caller.behalf().1 != Some(ViewId(group.id.0))) {
        None => Ok(()),
        Some(_) if state.catalog.is_retired(group.id) => Err(replaced(group)),
        Some(_) => Err(ErrorBody::new(ErrorCode::SchemaNotReady, "this node's catalog is behind")),
    }
}

/// If the caller's view ID is that of a discarded generation, and the caller may archive the current one, returns the
/// former's definition and the latter's ID. The changes of the discarded one are still in the logs.
pub(crate) fn discarded(
    state: &ClusterMetadata,
    (caller, who): (&Caller, &Principal),
) -> Option<(FeatureGroup, FeatureGroupId)> {
    let found = state.catalog.discarded(FeatureGroupId(caller.behalf().1?.0));
    found.filter(|(_, current)| {
        !matches!(who, Principal::Cluster(_)) && state.catalog.may_archive(who, *current).is_ok()
    })
}

/// Rejects a feature group that is being restored, because rows that are not written yet would look absent.
pub(crate) fn check_complete(state: &ClusterMetadata, id: FeatureGroupId) -> Result<(), ErrorBody> {
    let Some(known) = state.is_restoring(id).then(|| state.catalog.group(id)).flatten() else { return Ok(()) };
    let message =
        format!("{} is unavailable until its restore has finished; see `stoa status`", known.group.full_name());
    Err(ErrorBody::new(ErrorCode::NotCaughtUp, message))
}

/// Whether a replica at index `applied` lacks rows that the current generation was filled with while it was staged.
pub(crate) fn is_behind_fill(
    state: &ClusterMetadata,
    id: FeatureGroupId,
    partition: PartitionId,
    applied: LogIndex,
) -> bool {
    let start = state.catalog.generations(id).and_then(|of| of.current.start.as_ref());
    start.is_some_and(|start| start.ranges.iter().any(|range| range.partition == partition && applied < range.index))
}

/// The current generation of a feature group, or the one whose ID the caller gives as its view ID.
pub(crate) fn open_group(
    state: &ClusterMetadata,
    (project, who, request): (String, Principal, GroupRequest),
) -> Result<FeatureGroup, ErrorBody> {
    let (current, caller) = (state.catalog.open_group(&who, &request)?, Caller { project, ..Caller::default() });
    let named = caller.behalf().1.map(|id| FeatureGroupId(id.0));
    let Some(id) = named.filter(|id| *id != current.id) else { return Ok(current) };
    if let Some((group, _)) = discarded(state, (&caller, &who)).filter(|(_, of)| *of == current.id) {
        return Ok(group);
    }
    let found = state.catalog.other_generations(current.id).find(|group| group.id == id);
    found.and_then(|group| state.catalog.redacted_for(&who, group)).ok_or_else(|| dropped(id))
}
