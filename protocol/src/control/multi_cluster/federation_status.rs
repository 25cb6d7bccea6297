//! What a cluster reports about its federation.

use crate::control::multi_cluster::federation::{ClusterInfo, Contact, Location};
use crate::model::about::FullName;
use crate::wire::ids::MapVersion;

/// A member that has not contacted its home for this long, in microseconds, counts as disconnected.
pub const DISCONNECTED_AFTER_US: i64 = 5_000_000;

/// The state of the federation as one cluster knows it, limited to the projects that the caller may see.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FederationStatus {
    /// This cluster's name. Empty for a standalone cluster, which reports only `version` and `contact`.
    pub name: String,
    /// The name of the home cluster.
    pub home: String,
    /// This cluster's metadata version.
    pub version: MapVersion,
    /// This cluster's addresses and CA certificates.
    pub contact: Contact,
    /// All clusters, starting with the home cluster.
    pub clusters: Vec<ClusterInfo>,
    /// At home, each member that has contacted the current metadata leader. At a member, the member itself.
    pub members: Vec<MemberStatus>,
    /// The locations of the projects in this cluster's catalog. Those that were never assigned are at home.
    pub projects: Vec<Location>,
    /// The mirrors in this cluster.
    pub mirrors: Vec<MirrorStatus>,
    /// The callers that this cluster rejects. Only operators see them.
    pub denied: Vec<String>,
}
crate::wire_struct!(FederationStatus {
    name,
    home,
    version,
    contact,
    clusters: list,
    members: list,
    projects: list,
    mirrors: list,
    denied: list,
});

impl FederationStatus {
    /// Whether this is the home cluster of a federation.
    pub fn is_home(&self) -> bool {
        !self.name.is_empty() && self.name == self.home
    }

    /// The name of the primary of a project that the caller may see.
    pub fn primary(&self, project: &str) -> &str {
        let assigned = self.projects.iter().find(|location| location.definition.project == project);
        assigned.map_or(&self.home, |location| &location.definition.cluster)
    }

    /// The cluster that has a project's rows, unless it is this one.
    pub fn elsewhere(&self, project: &str) -> Option<&str> {
        let location = self.projects.iter().map(|location| &location.definition).find(|of| of.project == project);
        location.map(|location| location.cluster.as_str()).filter(|cluster| *cluster != self.name)
    }

    /// The state of a member's copy of the catalog.
    pub fn member(&self, name: &str) -> Option<&MemberStatus> {
        self.members.iter().find(|member| member.name == name)
    }
}

/// The state of a member's copy of the catalog.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MemberStatus {
    /// The member.
    pub name: String,
    /// The home cluster's metadata version that it has applied.
    pub revision: MapVersion,
    /// Microseconds since it last synchronized, if it ever has.
    pub age_us: Option<i64>,
    /// Why it differs from the home cluster. Only operators see the details.
    pub problems: Vec<String>,
}
crate::wire_struct!(MemberStatus { name, revision, age_us, problems: list });

/// The state of one mirrored feature group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MirrorStatus {
    /// The feature group.
    pub group: FullName,
    /// The cluster that it is copied from.
    pub source: String,
    /// What the mirror is doing.
    pub state: MirrorState,
    /// An upper estimate of how far it is behind, in microseconds, once it has been complete.
    pub lag_us: Option<i64>,
    /// The share of the keys that the current scan has covered, from 0 to 100.
    pub scanned_percent: u8,
    /// Why it is stalled.
    pub problem: Option<String>,
}
crate::wire_struct!(MirrorStatus { group, source, state, lag_us, scanned_percent, problem });

/// What a mirror is doing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MirrorState {
    /// Features are granted, but no view in this cluster has read them yet.
    Unused,
    /// It is starting, or scanning its source: at first, after a gap, or after the features or the source changed.
    Copying,
    /// It follows the change stream.
    Streaming,
    /// It cannot make progress, and keeps trying.
    Stalled,
}
crate::wire_enum!(MirrorState { 1 => Unused, 2 => Copying, 3 => Streaming, 4 => Stalled });

impl MirrorState {
    /// Every state.
    pub const ALL: [Self; 4] = [Self::Unused, Self::Copying, Self::Streaming, Self::Stalled];

    /// The name in JSON and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Unused => "unused",
            Self::Copying => "copying",
            Self::Streaming => "streaming",
            Self::Stalled => "stalled",
        }
    }
}
