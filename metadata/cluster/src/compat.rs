//! The former names of methods that applications can reach through `stoa::node::Node`. New code must not use them.

use stoa_protocol::change_stream::Consumer;
use stoa_protocol::map::NodeInfo;
use stoa_protocol::repartition::Repartition;
use stoa_protocol::{FeatureGroupId, NodeId, PartitionId, PartitionSetId};

use crate::ClusterMetadata;

#[doc(hidden)]
impl ClusterMetadata {
    pub fn followers_of(&self, group: FeatureGroupId) -> impl Iterator<Item = &Consumer> {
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
