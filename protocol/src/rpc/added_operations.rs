//! The table for new operations. [`Kind`] is exhaustive, so another variant would break programs that match on it.
//!
//! Both tables share one number space. These are control requests from clients, and may end with tagged fields.

use std::fmt;

use crate::control::catalog::change::{ChangeAnswer, ChangeRequest};
use crate::control::catalog::data_health::{DataHealth, NodeFindings};
use crate::control::catalog::default_quota::{DefaultQuotaStatus, QuotaDefaults};
use crate::control::catalog::review::{Review, ReviewRequest};
use crate::control::catalog::trends::{TrendsRequest, ViewTrends};
use crate::control::cluster::initialization::WaitingNodes;
use crate::control::ingest::loads::{Load, Loads, TablePosition};
use crate::control::ingest::streams::{MarksPage, MarksRequest};
use crate::control::lifecycle::backup::{BackupCommand, BackupDestinations, DirectoryChanges};
use crate::control::lifecycle::erasure::{ErasureScope, Salt};
use crate::control::lifecycle::erasure_status::{
    Destinations, ErasureQuery, ErasureStatuses, ErasureUpdate, HistoryWork,
};
use crate::control::lifecycle::erasure_work::{KeyFeatures, RowScan, ScannedRows, TableErasures, TableQuery};
use crate::control::lifecycle::generation::{Fenced, GenerationCommand, GenerationList, Hold};
use crate::control::lifecycle::kept_drop::{KeptDropCommand, KeptDrops};
use crate::control::lifecycle::purge::{PurgeProgress, PurgeStatus};
use crate::control::lifecycle::revocation::{Effect, Revocations, Rule};
use crate::control::lifecycle::revoked_certificates::{CertificateId, RevokeRequest, RevokedCertificates, RevokedList};
use crate::control::multi_cluster::failover::{FailoverCommand, ProjectCopy};
use crate::control::multi_cluster::federation::{FederationCommand, FederationOutcome};
use crate::control::offline_store::offline::UnservedList;
use crate::model::about::{FullName, Subject};
use crate::options::checks::CheckResults;
use crate::options::extension::Extended;
use crate::options::freshness::{TimesAnswer, TimesRequest};
use crate::rows::recent_writes::{RecentWrites, RecentWritesRequest};
use crate::rows::row_count::{CountPage, CountRequest};
use crate::rpc::cost::Cost;
use crate::rpc::operations::{Kind, Permission, Repeat};
use crate::topology::change_position::ChangePosition;
use crate::wire::codec::Wire;
use crate::wire::envelope::Empty;
use crate::wire::ids::{FeatureGroupId, PartitionId};
use crate::wire::versions::{
    EXACT_VERSION, EXTENSIONS_VERSION, GENERATIONS_VERSION, ISOLATION_VERSION, LOADS_VERSION, QUALITY_VERSION,
    RECOVERY_VERSION, STREAMS_VERSION, TRENDS_VERSION,
};

/// The counterpart of [`Operation`](crate::operations::Operation) for this table.
pub trait AddedOperation {
    /// The operation's kind.
    const KIND: AddedKind;
    /// The request, which follows the [`Caller`](crate::message::Caller).
    type Request: Wire;
    /// The response.
    type Answer: Wire + Send;
}

macro_rules! added_operations {
    ($($(#[$doc:meta])* $name:ident = $number:literal, $request:ty => $answer:ty, $permission:ident, $cost:ident, $repeat:ident, $version:ident;)*) => {
        /// The kinds of requests from cluster version 14 on.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[repr(u16)]
        #[non_exhaustive]
        pub enum AddedKind {
            $($(#[$doc])* $name = $number,)*
        }

        impl AddedKind {
            /// Every kind in this table.
            pub const ALL: &[Self] = &[$(Self::$name),*];

            /// The cluster version that introduces it.
            pub fn version(self) -> u32 {
                match self { $(Self::$name => $version,)* }
            }
        }

        impl AnyKind {
            /// The permission that it needs.
            #[inline]
            pub fn permission(self) -> Permission {
                match self { Self::Base(kind) => kind.permission(), $(Self::Added(AddedKind::$name) => Permission::$permission,)* }
            }

            /// What its cost depends on.
            #[inline]
            pub fn cost(self) -> Cost {
                match self { Self::Base(kind) => kind.cost(), $(Self::Added(AddedKind::$name) => Cost::$cost,)* }
            }

            /// Whether the request may be retried after a lost response.
            pub fn repeat(self) -> Repeat {
                match self { Self::Base(kind) => kind.repeat(), $(Self::Added(AddedKind::$name) => Repeat::$repeat,)* }
            }
        }

        $($(#[$doc])* #[derive(Debug, Clone, Copy)] #[non_exhaustive] pub struct $name;
        impl AddedOperation for $name {
            const KIND: AddedKind = AddedKind::$name;
            type Request = $request;
            type Answer = $answer;
        })*
    };
}

added_operations! {
    /// [`Kind::Change`] with extensions.
    ChangeExtended = 120, Extended<ChangeRequest> => ChangeAnswer, Define, Change, Freely, EXTENSIONS_VERSION;
    /// [`Kind::Plan`] with extensions.
    PlanExtended = 121, Extended<ChangeRequest> => ChangeAnswer, Find, Catalog, Freely, EXTENSIONS_VERSION;
    /// The hazards of a change or drop, and what it would do to other projects' views and to `personal` marks.
    ReviewChange = 240, ReviewRequest => crate::wire::tagged::Tagged<Review>, Find, Catalog, Freely, ISOLATION_VERSION;
    /// [`Kind::Backup`] with extensions.
    BackupExtended = 122, Extended<BackupCommand> => Empty, Operate, Change, Freely, EXTENSIONS_VERSION;
    /// [`Kind::Federate`] with extensions.
    FederateExtended = 123, Extended<FederationCommand> => FederationOutcome, Define, Change, Freely, EXTENSIONS_VERSION;
    /// The generations of a feature group. Without a name, a summary of those with a hidden or unfinished one.
    ListGenerations = 124, Option<FullName> => GenerationList, Find, Catalog, Freely, GENERATIONS_VERSION;
    /// Stages, switches or discards generations.
    ChangeGeneration = 125, GenerationCommand => Empty, Define, Change, Freely, GENERATIONS_VERSION;
    /// Takes, renews or releases a lease at the metadata leader.
    HoldGroups = 126, Hold => Empty, Define, Change, Freely, GENERATIONS_VERSION;
    /// Makes a partition's leader log a generation's schema, and wait for earlier writes.
    FenceGeneration = 127, (PartitionId, FeatureGroupId) => Fenced, Find, Change, Freely, GENERATIONS_VERSION;
    /// The drops that can be undone, in one project or in all that the caller sees.
    ListKeptDrops = 128, Option<String> => KeptDrops, Find, Catalog, Freely, EXACT_VERSION;
    /// Undoes a drop, or deletes what is kept of it.
    ChangeKeptDrop = 129, KeptDropCommand => Empty, Define, Change, Freely, EXACT_VERSION;
    /// A page of the revocation list, for one project or all, after a rule. The last page is empty.
    ListRevocations = 135, (Option<String>, Option<Rule>) => Option<Revocations>, Find, Catalog, Freely, GENERATIONS_VERSION;
    /// Merges records into the revocation list.
    MergeRevocations = 136, (Revocations, Effect) => Empty, Operate, Change, Freely, GENERATIONS_VERSION;
    /// Revokes certificates, and returns the new records.
    RevokeCertificates = 230, RevokeRequest => RevokedList, Operate, Change, Freely, ISOLATION_VERSION;
    /// The certificate that a node presents now.
    GetCertificate = 231, Empty => Option<CertificateId>, Operate, Lookup, Freely, ISOLATION_VERSION;
    /// Adds records of revoked certificates, from an operator or a member cluster. Returns those that were skipped.
    MergeRevokedCertificates = 232, RevokedList => RevokedList, Define, Change, Freely, ISOLATION_VERSION;
    /// A page of the revoked certificates, after a record. The last page is empty.
    ListRevokedCertificates = 233, Option<RevokedCertificates> => RevokedList, Operate, Catalog, Freely, ISOLATION_VERSION;
    /// The backup destinations and the start of the last backup, for an operator or one who may erase in a scope.
    ListBackupDestinations = 137, Option<ErasureScope> => (BackupDestinations, Option<i64>), Find, Lookup, Freely, GENERATIONS_VERSION;
    /// Records the destination of a backup of the whole cluster.
    AddBackupDestination = 138, String => Empty, Operate, Change, Freely, GENERATIONS_VERSION;
    /// How the directory of a development cluster was moved and copied.
    GetDirectoryChanges = 139, Empty => DirectoryChanges, Find, Lookup, Freely, EXACT_VERSION;
    /// The quota of new projects.
    GetDefaultQuota = 235, Empty => DefaultQuotaStatus, Find, Lookup, Freely, ISOLATION_VERSION;
    /// Sets or clears the quota of new projects.
    SetDefaultQuota = 236, QuotaDefaults => Empty, Operate, Change, Freely, ISOLATION_VERSION;
    /// Which erasures have been purged, and what the running purge waits for.
    DescribePurges = 216, Empty => PurgeStatus, Find, Inspection, Freely, QUALITY_VERSION;
    /// Starts a purge, for one who may add to this erasure list.
    StartPurge = 217, Salt => Empty, Define, Change, Freely, QUALITY_VERSION;
    /// The progress of one node, for the others.
    CheckPurge = 218, Empty => PurgeProgress, Find, Lookup, Freely, QUALITY_VERSION;
    /// From a node that has deleted rows of an erasure list after its purge started.
    RepeatPurge = 219, Salt => Empty, Find, Change, Freely, QUALITY_VERSION;
    /// Changes the records of erasures.
    UpdateErasures = 220, ErasureUpdate => Option<Salt>, Find, Change, Freely, QUALITY_VERSION;
    /// The state of erasures.
    ListErasures = 221, ErasureQuery => ErasureStatuses, Find, Catalog, Freely, QUALITY_VERSION;
    /// The history tables that have pending erasures.
    ListHistoryWork = 222, Empty => HistoryWork, Find, Catalog, Freely, QUALITY_VERSION;
    /// The current and former history destinations that can have tables in a scope.
    ListHistoryDestinations = 223, ErasureScope => Destinations, Find, Catalog, Freely, QUALITY_VERSION;
    /// Deletes or counts the rows that an erasure list covers, in one page of a partition.
    ScanErasedRows = 224, RowScan => ScannedRows, Define, Change, Freely, RECOVERY_VERSION;
    /// The pending erasures of one history table, for whoever sees its feature group.
    DescribeTableErasures = 225, TableQuery => Option<TableErasures>, Find, Catalog, Freely, RECOVERY_VERSION;
    /// The features whose values are keys of an erasure list's entity.
    ListKeyFeatures = 226, Salt => KeyFeatures, Find, Catalog, Freely, RECOVERY_VERSION;
    /// Changes the locations of projects after the loss of a cluster.
    Failover = 140, FailoverCommand => Empty, Define, Change, Freely, GENERATIONS_VERSION;
    /// Returns a project's location, and the state of its mirrors in this cluster.
    DescribeCopy = 141, String => ProjectCopy, Find, Lookup, Freely, GENERATIONS_VERSION;
    /// For a feature group that has just moved here, a position after its last write in the old cluster.
    MovedAfter = 175, FeatureGroupId => Option<ChangePosition>, Find, Lookup, Freely, LOADS_VERSION;
    /// Counts the rows that a drop or a shorter TTL would remove.
    CountRows = 150, CountRequest => CountPage, Define, Inspection, Freely, GENERATIONS_VERSION;
    /// The data health report on a project, feature group or view, or on everything that the caller may see.
    GetDataHealth = 208, Option<Subject> => DataHealth, Find, Inspection, Freely, QUALITY_VERSION;
    /// One node's part of that report. Only nodes may ask.
    ListFindings = 209, Option<Subject> => NodeFindings, Operate, Inspection, Freely, QUALITY_VERSION;
    /// Samples event times for that report. Only nodes may ask.
    SampleTimes = 210, TimesRequest => TimesAnswer, Operate, Inspection, Freely, QUALITY_VERSION;
    /// The past results of a view's drift checks, for the features that the caller may read.
    GetTrends = 211, TrendsRequest => ViewTrends, Find, Inspection, Freely, TRENDS_VERSION;
    /// Adds to one node's copy of those results, and returns it. Only nodes may ask.
    MergeTrends = 212, ViewTrends => ViewTrends, Operate, Change, Freely, TRENDS_VERSION;
    /// Summarizes the offset marks of a feature group with aggregates.
    ListStreamMarks = 190, MarksRequest => MarksPage, Write, Inspection, Freely, STREAMS_VERSION;
    /// Finds the newest event of a row batch that its key may have counted and forgotten. Writes nothing.
    CheckEvents = 180, ((PartitionId, FeatureGroupId), Vec<u8>) => Option<i64>, Write, Inspection, Freely, STREAMS_VERSION;
    /// Sets a node's cluster time to the wall clocks, if they match the given time. Returns the new time.
    AcceptClocks = 151, Option<i64> => i64, Operate, Change, Freely, GENERATIONS_VERSION;
    /// Lists the empty nodes that wait for a cluster, and with `true` forms one. Only the administrator may ask.
    Initialize = 152, bool => WaitingNodes, Operate, Change, Freely, RECOVERY_VERSION;
    /// Asks a partition's leader about the last writes to a feature group.
    ListRecentWrites = 160, RecentWritesRequest => RecentWrites, Write, Lookup, Freely, LOADS_VERSION;
    /// Adds or updates the record of a load that began this many microseconds ago.
    RecordLoad = 165, (Load, u64) => Empty, Find, Change, Freely, LOADS_VERSION;
    /// Tells any node about rows that a writer held back because of the checks with this fingerprint.
    ReportChecks = 204, ((FeatureGroupId, u64), CheckResults) => Empty, Find, Change, Freely, QUALITY_VERSION;
    /// The recent loads and the table positions of a feature group.
    ListLoads = 166, FullName => Loads, Find, Lookup, Freely, LOADS_VERSION;
    /// Records how far a generation has been loaded from a Delta table.
    SetTablePosition = 167, TablePosition => Empty, Find, Change, Freely, LOADS_VERSION;
    /// The feature groups that serve no reads. For a view, it also checks the permission to read all of it.
    ListUnserved = 168, Option<Subject> => UnservedList, Find, Catalog, Freely, LOADS_VERSION;
    /// Lets a feature group that was offline-only serve reads.
    FinishRefill = 169, FeatureGroupId => Empty, Find, Change, Freely, LOADS_VERSION;
}

/// A kind from either table. There will be no third, so this type is exhaustive.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum AnyKind {
    /// A kind from the frozen table.
    Base(Kind),
    /// A kind from this table.
    Added(AddedKind),
}

impl AnyKind {
    /// The kind with this number on the wire.
    #[inline]
    pub fn from_number(number: u16) -> Option<Self> {
        let added = || AddedKind::ALL.iter().copied().find(|kind| *kind as u16 == number).map(Self::Added);
        Kind::from_number(number).map(Self::Base).or_else(added)
    }

    /// Its number on the wire.
    #[inline]
    pub fn number(self) -> u16 {
        match self {
            Self::Base(kind) => kind as u16,
            Self::Added(kind) => kind as u16,
        }
    }
}

impl From<Kind> for AnyKind {
    #[inline]
    fn from(kind: Kind) -> Self {
        Self::Base(kind)
    }
}

impl PartialEq<Kind> for AnyKind {
    #[inline]
    fn eq(&self, other: &Kind) -> bool {
        *self == Self::Base(*other)
    }
}

/// Only the operation's name, which traces and the audit log show.
impl fmt::Debug for AnyKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Base(kind) => kind.fmt(f),
            Self::Added(kind) => kind.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn added_kinds_are_for_clients_and_have_unused_numbers() {
        for kind in AddedKind::ALL.iter().copied().map(AnyKind::Added) {
            assert_eq!(AnyKind::from_number(kind.number()), Some(kind));
            assert!(
                kind.number() < crate::wire::envelope::ANSWER && kind.permission() != Permission::BeNode,
                "{kind:?}"
            );
        }
    }
}
