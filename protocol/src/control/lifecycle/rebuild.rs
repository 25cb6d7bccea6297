//! Rebuilds: the aggregates of a feature group are computed again in a staged [generation](crate::generation).

use crate::control::lifecycle::backup::RestoreSource;
use crate::model::catalog::{Definition, GroupDefinition};
use crate::model::source::SourceDefinition;
use crate::options::extension::ExtensionMap;
use crate::topology::change_position::ChangePosition;
use crate::wire::ids::FeatureGroupId;

/// The longest [`RebuildCommand::Pause`], and so the longest that a killed rebuild can delay sources.
pub const PAUSE_US_MAX: i64 = 320_000_000;
/// A switch must precede the end of its pause by this much, which covers clock skew and the spread of the metadata.
pub const PAUSE_MARGIN_US: i64 = 2_000_000;

/// The definitions that change at the switch to a generation.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Redefinition {
    /// The changed definitions among the feature group, its annotations and its sources.
    pub definitions: Vec<Definition>,
    /// Those of the sources. A source without an entry keeps its own.
    pub extensions: ExtensionMap,
}
crate::wire_struct!(Redefinition { definitions: list, extensions });

impl Redefinition {
    /// The feature group, if it changes.
    pub fn group(&self) -> Option<&GroupDefinition> {
        self.definitions.iter().find_map(|one| if let Definition::Group(group) = one { Some(group) } else { None })
    }

    /// The sources that change.
    pub fn sources(&self) -> impl Iterator<Item = &SourceDefinition> {
        self.definitions.iter().filter_map(|one| if let Definition::Source(source) = one { Some(source) } else { None })
    }
}

/// A step of a rebuild. Needs cluster version 17.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum RebuildCommand {
    /// Stages a generation for the current one. The number becomes the input of its fill.
    Stage((u64, Redefinition)),
    /// For this many microseconds, the predecessor of the staged generation accepts no events with origins.
    Pause(i64),
    /// Makes the sealed generation current. It is refused unless a pause is in effect.
    Switch(Handover),
    /// The only step for an offline-only feature group, which has no rows to compute. It switches to an empty
    /// generation with the new definitions, and sources keep their checkpoints. Needs cluster version 25.
    Redefine(Redefinition),
    /// The staged generation has records of sources up to this event time as they were decoded earlier, so a correction
    /// of a source outlasts the switch. Needs cluster version 25.
    KeepArchived(i64),
}
crate::wire_enum!(RebuildCommand {
    1 => Stage(x), 2 => Pause(x), 3 => Switch(x), 4 => Redefine(x), 5 => KeepArchived(x),
});

/// A step, and the generation that it applies to.
pub type RebuildStep = (FeatureGroupId, RebuildCommand);

/// Where a rebuilt generation continues.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Handover {
    /// A position in its change stream after the fill.
    pub start: ChangePosition,
    /// For each source, the checkpoints after the last records of the fill.
    pub sources: Vec<RestoreSource>,
}
crate::wire_struct!(Handover { start, sources: list });

impl Handover {
    /// A handover with these fields.
    pub fn new(start: ChangePosition, sources: Vec<RestoreSource>) -> Self {
        Self { start, sources }
    }
}
