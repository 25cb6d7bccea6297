//! The commands that change the cluster metadata, and the cluster version that each requires.

use std::sync::Arc;

use stoa_protocol::about::DefinitionId;
use stoa_protocol::access::KeysRequest;
use stoa_protocol::backup::BackupCommand;
use stoa_protocol::catalog::Definition;
use stoa_protocol::change::ChangeRequest;
use stoa_protocol::codec::{DecodeError, Reader, Wire, get_list, put_list};
use stoa_protocol::drops::DropRequest;
use stoa_protocol::erasure::ErasureChange;
use stoa_protocol::extension::{Extended, Extensions};
use stoa_protocol::failover::FailoverCommand;
use stoa_protocol::federation::{FederationCommand, Step};
use stoa_protocol::generation::GenerationCommand;
use stoa_protocol::map::{NodeInfo, ReplicaInfo};
use stoa_protocol::message::{AbortMove, MoveReport, ReplaceNode, ReplaceReplica};
use stoa_protocol::placement::LifecycleRequest;
use stoa_protocol::rebuild::RebuildCommand;
use stoa_protocol::repartition::RepartitionReport;
use stoa_protocol::requirements::{version_of, version_of_id};
use stoa_protocol::restore_step::RestoreStep;
use stoa_protocol::revocation::{Effect, Revocations};
use stoa_protocol::revoked_certificates::RevokedList;
use stoa_protocol::source_status::SourceControl;
use stoa_protocol::versions::{
    BACKUP_VERSION, CATALOG_VERSION, DROP_VERSION, EXTENSIONS_VERSION, FEDERATION_VERSION, FIRST_VERSION,
    GENERATIONS_VERSION, HISTORY_VERSION, LOADS_VERSION, MOVES_VERSION, PLACEMENT_VERSION, REPARTITION_VERSION,
    SOURCES_VERSION, STREAMS_VERSION, WRITES_VERSION,
};
use stoa_protocol::{FeatureGroupId, ReplicaId};

use super::consumers::Register;
use super::extended::BaseCommand;
use super::history_starts::AppliedIndexes;
use super::lifecycle::Actions;
use super::outcomes::Once;
use super::records::{Record, RecordChange};
use super::repartitions::Repartitioning;
use super::sources::StampedReport;

/// A command in the metadata group's Raft log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MetadataCommand {
    /// Records the initial members of the metadata group, as known to its first leader.
    Form(Form),
    /// Registers a node, or updates its address and supported versions.
    Join(Join),
    /// Creates a partition set and places its replicas.
    CreateSet(CreateSet),
    /// Adds definitions to the catalog atomically.
    Define(Definitions),
    /// Removes a view, a feature group or a grant from the catalog.
    Drop(DropRequest),
    /// Raises the cluster version.
    RaiseVersion(u32),
    /// Replaces one replica.
    ReplaceReplica(ReplaceReplica),
    /// Discards a node's data and replaces all its replicas.
    ReplaceNode(ReplaceNode),
    /// Aborts a move.
    AbortMove(AbortMove),
    /// Records that a step of a move has finished.
    ReportMove(MoveReport),
    /// Changes several definitions atomically.
    Change(ChangeRequest),
    /// Creates and revokes API keys.
    Keys(KeysRequest),
    /// Like [`Self::Join`], with the name of the node's pool.
    JoinPool((Join, String)),
    /// Registers, updates or removes a change stream consumer.
    Register(Register),
    /// Starts or aborts a split or merge.
    Repartition(Repartitioning),
    /// Records that a source partition of a split or merge has reached its next stage.
    ReportRepartition(RepartitionReport),
    /// An operator's change to a node or to the planner.
    Lifecycle(LifecycleRequest),
    /// Decisions of the planner.
    Plan(Actions),
    /// Another command, applied at most once.
    Once(Once),
    /// Continues without nodes whose loss has cost a quorum.
    Recover(crate::recovery::Recover),
    /// Starts a timeline.
    BeginTimeline(crate::timelines::BeginTimeline),
    /// Records where logs ended before the current timeline.
    RecordLogEnds(crate::timelines::LogEnds),
    /// Records a backup, or restores definitions.
    Backup(BackupCommand),
    /// Changes generations, at the time at which the leader received the request.
    Generation((GenerationCommand, i64)),
    /// Undoes a drop, or discards what is kept of it.
    KeptDrop(stoa_protocol::kept_drop::KeptDropCommand),
    /// Records the progress of an ingestion worker, without raising the version.
    ReportSources(StampedReport),
    /// Like [`Self::ReportSources`], with increments of the sources' counters.
    ReportCounts((StampedReport, stoa_protocol::source_counts::CountsReports)),
    /// Stops the source with this epoch, for this reason.
    StopSource((u64, String)),
    /// Pauses, resumes or rewinds a source.
    ControlSource(SourceControl),
    /// Changes the status of a history, a training set or an export, without raising the version.
    Record(Record),
    /// Deletes the online rows of an offline-only feature group, at this cluster time.
    EmptyGroup((FeatureGroupId, i64)),
    /// Lets a feature group that was offline-only serve reads.
    FinishRefill(FeatureGroupId),
    /// Adds to an erasure list.
    Erase(ErasureChange),
    /// Merges records into the revocation list.
    Revoke((Revocations, Effect)),
    /// Revokes certificates.
    RevokeCertificates(RevokedList),
    /// Removes a node, and revokes its certificates unless it was already removed.
    RemoveNode((stoa_protocol::NodeId, RevokedList)),
    /// Records the destination of a backup.
    AddBackupDestination(String),
    /// Records the progress at a destination of the external record. The first value is the leader's configured one.
    SetRecordDestination((Option<String>, crate::external_record::RecordDestination)),
    /// Changes the paths of a development cluster's files.
    Relocate(stoa_catalog::Relocation),
    /// Gives a copy of a development cluster the number that tells it from its original.
    MarkCopy(u64),
    /// Records where the history of feature groups that are created next will start.
    MarkLogs(AppliedIndexes),
    /// Starts and ends the grace periods of shortened TTLs, as of this cluster time.
    AdvanceGraces(i64),
    /// Changes the schedule of purges.
    Purge(crate::purges::PurgeCommand),
    /// Records the outcome of a home cluster's check of a federation member.
    CheckMember(crate::member_checks::MemberCheck),
    /// Changes the federation.
    Federate(Arc<FederationCommand>),
    /// Another command, with extensions for its definitions.
    Extended(Extended<BaseCommand>),
    /// Changes the locations of projects after the loss of a cluster.
    Failover(Arc<FailoverCommand>),
    /// Another command, from a caller who is not an operator.
    Attributed(crate::attributed::Attributed),
    /// Sets or clears the quota of new projects.
    SetDefaultQuota(stoa_protocol::default_quota::QuotaDefaults),
}
stoa_protocol::wire_enum!(MetadataCommand {
    1 => Form(x), 2 => Join(x), 3 => CreateSet(x), 4 => Define(x), 5 => RaiseVersion(x),
    6 => ReplaceReplica(x), 7 => ReplaceNode(x), 8 => AbortMove(x), 9 => ReportMove(x), 10 => Drop(x),
    11 => Change(x), 12 => Keys(x), 13 => JoinPool(x), 14 => Register(x), 15 => Repartition(x),
    16 => ReportRepartition(x),
    17 => Lifecycle(x), 18 => Plan(x), 19 => Once(x),
    20 => Backup(x),
    24 => Recover(x), 50 => BeginTimeline(x), 51 => RecordLogEnds(x),
    25 => ReportSources(x), 26 => StopSource(x), 27 => ControlSource(x), 94 => ReportCounts(x),
    30 => Record(x),
    36 => Erase(x),
    40 => MarkLogs(x),
    44 => Federate(x), 86 => CheckMember(x),
    45 => Extended(x),
    46 => Generation(x), 171 => KeptDrop(x),
    54 => Revoke(x), 55 => AddBackupDestination(x), 150 => SetRecordDestination(x),
    230 => Relocate(x), 231 => MarkCopy(x),
    130 => RevokeCertificates(x), 131 => RemoveNode(x),
    58 => Failover(x),
    66 => AdvanceGraces(x), 114 => Purge(x),
    78 => EmptyGroup(x), 79 => FinishRefill(x),
    134 => Attributed(x), 135 => SetDefaultQuota(x),
});

impl MetadataCommand {
    /// Whether it can add or remove a feature group, a view or a history.
    pub(crate) fn changes_definitions(&self) -> bool {
        matches!(
            self,
            Self::Define(_)
                | Self::Change(_)
                | Self::Drop(_)
                | Self::Backup(_)
                | Self::Recover(_)
                | Self::Federate(_)
                | Self::Revoke(_)
                | Self::EmptyGroup(_)
                | Self::Failover(_)
                | Self::Generation(_)
                | Self::KeptDrop(_)
        )
    }

    /// The lowest cluster version at which the command may be proposed. Older releases cannot decode it.
    pub fn version(&self) -> u32 {
        let definitions = self.definitions().into_iter().map(version_of);
        let extensions = self.split().1.values().map(Extensions::version);
        self.other_ids()
            .iter()
            .map(version_of_id)
            .chain(definitions)
            .chain(extensions)
            .fold(self.kind_version(), u32::max)
    }

    /// The definitions that it creates or updates.
    pub fn definitions(&self) -> Vec<&Definition> {
        match self.split().0 {
            Self::Define(Definitions { definitions }) | Self::Change(ChangeRequest { definitions, .. }) => {
                definitions.iter().collect()
            }
            Self::Backup(BackupCommand::RestoreCatalog(restore)) => {
                restore.entries.iter().map(|entry| &entry.definition).collect()
            }
            Self::Federate(command) => match command.as_ref() {
                FederationCommand::Sync(all) | FederationCommand::Import(all) => {
                    all.steps.iter().flat_map(Step::definitions).collect()
                }
                _ => Vec::new(),
            },
            _ => Vec::new(),
        }
    }

    /// The definitions that the command refers to, apart from [`Self::definitions`].
    fn other_ids(&self) -> Vec<DefinitionId> {
        match self.split().0 {
            Self::Change(change) => {
                change.gone.iter().chain(change.seen.iter().map(|seen| &seen.id)).cloned().collect()
            }
            Self::Backup(BackupCommand::RestoreCatalog(restore)) => {
                let abouts = restore.entries.iter().filter_map(|entry| entry.about.as_ref());
                abouts.map(|about| DefinitionId::About(about.subject.clone())).collect()
            }
            _ => Vec::new(),
        }
    }

    /// The cluster version that introduces this kind of command.
    fn kind_version(&self) -> u32 {
        match self {
            Self::Federate(_) | Self::Record(Record { change: RecordChange::Federation(_), .. }) => FEDERATION_VERSION,
            Self::Record(Record { change: RecordChange::Table(position), .. }) if position.state.is_some() => {
                stoa_protocol::versions::RECOVERY_VERSION
            }
            Self::Record(Record { change: RecordChange::Load(_) | RecordChange::Table(_), .. }) => LOADS_VERSION,
            Self::KeptDrop(_) | Self::Record(Record { change: RecordChange::DateDrops, .. }) => {
                stoa_protocol::versions::EXACT_VERSION
            }
            Self::EmptyGroup(_) | Self::FinishRefill(_) => LOADS_VERSION,
            Self::Record(Record { change: RecordChange::Erasure(_), .. }) => stoa_protocol::versions::QUALITY_VERSION,
            Self::Extended(_) => EXTENSIONS_VERSION,
            Self::Attributed(_) | Self::SetDefaultQuota(_) => stoa_protocol::versions::ISOLATION_VERSION,
            Self::Purge(_) => stoa_protocol::versions::QUALITY_VERSION,
            Self::Record(_) | Self::MarkLogs(_) => HISTORY_VERSION,
            Self::ReportCounts(_) => stoa_protocol::versions::STREAMS_VERSION,
            Self::ReportSources(_) | Self::StopSource(_) | Self::ControlSource(_) => SOURCES_VERSION,
            Self::Backup(BackupCommand::RestoreSource(_)) => SOURCES_VERSION,
            Self::Define(_) | Self::Form(_) | Self::Join(_) | Self::CreateSet(_) | Self::RaiseVersion(_) => {
                FIRST_VERSION
            }
            Self::Change(_) | Self::Keys(_) | Self::JoinPool(_) => CATALOG_VERSION,
            Self::Lifecycle(_) | Self::Plan(_) => PLACEMENT_VERSION,
            Self::Once(once) => once.command.version().max(PLACEMENT_VERSION),
            Self::Backup(_) => BACKUP_VERSION,
            Self::Generation((GenerationCommand::Switch(activation), _)) => {
                activation.extensions.values().map(Extensions::version).fold(GENERATIONS_VERSION, u32::max)
            }
            Self::Generation((GenerationCommand::Rebuild(step), _)) => {
                let (change, least) = match &step.1 {
                    RebuildCommand::Stage((_, change)) => (change, STREAMS_VERSION),
                    RebuildCommand::Redefine(change) => (change, stoa_protocol::versions::OFFLINE_REBUILD_VERSION),
                    RebuildCommand::KeepArchived(_) => return stoa_protocol::versions::EXACT_VERSION,
                    _ => return STREAMS_VERSION,
                };
                let extensions = change.extensions.values().map(Extensions::version);
                change.definitions.iter().map(version_of).chain(extensions).fold(least, u32::max)
            }
            Self::Generation((GenerationCommand::Restore(step), _)) => match **step {
                RestoreStep::OfferTakeovers(_) | RestoreStep::DeclineTakeovers(_) => {
                    stoa_protocol::versions::UNDECIDED_TAKEOVERS_VERSION
                }
                _ => stoa_protocol::versions::RECOVERY_VERSION,
            },
            Self::Generation((GenerationCommand::StageLoad(_), _)) => stoa_protocol::versions::LOADS_VERSION,
            Self::Generation((GenerationCommand::Stage((_, fill)) | GenerationCommand::Describe((_, fill)), _))
                if fill.cause.is_load() =>
            {
                stoa_protocol::versions::LOADS_VERSION
            }
            Self::Generation(_) => GENERATIONS_VERSION,
            Self::Recover(_) => BACKUP_VERSION,
            Self::BeginTimeline(_) | Self::RecordLogEnds(_) => stoa_protocol::versions::GENERATIONS_VERSION,
            Self::Failover(command) => match **command {
                FailoverCommand::Overwrite(_) | FailoverCommand::Recreate(_) => stoa_protocol::versions::LOADS_VERSION,
                _ => GENERATIONS_VERSION,
            },
            Self::CheckMember(_) => stoa_protocol::versions::LOADS_VERSION,
            Self::Erase(_) => HISTORY_VERSION,
            Self::Revoke(_) | Self::AddBackupDestination(_) => GENERATIONS_VERSION,
            Self::RevokeCertificates(_) | Self::RemoveNode(_) => stoa_protocol::versions::ISOLATION_VERSION,
            Self::SetRecordDestination(_) => stoa_protocol::versions::RECOVERY_VERSION,
            // Only `stoa dev` proposes them, whose nodes are one process.
            Self::Relocate(_) | Self::MarkCopy(_) => FIRST_VERSION,
            Self::AdvanceGraces(_) => GENERATIONS_VERSION,
            Self::Drop(_) => DROP_VERSION,
            Self::Register(_) => WRITES_VERSION,
            Self::Repartition(_) | Self::ReportRepartition(_) => REPARTITION_VERSION,
            Self::ReplaceReplica(_) | Self::ReplaceNode(_) | Self::AbortMove(_) | Self::ReportMove(_) => MOVES_VERSION,
        }
    }
}

/// The initial members of the metadata group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Form {
    /// One replica in each of three zones.
    pub replicas: Vec<ReplicaInfo>,
    /// The nodes that host them.
    pub nodes: Vec<NodeInfo>,
}
stoa_protocol::wire_struct!(Form { replicas: list, nodes: list });

/// A node and the cluster versions that it supports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Join {
    /// The node.
    pub node: NodeInfo,
    /// The lowest supported cluster version.
    pub version_min: u32,
    /// The highest supported cluster version.
    pub version_max: u32,
}
stoa_protocol::wire_struct!(Join { node, version_min, version_max });

/// A new partition set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateSet {
    /// Its name.
    pub name: String,
    /// The number of partitions.
    pub partitions: u32,
    /// A random secret chosen by the proposer. The hash seeds of the partitions' indexes derive from it.
    pub seed: u64,
}
stoa_protocol::wire_struct!(CreateSet { name, partitions, seed });

/// Definitions that refer to each other by name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Definitions {
    /// The definitions, in dependency order.
    pub definitions: Vec<Definition>,
}

impl Wire for Definitions {
    fn put(&self, out: &mut Vec<u8>) {
        put_list(&self.definitions, out);
    }
    fn get(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { definitions: get_list(input, "definitions")? })
    }
}

/// The lowest of the [`INITIAL_REPLICAS`] consecutive replica IDs with which a partition starts. The initial replicas
/// of the metadata group use the incarnations of their nodes instead.
pub const INITIAL_REPLICA_ID: ReplicaId = ReplicaId(1);

/// The number of replicas with which a partition starts. Later replicas get IDs that the metadata group issues. Those
/// are always higher, because the partition and its set have already taken IDs from the same counter.
pub const INITIAL_REPLICAS: u64 = 3;
