//! Splits and merges. Either is a **repartition**: the rows of some partitions, its sources, go to new ones, its targets, which then take
//! their place in the set. Those of them that are not in the set lie in a set [aside](PartitionSet::is_aside), to which no group belongs.

use std::ops::RangeInclusive;

use crate::ids::{LogIndex, MapVersion, PartitionId, PartitionSetId};
use crate::map::{PartitionInfo, PartitionSet};

/// A split or a merge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Repartition {
    /// Its number, which is that of its set aside. Later ones have higher numbers.
    pub id: PartitionSetId,
    /// The set that changes.
    pub set: PartitionSetId,
    /// Neighbours, ascending, each with how far it has come.
    pub sources: Vec<(Part, Stage)>,
    /// Likewise; together they have the same hashes.
    pub targets: Vec<Part>,
}
crate::wire_struct!(Repartition { id, set, sources: list, targets: list });

/// A source or a target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Part {
    /// The partition.
    pub partition: PartitionId,
    /// The smallest hash of its keys.
    pub first_hash: u64,
    /// The largest.
    pub last_hash: u64,
    /// After the switch: the entry of its log before which a source has all its writes, and behind which a target has.
    pub index: LogIndex,
}
crate::wire_struct!(Part { partition, first_hash, last_hash, index });

/// How far a source has come; a repartition has come as far as all its sources.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// Its rows are copied while it takes writes.
    Copying,
    /// Little is left to copy: it is sealed against writes, and the rest is copied.
    Sealing,
    /// The targets have all, and are in the set. It still answers those who have an older map.
    Switched,
    /// Nobody needs it any more.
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
    /// How far it has come.
    pub fn stage(&self) -> Stage {
        self.sources.iter().map(|(_, stage)| *stage).min().unwrap_or(Stage::Ended)
    }

    /// Whether the targets have taken the place of the sources.
    pub fn has_switched(&self) -> bool {
        self.stage() >= Stage::Switched
    }

    /// Its sources.
    pub fn source_parts(&self) -> impl Iterator<Item = &Part> + Clone {
        self.sources.iter().map(|(part, _)| part)
    }

    /// One of its sources.
    pub fn source(&self, partition: PartitionId) -> Option<&(Part, Stage)> {
        self.sources.iter().find(|(part, _)| part.partition == partition)
    }

    /// A set as it was before, without replicas; `None` unless it has the targets.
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

/// What an operator asks for. The same request again changes nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RepartitionRequest {
    /// Two partitions take the place of this one, each with half of its hashes.
    Split(PartitionId),
    /// One takes the place of this one and the next of its set.
    Merge(PartitionId),
    /// Gives up a repartition that has not switched.
    Abort(PartitionSetId),
}
crate::wire_enum!(RepartitionRequest { 1 => Split(x), 2 => Merge(x), 3 => Abort(x) });

/// The repartitions of a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RepartitionsAnswer {
    /// The version of the map that goes with them.
    pub version: MapVersion,
    /// The oldest first.
    pub repartitions: Vec<Repartition>,
}
crate::wire_struct!(RepartitionsAnswer { version, repartitions: list });

/// A [`NewestSessionRequest`](crate::message::NewestSessionRequest) for several upper halves: a load has one for each layout that its set has had.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewestSessionsRequest {
    /// The partition.
    pub partition: PartitionId,
    /// Of the newest session of each, the one with the highest lower half is answered.
    pub upper_halves: Vec<u64>,
}
crate::wire_struct!(NewestSessionsRequest { partition, upper_halves: list });

/// The leader of a source tells the root group how far that has come.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RepartitionReport {
    /// Which.
    pub id: PartitionSetId,
    /// The source.
    pub source: PartitionId,
    /// What it is ready for.
    pub stage: Stage,
    /// For [`Stage::Switched`]: the index of its seal, then that of its last entry in each target.
    pub indices: Vec<LogIndex>,
}
crate::wire_struct!(RepartitionReport { id, source, stage, indices: list });

/// A command for the log of a target, from the leader of a source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransferRequest {
    /// The target.
    pub partition: PartitionId,
    /// The bytes of the entry.
    pub command: Vec<u8>,
}
crate::wire_struct!(TransferRequest { partition, command });
