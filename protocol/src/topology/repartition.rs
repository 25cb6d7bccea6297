//! Splits and merges, together called **repartitions**.
//!
//! A repartition copies the rows of its source partitions to new target partitions, which then replace the sources in
//! the partition set. Sources and targets that are not currently in that set are in an
//! [auxiliary](PartitionSet::is_auxiliary) set, which has no feature groups.

use std::ops::RangeInclusive;

use crate::topology::map::{PartitionInfo, PartitionSet};
use crate::wire::ids::{LogIndex, MapVersion, PartitionId, PartitionSetId};

/// A split or a merge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Repartition {
    /// Its ID, which is also that of its auxiliary set. Later repartitions have higher IDs.
    pub id: PartitionSetId,
    /// The set that changes.
    pub set: PartitionSetId,
    /// The source partitions with their stages. Their hash ranges are adjacent and in ascending order.
    pub sources: Vec<(Part, Stage)>,
    /// The target partitions, in ascending order. Together they cover the same hashes as the sources.
    pub targets: Vec<Part>,
}
crate::wire_struct!(Repartition { id, set, sources: list, targets: list });

/// A source or target partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Part {
    /// The partition.
    pub partition: PartitionId,
    /// The smallest hash of its keys.
    pub first_hash: u64,
    /// The largest hash of its keys.
    pub last_hash: u64,
    /// The log index of the switch, once it has happened. A source has all its writes before this entry, and a target
    /// after it.
    pub index: LogIndex,
}
crate::wire_struct!(Part { partition, first_hash, last_hash, index });

/// The stage of a source partition. A repartition is in the earliest stage of any of its sources.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// Its rows are being copied while it still accepts writes.
    Copying,
    /// The copy is nearly complete. The source is sealed against writes while the rest is copied.
    Sealing,
    /// The targets have all rows and are in the set. The source still responds to clients with an older map.
    Switched,
    /// The source is no longer needed.
    Ended,
}
crate::wire_enum!(Stage { 1 => Copying, 2 => Sealing, 3 => Switched, 4 => Ended });

impl Part {
    /// The hashes of its keys.
    pub fn hashes(&self) -> RangeInclusive<u64> {
        self.first_hash..=self.last_hash
    }
}

impl Repartition {
    /// The earliest stage of any source.
    pub fn stage(&self) -> Stage {
        self.sources.iter().map(|(_, stage)| *stage).min().unwrap_or(Stage::Ended)
    }

    /// Whether the targets have replaced the sources.
    pub fn has_switched(&self) -> bool {
        self.stage() >= Stage::Switched
    }

    /// Its sources.
    pub fn source_parts(&self) -> impl Iterator<Item = &Part> + Clone {
        self.sources.iter().map(|(part, _)| part)
    }

    /// The source with this partition ID, and its stage.
    pub fn source(&self, partition: PartitionId) -> Option<&(Part, Stage)> {
        self.sources.iter().find(|(part, _)| part.partition == partition)
    }

    /// Reconstructs `set` as it was before this repartition, without replicas. Returns `None` unless it contains the
    /// targets.
    pub fn undo(&self, set: &PartitionSet) -> Option<PartitionSet> {
        let at = set.partitions.iter().position(|of| self.has_target(of.id))?;
        let has = set.partitions.get(at..at + self.targets.len())?.iter().all(|of| self.has_target(of.id));
        let source =
            |part: &Part| PartitionInfo { id: part.partition, first_hash: part.first_hash, replicas: Vec::new() };
        let bare = |of: &PartitionInfo| PartitionInfo { id: of.id, first_hash: of.first_hash, replicas: Vec::new() };
        let mut partitions: Vec<_> = set.partitions.iter().map(bare).collect();
        partitions.splice(at..at + self.targets.len(), self.source_parts().map(source));
        has.then(|| PartitionSet { id: set.id, name: set.name.clone(), incarnation: set.incarnation, partitions })
    }

    /// Whether a partition is one of its targets.
    pub fn has_target(&self, partition: PartitionId) -> bool {
        self.targets.iter().any(|part| part.partition == partition)
    }
}

/// An operator's request to split or merge. It is idempotent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RepartitionRequest {
    /// Replaces this partition with two that each have half of its hash range.
    Split(PartitionId),
    /// Replaces this partition and the next one in its set with a single partition.
    Merge(PartitionId),
    /// Aborts a repartition that has not switched.
    Abort(PartitionSetId),
}
crate::wire_enum!(RepartitionRequest { 1 => Split(x), 2 => Merge(x), 3 => Abort(x) });

/// The repartitions of a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RepartitionsAnswer {
    /// The metadata version that the list reflects.
    pub version: MapVersion,
    /// The repartitions, oldest first.
    pub repartitions: Vec<Repartition>,
}
crate::wire_struct!(RepartitionsAnswer { version, repartitions: list });

/// A [`NewestSessionRequest`](crate::message::NewestSessionRequest) for several prefixes. A load has one prefix for
/// each layout that its partition set has had.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewestSessionsRequest {
    /// The partition.
    pub partition: PartitionId,
    /// The prefixes. Of the newest sessions with each prefix, the leader returns the one with the highest lower half.
    pub upper_halves: Vec<u64>,
}
crate::wire_struct!(NewestSessionsRequest { partition, upper_halves: list });

/// Reports the progress of a source partition, from its leader to the metadata group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RepartitionReport {
    /// The ID of the repartition.
    pub id: PartitionSetId,
    /// The source.
    pub source: PartitionId,
    /// The stage that the source is ready to enter.
    pub stage: Stage,
    /// For [`Stage::Switched`]: the index of its seal, then that of its last entry in each target.
    pub indices: Vec<LogIndex>,
}
crate::wire_struct!(RepartitionReport { id, source, stage, indices: list });

/// A command that the leader of a source proposes to the log of a target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransferRequest {
    /// The target.
    pub partition: PartitionId,
    /// The encoded command.
    pub command: Vec<u8>,
}
crate::wire_struct!(TransferRequest { partition, command });
