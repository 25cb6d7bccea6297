//! Keeps the unarchived rows of an offline-only feature group while its drop can be undone.
//!
//! A drop removes the archiver's consumer from the metadata. Each node therefore puts a *placeholder* in its place, so
//! that the rows reach the [spool](super::spool) and follow their replicas. A partition that is split with such rows
//! stays until the drop ends, and a purge waits for that.

use stoa_protocol::change_stream::Consumer;
use stoa_protocol::history::HISTORY_CONSUMER;
use stoa_protocol::{FeatureGroup, FeatureGroupId};
use stoa_raft::metadata::ClusterMetadata;

/// The log that a placeholder retains. It only sets how often a busy log is copied to the spool.
const HOLD_BYTES: u64 = 16 << 20;

/// Each placeholder, with its feature group.
pub(super) fn placeholders(state: &ClusterMetadata) -> impl Iterator<Item = (Consumer, &FeatureGroup)> {
    state.kept_unserved().map(|kept| {
        let (group, name) = (kept.known.group.id, HISTORY_CONSUMER.to_owned());
        let consumer =
            Consumer { id: placeholder_id(group), group, name, owner: String::new(), hold_bytes: HOLD_BYTES };
        (consumer, &kept.known.group)
    })
}

/// Feature groups and consumers get their IDs from one counter, so no registered consumer has this one.
pub(super) fn placeholder_id(group: FeatureGroupId) -> u64 {
    group.0
}

/// A current or earlier generation of a kept drop.
pub(super) fn kept_generation(state: &ClusterMetadata, id: FeatureGroupId) -> Option<&FeatureGroup> {
    let current = state.catalog.kept_group(id).map(|kept| &kept.known.group);
    current.or_else(|| state.kept_unserved().flat_map(|kept| kept.logged_generations()).find(|group| group.id == id))
}

/// A feature group that is defined or kept.
pub(super) fn defined_or_kept(state: &ClusterMetadata, id: FeatureGroupId) -> Option<&FeatureGroup> {
    state.catalog.group(id).or_else(|| Some(&state.catalog.kept_group(id)?.known)).map(|known| &known.group)
}
