//! Admits the rows of offline-only feature groups, which the cluster keeps only until they are archived.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use stoa_protocol::checks::WriteMark;
use stoa_protocol::offline::Unserved;
use stoa_protocol::versions::LOGGING_VERSION;
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroup, FeatureGroupId, MapVersion, RowBatch, RowOp};

use super::Writes;
use crate::access::check_not_dropped;
use crate::context::lock;

/// An archiver that has fallen behind needs about this long for a commit.
const RETRY_AFTER_MS: u32 = 250;

/// How much more a feature group may add before an archiver must catch up.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Room {
    pub bytes: u64,
    /// The feature group of that archiver.
    pub limited_by: FeatureGroupId,
}

/// The room of each offline-only feature group on this node. The change streams measure it, and writes use it up.
#[derive(Debug, Default)]
pub(crate) struct UnarchivedBudget(Mutex<BTreeMap<FeatureGroupId, Room>>);

impl UnarchivedBudget {
    pub(crate) fn set(&self, rooms: BTreeMap<FeatureGroupId, Room>) {
        *lock(&self.0) = rooms;
    }

    /// The error is the feature group whose archiver is behind. One that has not been measured yet has room.
    fn take(&self, group: FeatureGroupId, bytes: usize) -> Result<(), FeatureGroupId> {
        match lock(&self.0).get_mut(&group) {
            Some(room) if room.bytes == 0 => return Err(room.limited_by),
            Some(room) => room.bytes = room.bytes.saturating_sub(bytes as u64),
            None => {}
        }
        Ok(())
    }
}

impl Writes {
    /// Whether a batch goes only to the log, because its feature group is offline-only. `seen_version` is the writer's
    /// catalog version.
    pub(super) async fn is_for_history_only(
        &self,
        group: &FeatureGroup,
        mark: Option<WriteMark>,
        seen_version: MapVersion,
        timeout: Duration,
    ) -> Result<bool, ErrorBody> {
        if !self.ctx.state().catalog.is_offline(group) {
            return Ok(false);
        }
        // The writer may have a newer catalog, in which the feature group is online again.
        Box::pin(self.ctx.wait_version(seen_version, timeout / 2)).await?;
        let state = self.ctx.state();
        check_not_dropped(&state, group.id)?;
        // A load writes to the history table itself when it gets this refusal.
        if mark.is_some() || state.cluster_version < LOGGING_VERSION || state.catalog.group(group.id).is_none() {
            return state.catalog.check_online(group).map(|()| false);
        }
        // The switch to the empty generation would undo the write.
        if state.unserved(group) == Some(Unserved::Emptying) {
            let name = group.full_name();
            return Err(self.waits_for_archiver(&name, "its online rows have not been archived yet"));
        }
        Ok(state.catalog.is_offline(group))
    }

    pub(super) fn admit_unarchived(&self, group: &FeatureGroup, batch: &RowBatch) -> Result<(), ErrorBody> {
        if group.is_log() && (0..batch.rows()).any(|row| batch.op(row) == RowOp::Delete) {
            let message = format!("{} is a log; only `stoa forget` and its retention remove rows", group.full_name());
            return Err(ErrorBody::new(ErrorCode::BadRequest, message));
        }
        self.unarchived.take(group.id, batch.bytes().len()).map_err(|behind| {
            // The caller may not be allowed to see the other feature group.
            let why = match behind == group.id {
                true => "the nodes hold as many of its unarchived rows as they can",
                false => "the archiver of another feature group in its pool is behind",
            };
            self.waits_for_archiver(&group.full_name(), why)
        })
    }

    fn waits_for_archiver(&self, name: &str, why: &str) -> ErrorBody {
        let message = format!(
            "{name} accepts no rows now, because {why}; run `stoa archive`, or see `stoa history status` if it is running"
        );
        let refusal = ErrorBody::new(ErrorCode::NotReady, message);
        ErrorBody { leader: Some(self.ctx.info.id), retry_after_ms: RETRY_AFTER_MS, ..refusal }
    }
}
