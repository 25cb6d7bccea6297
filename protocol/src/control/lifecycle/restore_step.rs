//! What a restore or a promotion records in the cluster for others to finish. Needs cluster version 23.
//!
//! The archiver acts on a [`HistoryTakeover`]. The metadata leader acts on a [`PausedSource`] if the restore dies.

use std::time::Duration;

use crate::control::lifecycle::backup::RestoreSource;
use crate::model::about::FullName;
use crate::wire::ids::{ClusterId, FeatureGroupId};
use crate::wire::tagged::Tag;

/// In the response to a `Histories` request: the pending takeovers of the listed histories.
pub const TAKEOVERS: Tag<HistoryTakeovers> = Tag::new(170);
/// In the same response: the takeovers that nobody has confirmed or declined.
pub const UNDECIDED_TAKEOVERS: Tag<HistoryTakeovers> = Tag::new(173);
/// The metadata leader resumes a [`PausedSource`] once its feature group has had no hold for this long. A running
/// restore takes its hold again sooner after a failover.
pub const RESUME_AFTER: Duration = Duration::from_secs(10);

/// The contents of [`GenerationCommand::Restore`](crate::generation::GenerationCommand::Restore).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum RestoreStep {
    /// Records an operator's confirmation. It replaces earlier ones for the same feature groups.
    ConfirmTakeovers(HistoryTakeovers),
    /// Removes the takeover of a feature group, if it was confirmed at this time. `None` removes any.
    EndTakeover((FullName, Option<i64>)),
    /// Pauses a source if it exists, and records how it continues if the restore does not finish.
    PauseSource(PausedSource),
    /// Continues the sources of a feature group whose restore has not finished.
    ResumeSources(FullName),
    /// Ends the takeover that was confirmed at this time, and records that its feature group still lacks lost writes.
    SkipRebuild((FullName, i64)),
    /// Records takeovers for an operator to decide on, unless one is confirmed. Needs cluster version 25.
    OfferTakeovers(HistoryTakeovers),
    /// Removes takeovers, confirmed or not, and the records of skipped refills. Needs cluster version 25.
    DeclineTakeovers(DeclinedTakeovers),
}
crate::wire_enum!(RestoreStep {
    1 => ConfirmTakeovers(x), 2 => EndTakeover(x), 3 => PauseSource(x), 4 => ResumeSources(x), 5 => SkipRebuild(x),
    6 => OfferTakeovers(x), 7 => DeclineTakeovers(x),
});

/// An operator's confirmation that the archiver continues a feature group's history table after a recovery, accepts the
/// gap, and brings back the lost writes. Times are microseconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct HistoryTakeover {
    /// The feature group.
    pub group: FullName,
    /// The cluster that has written the table.
    pub cluster: ClusterId,
    /// A generation that the table has archived in that cluster. Without it, that cluster's newest table is meant.
    pub generation: Option<FeatureGroupId>,
    /// The recovered rows are at least as new as this. A loss that was noticed earlier is not covered.
    pub as_of_us: i64,
    /// When the restore or promotion began.
    pub started_us: i64,
    /// When it was recorded. The cluster sets it. A gap that begins later is not covered.
    pub confirmed_us: i64,
}
crate::wire_struct!(HistoryTakeover { group, cluster, generation, as_of_us, started_us, confirmed_us });

impl HistoryTakeover {
    /// The takeover of a cluster's newest table, by a promotion that begins at this time.
    pub fn new(group: FullName, cluster: ClusterId, started_us: i64) -> Self {
        Self { group, cluster, generation: None, as_of_us: started_us, started_us, confirmed_us: 0 }
    }
}

/// Takeovers of different feature groups.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct HistoryTakeovers {
    /// In no particular order.
    pub all: Vec<HistoryTakeover>,
}
crate::wire_struct!(HistoryTakeovers { all: list });

impl FromIterator<HistoryTakeover> for HistoryTakeovers {
    fn from_iter<I: IntoIterator<Item = HistoryTakeover>>(all: I) -> Self {
        Self { all: Vec::from_iter(all) }
    }
}

/// The feature groups that keep their recovered rows as they are.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeclinedTakeovers {
    /// In no particular order.
    pub groups: Vec<FullName>,
}
crate::wire_struct!(DeclinedTakeovers { groups: list });

impl FromIterator<FullName> for DeclinedTakeovers {
    fn from_iter<I: IntoIterator<Item = FullName>>(groups: I) -> Self {
        Self { groups: Vec::from_iter(groups) }
    }
}

/// A source that must not run while a restore changes its feature group.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PausedSource {
    /// Its feature group.
    pub group: FullName,
    /// The generation that the restore replaces. While that is current, the source keeps its own position.
    pub replaced: Option<FeatureGroupId>,
    /// Where the source continues on the restored rows, and whether it stays paused.
    pub position: RestoreSource,
}
crate::wire_struct!(PausedSource { group, replaced, position });

impl PausedSource {
    /// See the fields.
    pub fn new(group: FullName, replaced: Option<FeatureGroupId>, position: RestoreSource) -> Self {
        Self { group, replaced, position }
    }
}
