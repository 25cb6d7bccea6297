//! Every operation that a node answers, in one table: its number on the wire, what is asked and answered, the right that it
//! needs, and whether it may be sent again. Decoding, routing, retries and the rights to the whole cluster follow
//! from it; a right to a project is checked where it is known which project a request is about.
//!
//! This table is frozen. New operations go into [`crate::added_operations`].

use crate::access::{AuditAnswer, AuditRequest, KeysAnswer, KeysRequest, OpenAnswer};
use crate::backlog::BacklogAnswer;
use crate::backup::{BackupCommand, CatalogExport, ExportRequest, RestoreRows};
use crate::catalog::FeatureGroup;
use crate::change::{ChangeAnswer, ChangeRequest, DefinitionsAnswer, DefinitionsRequest};
use crate::change_position::ChangePosition;
use crate::change_stream::{ChangesAnswer, ChangesRequest, FollowersAnswer, RegisterRequest, ReleaseRequest};
use crate::codec::{DecodeError, Reader, Wire};
use crate::drops::{DropAnswer, DropRequest};
use crate::erasure::{
    ErasureChange, ErasureChanged, ErasurePlanRequest, ListPage, ListPageRequest, ListsAnswer, PurgeRequest, Purged,
};
use crate::facts::{ExamplesRequest, FactsAnswer, FactsRequest};
use crate::fate::{FatesAnswer, FatesRequest};
use crate::federation::{
    ClusterInfo, FederationCommand, FederationOutcome, FenceRequest, MirrorCheckpoint, ProgressRequest, SyncPage,
    SyncRequest,
};
use crate::federation_status::FederationStatus;
use crate::health::{ClusterHealth, ClusterSummary, NodeReport, ProbeAnswer, ProbeRequest};
use crate::history::{HistoriesAnswer, HistoryReport};
use crate::ids::{FeatureGroupId, LogIndex, PartitionId};
use crate::key::KeyBlock;
use crate::listing::{ListAnswer, ListRequest};
use crate::map::{ClusterMap, NodeInfo};
use crate::message::{
    ApplyAnswer, ApplyRequest, BarrierAnswer, BarrierRequest, ClockAnswer, DigestAnswer, DigestRequest, Empty,
    FollowRequest, GroupRequest, HelloAnswer, HelloRequest, JoinRequest, MoveReport, NewestSessionAnswer,
    NewestSessionRequest, NodeMemory, NodeStatus, PlacementAnswer, PlacementRequest, RoomAnswer, SessionAnswer,
    SessionRequest, SpareRequest, VersionAnswer, ViewAnswer, ViewRequest, WatchRequest, WitnessAnswer, WitnessRequest,
    WriteAnswer, WriteRequest,
};
use crate::placement::LifecycleRequest;
use crate::pulse::{ClaimRequest, PulseAnswer, PulseRequest};
use crate::read::ReadRequest;
use crate::recovery::{Inventory, RecoverRequest, RecoveryPlan};
use crate::repartition::{
    NewestSessionsRequest, RepartitionReport, RepartitionRequest, RepartitionsAnswer, TransferRequest,
};
use crate::sample::{SampleAnswer, SampleRequest};
use crate::scan::{ScanPage, ScanRequest};
use crate::search::{LineageAnswer, LineageRequest, SearchAnswer, SearchRequest};
use crate::source_status::{ReportAnswer, SourceControl, SourcesAnswer, SourcesRequest, WorkerReport};
use crate::tagged::Tag;
use crate::traffic::TrafficAnswer;
use crate::training::{TrainingChange, TrainingSetsAnswer, TrainingSetsRequest};

/// A random ID on a request that changes the metadata. A retry with the same ID gets the original response.
pub const REQUEST_ID: Tag<u128> = Tag::new(1);

/// The newest cluster version that the client supports. Lists of the catalog omit the kinds that it cannot decode.
pub const CLIENT_VERSION: Tag<u32> = Tag::new(2);

/// What somebody must be allowed to do whose request is answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Right {
    /// Nothing: whoever reaches the node may ask.
    Nothing,
    /// See what the catalog has.
    Find,
    /// Read rows.
    Read,
    /// Write rows.
    Write,
    /// Change the catalog.
    Define,
    /// See how nodes do.
    Look,
    /// Change where replicas lie.
    Operate,
    /// Be a node of the cluster.
    BeNode,
}

/// Whether a request may be sent again when its answer was lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Repeat {
    /// Twice does what once does.
    Freely,
    /// As a step of a writer session, which is applied once; else a second one may undo what others wrote between the two.
    InSession,
}

/// A request and its answer.
pub trait Operation {
    /// Its kind.
    const KIND: Kind;
    /// What is asked, behind the [`Caller`](crate::message::Caller).
    type Request: Wire;
    /// What is answered.
    type Answer: Wire;
}

/// Bytes whose form another place knows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Encoded(pub Vec<u8>);

impl Wire for Encoded {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.0);
    }
    fn get(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self(input.take(input.left(), "bytes")?.to_vec()))
    }
}

macro_rules! operations {
    ($($(#[$about:meta])* $route:ident($kinds:ident) {
        $($(#[$doc:meta])* $name:ident = $number:literal, $request:ty => $answer:ty, $right:ident, $repeat:ident;)*
    })*) => {
        operations!(@kinds $($($(#[$doc])* $name = $number, $request => $answer, $right, $repeat;)*)*);

        /// Which dispatcher handles a request. Each matches its own enum exhaustively, so a missing handler is a
        /// compile error.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Route {
            $($(#[$about])* $route($kinds),)*
        }

        $($(#[$about])* #[derive(Debug, Clone, Copy, PartialEq, Eq)] pub enum $kinds { $($(#[$doc])* $name,)* })*

        impl Kind {
            /// The dispatcher for this kind.
            #[inline]
            pub fn route(self) -> Route {
                match self { $($(Self::$name => Route::$route($kinds::$name),)*)* }
            }
        }
    };
    (@kinds $($(#[$doc:meta])* $name:ident = $number:literal, $request:ty => $answer:ty, $right:ident, $repeat:ident;)*) => {
        /// The kinds of requests.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u16)]
        pub enum Kind {
            $($(#[$doc])* $name = $number,)*
        }

        impl Kind {
            /// All of them.
            pub const ALL: &[Kind] = &[$(Kind::$name),*];

            /// The kind of a number on the wire.
            pub fn from_number(number: u16) -> Option<Self> {
                match number { $($number => Some(Self::$name),)* _ => None }
            }

            /// The right that it needs.
            pub fn right(self) -> Right {
                match self { $(Self::$name => Right::$right,)* }
            }

            /// Whether it may be sent again.
            pub fn repeat(self) -> Repeat {
                match self { $(Self::$name => Repeat::$repeat,)* }
            }
        }

        /// A type for each kind, by which its request and answer are known.
        pub mod of {
            #[allow(clippy::wildcard_imports, reason = "the types of the table")]
            use super::*;
            $($(#[$doc])* #[derive(Debug, Clone, Copy)] pub struct $name;
            impl Operation for $name {
                const KIND: Kind = Kind::$name;
                type Request = $request;
                type Answer = $answer;
            })*
        }
    };
}

operations! {
    /// Requests on the data path. Their layouts are fixed.
    Data(DataKind) {
        /// A row batch: [`WriteRequest`], [`WriteAnswer`].
        Write = 6, WriteRequest => WriteAnswer, Write, InSession;
        /// A multi-get: [`ReadRequest`](crate::read::ReadRequest), answered by the bytes of [`crate::row_block`]. (5 was one
        /// whose answer had columns for each section.)
        Read = 12, ReadRequest => Encoded, Read, Freely;
        /// Another request behind a [`TraceHead`](crate::traffic::TraceHead); its right, answer and repetition are those of the other.
        Traced = 31, Encoded => Encoded, Nothing, InSession;
        /// The batches of a group that a node's replicas have applied after some indices.
        Changes = 64, ChangesRequest => ChangesAnswer, Read, Freely;
        /// The next rows of a partition.
        Scan = 73, ScanRequest => ScanPage, Read, Freely;
    }
    /// Other requests from clients. They may end with [tagged fields](crate::tagged).
    Control(ControlKind) {
        /// Asks for a sign of life; empty body both ways.
        Ping = 1, Empty => Empty, Nothing, Freely;
        /// Asks for the cluster map. Empty body, [`ClusterMap`](crate::map::ClusterMap) back.
        Map = 2, Empty => ClusterMap, Nothing, Freely;
        /// Asks for a view and the groups it reads: [`ViewRequest`], [`ViewAnswer`].
        View = 3, ViewRequest => crate::tagged::Tagged<ViewAnswer>, Find, Freely;
        /// Asks for a group: [`GroupRequest`], [`FeatureGroup`] back.
        Group = 4, GroupRequest => FeatureGroup, Find, Freely;
        /// What a writer session has had acknowledged: [`SessionRequest`], [`SessionAnswer`].
        Session = 7, SessionRequest => SessionAnswer, Write, Freely;
        /// Definitions for the catalog: [`ApplyRequest`], [`ApplyAnswer`].
        Apply = 8, ApplyRequest => ApplyAnswer, Define, Freely;
        /// What a node knows of itself. Empty body, [`NodeStatus`] back.
        Status = 9, Empty => NodeStatus, Look, Freely;
        /// The logical digests of a replica: [`DigestRequest`], [`DigestAnswer`].
        Digest = 10, DigestRequest => DigestAnswer, Look, Freely;
        /// A change of where replicas lie: [`PlacementRequest`], [`PlacementAnswer`].
        Placement = 11, PlacementRequest => PlacementAnswer, Operate, Freely;
        /// What a node's memory is used for, by group. Empty body, [`NodeMemory`] back.
        Memory = 13, Empty => NodeMemory, Look, Freely;
        /// Asks the leader of the root group which version of map and catalog has all that was taken before the question. Empty
        /// body, [`VersionAnswer`] back.
        Version = 14, Empty => VersionAnswer, Nothing, Freely;
        /// What the catalog has, a line for each item: [`ListRequest`](crate::listing::ListRequest),
        /// [`ListAnswer`](crate::listing::ListAnswer).
        List = 15, ListRequest => ListAnswer, Find, Freely;
        /// The newest of the writer sessions whose numbers begin alike, as those of all runs of one load do:
        /// [`NewestSessionRequest`], [`NewestSessionAnswer`].
        NewestSession = 16, NewestSessionRequest => NewestSessionAnswer, Write, Freely;
        /// What became of keys: [`FatesRequest`](crate::fate::FatesRequest), [`FatesAnswer`](crate::fate::FatesAnswer).
        Fates = 17, FatesRequest => FatesAnswer, Read, Freely;
        /// Something leaves the catalog: [`DropRequest`](crate::drops::DropRequest), [`DropAnswer`](crate::drops::DropAnswer).
        Drop = 18, DropRequest => DropAnswer, Define, Freely;
        /// How full a node's memory is. Empty body, [`RoomAnswer`] back.
        Room = 19, Empty => RoomAnswer, Look, Freely;
        /// Definitions, as they were given.
        Definitions = 20, DefinitionsRequest => DefinitionsAnswer, Find, Freely;
        /// Changes several definitions at once, if they are as the asker has seen them.
        Change = 21, ChangeRequest => ChangeAnswer, Define, Freely;
        /// What a change would do; nothing changes.
        Plan = 22, ChangeRequest => ChangeAnswer, Find, Freely;
        /// Searches the catalog.
        Search = 23, SearchRequest => SearchAnswer, Find, Freely;
        /// What something is made of, and what is made of it.
        Lineage = 24, LineageRequest => LineageAnswer, Find, Freely;
        /// Lists, adds and ends the keys of projects.
        Keys = 25, KeysRequest => KeysAnswer, Define, Freely;
        /// Which projects are open to everybody.
        Open = 26, Empty => OpenAnswer, Look, Freely;
        /// Who changed what at a node, and who was refused.
        Audit = 27, AuditRequest => AuditAnswer, Operate, Freely;
        /// The rows of a group, and who reads a group or a view.
        Facts = 28, FactsRequest => FactsAnswer, Find, Freely;
        /// What a node has answered in the last hour.
        Traffic = 29, Empty => TrafficAnswer, Look, Freely;
        /// Some keys that have rows in a group.
        Examples = 30, ExamplesRequest => KeyBlock, Read, Freely;
        /// Registers a follower of changes, or removes it.
        Register = 65, RegisterRequest => FollowersAnswer, Read, Freely;
        /// The registered followers of a group.
        Followers = 66, FeatureGroupId => FollowersAnswer, Find, Freely;
        /// What a follower will not ask for again.
        Release = 67, ReleaseRequest => Empty, Read, Freely;
        /// Begins a split or merge, which is answered, or gives one up.
        Repartition = 68, RepartitionRequest => RepartitionsAnswer, Operate, Freely;
        /// The splits and merges that are under way, and the last that are done.
        Repartitions = 69, Empty => RepartitionsAnswer, Find, Freely;
        /// As [`Kind::NewestSession`], of several beginnings.
        NewestSessions = 70, NewestSessionsRequest => NewestSessionAnswer, Write, Freely;
        /// The health of the cluster, which the node assesses from fresh reports.
        Health = 71, Empty => ClusterHealth, Look, Freely;
        /// Drains, undrains or removes a node, or pauses or resumes placement.
        Lifecycle = 72, LifecycleRequest => VersionAnswer, Operate, Freely;
        /// An index that covers every write that a partition has acknowledged, confirmed by a quorum.
        CommitIndex = 74, PartitionId => LogIndex, Look, Freely;
        /// The catalog with access rules and API key hashes, for a backup.
        ExportCatalog = 75, ExportRequest => CatalogExport, Find, Freely;
        /// Records a backup, or restores definitions.
        Backup = 76, BackupCommand => Empty, Operate, Freely;
        /// Restores rows.
        Restore = 77, RestoreRows => Empty, Operate, Freely;
        /// Plans or applies a recovery from the permanent loss of a quorum.
        Recover = 80, RecoverRequest => RecoveryPlan, Operate, Freely;
        /// The status and checkpoints of sources, from the leader of the metadata group.
        Sources = 81, SourcesRequest => SourcesAnswer, Find, Freely;
        /// Records the progress of an ingestion worker.
        ReportSources = 82, WorkerReport => ReportAnswer, Write, Freely;
        /// Pauses, resumes or rewinds a source.
        ControlSource = 83, SourceControl => VersionAnswer, Write, Freely;
        /// The status of feature groups with history, from the leader of the metadata group.
        Histories = 90, Empty => HistoriesAnswer, Find, Freely;
        /// Records the progress of an archiver.
        ReportHistory = 91, (FeatureGroupId, HistoryReport) => Empty, Write, Freely;
        /// Asks the archiver to commit all acknowledged writes, and returns a ticket.
        FlushHistory = 92, FeatureGroupId => u64, Read, Freely;
        /// Named training sets, from the leader of the metadata group.
        TrainingSets = 93, TrainingSetsRequest => TrainingSetsAnswer, Find, Freely;
        /// A page of the export records after a key, from the leader of the metadata group.
        TrainingExports = 94, Option<crate::training::ExportKey> => crate::training::TrainingExports, Find, Freely;
        /// Saves or drops a training set, or records an export.
        ChangeTraining = 95, TrainingChange => Empty, Read, Freely;
        /// Adds keys to an erasure list.
        Erase = 102, ErasureChange => ErasureChanged, Define, Freely;
        /// The erasure lists, without their keys.
        ErasureLists = 103, Empty => ListsAnswer, Find, Freely;
        /// A page of an erasure list.
        ErasurePage = 104, ListPageRequest => ListPage, Find, Freely;
        /// What an erasure would affect.
        ErasurePlan = 105, ErasurePlanRequest => crate::erasure::ErasurePlan, Find, Freely;
        /// Deletes the rows of erased keys in one partition.
        Purge = 106, PurgeRequest => Purged, Define, Freely;
        /// How much log this node retains for each archiver.
        HistoryBacklog = 98, Empty => BacklogAnswer, Find, Freely;
        /// Whether a feature group has had history since its creation, and a position before its first write.
        HistoryStart = 99, FeatureGroupId => (bool, Option<ChangePosition>), Find, Freely;
        /// A random sample of a feature group's values, for statistics.
        Sample = 108, SampleRequest => SampleAnswer, Read, Freely;
        /// The primary cluster of a project, if this cluster is federated and knows the project.
        Locate = 110, String => Option<ClusterInfo>, Find, Freely;
        /// The state of the federation, from the leader of the metadata group.
        Federation = 111, Empty => FederationStatus, Look, Freely;
        /// Changes the federation.
        Federate = 112, FederationCommand => FederationOutcome, Define, Freely;
        /// Changes to a member's share of the catalog, from the leader of the metadata group.
        Sync = 113, SyncRequest => SyncPage, Look, Freely;
        /// Loads or stores the progress of the federation agent.
        Progress = 114, ProgressRequest => Option<MirrorCheckpoint>, Operate, Freely;
        /// Replaces rows of a mirror, whatever their event times.
        Replace = 115, RestoreRows => Empty, Operate, InSession;
        /// Ends the writes to a feature group that is being moved.
        Fence = 116, FenceRequest => LogIndex, Read, Freely;
        /// As [`Kind::Purge`], which refuses another cluster's feature group so that it is not reported as erased.
        PurgeMirror = 117, PurgeRequest => Purged, Define, Freely;
    }
    /// Requests between nodes. All except `Raft` and `Bundle` may end with tagged fields.
    Node(NodeKind) {
        /// Node to node: a Raft message; its body is the raft crate's.
        Raft = 32, Encoded => Encoded, BeNode, Freely;
        /// Node to node: joins the cluster: [`JoinRequest`], empty body back.
        Join = 33, JoinRequest => Empty, BeNode, Freely;
        /// Node to node: the root group's state if it is newer than the version given; its body is the raft crate's.
        Watch = 34, WatchRequest => Encoded, BeNode, Freely;
        /// Node to node: the commit index of a partition, confirmed by a quorum: [`BarrierRequest`], [`BarrierAnswer`].
        Barrier = 35, BarrierRequest => BarrierAnswer, BeNode, Freely;
        /// Node to node: who are you, and do you know of a formed cluster: [`HelloRequest`], [`HelloAnswer`].
        Hello = 36, HelloRequest => HelloAnswer, BeNode, Freely;
        /// Node to node: how far a move has come, for the root group: [`MoveReport`], empty body back.
        Move = 37, MoveReport => Empty, BeNode, Freely;
        /// Node to node: how far the asker's log reaches, and how far it was seen to reach: [`WitnessRequest`],
        /// [`WitnessAnswer`].
        Witness = 38, WitnessRequest => WitnessAnswer, BeNode, Freely;
        /// Node to node: whether a group can do without the data of one of its voters: [`SpareRequest`], empty body back.
        Spare = 39, SpareRequest => Empty, BeNode, Freely;
        /// Node to node: what the calendar says. Empty body, [`ClockAnswer`] back.
        Clock = 40, Empty => ClockAnswer, BeNode, Freely;
        /// Node to node: what has changed in the root group's state since a version: [`FollowRequest`], [`FollowAnswer`], or an empty
        /// body if nothing has.
        Follow = 41, FollowRequest => Encoded, BeNode, Freely;
        /// Node to node: joins the cluster as a node of the pool that is named.
        JoinPool = 42, (JoinRequest, String) => Empty, BeNode, Freely;
        /// Node to node: whether the logs of groups that rest end alike.
        Pulse = 43, PulseRequest => PulseAnswer, BeNode, Freely;
        /// Node to node: Raft messages of many groups; its body is the raft crate's.
        Bundle = 44, Encoded => Encoded, BeNode, Freely;
        /// Node to node: the asker wants to lead these partitions.
        Claim = 45, ClaimRequest => Empty, BeNode, Freely;
        /// Node to node: rows for a partition that is to take the place of another, and what its log answers.
        Transfer = 46, TransferRequest => LogIndex, BeNode, Freely;
        /// Node to node: how far a split or merge has come, for the root group.
        ReportRepartition = 47, RepartitionReport => Empty, BeNode, Freely;
        /// Node to node: how far the logs of shared partitions are applied.
        Probe = 48, ProbeRequest => ProbeAnswer, BeNode, Freely;
        /// Node to node: the node's health, replicas and load.
        Report = 49, Option<ClusterSummary> => NodeReport, BeNode, Freely;
        /// Node to node: the sender has an empty data directory, and asks for its replicas to be rebuilt.
        Rebuild = 50, NodeInfo => Empty, BeNode, Freely;
        /// Node to node: what the node holds as of this metadata version, for a recovery plan.
        Inspect = 51, crate::MapVersion => Inventory, BeNode, Freely;
        /// Node to node: whether the node has checked since its start that it has not missed a recovery.
        Epoch = 52, Empty => bool, BeNode, Freely;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::ANSWER;

    #[test]
    fn kinds_come_back_from_their_numbers_and_those_of_nodes_need_their_right() {
        for number in 0..=u16::MAX {
            assert!(Kind::from_number(number).is_none_or(|kind| kind as u16 == number && number < ANSWER));
        }
        for kind in Kind::ALL {
            assert_eq!(kind.right() == Right::BeNode, matches!(kind.route(), Route::Node(_)), "{kind:?}");
            assert_eq!(Kind::from_number(*kind as u16), Some(*kind));
            assert_eq!(kind.right() == Right::BeNode, (32..64).contains(&(*kind as u16)), "{kind:?}");
        }
    }
}
