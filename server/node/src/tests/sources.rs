//! The status, reports and control of Kafka sources, without Kafka.

use std::sync::Arc;

use futures_util::FutureExt;
use stoa_client::{AdminError, Client};
use stoa_env::{OsEntropy, PeerIdentity, RealClock};
use stoa_protocol::access::{AuditChain, AuditRequest};
use stoa_protocol::backup::{CatalogExport, ExportRequest};
use stoa_protocol::catalog::Definition;
use stoa_protocol::change::{ChangeRequest, DefinitionsAnswer, DefinitionsRequest};
use stoa_protocol::extension::{Extended, Extensions};
use stoa_protocol::frame::{FrameHeader, decode_frame, encode_frame};
use stoa_protocol::listing::{ListAnswer, ListRequest};
use stoa_protocol::message::{ANSWER, Caller, KIND_ERROR, Kind, encode_request};
use stoa_protocol::operations::REQUEST_ID;
use stoa_protocol::search::{SearchAnswer, SearchRequest};
use stoa_protocol::source::StartPosition;
use stoa_protocol::source_shape::SourceFilter;
use stoa_protocol::source_status::ReportKind::{Progress, Start, Stop};
use stoa_protocol::source_status::{
    Checkpoint, PROBLEM_BYTES_MAX, PartitionProgress, ReportKind, SOURCE_PARTITIONS_MAX, SourceAction, SourceControl,
    SourceReport, SourceState, SourceStatus, WorkerReport,
};
use stoa_protocol::tagged::Tagged;
use stoa_protocol::{ErrorCode, MapVersion, Wire};

use super::cluster::{CLUSTER, Cluster, addr, until};
use super::fixture::shop;
use super::schemas::{CATALOG, LIMIT, TestClient, apply, client};

const NAME: &str = "shop/rows";
const SOURCE: &str = "{kind: source, project: shop, name: rows, topic: rows, format: avro, group: shop/row@1}";

async fn started() -> (Cluster, TestClient, u64) {
    let cluster = Cluster::formed(1, 3).await;
    let client = client(&cluster).await;
    apply(&client, &format!("{CATALOG}---\n{SOURCE}")).await;
    let epoch = status(&client).await.epoch;
    (cluster, client, epoch)
}

async fn status(client: &TestClient) -> SourceStatus {
    client.sources(Some(NAME), LIMIT).await.unwrap().sources.remove(0)
}

async fn offsets(client: &TestClient) -> Vec<i64> {
    status(client).await.partitions.iter().map(|of| of.progress.checkpoint.next_offset).collect()
}

fn progress(epoch: u64, kind: ReportKind, offsets: &[i64]) -> SourceReport {
    let progress = |(partition, &next_offset)| PartitionProgress {
        checkpoint: Checkpoint { partition, next_offset, ..Checkpoint::default() },
        end_offset: next_offset,
        delay_us: 0,
    };
    SourceReport { epoch, kind, partitions: (0..).zip(offsets).map(progress).collect(), problem: None }
}

async fn send(client: &TestClient, report: SourceReport) -> MapVersion {
    client.report_sources(&WorkerReport { worker: "w".into(), sources: vec![report] }, LIMIT).await.unwrap().version
}

async fn control(client: &TestClient, action: SourceAction) -> Result<MapVersion, AdminError> {
    Ok(client.control_source(&SourceControl { name: NAME.into(), action }, LIMIT).await?.version)
}

fn code<V: std::fmt::Debug>(result: Result<V, AdminError>) -> ErrorCode {
    let Err(AdminError::Rejected { error, .. }) = result else { panic!("{result:?}") };
    error.refusal().unwrap().code
}

async fn audit_log(cluster: &Cluster) -> String {
    let mut lines = Vec::new();
    for node in 1..=3 {
        let request = AuditRequest { chain: AuditChain::Changes, from: 0 };
        lines.extend(cluster.node(node).services.access.read_audit(&request).await.unwrap().lines);
    }
    String::from_utf8(lines).unwrap()
}

#[tokio::test]
async fn only_stops_and_commands_raise_the_version_and_only_commands_are_audited() {
    let (cluster, client, epoch) = started().await;
    let version = client.sources(None, LIMIT).await.unwrap().version;
    assert_eq!(send(&client, progress(epoch, Start, &[0, 0])).await, version);
    assert_eq!(send(&client, progress(epoch, Progress, &[5, 6])).await, version);
    assert_eq!((offsets(&client).await, client.sources(None, LIMIT).await.unwrap().version), (vec![5, 6], version));

    let stop = SourceReport { problem: Some("€".repeat(PROBLEM_BYTES_MAX)), ..progress(epoch, Stop, &[]) };
    let stopped = send(&client, stop.clone()).await;
    assert_eq!((stopped.0, send(&client, stop).await), (version.0 + 1, stopped));
    assert_eq!(status(&client).await.stopped, Some("€".repeat(PROBLEM_BYTES_MAX / 3)));
    send(&client, progress(epoch, Progress, &[7])).await;
    assert!(!audit_log(&cluster).await.contains(r#""source""#));

    let resumed = control(&client, SourceAction::Resume).await.unwrap();
    assert_eq!((resumed.0, status(&client).await.state()), (stopped.0 + 1, SourceState::Running));
    assert_eq!(offsets(&client).await, [7, 6]);
    assert!(audit_log(&cluster).await.contains(r#""resumed":"shop/rows""#));
    until("every node has the change", || (1..=3).all(|node| cluster.node(node).map_version() == resumed)).await;
    assert!((1..=3).map(|node| cluster.node(node).state()).all(|state| *state == state.versioned()));
}

#[tokio::test]
async fn a_worker_that_would_ignore_an_option_may_not_run_the_source() {
    let (_cluster, client, epoch) = started().await;
    send(&client, progress(epoch, Start, &[0])).await;
    let (source, mut options) = (Definition::Source(status(&client).await.definition), Extensions::default());
    options.set(&SourceFilter::new("active"));
    let extensions = [(source.subject().unwrap(), options.clone())].into();
    let change = ChangeRequest { definitions: vec![source], gone: vec![], seen: vec![] };
    client.change_extended(&Extended::new(change, extensions), LIMIT).await.unwrap();

    send(&client, progress(epoch, Progress, &[9])).await;
    assert_eq!((status(&client).await.may_run, offsets(&client).await), (false, vec![0]));
    let details = client.source_details(Some(NAME), LIMIT).await.unwrap();
    let source = &details.answer.sources[0];
    assert_eq!((source.may_run, details.extensions(source)), (true, options));
    let report = WorkerReport { worker: "w".into(), sources: vec![progress(epoch, Progress, &[5])] };
    client.report_source_counts(&report, &[], LIMIT).await.unwrap();
    assert_eq!(offsets(&client).await, [5]);
}

#[tokio::test]
async fn a_rewind_fences_the_previous_epoch_and_is_applied_once() {
    let (cluster, client, old) = started().await;
    send(&client, progress(old, Start, &[9])).await;
    cluster.net.lose_next_success(Kind::ControlSource);
    control(&client, SourceAction::Rewind(StartPosition::Latest)).await.unwrap();
    for kind in [Start, Progress, Stop] {
        send(&client, progress(old, kind, &[10])).await;
    }
    let rewound = status(&client).await;
    assert_eq!(
        (rewound.epoch, rewound.start, rewound.state()),
        (old + 1, StartPosition::Latest, SourceState::NoWorker)
    );
    assert_eq!(rewound.partitions, []);

    send(&client, progress(rewound.epoch, Start, &[0; SOURCE_PARTITIONS_MAX + 1])).await;
    assert!(status(&client).await.stopped.unwrap().contains("more than 4096 partitions"));
}

#[tokio::test]
async fn a_retry_that_overlaps_the_first_attempt_gets_its_response() {
    let cluster = Cluster::formed(1, 3).await;
    let client = client(&cluster).await;
    let counted = shop!(
        "event_time: at
features: [{name: number, type: Int64}]
event_id: none
aggregates: [{name: events, function: count, window: 1h}]
"
    );
    apply(&client, &format!("{counted}---\n{SOURCE}")).await;
    let map_version = send(&client, progress(status(&client).await.epoch, Stop, &[])).await;
    let leader = cluster.metadata_leader().await;
    leader.services.ctx.wait_version(map_version, LIMIT).await.unwrap();
    let (admin, kind) = (PeerIdentity::Client("admin".into()), Kind::ControlSource as u16);
    let rewind = async |id: u128| {
        let action = SourceAction::Rewind(StartPosition::Latest);
        let mut request = Tagged::from(SourceControl { name: NAME.into(), action });
        request.fields.set(REQUEST_ID, Some(&id));
        let header = FrameHeader { kind, request_id: 1, cluster: CLUSTER, map_version, remaining_us: 30_000_000 };
        let frame = encode_frame(&header, &encode_request(&Caller::default(), &request));
        let response = leader.handle_frame(&admin, frame).await;
        let (header, body) = decode_frame(&response).unwrap();
        (header.kind, body.to_vec())
    };

    // The retry arrives before the rewind, but checks that the source has stopped only afterwards.
    let mut retry = Box::pin(rewind(7));
    assert_eq!((&mut retry).now_or_never(), None);
    let first = Box::pin(rewind(7)).await;
    assert_eq!(first.0, kind | ANSWER);
    assert_eq!(retry.await, first);
    assert_eq!(Box::pin(rewind(8)).await.0, KIND_ERROR, "another request must still be rejected");
}

#[tokio::test]
async fn checkpoints_survive_a_restart_from_a_snapshot_and_the_log() {
    let (mut cluster, client, epoch) = started().await;
    // Together they exceed the log size at which a snapshot is taken.
    for kind in [Start, Progress, Progress, Progress, Progress, Progress, Progress, Progress] {
        send(&client, progress(epoch, kind, &[1; SOURCE_PARTITIONS_MAX])).await;
    }
    let has_snapshot = |node| cluster.node(node).metadata_replica().unwrap().snapshot_written() > 0;
    until("every replica has a snapshot", || (1..=3).all(has_snapshot)).await;
    send(&client, progress(epoch, Progress, &[2])).await;
    let before = status(&client).await.partitions;
    for node in 1..=3 {
        cluster.stop(node).await;
    }
    for node in 1..=3 {
        cluster.start(node).await;
    }
    assert!(before.len() == SOURCE_PARTITIONS_MAX && status(&client).await.partitions == before);
}

#[tokio::test]
async fn writers_run_and_control_a_source_readers_see_it_and_others_do_not() {
    let (cluster, owner, epoch) = started().await;
    apply(&owner, "{kind: project, name: shop, access: {owners: [anna], writers: [load], readers: [model]}}").await;
    let acting_as = async |principal: &str| {
        let caller = Caller { project: String::new(), principal: principal.into() };
        let seeds = (1..=3).map(addr).collect();
        Client::with(cluster.transport(1), seeds, "a", caller, Arc::new(RealClock), Arc::new(OsEntropy)).await.unwrap()
    };
    let (writer, reader, other) = (acting_as("load").await, acting_as("model").await, acting_as("eve").await);
    assert!(status(&writer).await.may_run && !status(&reader).await.may_run);
    assert_eq!(other.sources(None, LIMIT).await.unwrap().sources, []);
    assert_eq!(code(other.sources(Some(NAME), LIMIT).await), ErrorCode::Forbidden);
    assert_eq!(code(other.sources(Some("shop/none"), LIMIT).await), ErrorCode::Forbidden);
    assert_eq!(code(reader.sources(Some("shop/none"), LIMIT).await), ErrorCode::NotFound);
    for denied in [&reader, &other] {
        send(denied, progress(epoch, Start, &[9])).await;
        send(denied, progress(epoch, Stop, &[])).await;
        assert_eq!(code(control(denied, SourceAction::Pause).await), ErrorCode::Forbidden);
    }
    let paused = control(&writer, SourceAction::Pause).await.unwrap();
    send(&writer, progress(epoch, Start, &[3])).await;
    assert_eq!((offsets(&reader).await, status(&reader).await.state()), (vec![3], SourceState::Paused));

    until("every node has the rules", || (1..=3).all(|node| cluster.node(node).map_version() >= paused)).await;
    let changed = stoa_definitions::parse_definitions("x", &SOURCE.replace("avro", "json")).unwrap();
    assert_eq!(code(writer.apply(changed, LIMIT).await), ErrorCode::Forbidden);
}

#[tokio::test]
async fn plans_count_the_checkpoints_that_they_delete() {
    let (_cluster, client, epoch) = started().await;
    send(&client, progress(epoch, Start, &[5, 6])).await;
    let (reformatted, moved) = (SOURCE.replace("avro", "json"), SOURCE.replace("topic: rows", "topic: other"));
    for (text, deletes) in [(reformatted.as_str(), false), (moved.as_str(), true), (CATALOG, true)] {
        let wanted = stoa_definitions::parse_extended("", text).unwrap();
        let plan = stoa_definitions::plan(&client, wanted, stoa_definitions::Delete::Some).await.unwrap();
        assert_eq!(plan.changes.text().contains("! deletes 2 Kafka checkpoints"), deletes, "{text}");
    }
}

/// A request without tagged fields, as released clients send it.
pub(crate) async fn untagged<A: Wire>(
    cluster: &Cluster,
    map_version: MapVersion,
    kind: Kind,
    request: &impl Wire,
) -> A {
    let header =
        FrameHeader { kind: kind as u16, request_id: 1, cluster: CLUSTER, map_version, remaining_us: 30_000_000 };
    let frame = encode_frame(&header, &encode_request(&Caller::default(), request));
    let response = cluster.node(1).handle_frame(&PeerIdentity::Client("admin".into()), frame).await;
    A::from_bytes(&decode_frame(&response).unwrap().1).unwrap()
}

#[tokio::test]
async fn long_lists_are_paged_and_older_clients_receive_no_sources() {
    let (cluster, client, _) = started().await;
    let large = |n| SOURCE.replace("name: rows", &format!("name: s{n}, schema: {}", "x".repeat(60_000)));
    apply(&client, &Vec::from_iter((10..30).map(large)).join("\n---\n")).await;
    let all = client.sources(None, LIMIT).await.unwrap();
    let names = all.sources.iter().map(|source| source.definition.name.clone());
    assert!(names.eq(["rows".to_owned()].into_iter().chain((10..30).map(|n| format!("s{n}")))));

    let search = SearchRequest { limit: 100, ..SearchRequest::default() };
    let current = [
        client.list().await.unwrap().len(),
        client.definitions(&[]).await.unwrap().len(),
        client.search(&search).await.unwrap().found.len(),
        client.export_catalog(None).await.unwrap().entries.len(),
    ];
    until("node 1 has the sources", || cluster.node(1).map_version() >= all.version).await;
    let list: ListAnswer = untagged(&cluster, all.version, Kind::List, &ListRequest { after: None }).await;
    let everything = DefinitionsRequest { only: Vec::new(), after: None };
    let defined: DefinitionsAnswer = untagged(&cluster, all.version, Kind::Definitions, &everything).await;
    let found: SearchAnswer = untagged(&cluster, all.version, Kind::Search, &search).await;
    let everything = ExportRequest { project: None, after: None };
    let export: CatalogExport = untagged(&cluster, all.version, Kind::ExportCatalog, &everything).await;
    let older = [list.items.len(), defined.definitions.len(), found.found.len(), export.entries.len()];
    assert_eq!(older, current.map(|count| count - all.sources.len()));
}
