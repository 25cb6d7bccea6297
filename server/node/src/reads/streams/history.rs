//! Serves *archivers*, the consumers that copy a feature group's changes into its history table. It tells them where
//! their streams start, and reports their backlogs so that loads can wait for them.

use std::collections::BTreeMap;

use stoa_catalog::Principal;
use stoa_protocol::backlog::{Backlog, BacklogAnswer};
use stoa_protocol::change_stream::Consumer;
use stoa_protocol::{ErrorBody, FeatureGroupId, Wire};

use super::ChangeStreams;
use super::consumers::{is_archiver, retained_bytes};
use crate::access::group_to_consume;
use crate::context::lock;

/// The lowest retention limit that is reported. Replicas keep about this much behind their snapshots in any case, and a
/// node that can retain nothing must not stop loads.
pub(super) const BACKLOG_BYTES_MIN: u64 = 1 << 20;

impl ChangeStreams {
    /// Whether a feature group has had history since its creation, and where history began if that is still known.
    pub(crate) fn history_start(&self, (who, group): (Principal, FeatureGroupId)) -> Result<Vec<u8>, ErrorBody> {
        let state = self.ctx.state();
        let current = state.catalog.current_generation(group);
        group_to_consume(&state, &who, current)?;
        let history = state.catalog.history(current);
        let from_creation = history.is_some_and(|history| history.from_creation);
        Ok((from_creation, state.log_marks().start_of(group).filter(|_| history.is_some())).to_bytes())
    }

    pub(crate) fn history_backlog(&self) -> BacklogAnswer {
        let (state, now, node_max) = (self.ctx.state(), self.ctx.now(), self.retained_bytes_max());
        let marks = state.log_marks();
        let backlog = |consumer: &Consumer| {
            let (group, entries) =
                (&state.catalog.group(consumer.group)?.group, self.unacknowledged(&state, &marks, consumer));
            let mut backlog = Backlog {
                group: consumer.group,
                set: group.set,
                bytes: retained_bytes(&entries).max(self.unarchived_bytes(&state, group, entries)),
                bytes_max: consumer.hold_bytes.min(node_max).max(BACKLOG_BYTES_MIN),
                stalled_ms: 0,
            };
            if lock(&self.blocking_purge).contains(&consumer.id) {
                // Report at least an eighth of the limit. At that backlog, archivers commit their position even without
                // new rows, but loads are not delayed yet.
                backlog.bytes = backlog.bytes.max(backlog.bytes_max.div_ceil(8));
            }
            Some((consumer.id, backlog))
        };
        let archivers = state.followers.iter().filter(|consumer| is_archiver(&state, consumer));
        let mut backlogs: BTreeMap<u64, Backlog> = archivers.filter_map(backlog).collect();
        let mut stalled = lock(&self.consumers.stalled_since);
        stalled.retain(|id, _| backlogs.get(id).is_some_and(|backlog| backlog.room() == 0));
        for (id, backlog) in backlogs.iter_mut().filter(|(_, backlog)| backlog.room() == 0) {
            backlog.stalled_ms = now.since(*stalled.entry(*id).or_insert(now)).as_millis() as u64;
        }
        BacklogAnswer { backlogs: backlogs.into_values().collect() }
    }
}
