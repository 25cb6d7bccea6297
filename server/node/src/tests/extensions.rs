//! Extensions of definitions: storage, validation, permissions, and releases that do not know them.

use stoa_client::Droppable;
use stoa_definitions::{Changes, Delete, parse_definitions, parse_extended};
use stoa_env::PeerIdentity;
use stoa_protocol::about::Subject;
use stoa_protocol::added_operations::AddedKind;
use stoa_protocol::backup::{BackupCommand, ExportRequest};
use stoa_protocol::change::{ChangeRequest, DefinitionsAnswer, DefinitionsRequest};
use stoa_protocol::extension::options::Documentation;
use stoa_protocol::extension::{Extended, ExtensionMap, Extensions};
use stoa_protocol::federation::FederationCommand;
use stoa_protocol::frame::FrameHeader;
use stoa_protocol::loads::{Load, LoadMode, LoadOutcome, TablePosition};
use stoa_protocol::message::{Caller, Kind, encode_request};
use stoa_protocol::operations::{CLIENT_VERSION, Encoded};
use stoa_protocol::revocation::{Effect, Revocations, Rule};
use stoa_protocol::tagged::Tagged;
use stoa_protocol::versions::EXTENSIONS_VERSION;
use stoa_protocol::{ErrorBody, ErrorCode, MapVersion, Wire};
use stoa_raft::metadata::{ClusterMetadata, MetadataCommand};

use super::cluster::{CLUSTER, Cluster, until};
use super::schemas::{CATALOG, LIMIT, TestClient, apply, client, remove};
use super::sources::untagged;
use super::versions::formed_at;

/// A project, an entity, a feature group, a view and a source. All but the entity link to `page`, unless it is empty.
fn documents(page: &str) -> String {
    let all =
        format!("{CATALOG}---\nkind: source\nproject: shop\nname: rows\ntopic: rows\nformat: json\ngroup: row@1\n");
    let link = if page.is_empty() { String::new() } else { format!("documentation: https://wiki.example/{page}\n") };
    ["name: shop\n", "project: shop\n"].iter().fold(all, |all, line| all.replace(line, &format!("{line}{link}")))
}

async fn plan(client: &TestClient, page: &str) -> Extended<ChangeRequest> {
    let wanted = parse_extended("", &documents(page)).unwrap();
    Changes::find_extended(client, wanted, Delete::Nothing).await.unwrap().request_extended()
}

async fn stored(client: &TestClient) -> ExtensionMap {
    client.definitions_extended(&[]).await.unwrap().extensions
}

async fn refusal(client: &TestClient, request: &Extended<ChangeRequest>) -> String {
    client.change_extended(request, LIMIT).await.unwrap_err().to_string()
}

async fn started() -> (Cluster, TestClient, Extended<ChangeRequest>) {
    let cluster = Cluster::formed(1, 3).await;
    let client = client(&cluster).await;
    let request = plan(&client, "a").await;
    client.change_extended(&request, LIMIT).await.unwrap();
    assert_eq!((request.extensions.len(), &stored(&client).await), (4, &request.extensions));
    (cluster, client, request)
}

#[tokio::test]
async fn extensions_reach_every_node_and_the_snapshot_and_are_dropped_with_their_definitions() {
    let (mut cluster, client, request) = started().await;
    let node = cluster.start(4).await;
    until("node 4 has the extensions", || node.state().catalog.has_extensions()).await;
    let restored = ClusterMetadata::from_bytes(&node.state().to_bytes()).unwrap();
    assert!(request.extensions.iter().all(|(subject, of)| restored.catalog.extensions(subject) == Some(of)));

    remove(&client, &Droppable::View("shop/row@1".into())).await.unwrap();
    let gone = request.base.definitions.iter().map(|definition| definition.id()).collect();
    client.change(&ChangeRequest { definitions: Vec::new(), gone, seen: Vec::new() }, LIMIT).await.unwrap();
    apply(&client, &documents("")).await;
    assert_eq!(stored(&client).await, ExtensionMap::new());
    until("node 4 has no extensions", || !node.state().catalog.has_extensions()).await;
}

#[tokio::test]
async fn a_change_of_extensions_can_be_repeated_but_does_not_overwrite_a_concurrent_one() {
    let (_cluster, client, _) = started().await;
    assert_eq!(plan(&client, "a").await.base.definitions, []);
    let (first, second) = (plan(&client, "b").await, plan(&client, "").await);
    assert_eq!(client.plan_extended(&first).await.unwrap().changed, 4);
    for changed in [4, 0] {
        assert_eq!(client.change_extended(&first, LIMIT).await.unwrap().changed, changed);
    }
    assert!(refusal(&client, &second).await.contains("modified concurrently"));
    assert_eq!(stored(&client).await, first.extensions);
    client.change_extended(&plan(&client, "").await, LIMIT).await.unwrap();
    assert_eq!(stored(&client).await, ExtensionMap::new());
}

#[tokio::test]
async fn older_clients_keep_extensions_when_they_apply_and_cannot_export_without_them() {
    let (cluster, client, request) = started().await;
    let error = parse_definitions("", &documents("a")).unwrap_err().to_string();
    assert!(error.contains("project shop has options (documentation)"), "{error}");
    apply(&client, &documents("").replace("json", "avro")).await;
    let wider = parse_definitions("", &documents("").replace("Int16", "Int64")).unwrap();
    let changes = Changes::find(&client, wider, Delete::Nothing).await.unwrap();
    assert_eq!(changes.counts(), [0, 2, 0, 3]);
    let version = client.change(&changes.request(), LIMIT).await.unwrap().version;
    assert_eq!(stored(&client).await, request.extensions);

    let older = |request: Vec<u8>| {
        let mut request = Tagged::from(Encoded(request));
        request.fields.set(CLIENT_VERSION, Some(&(EXTENSIONS_VERSION - 1)));
        request
    };
    let read = |only| older(DefinitionsRequest { only, after: None }.to_bytes());
    let project = read(vec![request.base.definitions[0].id()]);
    let found: DefinitionsAnswer = untagged(&cluster, version, Kind::Definitions, &project).await;
    assert_eq!(found.definitions, request.base.definitions[..1]);
    let export = older(ExportRequest { project: None, after: None }.to_bytes());
    for (kind, request) in [(Kind::Definitions, read(Vec::new())), (Kind::ExportCatalog, export)] {
        let error: ErrorBody = untagged(&cluster, version, kind, &request).await;
        assert!(
            error.message.ends_with("(documentation) that need cluster version 14; upgrade this client"),
            "{error}"
        );
    }
}

#[tokio::test]
async fn unknown_invalid_and_misplaced_extensions_are_refused() {
    let (_cluster, client, valid) = started().await;
    let raw = |tag: u16, version: u32, bytes| {
        Extensions::from_bytes(&((1_u32, tag), (version, vec![0_u8; bytes])).to_bytes()).unwrap()
    };
    let link = |url| {
        let mut extensions = Extensions::default();
        extensions.set(&Documentation::new(url));
        extensions
    };
    let shop = || Subject::Project("shop".into());
    for (subject, extensions, expected) in [
        (shop(), raw(999, 99, 1), "needs cluster version 99"),
        (shop(), raw(999, 14, 1), "project shop: an option is unknown (tag 999"),
        (shop(), raw(1, 13, 1), "unknown (tag 1, cluster version 13)"),
        (shop(), raw(1, 14, 1), "too early"),
        (shop(), raw(1, 14, 70_000), "the size of the options"),
        (shop(), link("wiki"), "expected an http or https URL"),
        (Subject::Entity("item".into()), link("http://a"), "this kind of definition"),
        (Subject::Project("other".into()), link("http://a"), "but not its definition"),
    ] {
        let change = ChangeRequest { seen: Vec::new(), ..valid.base.clone() };
        let error = refusal(&client, &Extended::new(change, [(subject, extensions)].into())).await;
        assert!(error.contains(expected), "{error}");
    }
    assert_eq!(stored(&client).await, valid.extensions);
    let command = MetadataCommand::Change(valid.base).with(valid.extensions.clone()).to_bytes();
    assert!(MetadataCommand::from_bytes(&[&command[..1], &command, &valid.extensions.to_bytes()].concat()).is_err());
}

#[tokio::test]
async fn only_changes_with_extensions_need_their_cluster_version() {
    let cluster = formed_at(EXTENSIONS_VERSION - 1).await;
    let client = client(&cluster).await;
    client.change_extended(&plan(&client, "").await, LIMIT).await.unwrap();
    assert!(refusal(&client, &plan(&client, "a").await).await.contains("needs cluster version 14"));
}

/// The node's match on [`AddedKind`] cannot be exhaustive, so this test also finds a missing handler.
#[tokio::test]
async fn every_added_operation_checks_the_callers_permissions() {
    let (cluster, client, _) = started().await;
    let change = plan(&client, "b").await;
    let spare = "{kind: feature_group, project: shop, name: spare, version: 1, entity: item, event_time: none, \
                 features: [{name: number, type: Int64}]}";
    apply(&client, spare).await;
    let dropped = client.group("shop/spare@1").await.unwrap().definition().id;
    super::schemas::remove(&client, &stoa_client::Droppable::Group("shop/spare@1".into())).await.unwrap();
    apply(&client, "{kind: project, name: shop, access: {owners: [anna], writers: [bert], readers: [rita]}}").await;
    let leader = cluster.metadata_leader().await;
    leader.services.ctx.wait_version(client.catalog_version(), LIMIT).await.unwrap();
    let group = leader.state().catalog.groups().next().unwrap().group.clone();
    let name = stoa_protocol::about::FullName::parse("", &group.full_name()).unwrap();
    let view = leader.state().catalog.views().next().unwrap().view.full_name();
    let view = stoa_protocol::about::FullName::parse("", &view).unwrap();
    for &kind in AddedKind::ALL {
        let caller = match kind {
            // Writers may send these.
            AddedKind::MovedAfter
            | AddedKind::ListGenerations
            | AddedKind::GetDataHealth
            | AddedKind::GetTrends
            | AddedKind::FenceGeneration
            | AddedKind::ListLoads
            | AddedKind::DescribeTableErasures
            | AddedKind::ListUnserved => "carl",
            AddedKind::RecordLoad | AddedKind::SetTablePosition | AddedKind::FinishRefill => "rita",
            AddedKind::HoldGroups
            | AddedKind::CheckEvents
            | AddedKind::ReportChecks
            | AddedKind::ListStreamMarks
            | AddedKind::CountRows
            | AddedKind::ListRecentWrites => "rita",
            _ => "bert",
        };
        let request = match kind {
            AddedKind::ChangeExtended | AddedKind::PlanExtended => change.to_bytes(),
            AddedKind::ReviewChange => {
                stoa_protocol::review::ReviewRequest::Drop(stoa_protocol::drops::DropRequest::Group(group.id))
                    .to_bytes()
            }
            AddedKind::BackupExtended => Extended::from(BackupCommand::Completed(0)).to_bytes(),
            AddedKind::FederateExtended => Extended::from(FederationCommand::Leave).to_bytes(),
            AddedKind::ListRevocations => (Some("shop".to_owned()), None::<Rule>).to_bytes(),
            AddedKind::MergeRevocations => (Revocations::default(), Effect::Apply).to_bytes(),
            AddedKind::RevokeCertificates => {
                use stoa_protocol::revoked_certificates::{Holder, RevokeRequest, Target};
                RevokeRequest::new(Holder::Client("anna".into()), Target::AllExcept(None)).to_bytes()
            }
            AddedKind::GetCertificate => Vec::new(),
            AddedKind::SetDefaultQuota => stoa_protocol::default_quota::QuotaDefaults::default().to_bytes(),
            AddedKind::MergeRevokedCertificates => 0_u32.to_bytes(),
            AddedKind::ListRevokedCertificates => None::<u8>.to_bytes(),
            AddedKind::ListBackupDestinations => None::<stoa_protocol::erasure::ErasureScope>.to_bytes(),
            AddedKind::AddBackupDestination => "/backups".to_owned().to_bytes(),
            AddedKind::Failover => stoa_protocol::failover::FailoverCommand::Discard("shop".into()).to_bytes(),
            AddedKind::DescribePurges | AddedKind::CheckPurge => Vec::new(),
            AddedKind::StartPurge | AddedKind::RepeatPurge => 0_u128.to_bytes(),
            AddedKind::DescribeCopy => "shop".to_owned().to_bytes(),
            AddedKind::GetDataHealth | AddedKind::ListFindings => {
                Some(stoa_protocol::about::Subject::Project("shop".into())).to_bytes()
            }
            AddedKind::SampleTimes => stoa_protocol::freshness::TimesRequest::default().to_bytes(),
            AddedKind::GetTrends => stoa_protocol::trends::TrendsRequest::new(view.clone(), Vec::new()).to_bytes(),
            AddedKind::MergeTrends => {
                stoa_protocol::trends::ViewTrends::new(stoa_protocol::ViewId(1), view.clone(), Vec::new()).to_bytes()
            }
            AddedKind::MovedAfter => group.id.to_bytes(),
            AddedKind::CountRows => {
                stoa_protocol::row_count::CountRequest::new(stoa_protocol::PartitionId(1), group.id, None).to_bytes()
            }
            AddedKind::ListRecentWrites => ((stoa_protocol::PartitionId(1), group.id), 0_u128).to_bytes(),
            AddedKind::CheckEvents => ((stoa_protocol::PartitionId(1), group.id), Vec::<u8>::new()).to_bytes(),
            AddedKind::ListStreamMarks => ((stoa_protocol::PartitionId(1), group.id), None::<Vec<u8>>).to_bytes(),
            AddedKind::Initialize => true.to_bytes(),
            AddedKind::AcceptClocks => None::<i64>.to_bytes(),
            AddedKind::ListGenerations => Some(name.clone()).to_bytes(),
            AddedKind::ChangeGeneration => stoa_protocol::generation::GenerationCommand::Rollback(group.id).to_bytes(),
            AddedKind::HoldGroups => {
                let mut hold = stoa_protocol::generation::Hold::default();
                hold.groups.push(name.clone());
                hold.to_bytes()
            }
            AddedKind::FenceGeneration => (stoa_protocol::PartitionId(1), group.id).to_bytes(),
            AddedKind::RecordLoad => (Load::new(&group, LoadMode::Merge, ""), 0_u64).to_bytes(),
            AddedKind::ReportChecks => ((group.id, 0_u64), stoa_protocol::checks::CheckResults::default()).to_bytes(),
            // These leave out what the caller may not see.
            AddedKind::ListErasures
            | AddedKind::ListHistoryWork
            | AddedKind::GetDefaultQuota
            | AddedKind::ListKeptDrops => continue,
            AddedKind::ChangeKeptDrop => stoa_protocol::kept_drop::KeptDropCommand::Discard(dropped.into()).to_bytes(),
            // Only a development cluster has any, and whoever may back up a project needs them.
            AddedKind::GetDirectoryChanges => continue,
            AddedKind::UpdateErasures => stoa_protocol::erasure_status::ErasureUpdate::Settle.to_bytes(),
            AddedKind::ListHistoryDestinations => {
                stoa_protocol::erasure::ErasureScope { columns: group.entity.keys.clone(), excluded: vec![] }.to_bytes()
            }
            AddedKind::ScanErasedRows => {
                let salt = stoa_protocol::erasure::Salt { bits: 0 };
                stoa_protocol::erasure_work::RowScan::new(stoa_protocol::PartitionId(1), group.id, salt).to_bytes()
            }
            AddedKind::DescribeTableErasures => {
                stoa_protocol::erasure_work::TableQuery::new(name.clone(), String::new()).to_bytes()
            }
            AddedKind::ListKeyFeatures => 0_u128.to_bytes(),
            AddedKind::ListLoads => name.to_bytes(),
            AddedKind::SetTablePosition => TablePosition::new(group.id, "", "").to_bytes(),
            AddedKind::ListUnserved => Some(stoa_protocol::about::Subject::Group(name.clone())).to_bytes(),
            AddedKind::FinishRefill => group.id.to_bytes(),
            _ => panic!("add a request for {kind:?}"),
        };
        let header = FrameHeader {
            kind: kind as u16,
            request_id: 1,
            cluster: CLUSTER,
            map_version: MapVersion(0),
            remaining_us: 30_000_000,
        };
        let body = encode_request(&Caller::default(), &Encoded(request));
        let response = leader
            .services
            .dispatch(Default::default(), &PeerIdentity::Client(caller.into()), &header, body.into())
            .await;
        assert_eq!(response.unwrap_err().code, ErrorCode::Forbidden, "{kind:?}");
    }
}

#[tokio::test]
async fn checks_stop_the_backfill_of_an_older_client() {
    let cluster = Cluster::formed(1, 3).await;
    let client = client(&cluster).await;
    let options = "entity: item\nhistory: true\nchecks: [{name: positive, expression: number > 0}]\n";
    let wanted = parse_extended("", &CATALOG.replace("entity: item\n", options)).unwrap();
    let change = Changes::find_extended(&client, wanted, Delete::Nothing).await.unwrap().request_extended();
    client.change_extended(&change, LIMIT).await.unwrap();
    let leader = cluster.metadata_leader().await;
    leader.services.ctx.wait_version(client.catalog_version(), LIMIT).await.unwrap();
    let is_served = async |caller: &str, kind: u16, request: Vec<u8>| {
        let header =
            FrameHeader { kind, request_id: 1, cluster: CLUSTER, map_version: MapVersion(0), remaining_us: 30_000_000 };
        let body = encode_request(&Caller::default(), &Encoded(request));
        leader
            .services
            .dispatch(Default::default(), &PeerIdentity::Client(caller.into()), &header, body.into())
            .await
            .is_ok()
    };
    let mut load = Load::new(client.group("shop/row@1").await.unwrap().definition(), LoadMode::Backfill, "a frame");
    for outcome in [LoadOutcome::Running, LoadOutcome::Failed] {
        load.outcome = outcome;
        assert!(is_served("admin", AddedKind::RecordLoad as u16, (load.clone(), 0_u64).to_bytes()).await);
        assert_eq!(is_served("admin", Kind::Histories as u16, Vec::new()).await, outcome == LoadOutcome::Failed);
        assert!(is_served("bert", Kind::Histories as u16, Vec::new()).await);
        assert_eq!(client.histories(LIMIT).await.unwrap().len(), 1);
    }
}
