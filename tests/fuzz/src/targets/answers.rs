//! `protocol::message`: the body of each kind of response, and of an error.

use stoa_protocol::access::{AuditAnswer, KeysAnswer, OpenAnswer};
use stoa_protocol::catalog::{FeatureView, ViewFeature};
use stoa_protocol::change::{ChangeAnswer, DefinitionsAnswer};
use stoa_protocol::drops::DropAnswer;
use stoa_protocol::statistics::StatisticsAnswer;
use stoa_protocol::key_status::{Deletion, KeyStatusAnswer, KeyStatus};
use stoa_protocol::limits::ERROR_MESSAGE_BYTES_MAX;
use stoa_protocol::listing::{CatalogItem, ItemKind, ListAnswer};
use stoa_protocol::map::{PartitionInfo, PartitionSet, ReplicaInfo};
use stoa_protocol::message::*;
use stoa_protocol::search::{LineageAnswer, SearchAnswer};
use stoa_protocol::{
    ClusterId, ClusterMap, ErrorBody, ErrorCode, FeatureGroup, FeatureGroupId, KeyColumn, KeyType, LogIndex,
    MapVersion, NodeId, PartitionId, PartitionSetId, ReplicaId, ViewId, Wire,
};
use stoa_raft::metadata::ClusterMetadata;

use super::requests::{catalog_entries, node};
use super::{Seed, read_answers, stored_rows};
use crate::round_trip::{canonical, stable};
use crate::{Input, sample};

/// The kind byte that selects an error body.
const ERROR: u8 = 0xff;

/// The input is a kind byte followed by the body.
pub fn run(data: &[u8]) {
    let mut input = Input::new(data);
    let number = input.byte();
    let body = input.rest();
    if number == ERROR {
        return error(body);
    }
    let Some(kind) = Kind::from_number(u16::from(number)) else { return };
    match kind {
        Kind::Ping | Kind::Claim | Kind::JoinPool | Kind::Move | Kind::Spare => drop(canonical::<Empty>(body)),
        Kind::Pulse => drop(canonical::<stoa_protocol::heartbeat::HeartbeatAnswer>(body)),
        Kind::Map => map(body),
        Kind::Recover => drop(stable::<stoa_protocol::recovery::RecoveryPlan>(body)),
        Kind::Inspect => drop(stable::<stoa_protocol::recovery::Inventory>(body)),
        Kind::Epoch => drop(canonical::<bool>(body)),
        Kind::Join | Kind::Rebuild => drop(canonical::<Empty>(body)),
        Kind::Scan => drop(stable::<stoa_protocol::scan::ScanPage>(body)),
        Kind::CommitIndex => drop(canonical::<stoa_protocol::LogIndex>(body)),
        Kind::ExportCatalog => drop(stable::<stoa_protocol::backup::CatalogExport>(body)),
        Kind::Backup | Kind::Restore => drop(canonical::<stoa_protocol::message::Empty>(body)),
        Kind::Sources => drop(canonical::<stoa_protocol::source_status::SourcesAnswer>(body)),
        Kind::ReportSources => drop(canonical::<stoa_protocol::source_status::ReportAnswer>(body)),
        Kind::ControlSource => drop(canonical::<VersionAnswer>(body)),
        Kind::Histories => drop(canonical::<stoa_protocol::history::HistoriesAnswer>(body)),
        Kind::ReportHistory | Kind::ChangeTraining => drop(canonical::<Empty>(body)),
        Kind::FlushHistory => drop(canonical::<u64>(body)),
        Kind::TrainingSets => drop(canonical::<stoa_protocol::training::TrainingSetsAnswer>(body)),
        Kind::TrainingExports => drop(canonical::<stoa_protocol::training::TrainingExports>(body)),
        Kind::Health => drop(stable::<stoa_protocol::health::ClusterHealth>(body)),
        Kind::Report => drop(stable::<stoa_protocol::health::NodeReport>(body)),
        Kind::Probe => drop(canonical::<stoa_protocol::health::ProbeAnswer>(body)),
        Kind::View => drop(canonical::<ViewAnswer>(body)),
        Kind::Group => drop(canonical::<FeatureGroup>(body)),
        Kind::Write => drop(canonical::<WriteAnswer>(body)),
        Kind::Session => drop(canonical::<SessionAnswer>(body)),
        Kind::NewestSession | Kind::NewestSessions => drop(canonical::<NewestSessionAnswer>(body)),
        Kind::Apply => drop(canonical::<ApplyAnswer>(body)),
        Kind::Status => drop(stable::<NodeStatus>(body)),
        Kind::Digest => drop(canonical::<DigestAnswer>(body)),
        Kind::Room => drop(canonical::<MemoryUsageAnswer>(body)),
        Kind::Memory => drop(canonical::<NodeMemory>(body)),
        Kind::Version | Kind::Lifecycle => drop(canonical::<VersionAnswer>(body)),
        Kind::List => drop(canonical::<ListAnswer>(body)),
        Kind::Fates => drop(canonical::<KeyStatusAnswer>(body)),
        Kind::Drop => drop(canonical::<DropAnswer>(body)),
        Kind::Placement => drop(canonical::<PlacementAnswer>(body)),
        Kind::Read => read_answers::run(body),
        Kind::Watch => drop(stable::<ClusterMetadata>(body)),
        Kind::Barrier => drop(canonical::<ReadIndexAnswer>(body)),
        Kind::Hello => drop(stable::<HelloAnswer>(body)),
        Kind::Clock => drop(canonical::<ClockAnswer>(body)),
        Kind::Witness => drop(canonical::<RollbackCheckAnswer>(body)),
        Kind::Definitions => drop(canonical::<DefinitionsAnswer>(body)),
        Kind::Change | Kind::Plan => drop(canonical::<ChangeAnswer>(body)),
        Kind::Search => drop(canonical::<SearchAnswer>(body)),
        Kind::Lineage => drop(canonical::<LineageAnswer>(body)),
        Kind::Keys => drop(canonical::<KeysAnswer>(body)),
        Kind::Open => drop(canonical::<OpenAnswer>(body)),
        Kind::Audit => drop(canonical::<AuditAnswer>(body)),
        Kind::Facts => drop(canonical::<StatisticsAnswer>(body)),
        Kind::Traffic => drop(canonical::<stoa_protocol::traffic::TrafficAnswer>(body)),
        Kind::HistoryBacklog => drop(canonical::<stoa_protocol::backlog::BacklogAnswer>(body)),
        Kind::HistoryStart => drop(canonical::<(bool, Option<stoa_protocol::change_position::ChangePosition>)>(body)),
        Kind::Locate => drop(canonical::<Option<stoa_protocol::federation::ClusterInfo>>(body)),
        Kind::Federation => drop(canonical::<stoa_protocol::federation_status::FederationStatus>(body)),
        Kind::Federate => drop(canonical::<stoa_protocol::federation::FederationOutcome>(body)),
        Kind::Sync => drop(canonical::<stoa_protocol::federation::SyncPage>(body)),
        Kind::Progress => drop(canonical::<Option<stoa_protocol::federation::MirrorCheckpoint>>(body)),
        Kind::Replace => drop(canonical::<stoa_protocol::message::Empty>(body)),
        Kind::Fence => drop(canonical::<stoa_protocol::LogIndex>(body)),
        Kind::Sample => drop((
            canonical::<stoa_protocol::sample::SampleAnswer>(body),
            canonical::<stoa_protocol::sample::SampleDetails>(body),
        )),
        Kind::Erase => drop(canonical::<stoa_protocol::erasure::ErasureChanged>(body)),
        Kind::ErasureLists => drop(canonical::<stoa_protocol::erasure::ListsAnswer>(body)),
        Kind::ErasurePage => drop(canonical::<stoa_protocol::erasure::ListPage>(body)),
        Kind::ErasurePlan => drop(canonical::<stoa_protocol::erasure::ErasurePlan>(body)),
        Kind::Purge | Kind::PurgeMirror => drop(canonical::<stoa_protocol::erasure::Purged>(body)),
        Kind::Examples => drop(canonical::<stoa_protocol::key::KeyBlock>(body)),
        Kind::Changes => drop(canonical::<stoa_protocol::change_stream::ChangesAnswer>(body)),
        Kind::Register | Kind::Followers => drop(canonical::<stoa_protocol::change_stream::ConsumersAnswer>(body)),
        Kind::Release => drop(canonical::<stoa_protocol::message::Empty>(body)),
        Kind::Repartition | Kind::Repartitions => {
            drop(canonical::<stoa_protocol::repartition::RepartitionsAnswer>(body))
        }
        Kind::Transfer => drop(canonical::<stoa_protocol::LogIndex>(body)),
        Kind::ReportRepartition => drop(canonical::<Empty>(body)),
        Kind::Follow => drop(canonical::<MetadataSyncAnswer>(body)),
        Kind::Raft | Kind::Bundle | Kind::Traced => {}
    }
}

fn error(body: &[u8]) {
    if let Some(error) = canonical::<ErrorBody>(body) {
        assert_eq!(ErrorCode::from_number(error.code.number()), error.code);
        assert!(error.message.len() <= ERROR_MESSAGE_BYTES_MAX, "a message of {} bytes", error.message.len());
        let _ = (error.code.class(), error.to_string());
    }
}

/// Lookups must work on any map that decodes.
fn map(body: &[u8]) {
    let Some(map) = stable::<ClusterMap>(body) else { return };
    assert!(map.root_nodes().count() <= map.root.len());
    for set in &map.sets {
        let found = map.set(set.id).expect("it is one of them");
        for hash in [0, 1 << 63, u64::MAX] {
            assert!(found.partition_of(hash).is_none_or(|partition| found.partitions.contains(partition)));
        }
        assert!(set.partitions.iter().all(|partition| map.partition(partition.id).is_some()));
    }
    for node in &map.nodes {
        assert!(map.node(node.id).is_none_or(|found| found.id == node.id));
    }
}

/// One of each kind.
pub fn seeds() -> Vec<Seed> {
    let seed = |kind: Kind, bytes: Vec<u8>| [&[kind as u8][..], &bytes].concat();
    let replica = ReplicaInfo { id: ReplicaId(3), node: NodeId(1) };
    let (partition, version) = (PartitionId(2), MapVersion(8));
    let ranges = PartitionSet::even_ranges(2).zip(2..);
    let partitions =
        ranges.map(|(first_hash, id)| PartitionInfo { id: PartitionId(id), first_hash, replicas: vec![replica] });
    let (id, name) = (PartitionSetId(1), "shared".to_owned());
    let set = PartitionSet { id, name, incarnation: 0, partitions: partitions.collect() };
    let nodes = vec![node(1), node(2)];
    let map = ClusterMap { cluster: ClusterId(1), version, nodes, root: vec![replica], sets: vec![set] };
    let moved = MoveInfo { partition, from: replica, to: replica, stage: MoveStage::Adding };
    let status = ReplicaStatus {
        partition,
        leader: Some(NodeId(1)),
        term: 2,
        last: LogIndex(9),
        committed: LogIndex(8),
        applied: LogIndex(7),
        rows: 3,
        bytes: 400,
        trouble: "none".into(),
    };
    let status = NodeStatus {
        node: node(1),
        build: "0.1.0".into(),
        map_version: version,
        cluster_version: 2,
        replicas: vec![status],
        moves: vec![moved],
    };
    let view = FeatureView {
        id: ViewId(4),
        project: "shop".into(),
        name: "rank".into(),
        version: 1,
        keys: vec![KeyColumn { name: "id".into(), ty: KeyType::Int64 }],
        features: vec![ViewFeature { name: "units".into(), group: FeatureGroupId(7), feature: 0 }],
        description: String::new(),
        roles: vec![],
    };
    let wrote = WriteAnswer { index: LogIndex(5), incarnation: 1, applied: 2, older: vec![0, 3], repeated: false };
    let digest = DigestAnswer { applied: LogIndex(5), groups: vec![(FeatureGroupId(7), 1 << 100)], rows: 6 };
    let used = MemoryUse { rows: 3, keys: 24, total: 24, ..MemoryUse::default() };
    let memory = NodeMemory {
        groups: vec![GroupMemory { group: FeatureGroupId(7), name: "shop/units@1".into(), used }],
        shared: MemoryUse { overhead: 9, total: 9, ..MemoryUse::default() },
        partitions: vec![PartitionMemory { partition, total: 33, logical_bytes: 5, logical_bytes_max: Some(6) }],
    };
    let item = CatalogItem {
        kind: ItemKind::Group,
        name: "shop/units@1".into(),
        keys: view.keys.clone(),
        of: vec!["product".into()],
        features: 3,
        description: String::new(),
    };
    let deleted = KeyStatus::Deleted(Deletion { event_time: 5, until_us: 6 });
    let fates = KeyStatusAnswer { fates: vec![KeyStatus::None, KeyStatus::Row(7), deleted], time_us: 8 };
    let hello = HelloAnswer { node: node(2), formed: vec![replica] };
    let error = ErrorBody { leader: Some(NodeId(2)), ..ErrorBody::new(ErrorCode::NotLeader, "ask node 2") };
    let longest = ErrorBody::new(ErrorCode::BadKey, "é".repeat(ERROR_MESSAGE_BYTES_MAX));
    let export = stoa_protocol::backup::CatalogExport {
        entries: catalog_entries(),
        next: Some((version, 3)),
        restoring: vec![(FeatureGroupId(7), 5)],
        is_administrator: true,
        now_us: 8,
    };
    vec![
        ("map", seed(Kind::Map, map.to_bytes())),
        ("view", seed(Kind::View, ViewAnswer { view, groups: vec![sample::product()] }.to_bytes())),
        ("group", seed(Kind::Group, sample::product().to_bytes())),
        ("write", seed(Kind::Write, wrote.to_bytes())),
        ("session", seed(Kind::Session, SessionAnswer { last: 1, index: LogIndex(2) }.to_bytes())),
        ("newest_session", seed(Kind::NewestSession, NewestSessionAnswer { session: Some(9), time_us: 5 }.to_bytes())),
        ("apply", seed(Kind::Apply, ApplyAnswer { version, created: 1, unchanged: 2 }.to_bytes())),
        ("status", seed(Kind::Status, status.to_bytes())),
        ("digest", seed(Kind::Digest, digest.to_bytes())),
        ("memory", seed(Kind::Memory, memory.to_bytes())),
        ("version", seed(Kind::Version, VersionAnswer { version }.to_bytes())),
        ("list", seed(Kind::List, ListAnswer { items: vec![item], more: true }.to_bytes())),
        ("fates", seed(Kind::Fates, fates.to_bytes())),
        ("drop", seed(Kind::Drop, DropAnswer { version, dropped: 1 }.to_bytes())),
        ("placement", seed(Kind::Placement, PlacementAnswer { version, moves: vec![moved] }.to_bytes())),
        ("barrier", seed(Kind::Barrier, ReadIndexAnswer { committed: vec![Some(LogIndex(3)), None] }.to_bytes())),
        ("hello", seed(Kind::Hello, hello.to_bytes())),
        ("witness", seed(Kind::Witness, RollbackCheckAnswer { seen: WalPosition { segment: 1, offset: 2 } }.to_bytes())),
        ("scan", seed(Kind::Scan, stored_rows::page(7).to_bytes())),
        ("export", seed(Kind::ExportCatalog, export.to_bytes())),
        ("error", [&[ERROR][..], &error.to_bytes()].concat()),
        ("longest", [&[ERROR][..], &longest.to_bytes()].concat()),
    ]
}
