//! Dropped feature groups and views, which are kept for as long as a [previous generation](crate::generation), so that
//! their drop can be undone. Needs cluster version 25.

use crate::control::lifecycle::erasure::Salt;
use crate::model::about::Subject;
use crate::wire::ids::{FeatureGroupId, MapVersion, PartitionSetId};

/// The most drops that are kept per project, and that a response lists.
pub const KEPT_DROPS_MAX: usize = 1_000;

/// Identifies a kept drop.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct DropId {
    /// The ID that the feature group or view had. Both kinds share one sequence.
    pub number: u64,
}
crate::wire_struct!(DropId { number });

impl From<FeatureGroupId> for DropId {
    fn from(id: FeatureGroupId) -> Self {
        Self { number: id.0 }
    }
}

/// A drop that can be undone.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeptDrop {
    /// The feature group or view.
    pub subject: Subject,
    /// When it was dropped, in microseconds since 1970. It can be a second late.
    pub dropped_us: i64,
    /// The partition set of a feature group's rows, if they are in this cluster.
    pub set: Option<PartitionSetId>,
    /// The number of a view's named training sets in this cluster.
    pub training_sets: u32,
    /// The request that undoes it, as of this listing.
    pub undo: UndoDrop,
}
crate::wire_struct!(KeptDrop { subject, dropped_us, set, training_sets, undo });

impl KeptDrop {
    /// A drop without rows or training sets.
    pub fn new(id: DropId, subject: Subject, dropped_us: i64) -> Self {
        Self { subject, dropped_us, set: None, training_sets: 0, undo: UndoDrop::new(id) }
    }

    /// The full name of the feature group or view.
    pub fn name(&self) -> String {
        match &self.subject {
            Subject::Group(name) | Subject::View(name) => name.to_string(),
            other => other.to_string(),
        }
    }
}

/// Brings back what was dropped. It is refused unless its other fields still describe the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct UndoDrop {
    /// The drop.
    pub id: DropId,
    /// The feature group that has taken the name since. It is dropped, and kept, in exchange.
    pub replaces: Option<FeatureGroupId>,
    /// The revisions of the erasure lists that cover the rows. The sender has scanned the rows for each list.
    pub erasures: Vec<(Salt, u64)>,
}
crate::wire_struct!(UndoDrop { id, replaces, erasures: list });

impl UndoDrop {
    /// For a drop whose name is free, and that no erasure list covers.
    pub fn new(id: DropId) -> Self {
        Self { id, replaces: None, erasures: Vec::new() }
    }
}

/// The response to a request for kept drops.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeptDrops {
    /// The metadata version that it reflects.
    pub version: MapVersion,
    /// Newest first.
    pub drops: Vec<KeptDrop>,
}
crate::wire_struct!(KeptDrops { version, drops: list });

/// Ends the keeping of a drop.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum KeptDropCommand {
    /// Brings it back.
    Undo(UndoDrop),
    /// Deletes it for good.
    Discard(DropId),
}
crate::wire_enum!(KeptDropCommand { 1 => Undo(x), 2 => Discard(x) });

impl KeptDropCommand {
    /// The drop that it applies to.
    pub fn id(&self) -> DropId {
        match self {
            Self::Undo(UndoDrop { id, .. }) | Self::Discard(id) => *id,
        }
    }
}
