//! Generations: a feature group's rows are replaced by filling a hidden copy and switching to it.
//!
//! Each generation has its own ID and schema. `docs/internals/generations.md` describes the protocol.

use crate::control::lifecycle::backup::CatalogEntry;
use crate::model::about::FullName;
use crate::model::catalog::FeatureGroup;
use crate::options::extension::ExtensionMap;
use crate::topology::change_position::ChangePosition;
use crate::wire::ids::{ClusterId, FeatureGroupId, LogIndex, MapVersion};
use crate::wire::tagged::Tag;

/// The schema version of the writes that were copied into a staged generation. All other writes to it have a higher
/// one.
pub const COPY_SCHEMA: u32 = 1;
/// The schema version of a staged generation until it is sealed, and so of the batches that fill it.
pub const FILL_SCHEMA: u32 = COPY_SCHEMA + 1;
/// For how long a replacement with the same input counts as a retry. It is shorter than the interval of a nightly job.
const RETRY_WITHIN_US: i64 = PREVIOUS_KEPT_US / 2;
/// The late horizon of a generation while it is filled. A delete must be remembered until the row's old value has
/// arrived.
pub const FILLING_HORIZON_US: i64 = (1 << 61) + 1;
/// How long a previous generation is kept, unless its memory is needed.
pub const PREVIOUS_KEPT_US: i64 = 24 * 3_600_000_000;
/// How long an interrupted fill can be resumed.
pub const ABANDONED_AFTER_US: i64 = 6 * 3_600_000_000;
/// How long a [`Hold`] lasts unless it is renewed.
pub const HOLD_US: u64 = 3_000_000;
/// Previous generations are discarded once a node uses this share of its memory limit.
pub const EVICT_AT_PERCENT: u64 = 95;
/// Maximum number of switches that are remembered per feature group.
pub const SWITCHES_MAX: usize = 32;
/// In the response to a `Restore` request that has a client version.
pub const RESTORE_COUNTS: Tag<RestoreCounts> = Tag::new(20);

impl FeatureGroup {
    /// Whether this is a staged generation that has not been sealed.
    pub fn is_filling(&self) -> bool {
        self.late_horizon_us == FILLING_HORIZON_US
    }
}

/// Why a generation replaces another.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cause {
    /// It holds a backup.
    #[default]
    Restore,
    /// It was current before.
    Rollback,
    /// It holds the rows of another cluster. Writes are not copied to it, and its predecessor is not kept.
    Mirror,
    /// It holds the input of a load.
    Replace,
    /// It holds the rows that history has for an earlier time.
    History,
    /// It holds aggregates that were [computed again](crate::rebuild). Needs cluster version 17.
    Rebuild,
}
crate::wire_enum!(Cause { 1 => Restore, 2 => Rollback, 3 => Mirror, 4 => Replace, 5 => History, 6 => Rebuild });

impl Cause {
    /// Its name in messages and JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Restore => "restore",
            Self::Rollback => "rollback",
            Self::Mirror => "mirror",
            Self::Replace => "replace",
            Self::History => "history",
            Self::Rebuild => "rebuild",
        }
    }

    /// Whether the generation is filled by ordinary writes. Needs cluster version 16.
    pub fn is_load(self) -> bool {
        matches!(self, Self::Replace | Self::History | Self::Rebuild)
    }
}

/// The input that a generation is filled from. Times are microseconds since 1970.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Fill {
    /// The kind of input.
    pub cause: Cause,
    /// Identifies the input. Staging the same input again resumes the fill.
    pub input: u64,
    /// The input has the writes up to this time.
    pub data_as_of_us: i64,
    /// Writes from this time on are carried over. The cluster sets it.
    pub started_us: i64,
    /// Set by [`GenerationCommand::Describe`].
    pub origin: Option<Origin>,
}
crate::wire_struct!(Fill { cause, input, data_as_of_us, started_us, origin });

impl Fill {
    /// A fill that has not started.
    pub fn new(cause: Cause, input: u64, data_as_of_us: i64) -> Self {
        Self { cause, input, data_as_of_us, started_us: 0, origin: None }
    }
}

/// The generation that the input of a [`Fill`] was taken from. History tells from it which writes a switch undoes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Origin {
    /// Its cluster.
    pub cluster: ClusterId,
    /// Its ID.
    pub group: FeatureGroupId,
    /// The input has no writes from after this time.
    pub finished_us: i64,
    /// Every leader copied writes to the staged generation from this time on. The cluster sets it.
    pub copied_us: i64,
}
crate::wire_struct!(Origin { cluster, group, finished_us, copied_us });

impl Origin {
    /// An origin that the cluster has not recorded yet.
    pub fn new(cluster: ClusterId, group: FeatureGroupId, finished_us: i64) -> Self {
        Self { cluster, group, finished_us, copied_us: 0 }
    }
}

/// One generation of a feature group.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Generation {
    /// Its ID.
    pub id: FeatureGroupId,
    /// `None` if it began empty, when the feature group was defined.
    pub fill: Option<Fill>,
    /// A position in its change stream after the fill, and before the switch to it. `None` unless it was filled while
    /// staged.
    pub start: Option<ChangePosition>,
}
crate::wire_struct!(Generation { id, fill, start });

impl Generation {
    /// A generation without a start position.
    pub fn new(id: FeatureGroupId, fill: Option<Fill>) -> Self {
        Self { id, fill, start: None }
    }

    /// Whether a rebuild fills it, or has filled it.
    pub fn is_rebuild(&self) -> bool {
        self.fill.is_some_and(|fill| fill.cause == Cause::Rebuild)
    }

    /// Whether its cause is [a load](Cause::is_load).
    pub fn is_load(&self) -> bool {
        self.fill.is_some_and(|fill| fill.cause.is_load())
    }
}

/// A change of the current generation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Switch {
    /// The generation that was retired.
    pub from: FeatureGroupId,
    /// The generation that became current.
    pub to: FeatureGroupId,
    /// When, in microseconds since 1970. Each switch of a feature group has a later time than the one before.
    pub at_us: i64,
    /// For a rollback, `data_as_of_us` is the time at which `to` was retired, and `started_us` is `at_us`.
    pub fill: Fill,
}
crate::wire_struct!(Switch { from, to, at_us, fill });

impl Switch {
    /// For a feature group that a restore has created. It retires nothing, and `from` equals `to`.
    pub fn creation(id: FeatureGroupId, fill: Fill) -> Self {
        Self { from: id, to: id, at_us: fill.started_us, fill }
    }

    /// Whether it returns to earlier rows, of the previous generation or of history.
    pub fn is_rollback(&self) -> bool {
        matches!(self.fill.cause, Cause::Rollback | Cause::History)
    }
}

/// The switches without each rollback that was undone, and without the switch that undid it.
pub fn in_effect(switches: &[Switch]) -> Vec<Switch> {
    let mut kept = Vec::<Switch>::new();
    for switch in switches {
        let undoes = |last: &Switch| match switch.fill.cause {
            Cause::Rollback => switch.to == last.from,
            Cause::History => switch.fill.data_as_of_us == last.at_us - 1,
            _ => false,
        };
        if kept.pop_if(|last| last.is_rollback() && undoes(last)).is_none() {
            kept.push(*switch);
        }
    }
    kept
}

/// The generations of a feature group.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Generations {
    /// The feature group.
    pub name: FullName,
    /// The generation that is served.
    pub current: Generation,
    /// Whether the restore that switched to it still has other steps to do.
    pub is_unfinished: bool,
    /// The generation that is being filled.
    pub staged: Option<Generation>,
    /// The one that a rollback returns to. The last switch retired it, unless that was [a retry](Self::is_retry).
    pub previous: Option<Generation>,
    /// The recent switches, oldest first.
    pub switches: Vec<Switch>,
}
crate::wire_struct!(Generations { name, current, is_unfinished, staged, previous, switches: list });

impl Generations {
    /// The state of a feature group that has only ever had one generation.
    pub fn new(name: FullName, id: FeatureGroupId) -> Self {
        let current = Generation::new(id, None);
        Self { name, current, is_unfinished: false, staged: None, previous: None, switches: Vec::new() }
    }

    /// Makes `next` current, and the current one the previous, unless this is [a retry](Self::is_retry).
    pub fn switch(&mut self, next: Generation, fill: Fill, now_us: i64) {
        let is_retry = self.is_retry(fill, now_us);
        let at_us = self.switched_us().map_or(now_us, |last_us| now_us.max(last_us.saturating_add(1)));
        self.switches.drain(..self.switches.len().saturating_sub(SWITCHES_MAX - 1));
        self.switches.push(Switch { from: self.current.id, to: next.id, at_us, fill });
        let retired = std::mem::replace(&mut self.current, next);
        if !is_retry {
            self.previous = Some(retired);
        }
        self.is_unfinished = fill.cause == Cause::Restore;
    }

    /// Whether a load repeats the last switch. A rollback must then still lead to the rows from before the first
    /// attempt.
    pub fn is_retry(&self, fill: Fill, now_us: i64) -> bool {
        fill.cause.is_load()
            && self.switches.last().is_some_and(|last| (last.fill.cause, last.fill.input) == (fill.cause, fill.input))
            && self.retired_us().is_some_and(|retired_us| now_us.saturating_sub(retired_us) < RETRY_WITHIN_US)
    }

    /// When the previous generation was retired.
    pub fn retired_us(&self) -> Option<i64> {
        let previous = self.previous.as_ref()?.id;
        self.switches
            .iter()
            .rfind(|switch| switch.from == previous)
            .or(self.switches.first())
            .map(|switch| switch.at_us)
    }

    /// False if a rollback or restore has undone the writes to a generation at this time. A replacement undoes nothing.
    pub fn keeps(&self, generation: FeatureGroupId, time_us: i64) -> bool {
        // A fill takes effect with its switch.
        let filled =
            self.switches.iter().find(|switch| switch.to == generation && switch.fill.cause != Cause::Rollback);
        let (time_us, mut until_us) = (filled.map_or(time_us, |switch| switch.at_us.max(time_us)), i64::MAX);
        for Switch { at_us, fill, .. } in self.switches.iter().rev() {
            if *at_us <= until_us && time_us < fill.started_us {
                until_us = match fill.cause {
                    Cause::Rollback => fill.data_as_of_us.saturating_sub(1),
                    Cause::Restore | Cause::History => fill.data_as_of_us,
                    Cause::Mirror | Cause::Replace | Cause::Rebuild => *at_us,
                };
            }
        }
        time_us <= until_us
    }

    /// Whether a restore has started and not finished.
    pub fn is_restoring(&self) -> bool {
        self.is_unfinished || self.staged.as_ref().and_then(|of| of.fill).is_some_and(|of| of.cause == Cause::Restore)
    }

    /// The time of the last switch.
    pub fn switched_us(&self) -> Option<i64> {
        self.switches.last().map(|switch| switch.at_us)
    }
}

/// The response to a request for generations.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct GenerationList {
    /// The metadata version that it reflects.
    pub version: MapVersion,
    /// One entry per feature group.
    pub groups: Vec<Generations>,
}
crate::wire_struct!(GenerationList { version, groups: list });

/// A change of generations.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum GenerationCommand {
    /// Adds an empty, hidden generation with the entry's schema and annotations. It replaces one with another input.
    Stage((std::sync::Arc<CatalogEntry>, Fill)),
    /// Ends the fill of a staged generation.
    Seal(FeatureGroupId),
    /// Makes sealed generations current, all or none.
    Switch(Activation),
    /// Makes this previous generation current.
    Rollback(FeatureGroupId),
    /// Deletes a staged or previous generation.
    Discard(FeatureGroupId),
    /// Records [`Fill::origin`] for a generation that has just been staged and fenced, or created by a restore.
    Describe((FeatureGroupId, Fill)),
    /// Like `Stage`, for [a load](Cause::is_load), with the definition of this current generation.
    StageLoad((FeatureGroupId, Fill)),
    /// A step of a rebuild.
    Rebuild(std::sync::Arc<crate::control::lifecycle::rebuild::RebuildStep>),
    /// A step that a restore or promotion leaves to others. Needs cluster version 23.
    Restore(std::sync::Arc<crate::control::lifecycle::restore_step::RestoreStep>),
}
crate::wire_enum!(GenerationCommand {
    1 => Stage(x), 2 => Seal(x), 3 => Switch(x), 4 => Rollback(x), 5 => Discard(x), 44 => Describe(x),
    48 => StageLoad(x), 102 => Rebuild(x), 170 => Restore(x)
});

/// The contents of [`GenerationCommand::Switch`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Activation {
    /// The staged generations with their start positions. One without is filled in place afterwards: its predecessor is
    /// deleted, and its rows are unavailable until the restore finishes.
    pub generations: Vec<(FeatureGroupId, Option<ChangePosition>)>,
    /// Annotations and grants to add to those feature groups.
    pub entries: Vec<CatalogEntry>,
    /// The new extensions of those feature groups.
    pub extensions: ExtensionMap,
}
crate::wire_struct!(Activation { generations: list, entries: list, extensions });

/// A lease that keeps others from dropping, restoring or rolling back some feature groups.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Hold {
    /// A random ID of the lease's holder.
    pub holder: u64,
    /// The feature groups to hold. They replace those of the holder's previous request.
    pub groups: Vec<FullName>,
}
crate::wire_struct!(Hold { holder, groups: list });

/// A partition's state once it has logged a generation's schema, and settled all writes that began before.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Fenced {
    /// The applied index.
    pub index: LogIndex,
    /// The generation's rows, including expired ones.
    pub rows: u64,
    /// When one of the rows last changed, if the leader knows.
    pub written_us: Option<i64>,
}
crate::wire_struct!(Fenced { index, rows, written_us });

/// The outcomes of restored rows. Tombstones are not counted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RestoreCounts {
    /// Added, or merged into an existing row.
    pub written: u64,
    /// Already stored.
    pub unchanged: u64,
    /// Without effect, because the key has a newer write or delete.
    pub superseded: u64,
    /// Older than the TTL.
    pub expired: u64,
    /// Left out, because the key was erased.
    pub erased: u64,
}
crate::wire_struct!(RestoreCounts { written, unchanged, superseded, expired, erased });

impl RestoreCounts {
    /// All rows.
    pub fn total(&self) -> u64 {
        self.written + self.unchanged + self.superseded + self.expired + self.erased
    }
}

impl std::ops::AddAssign for RestoreCounts {
    fn add_assign(&mut self, other: Self) {
        self.written += other.written;
        self.unchanged += other.unchanged;
        self.superseded += other.superseded;
        self.expired += other.expired;
        self.erased += other.erased;
    }
}
