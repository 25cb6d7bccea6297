//! A partition's leader logs the *mark* of a purge: an entry that lists the feature groups to rewrite. Replicas then
//! remove their log entries and snapshots from before the mark.

use std::collections::BTreeSet;

use stoa_protocol::{FeatureGroup, MapVersion};
use stoa_raft::metadata::ClusterMetadata;
use stoa_store::Command;

use crate::context::PEER_TIMEOUT;
use crate::maintenance::erasure::Eraser;
use crate::replicas::HostedReplica;

impl Eraser {
    /// Logs the mark of a purge in a partition that this node leads. The error describes what must happen first.
    pub(super) async fn mark_purge(
        &self,
        state: &ClusterMetadata,
        hosted: &HostedReplica,
        round: MapVersion,
    ) -> Result<(), String> {
        let (end, purges) = (self.ctx.now().plus(PEER_TIMEOUT), state.purges());
        let lists = state.erasures.lists().filter(|list| !purges.has_purged(list.id().salt, list.revision()));
        let scopes = Vec::from_iter(lists.map(|list| &list.id().scope));
        let is_covered = |group: &&FeatureGroup| scopes.iter().any(|scope| scope.positions(&group.entity).is_some());
        let check_dropped = || {
            // An erasure does not delete from a dropped feature group or a discarded generation.
            let (definitions, reader) = (hosted.view.definitions(), hosted.view.reader());
            let mut dropped = definitions.iter().filter(is_covered).filter(|group| state.was_dropped(group.id));
            match dropped.any(|group| reader.statistics(group.id, 0).rows > 0) {
                true => Err("removing the rows of a dropped feature group".to_owned()),
                false => Ok(()),
            }
        };
        // Check before proposing anything too, so that retries during a long wait do not fill the log.
        check_dropped()?;
        self.writes.await_filtered_writes(hosted, end).await.map_err(|error| error.message)?;
        // This entry has no timestamp, so that a purge under wrong clocks does not move the partition's time.
        self.table.commit(hosted, Command::Noop, end).await.map_err(|error| error.message)?;
        check_dropped()?;

        // The log can hold a rejected write to a feature group that the partition does not know.
        let partition = hosted.replica.partition();
        let set =
            state.map.sets.iter().find(|set| set.partitions.iter().any(|of| of.id == partition)).map(|set| set.id);
        let placed = state.catalog.groups().map(|known| &known.group).filter(|group| Some(group.set) == set);
        let definitions = hosted.view.definitions();
        let groups = BTreeSet::from_iter(definitions.iter().chain(placed).filter(is_covered).map(|group| group.id));
        let command = Command::Purge { round, groups: Vec::from_iter(groups) };
        self.table.commit(hosted, command, end).await.map_err(|error| error.message)
    }
}
