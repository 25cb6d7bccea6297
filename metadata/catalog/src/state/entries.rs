//! The values that the catalog stores. Their encodings are part of the cluster metadata, on disk and on the wire.

use std::sync::Arc;

use stoa_protocol::about::{About, Subject};
use stoa_protocol::backup::RestoreSource;
use stoa_protocol::catalog::{FeatureGroup, FeatureView, GrantDefinition, GroupDefinition, ViewDefinition};
use stoa_protocol::erasure::Salt;
use stoa_protocol::extension::Extensions;
use stoa_protocol::federation::{ClusterInfo, Deletion, FeatureSet};
use stoa_protocol::generation::Generations;
use stoa_protocol::history::HistoryDefinition;
use stoa_protocol::kept_drop::DropId;
use stoa_protocol::on_demand::OnDemand;
use stoa_protocol::source::{SourceDefinition, StartPosition};
use stoa_protocol::{FeatureGroupId, MapVersion};

/// One version of a feature group: its definition and its resolved form.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KnownGroup {
    /// The latest definition, which refers to other objects by name.
    pub definition: GroupDefinition,
    /// The resolved form with IDs, which partitions and clients use.
    pub group: FeatureGroup,
}
stoa_protocol::wire_struct!(KnownGroup { definition, group });

/// One version of a feature view: its definition and its resolved form.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KnownView {
    /// The definition, which refers to other objects by name.
    pub definition: ViewDefinition,
    /// The resolved form with IDs, which clients use.
    pub view: FeatureView,
    /// Its request inputs and on-demand features.
    pub on_demand: Option<OnDemand>,
}

/// A source. See [`SourceStatus`](stoa_protocol::source_status::SourceStatus) for the fields.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KnownSource {
    /// The latest definition.
    pub definition: SourceDefinition,
    /// The ID of its feature group.
    pub group: FeatureGroupId,
    /// Identifies its checkpoints.
    pub epoch: u64,
    /// Where this epoch starts.
    pub start: StartPosition,
    /// Whether a user paused it.
    pub paused: bool,
    /// Why it was stopped.
    pub stopped: Option<String>,
}
stoa_protocol::wire_struct!(KnownSource { definition, group, epoch, start, paused, stopped });

/// The history setting of a feature group, other than `Off`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KnownHistory {
    /// The latest setting.
    pub definition: HistoryDefinition,
    /// The feature group.
    pub group: FeatureGroupId,
    /// Whether one command created the feature group and turned its history on.
    pub from_creation: bool,
}
stoa_protocol::wire_struct!(KnownHistory { definition, group, from_creation });

/// The generations of a feature group, with the definitions of the hidden ones.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KnownGenerations {
    pub(crate) summary: Generations,
    pub(crate) hidden: Vec<HiddenGeneration>,
    /// The first and last of a run of the current generation's schema versions that only fence writers, and so have
    /// identical schemas.
    pub(crate) fences: Option<(u32, u32)>,
    /// With history: generations whose changes an archiver may still need, oldest first.
    pub(crate) discarded: Vec<FeatureGroup>,
    /// At a federation's home, the revision of the last switch to a schema that does not extend the one before.
    pub(crate) replaced_at: Option<MapVersion>,
}
stoa_protocol::wire_struct!(KnownGenerations { summary, hidden: list, fences, discarded: list, replaced_at });

/// A staged or previous generation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HiddenGeneration {
    /// Its definition.
    pub known: KnownGroup,
    /// Its annotations. It may have personal features that the current generation lacks.
    pub about: Option<About>,
    /// The extensions that a previous generation had.
    pub extensions: Extensions,
    /// The topics and checkpoints that a previous generation's sources had. `paused` means that they may be unsafe.
    pub sources: Vec<(String, RestoreSource)>,
}
stoa_protocol::wire_struct!(HiddenGeneration { known, about, extensions, sources: list });

/// A feature group or view that was dropped, and is kept so that the drop can be undone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Dropped {
    /// The ID that it had.
    pub id: DropId,
    /// The name that it had.
    pub subject: Subject,
    /// The last metadata version that had it.
    pub version: MapVersion,
    pub(crate) about: Option<About>,
    pub(crate) extensions: Extensions,
    pub(crate) object: DroppedObject,
}
stoa_protocol::wire_struct!(Dropped { id, subject, version, about, extensions, object });

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum DroppedObject {
    Group(Arc<DroppedGroup>),
    View(Arc<DroppedView>),
}
stoa_protocol::wire_enum!(DroppedObject { 1 => Group(x), 2 => View(x) });

/// What is kept of a feature group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DroppedGroup {
    /// Its definition.
    pub known: KnownGroup,
    /// The revisions that the erasure lists had at the drop. Keys that were listed later have only older rows.
    pub erasures: Vec<(Salt, u64)>,
    /// The times of the erasures that had not deleted their rows at the drop.
    pub unapplied_us: Vec<i64>,
    pub(crate) history: Option<KnownHistory>,
    /// Without hidden generations. An archiver that is behind needs the switches.
    pub(crate) generations: Option<KnownGenerations>,
    /// The grants that ended with it. They do not come back, and only limit who may read the rows after an exchange.
    pub(crate) grants: Vec<GrantDefinition>,
    /// For a log, its view.
    pub(crate) logged_view: Option<KnownView>,
}
stoa_protocol::wire_struct!(DroppedGroup {
    known,
    erasures: list,
    unapplied_us: list,
    history,
    generations,
    grants: list,
    logged_view
});

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DroppedView {
    pub known: KnownView,
    /// Its features that were personal. The profiles of its training sets describe their values.
    pub personal: Vec<String>,
    pub log: Option<FeatureGroupId>,
}
stoa_protocol::wire_struct!(DroppedView { known, personal: list, log });

/// What a cluster knows about its federation.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Federation {
    /// Chosen at random by the first join.
    pub id: u128,
    /// This cluster's name.
    pub name: String,
    /// The home cluster's name.
    pub home: String,
    /// All clusters, starting with the home cluster.
    pub clusters: Vec<ClusterInfo>,
    /// At a member, the newest revision that changed its catalog.
    pub revision: MapVersion,
    /// At a member, whether the home cluster has since been seen at an older revision. It could then reach this
    /// revision again with different contents.
    pub has_diverged: bool,
    /// At home, the deletions that members have not confirmed.
    pub deletions: Vec<Deletion>,
    /// The callers that this cluster rejects.
    pub denied: Vec<String>,
    /// The feature groups that have mirrored rows here.
    pub mirrors: Vec<Mirror>,
}
stoa_protocol::wire_struct!(Federation {
    id,
    name,
    home,
    clusters: list,
    revision,
    has_diverged,
    deletions: list,
    denied: list,
    mirrors: list,
});

/// A mirror that has started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mirror {
    /// The local feature group.
    pub group: FeatureGroupId,
    /// Only the writer with this epoch may write to the mirror.
    pub epoch: u64,
    /// The features that have been copied completely.
    pub readable: FeatureSet,
}
stoa_protocol::wire_struct!(Mirror { group, epoch, readable });
