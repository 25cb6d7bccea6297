//! `protocol::message` and `protocol::read`: the body of a request of each kind.

use std::fmt::Debug;

use stoa_protocol::about::{DefinitionId, FullName, Subject};
use stoa_protocol::access::{ApiKey, AuditChain, AuditRequest, KeysRequest, Role};
use stoa_protocol::added_operations::{AddedKind, AnyKind};
use stoa_protocol::backup::{BackupCommand, CatalogEntry, ExportRequest, RestoreCatalog, RestoreRows};
use stoa_protocol::change::{ChangeRequest, DefinitionsRequest, Precondition};
use stoa_protocol::drops::{DropRequest, GrantDrop};
use stoa_protocol::extension::Extended;
use stoa_protocol::key::{KeyBlock, KeyType, encode_key};
use stoa_protocol::key_status::KeyStatusRequest;
use stoa_protocol::limits::{GROUP_FEATURES_MAX, KEY_BYTES_MAX, READ_ROWS_MAX, READ_SUB_REQUESTS_MAX};
use stoa_protocol::listing::{ItemKind, ListRequest};
use stoa_protocol::map::NodeInfo;
use stoa_protocol::message::*;
use stoa_protocol::read::{ConfirmBy, OnStale, Projection, ReadBody, ReadLevel, ReadRequest, SubRequest};
use stoa_protocol::revocation::{Effect, Revocations, Rule};
use stoa_protocol::revoked_certificates::{CertificateId, RevokeRequest, RevokedCertificates, RevokedList};
use stoa_protocol::scan::{HashRange, SCAN_KEYS, ScanRequest};
use stoa_protocol::search::{LineageRequest, SearchRequest};
use stoa_protocol::statistics::StatisticsRequest;
use stoa_protocol::tagged::Tagged;
use stoa_protocol::{
    ClusterId, FeatureGroupId, KeyValue, LogIndex, MapVersion, NodeId, PartitionId, ReplicaId, RowBatch, Wire,
};

use super::{Seed, raft_messages, schemas, stored_rows};
use crate::{Input, round_trip, sample};

/// The input is a kind byte followed by the body.
pub fn run(data: &[u8]) {
    let mut input = Input::new(data);
    let (kind, body) = match (AnyKind::from_number(u16::from(input.byte())), input.rest()) {
        (Some(AnyKind::Base(kind)), body) => (kind, body),
        (Some(AnyKind::Added(kind)), body) => return added(kind, body),
        _ => return,
    };
    match kind {
        Kind::Ping | Kind::Map | Kind::Status | Kind::Clock => drop(canonical::<Empty>(body)),
        Kind::Memory | Kind::Room | Kind::Version | Kind::Open => drop(canonical::<Empty>(body)),
        Kind::View => drop(canonical::<ViewRequest>(body)),
        Kind::Group => drop(canonical::<GroupRequest>(body)),
        Kind::List => drop(canonical::<ListRequest>(body)),
        Kind::Fates => drop(canonical::<KeyStatusRequest>(body)),
        Kind::Write => write(body),
        Kind::Session => drop(canonical::<SessionRequest>(body)),
        Kind::NewestSession => drop(canonical::<NewestSessionRequest>(body)),
        Kind::Apply => drop(canonical::<ApplyRequest>(body)),
        Kind::Digest => drop(canonical::<DigestRequest>(body)),
        Kind::Drop => drop(canonical::<DropRequest>(body)),
        Kind::Placement => drop(canonical::<PlacementRequest>(body)),
        Kind::Read => read(body),
        Kind::Raft => raft_messages::run(body),
        Kind::Bundle => raft_messages::run_bundle(body),
        Kind::Claim => stable::<stoa_protocol::heartbeat::TransferLeadershipRequest>(body),
        Kind::Join => stable::<JoinRequest>(body),
        Kind::JoinPool => stable::<(JoinRequest, String)>(body),
        Kind::Pulse => stable::<stoa_protocol::heartbeat::HeartbeatRequest>(body),
        Kind::Watch => drop(canonical::<WatchRequest>(body)),
        Kind::Barrier => drop(canonical::<ReadIndexRequest>(body)),
        Kind::Hello => stable::<HelloRequest>(body),
        Kind::Move => drop(canonical::<MoveReport>(body)),
        Kind::Witness => drop(canonical::<RollbackCheckRequest>(body)),
        Kind::Spare => drop(canonical::<RedundancyCheckRequest>(body)),
        Kind::Definitions => drop(canonical::<DefinitionsRequest>(body)),
        Kind::Change | Kind::Plan => drop(canonical::<ChangeRequest>(body)),
        Kind::Search => drop(canonical::<SearchRequest>(body)),
        Kind::Lineage => drop(canonical::<LineageRequest>(body)),
        Kind::Keys => drop(canonical::<KeysRequest>(body)),
        Kind::Audit => drop(canonical::<AuditRequest>(body)),
        Kind::Facts => drop(canonical::<StatisticsRequest>(body)),
        Kind::Traffic => drop(canonical::<stoa_protocol::tagged::Tagged<Empty>>(body)),
        Kind::HistoryBacklog => drop(canonical::<Empty>(body)),
        Kind::HistoryStart => drop(canonical::<stoa_protocol::FeatureGroupId>(body)),
        Kind::Locate => drop(canonical::<String>(body)),
        Kind::Federation => drop(canonical::<Empty>(body)),
        Kind::Federate => drop(canonical::<stoa_protocol::federation::FederationCommand>(body)),
        Kind::Sync => drop(canonical::<stoa_protocol::federation::SyncRequest>(body)),
        Kind::Progress => drop(canonical::<stoa_protocol::federation::ProgressRequest>(body)),
        Kind::Replace => drop(canonical::<RestoreRows>(body)),
        Kind::Fence => drop(canonical::<stoa_protocol::federation::FenceRequest>(body)),
        Kind::Sample => drop(canonical::<stoa_protocol::sample::SampleRequest>(body)),
        Kind::Erase => drop(canonical::<stoa_protocol::erasure::ErasureChange>(body)),
        Kind::ErasureLists => drop(canonical::<stoa_protocol::tagged::Tagged<Empty>>(body)),
        Kind::ErasurePage => drop(canonical::<stoa_protocol::erasure::ListPageRequest>(body)),
        Kind::ErasurePlan => drop(canonical::<stoa_protocol::erasure::ErasurePlanRequest>(body)),
        Kind::Purge | Kind::PurgeMirror => drop(canonical::<stoa_protocol::erasure::PurgeRequest>(body)),
        Kind::Examples => drop(canonical::<stoa_protocol::statistics::ExamplesRequest>(body)),
        Kind::Changes => drop(canonical::<stoa_protocol::change_stream::ChangesRequest>(body)),
        Kind::Register => drop(canonical::<stoa_protocol::change_stream::RegisterRequest>(body)),
        Kind::Followers => drop(canonical::<stoa_protocol::FeatureGroupId>(body)),
        Kind::Release => drop(canonical::<stoa_protocol::change_stream::AcknowledgeRequest>(body)),
        Kind::Traced => drop(canonical::<stoa_protocol::traffic::TraceHead>(body)),
        Kind::Repartition => drop(canonical::<stoa_protocol::repartition::RepartitionRequest>(body)),
        Kind::NewestSessions => drop(canonical::<stoa_protocol::repartition::NewestSessionsRequest>(body)),
        Kind::Repartitions => drop(canonical::<Empty>(body)),
        Kind::Transfer => drop(canonical::<stoa_protocol::repartition::TransferRequest>(body)),
        Kind::ReportRepartition => drop(canonical::<stoa_protocol::repartition::RepartitionReport>(body)),
        Kind::Scan => drop(canonical::<Tagged<ScanRequest>>(body).map(|of| of.fields.value(SCAN_KEYS))),
        Kind::CommitIndex => drop(canonical::<stoa_protocol::PartitionId>(body)),
        Kind::ExportCatalog => drop(canonical::<ExportRequest>(body)),
        Kind::Backup => drop(canonical::<BackupCommand>(body)),
        Kind::Restore => drop(canonical::<RestoreRows>(body)),
        Kind::Sources => drop(canonical::<stoa_protocol::source_status::SourcesRequest>(body)),
        Kind::ReportSources => drop(canonical::<stoa_protocol::source_status::WorkerReport>(body)),
        Kind::ControlSource => drop(canonical::<stoa_protocol::source_status::SourceControl>(body)),
        Kind::Histories => drop(canonical::<Empty>(body)),
        Kind::ReportHistory => drop(canonical::<(u64, stoa_protocol::history::HistoryReport)>(body)),
        Kind::FlushHistory => drop(canonical::<stoa_protocol::FeatureGroupId>(body)),
        Kind::TrainingSets => drop(canonical::<stoa_protocol::training::TrainingSetsRequest>(body)),
        Kind::TrainingExports => drop(canonical::<Option<(String, String)>>(body)),
        Kind::ChangeTraining => drop(canonical::<stoa_protocol::training::TrainingChange>(body)),
        Kind::Health => drop(canonical::<Empty>(body)),
        Kind::Lifecycle => drop(canonical::<stoa_protocol::placement::LifecycleRequest>(body)),
        Kind::Probe => stable::<stoa_protocol::health::ProbeRequest>(body),
        Kind::Report => drop(canonical::<Option<stoa_protocol::health::ClusterSummary>>(body)),
        Kind::Recover => drop(canonical::<stoa_protocol::recovery::RecoverRequest>(body)),
        Kind::Inspect => drop(canonical::<stoa_protocol::MapVersion>(body)),
        Kind::Epoch => drop(canonical::<Empty>(body)),
        Kind::Rebuild => stable::<stoa_protocol::map::NodeInfo>(body),
        Kind::Follow => drop(canonical::<MetadataSyncRequest>(body)),
    }
}

fn added(kind: AddedKind, body: &[u8]) {
    match kind {
        AddedKind::ChangeExtended | AddedKind::PlanExtended => {
            let Some(request) = canonical::<Extended<ChangeRequest>>(body) else { return };
            // The values of options are decoded only when they are used.
            request.extensions.values().flat_map(|extensions| extensions.fields()).for_each(drop);
        }
        AddedKind::ReviewChange => drop(canonical::<stoa_protocol::review::ReviewRequest>(body)),
        AddedKind::BackupExtended => drop(canonical::<Extended<BackupCommand>>(body)),
        AddedKind::FederateExtended => drop(canonical::<Extended<stoa_protocol::federation::FederationCommand>>(body)),
        AddedKind::ListGenerations => drop(canonical::<stoa_protocol::generation::GenerationList>(body)),
        AddedKind::ChangeGeneration => drop(canonical::<stoa_protocol::generation::GenerationCommand>(body)),
        AddedKind::ListRecentWrites => drop(canonical::<stoa_protocol::recent_writes::RecentWrites>(body)),
        AddedKind::ListKeptDrops => drop(canonical::<stoa_protocol::kept_drop::KeptDrops>(body)),
        AddedKind::ChangeKeptDrop => drop(canonical::<stoa_protocol::kept_drop::KeptDropCommand>(body)),
        AddedKind::HoldGroups => drop(canonical::<stoa_protocol::generation::Hold>(body)),
        AddedKind::FenceGeneration => drop(canonical::<stoa_protocol::generation::Fenced>(body)),
        AddedKind::ListRevocations => drop(canonical::<(Option<String>, Option<Rule>)>(body)),
        AddedKind::MergeRevocations => drop(canonical::<(Revocations, Effect)>(body)),
        AddedKind::RevokeCertificates => drop(canonical::<RevokeRequest>(body)),
        AddedKind::GetCertificate => drop(canonical::<Option<CertificateId>>(body)),
        AddedKind::MergeRevokedCertificates => drop(canonical::<RevokedList>(body)),
        AddedKind::ListRevokedCertificates => drop(canonical::<Option<RevokedCertificates>>(body)),
        AddedKind::ListBackupDestinations => drop(canonical::<Option<stoa_protocol::erasure::ErasureScope>>(body)),
        AddedKind::GetDirectoryChanges => drop(canonical::<stoa_protocol::backup::DirectoryChanges>(body)),
        AddedKind::AddBackupDestination => drop(canonical::<String>(body)),
        AddedKind::Failover => drop(canonical::<stoa_protocol::failover::FailoverCommand>(body)),
        AddedKind::DescribePurges => drop(canonical::<stoa_protocol::purge::PurgeStatus>(body)),
        AddedKind::CheckPurge => drop(canonical::<stoa_protocol::purge::PurgeProgress>(body)),
        AddedKind::StartPurge | AddedKind::RepeatPurge => drop(canonical::<stoa_protocol::erasure::Salt>(body)),
        AddedKind::DescribeCopy => {
            drop((canonical::<String>(body), canonical::<stoa_protocol::failover::ProjectCopy>(body)))
        }
        AddedKind::MovedAfter => drop(canonical::<Option<stoa_protocol::change_position::ChangePosition>>(body)),
        AddedKind::GetDataHealth | AddedKind::ListFindings => {
            drop(canonical::<Option<stoa_protocol::about::Subject>>(body))
        }
        AddedKind::SampleTimes => drop(canonical::<stoa_protocol::freshness::TimesRequest>(body)),
        AddedKind::GetTrends => drop(canonical::<stoa_protocol::trends::TrendsRequest>(body)),
        AddedKind::MergeTrends => drop(canonical::<stoa_protocol::trends::ViewTrends>(body)),
        AddedKind::CheckEvents => {
            drop(canonical::<((stoa_protocol::PartitionId, stoa_protocol::FeatureGroupId), Vec<u8>)>(body))
        }
        AddedKind::ListStreamMarks => drop(canonical::<stoa_protocol::streams::MarksRequest>(body)),
        AddedKind::CountRows => drop(canonical::<stoa_protocol::row_count::CountRequest>(body)),
        AddedKind::Initialize => drop(canonical::<stoa_protocol::initialization::WaitingNodes>(body)),
        AddedKind::AcceptClocks => drop(canonical::<Option<i64>>(body)),
        AddedKind::RecordLoad => {
            canonical::<(stoa_protocol::loads::Load, u64)>(body).iter_mut().for_each(|(load, _)| {
                load.sanitize();
                drop(load.checks());
            });
        }
        AddedKind::ReportChecks => {
            drop(canonical::<((stoa_protocol::FeatureGroupId, u64), stoa_protocol::checks::CheckResults)>(body))
        }
        AddedKind::UpdateErasures => drop(canonical::<stoa_protocol::erasure_status::ErasureUpdate>(body)),
        AddedKind::ListErasures => drop(canonical::<stoa_protocol::erasure_status::ErasureStatuses>(body)),
        AddedKind::ListHistoryWork => drop(canonical::<stoa_protocol::erasure_status::HistoryWork>(body)),
        AddedKind::ListHistoryDestinations => drop(canonical::<stoa_protocol::erasure_status::Destinations>(body)),
        AddedKind::ScanErasedRows => drop(canonical::<stoa_protocol::erasure_work::RowScan>(body)),
        AddedKind::DescribeTableErasures => drop(canonical::<stoa_protocol::erasure_work::TableQuery>(body)),
        AddedKind::ListKeyFeatures => drop(canonical::<stoa_protocol::erasure_work::KeyFeatures>(body)),
        AddedKind::ListLoads => drop(canonical::<stoa_protocol::loads::Loads>(body)),
        AddedKind::SetTablePosition => drop(canonical::<stoa_protocol::loads::TablePosition>(body)),
        AddedKind::ListUnserved => drop(canonical::<stoa_protocol::offline::UnservedList>(body)),
        AddedKind::FinishRefill => drop(canonical::<stoa_protocol::FeatureGroupId>(body)),
        _ => panic!("{kind:?} is not fuzzed"),
    }
}

/// Decodes a request with a single encoding, and asserts that it round-trips.
fn canonical<T: Wire + Debug>(body: &[u8]) -> Option<T> {
    let (caller, request) = round_trip::taken(decode_request::<T>(body))?;
    assert_eq!(encode_request(&caller, &request), body, "{request:?} has two forms");
    Some(request)
}

/// For requests that contain a socket address, which has several encodings.
fn stable<T: Wire + Debug + PartialEq>(body: &[u8]) {
    if let Some((caller, request)) = round_trip::taken(decode_request::<T>(body)) {
        let written = encode_request(&caller, &request);
        assert_eq!(decode_request(&written), Ok((caller, request)));
    }
}

fn write(body: &[u8]) {
    if let Some(request) = canonical::<WriteRequest>(body) {
        round_trip::taken(RowBatch::parse(request.batch.into()));
    }
}

fn read(body: &[u8]) {
    assert_eq!(ReadBody::decode(body).map(|body| (body.caller, body.request)), decode_request(body));
    let Some(request) = canonical::<ReadRequest>(body) else { return };
    assert!(request.projections.len() <= READ_SUB_REQUESTS_MAX && request.sections.len() <= READ_SUB_REQUESTS_MAX);
    assert!(request.projections.iter().all(|projection| projection.features.len() <= GROUP_FEATURES_MAX));
    assert!(request.keys.iter().all(|key| key.len() <= KEY_BYTES_MAX));
    for section in &request.sections {
        let (first, keys) = (section.first_key as usize, section.keys as usize);
        assert!(keys <= READ_ROWS_MAX && usize::from(section.projection) < request.projections.len());
        let range = request.keys.range(first, keys);
        assert!((first..first + keys).map(|at| request.keys.get(at)).eq(range.iter()));
    }
}

/// A read with two sub-requests that share a projection.
pub(super) fn read_request(level: ReadLevel) -> ReadRequest {
    let mut keys = KeyBlock::new();
    for id in [2, 5, 99] {
        let mut key = Vec::new();
        encode_key(&[KeyType::Int64], &[KeyValue::Int(id)], &mut key).expect("an integer is a key");
        keys.push(&key);
    }
    let projection = Projection { group: FeatureGroupId(7), schema_version: 1, features: vec![2, 0, 1, 0] };
    let section = |first_key, keys| SubRequest {
        partition: PartitionId(2),
        at_least: LogIndex(4),
        projection: 0,
        first_key,
        keys,
    };
    ReadRequest { level, projections: vec![projection], keys, sections: vec![section(0, 2), section(1, 2)] }
}

/// One of each kind.
pub fn seeds() -> Vec<Seed> {
    fn seed<T: Wire>(kind: Kind, request: &T) -> Vec<u8> {
        let caller = Caller { project: "shop".into(), principal: "ranker".into() };
        [&[kind as u8][..], &encode_request(&caller, request)].concat()
    }
    let batch =
        sample::batch(&sample::product(), &[0], &[sample::Row { key: 1, time: 2, sequence: 3, values: Some(4) }]);
    let batch = batch.expect("it has a row").bytes().to_vec();
    let step = Some(SessionSequence { session: 7, sequence: 1 });
    let (partition, replica, node) = (PartitionId(2), ReplicaId(3), node(4));
    let local =
        ReadLevel::Local { max_staleness: Some(std::time::Duration::from_millis(5)), on_stale: OnStale::Refuse };
    let name = || ("shop".to_owned(), "rank".to_owned());
    let after = Some((ItemKind::Group, "shop/units@1".to_owned()));
    let group = Subject::Group(FullName { project: "shop".into(), name: "units".into(), version: 1 });
    let id = DefinitionId::Of(group.clone());
    let change = ChangeRequest {
        definitions: schemas::definitions(),
        gone: vec![id.clone()],
        seen: vec![Precondition { id: id.clone(), fingerprint: 6 }],
    };
    let search =
        SearchRequest { text: "basket size".into(), tag: Some("money".into()), limit: 9, ..Default::default() };
    let fates = KeyStatusRequest { partition, group: FeatureGroupId(7), keys: read_request(local).keys };
    let scan = ScanRequest {
        group: FeatureGroupId(7),
        incarnation: 1,
        partition,
        at_least: Some(LogIndex(4)),
        hashes: HashRange::ALL,
        bookmarks: vec![stored_rows::bookmark()],
        for_backup: false,
    };
    let restore_catalog = RestoreCatalog { backup: 5, overwrite: true, entries: catalog_entries() };
    let restore = RestoreRows { partition, group: FeatureGroupId(7), rows: stored_rows::page(7).rows };
    vec![
        ("ping", seed(Kind::Ping, &Empty)),
        ("view", seed(Kind::View, &ViewRequest { project: name().0, name: name().1, version: 1 })),
        ("group", seed(Kind::Group, &GroupRequest { project: name().0, name: name().1, version: 1 })),
        ("write", seed(Kind::Write, &WriteRequest { partition, step, batch })),
        ("session", seed(Kind::Session, &SessionRequest { partition, session: 9 })),
        ("newest_session", seed(Kind::NewestSession, &NewestSessionRequest { partition, upper_half: 9 })),
        ("version", seed(Kind::Version, &Empty)),
        ("list", seed(Kind::List, &ListRequest { after })),
        ("fates", seed(Kind::Fates, &fates)),
        ("apply", seed(Kind::Apply, &ApplyRequest { definitions: schemas::definitions() })),
        ("digest", seed(Kind::Digest, &DigestRequest { partition })),
        (
            "replace",
            seed(Kind::Placement, &PlacementRequest::Replica(ReplaceReplica { partition, replica, to: NodeId(4) })),
        ),
        (
            "replace_node",
            seed(Kind::Placement, &PlacementRequest::Node(ReplaceNode { node: NodeId(4), incarnation: 5 })),
        ),
        ("drop", seed(Kind::Drop, &DropRequest::Grant(GrantDrop { group: FeatureGroupId(7), to: "shop".into() }))),
        ("abort", seed(Kind::Placement, &PlacementRequest::Abort(AbortMove { partition, replica }))),
        ("read", seed(Kind::Read, &read_request(local))),
        ("read_strong", seed(Kind::Read, &read_request(ReadLevel::Linearizable { by: ConfirmBy::Lease }))),
        ("join", seed(Kind::Join, &JoinRequest { cluster: ClusterId(1), node: node.clone(), versions: (1, 2) })),
        ("watch", seed(Kind::Watch, &WatchRequest { known: MapVersion(8) })),
        ("barrier", seed(Kind::Barrier, &ReadIndexRequest { by: ConfirmBy::ReadIndex, partitions: vec![partition] })),
        ("hello", seed(Kind::Hello, &HelloRequest { node })),
        ("move", seed(Kind::Move, &MoveReport { partition, replica, step: MoveStep::CaughtUp })),
        (
            "witness",
            seed(
                Kind::Witness,
                &RollbackCheckRequest { incarnation: 1, height: WalPosition { segment: 2, offset: 3 } },
            ),
        ),
        ("spare", seed(Kind::Spare, &RedundancyCheckRequest { partition, replica })),
        (
            "definitions",
            seed(Kind::Definitions, &DefinitionsRequest { only: vec![id], after: Some((MapVersion(8), 3)) }),
        ),
        ("change", seed(Kind::Change, &change)),
        ("search", seed(Kind::Search, &search)),
        ("lineage", seed(Kind::Lineage, &LineageRequest { of: group, feature: Some("units".into()) })),
        ("keys", seed(Kind::Keys, &KeysRequest::List("shop".into()))),
        ("audit", seed(Kind::Audit, &AuditRequest { chain: AuditChain::Reads, from: 7 })),
        ("follow", seed(Kind::Follow, &MetadataSyncRequest { known: MapVersion(8), piece: Some((MapVersion(9), 4)) })),
        ("scan", seed(Kind::Scan, &scan)),
        ("export", seed(Kind::ExportCatalog, &ExportRequest { project: Some("shop".into()), after: None })),
        ("restore_catalog", seed(Kind::Backup, &BackupCommand::RestoreCatalog(restore_catalog))),
        ("restore", seed(Kind::Restore, &restore)),
    ]
}

/// Each kind of definition as a backup has it.
pub(super) fn catalog_entries() -> Vec<CatalogEntry> {
    let (prefix, name, project) = ("abcdefgh".into(), "ranker".into(), "shop".into());
    let key = ApiKey { prefix, name, project, role: Role::Reader, hash: vec![7; 32], expires_us: Some(9) };
    let entry =
        |definition| CatalogEntry { definition, group: None, about: None, grants: vec![], keys: vec![key.clone()] };
    schemas::definitions().into_iter().map(entry).collect()
}

/// A node.
pub(super) fn node(id: u64) -> NodeInfo {
    NodeInfo { id: NodeId(id), zone: "a".into(), addr: ([127, 0, 0, 1], 7_000).into(), incarnation: id }
}
