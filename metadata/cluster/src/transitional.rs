//! Old names that other crates still use.
#![allow(missing_docs)]

pub use crate::{consumers as followers, diff as difference};

use std::sync::Arc;

use stoa_protocol::change_stream::Follower;
use stoa_protocol::map::NodeInfo;
use stoa_protocol::repartition::Repartition;
use stoa_protocol::{FeatureGroupId, NodeId, PartitionId, PartitionSetId};

use crate::RootState;
pub use crate::command::{INITIAL_REPLICA_ID as FIRST_REPLICA, INITIAL_REPLICAS as FIRST_REPLICAS};
pub use crate::diff::HISTORY_MAX as REMEMBERED_MAX;
pub use crate::moves::MOVES_PER_NODE_MAX as MOVES_AT_ONCE;
pub use crate::repartitions::UNFINISHED_MAX as UNENDED_MAX;
pub use crate::state::placeholder_addr as nowhere;

impl RootState {
    pub fn followers_of(&self, group: FeatureGroupId) -> impl Iterator<Item = &Follower> {
        self.consumers_of(group)
    }
    pub fn is_coming(&self, partition: PartitionId) -> bool {
        self.is_pending_target(partition)
    }
    pub fn was_given_up(&self, id: PartitionSetId) -> bool {
        self.was_aborted(id)
    }
    pub fn unended(&self) -> impl Iterator<Item = &Repartition> {
        self.unfinished_repartitions()
    }
    pub fn spoken_by(&self, node: NodeId) -> Option<(u32, u32)> {
        self.supported_versions(node)
    }
    pub fn version_ahead(&self) -> Option<u32> {
        self.upgradable_version()
    }
    pub fn has_other_data(&self, node: &NodeInfo) -> bool {
        self.has_different_disk(node)
    }
}

impl crate::diff::History {
    pub fn note(&mut self, state: &Arc<RootState>) {
        self.push(state);
    }
}
