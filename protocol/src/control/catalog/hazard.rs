//! How the cluster enforces the [consequences](crate::consequence) of a change of definitions or generations.
//!
//! 1. The metadata leader derives the *hazards* of the change from the catalog: what it can destroy or break.
//! 2. The client measures each hazard, in every cluster that serves its subject. That gives a consequence.
//! 3. The leader refuses the change unless each hazard was found harmless, or its kind is accepted.

use crate::catalog::{Definition, GroupDefinition};
use crate::control::consequence::{Accepted, ConsequenceKind};
use crate::extension::Extensions;
use crate::extension::options::{OfflineOnly, StreamName};
use crate::model::about::{DefinitionId, FullName, Subject};
use crate::model::aggregate::writable_count;
use crate::wire::tagged::Tag;
use crate::{Feature, OnExpired};

/// On a request that changes definitions or generations. Without it, nothing is accepted.
pub const ACCEPTANCE: Tag<Acceptance> = Tag::new(3);
/// In the response to a review that has a client version.
pub const HAZARDS: Tag<Hazards> = Tag::new(1);

/// Something that a change destroys or breaks, if it exists.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Hazard {
    /// The rows of a deleted feature group.
    Rows(FullName),
    /// The online rows of a feature group that becomes offline-only.
    OnlineRows(FullName),
    /// The served rows that are older than this TTL, in microseconds.
    OldRows((FullName, i64)),
    /// The history before a shorter retention period.
    OldHistory(FullName),
    /// The values of a dropped feature.
    Values((FullName, String)),
    /// The checkpoints of a source.
    Checkpoints(String),
    /// The callers that read a view, or that read a feature group without a view.
    Readers(Subject),
    /// The callers that read a feature group through views.
    ViewReaders(FullName),
    /// The named training sets of a view.
    TrainingSets(FullName),
    /// The views of this project that have lost their grant on a feature group, and are dropped implicitly.
    UngrantedViews((FullName, String)),
    /// The models whose views read this aggregate, which a rebuild changes.
    ModelInputs((FullName, String)),
    /// The writes after this time, which a rollback undoes.
    LaterWrites((FullName, i64)),
}
crate::wire_enum!(Hazard {
    1 => Rows(x), 2 => OnlineRows(x), 3 => OldRows(x), 4 => OldHistory(x), 5 => Values(x), 6 => Checkpoints(x),
    7 => Readers(x), 8 => ViewReaders(x), 9 => TrainingSets(x), 10 => UngrantedViews(x), 11 => ModelInputs(x),
    12 => LaterWrites(x),
});

impl Hazard {
    /// The hazards of deleting a definition.
    pub fn of_deletion(id: &DefinitionId) -> Vec<Self> {
        let DefinitionId::Of(subject) = id else { return Vec::new() };
        match subject {
            Subject::Group(name) => vec![Self::Rows(name.clone()), Self::Readers(subject.clone())],
            Subject::View(name) => vec![Self::Readers(subject.clone()), Self::TrainingSets(name.clone())],
            Subject::Source(name) => vec![Self::Checkpoints(name.clone())],
            Subject::Project(_) | Subject::Entity(_) => Vec::new(),
        }
    }

    /// The hazards of replacing a definition and its options.
    pub fn of_change(old: (&Definition, &Extensions), new: (&Definition, &Extensions)) -> Vec<Self> {
        let ((old, had), (new, has)) = (old, new);
        match (old, new) {
            (Definition::Group(old), Definition::Group(new)) => {
                Self::of_group(old, new, has.has::<OfflineOnly>() && !had.has::<OfflineOnly>())
            }
            (Definition::Source(old), Definition::Source(new)) => {
                let changes_stream = has.has::<StreamName>() && StreamName::of(has) != StreamName::of(had);
                let restarts = changes_stream || old.topic != new.topic || old.group != new.group;
                Vec::from_iter(restarts.then(|| Self::Checkpoints(new.full_name())))
            }
            (Definition::History(old), Definition::History(new)) => {
                let [old_us, new_us] = [old, new].map(|of| of.setting.retention_us().unwrap_or(i64::MAX));
                Vec::from_iter((new_us < old_us).then(|| Self::OldHistory(new.group.clone())))
            }
            _ => Vec::new(),
        }
    }

    fn of_group(old: &GroupDefinition, new: &GroupDefinition, goes_offline: bool) -> Vec<Self> {
        let name = FullName { project: new.project.clone(), name: new.name.clone(), version: new.version };
        let mut hazards = Vec::new();
        if goes_offline {
            hazards.extend([Self::OnlineRows(name.clone()), Self::ViewReaders(name.clone())]);
        }
        if let Some(ttl) = new.ttl
            && old.ttl.is_none_or(|old| {
                ttl.after_us < old.after_us
                    || (old.on_expired == OnExpired::ServeLast && ttl.on_expired != old.on_expired)
            })
        {
            hazards.push(Self::OldRows((name.clone(), ttl.after_us)));
        }
        let dropped: Vec<&Feature> = if writable_count(&old.features) == old.features.len() {
            let pairs = old.features.iter().zip(&new.features);
            pairs.filter(|(old, new)| new.dropped && !old.dropped).map(|(old, _)| old).collect()
        } else {
            // A rebuild can move and omit fields. An omitted aggregate is no loss, because it can be computed again.
            let stays = |old: &Feature| new.features.iter().any(|new| !new.dropped && new.is_called(&old.name));
            old.features[..writable_count(&old.features)].iter().filter(|old| !old.dropped && !stays(old)).collect()
        };
        hazards.extend(dropped.into_iter().map(|old| Self::Values((name.clone(), old.name.clone()))));
        hazards
    }

    /// The kind of its consequence.
    pub fn kind(&self) -> ConsequenceKind {
        match self {
            Self::Rows(_) | Self::OnlineRows(_) => ConsequenceKind::DeleteRows,
            Self::OldRows(_) | Self::OldHistory(_) => ConsequenceKind::ExpireRows,
            Self::Values(_) => ConsequenceKind::ClearFeatures,
            Self::Checkpoints(_) => ConsequenceKind::DeleteCheckpoints,
            Self::Readers(_) | Self::ViewReaders(_) => ConsequenceKind::BreakReaders,
            Self::TrainingSets(_) | Self::UngrantedViews(_) => ConsequenceKind::DeleteTrainingSets,
            Self::ModelInputs(_) => ConsequenceKind::ChangeModelInputs,
            Self::LaterWrites(_) => ConsequenceKind::UndoWrites,
        }
    }

    /// What it happens to.
    pub fn subject(&self) -> Subject {
        match self {
            Self::Rows(group)
            | Self::OnlineRows(group)
            | Self::OldRows((group, _))
            | Self::OldHistory(group)
            | Self::Values((group, _))
            | Self::ViewReaders(group)
            | Self::ModelInputs((group, _))
            | Self::LaterWrites((group, _))
            | Self::UngrantedViews((group, _)) => Subject::Group(group.clone()),
            Self::Checkpoints(source) => Subject::Source(source.clone()),
            Self::Readers(subject) => subject.clone(),
            Self::TrainingSets(view) => Subject::View(view.clone()),
        }
    }
}

/// The hazards of one change, in order and without repetitions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Hazards {
    /// The hazards.
    pub all: Vec<Hazard>,
}
crate::wire_struct!(Hazards { all: list });

/// Why a client may proceed despite the hazards of a change.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Acceptance {
    /// What its caller has accepted.
    pub kinds: Accepted,
    /// The hazards that it has measured, and found harmless.
    pub harmless: Vec<Hazard>,
}
crate::wire_struct!(Acceptance { kinds, harmless: list });
