//! The federation's checks on the data path: what a mirror may copy, and who may write.

use std::borrow::Cow;
use std::time::Duration;

use stoa_catalog::Who;
use stoa_env::BootTime;
use stoa_protocol::aggregate::{Layout, State};
use stoa_protocol::federation::FenceRequest;
use stoa_protocol::message::Caller;
use stoa_protocol::stored_rows::{Cell, StoredRows};
use stoa_protocol::{DecodeError, ErrorBody, ErrorCode, FeatureGroup, FeatureGroupId, LogIndex};
use stoa_raft::root::RootState;

use crate::changes::{followed, known_group};
use crate::generations::{check_scan, logged_schema, replaced};
use crate::{HostedReplica, Services};

/// The writer of a mirror is a node that sends its epoch in place of a project.
pub(crate) fn mirror_epoch(who: &Who, project: &str) -> Option<u64> {
    if matches!(who, Who::Node) { project.parse().ok() } else { None }
}

/// A feature group as the caller may scan or stream it. For a mirror, features without a grant count as dropped.
pub(crate) fn streamed<'s>(
    state: &'s RootState,
    (caller, who): (&Caller, &Who),
    id: FeatureGroupId,
) -> Result<Cow<'s, FeatureGroup>, ErrorBody> {
    let (catalog, group) = (&state.catalog, known_group(state, id)?);
    check_scan(state, caller, group)?;
    let allowed = match who {
        Who::Cluster(name) if catalog.may_mirror(who, group) => catalog.features_at(name, group),
        _ => return followed(state, who, id).map(Cow::Borrowed),
    };
    catalog.check_primary(&group.project)?;
    if let Who::Cluster(name) = who {
        catalog.check_replacement_confirmed(name, group)?;
    }
    if group.has_aggregates() && allowed.fingerprint() == caller.project {
        let message = format!("{} has aggregates; upgrade {who} to mirror it", group.full_name());
        return Err(ErrorBody::new(ErrorCode::WrongVersion, message));
    }
    let agrees = catalog.mirror_fingerprint(&allowed, group) == caller.project;
    if !(agrees && catalog.is_offline(group)) {
        state.check_served(id)?;
    }
    if !agrees {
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

/// Rows without the features that [`streamed`] has dropped. Of the aggregates' state, the granted part stays.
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
            *bytes = state.bytes().to_vec().into();
        }
        row.encode(rows.layout(), &mut out);
    }
    StoredRows::new(rows.layout().clone(), out.into())
}

impl Services {
    /// Checks that a feature group accepts rows in this cluster, and returns the schema version that was checked.
    /// A fence raises that version, so a catalog that is behind the partition's log is not trusted.
    pub(crate) async fn check_writable(
        &self,
        hosted: &HostedReplica,
        id: FeatureGroupId,
        epoch: Option<u64>,
        end: BootTime,
    ) -> Result<u32, ErrorBody> {
        let state = self.catalog_for(hosted, id, end).await?;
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

    pub(crate) async fn fence_writes(
        &self,
        (who, request): (Who, FenceRequest),
        limit: Duration,
    ) -> Result<LogIndex, ErrorBody> {
        let (hosted, state, end) = (self.hosted_leader(request.partition)?, self.state(), self.now().plus(limit));
        let (catalog, group) = (&state.catalog, known_group(&state, request.group)?);
        if !matches!(&who, Who::Cluster(name) if catalog.hosts(name, &group.project)) {
            return Err(ErrorBody::new(ErrorCode::Forbidden, format!("{who} may not take over this feature group")));
        }
        if catalog.promotion(&group.project).is_none_or(|promotion| promotion.id != request.promotion) {
            return Err(ErrorBody::new(ErrorCode::NotReady, "the source cluster has not received the promotion"));
        }
        if catalog.hidden(group.id).is_some() {
            return Err(replaced(group));
        }
        if !state.map.set(group.set).is_some_and(|set| set.partitions.iter().any(|of| of.id == request.partition)) {
            return Err(ErrorBody::new(ErrorCode::Conflict, "the partition was split or merged"));
        }
        self.log_schema(&hosted, group, end).await?;
        self.settle_writes(&hosted, end).await?;
        Ok(hosted.view.reader().applied())
    }
}
