//! Authorization for other clusters: which requests they may send, and which features their mirrors may copy.

use std::borrow::Cow;

use stoa_catalog::{Catalog, Principal};
use stoa_protocol::aggregate::{Layout, State};
use stoa_protocol::message::Caller;
use stoa_protocol::operations::ControlKind;
use stoa_protocol::stored_rows::{Cell, StoredRows};
use stoa_protocol::{DecodeError, ErrorBody, ErrorCode, FeatureGroup, FeatureGroupId};
use stoa_raft::metadata::ClusterMetadata;

use super::generations::check_scan;
use super::visibility::{group_to_consume, known_group};

/// The definition that a backup scans. In a mirror, features without a grant are marked as dropped. A fenced copy (the
/// rows of a former primary) keeps all its features.
pub(crate) fn group_to_back_up<'c>(
    catalog: &Catalog,
    group: &'c FeatureGroup,
) -> Result<Cow<'c, FeatureGroup>, ErrorBody> {
    let mut group = Cow::Borrowed(group);
    let Some(federation) = catalog.federation().filter(|federation| federation.mirror(group.id).is_some()) else {
        return catalog.check_primary(&group.project).map(|()| group);
    };
    let allowed = catalog.features_at(&federation.name, &group);
    if !allowed.all && !catalog.is_fenced(group.id) {
        (0..).zip(&mut group.to_mut().features).for_each(|(at, feature)| feature.dropped |= !allowed.contains(at));
    }
    Ok(group)
}

/// Limits other clusters to the requests that their federation agents need.
pub(crate) fn check_kind(who: &Principal, kind: ControlKind) -> Result<(), ErrorBody> {
    use ControlKind as K;
    let for_sync = matches!(kind, K::Map | K::Version | K::Sync);
    let for_mirrors = matches!(kind, K::Group | K::CommitIndex | K::Repartitions | K::Register | K::Release);
    let for_promotion = matches!(kind, K::Fence | K::Sources | K::ErasureLists | K::ErasurePage | K::Federate);
    let for_records = matches!(kind, K::TrainingSets | K::TrainingExports | K::Histories | K::FlushHistory);
    match !matches!(who, Principal::Cluster(_)) || for_sync || for_mirrors || for_promotion || for_records {
        true => Ok(()),
        false => Err(ErrorBody::new(ErrorCode::Forbidden, format!("{who} may not send {kind:?} requests"))),
    }
}

/// The mirror epoch of a write, or `None` if it is not from a mirror. A mirror writes as a node, and sends its epoch (a
/// fencing token) in the project field.
pub(crate) fn mirror_epoch(who: &Principal, project: &str) -> Option<u64> {
    if matches!(who, Principal::Node) { project.parse().ok() } else { None }
}

/// The definition that the caller may scan or stream. For a mirror, features without a grant are marked as dropped.
///
/// A mirror sends a fingerprint of the features that it expects in `caller.project`, and is rejected on a mismatch.
pub(crate) fn group_to_stream<'s>(
    state: &'s ClusterMetadata,
    (caller, who): (&Caller, &Principal),
    id: FeatureGroupId,
) -> Result<Cow<'s, FeatureGroup>, ErrorBody> {
    let (catalog, group) = (&state.catalog, known_group(state, id)?);
    check_scan(state, caller, group)?;
    let allowed = match who {
        Principal::Cluster(name) if catalog.may_mirror(who, group) => catalog.features_at(name, group),
        _ => return group_to_consume(state, who, id).map(Cow::Borrowed),
    };
    catalog.check_primary(&group.project)?;
    if let Principal::Cluster(name) = who {
        catalog.check_replacement_confirmed(name, group)?;
    }
    // Older releases omit the fingerprint's suffix for aggregates, and would count events twice.
    if group.has_aggregates() && allowed.fingerprint() == caller.project {
        let message = format!("{} has aggregates; upgrade {who} to mirror it", group.full_name());
        return Err(ErrorBody::new(ErrorCode::WrongVersion, message));
    }
    let fingerprint_matches = catalog.mirror_fingerprint(&allowed, group) == caller.project;
    if !(fingerprint_matches && catalog.is_offline(group)) {
        state.check_served(id)?;
    }
    if !fingerprint_matches {
        return Err(ErrorBody::new(ErrorCode::Conflict, "the two clusters do not have the same grants yet"));
    }
    if state.is_restoring(id) {
        return Err(ErrorBody::new(ErrorCode::Conflict, format!("{} is being restored", group.full_name())));
    }
    let mut group = Cow::Borrowed(group);
    if !allowed.all {
        (0..).zip(&mut group.to_mut().features).for_each(|(at, feature)| feature.dropped |= !allowed.contains(at));
    }
    Ok(group)
}

/// Removes the features that [`group_to_stream`] has marked as dropped. The aggregate state keeps only its granted
/// part.
pub(crate) fn redact(rows: StoredRows, group: &FeatureGroup) -> Result<StoredRows, DecodeError> {
    if !group.features.last().is_some_and(|last| last.is_aggregate_state() && last.dropped) {
        return rows.convert(group);
    }
    let (mut group, mut out) = (group.clone(), Vec::new());
    let last = group.features.len() - 1;
    group.features[last].dropped = false;
    let layout = Layout::new(&group.features)?.expect("its last feature is a state");
    let mut state = State::new(&layout);
    for row in rows.decode(&group)? {
        let mut row = row?;
        if let Cell::Value(bytes) = &mut row.values[last].cell {
            state.load(bytes.len(), |to| to.copy_from_slice(bytes));
            state.redact(&group.features);
            *bytes = state.bytes().into_owned().into();
        }
        row.encode(rows.layout(), &mut out);
    }
    StoredRows::new(rows.layout().clone(), out.into())
}
