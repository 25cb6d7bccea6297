//! A write is authorized and charged before it is examined, and its growth counts before it is proposed.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use stoa_catalog::Principal;
use stoa_client::Client;
use stoa_definitions::Delete;
use stoa_env::{Clock, OsEntropy, RealClock};
use stoa_protocol::catalog::{Definition, GroupDefinition};
use stoa_protocol::change::ChangeRequest;
use stoa_protocol::key::{encode_number, partition_hash};
use stoa_protocol::memory_quota::is_refusal;
use stoa_protocol::message::{Caller, WriteRequest};
use stoa_protocol::rebuild::Redefinition;
use stoa_protocol::{ErrorBody, ErrorClass, ErrorCode, FeatureGroup, KeyType, PartitionId, RowBatchBuilder, Value};
use stoa_raft::metadata::{ClusterMetadata, MetadataCommand};

use super::cluster::{CLIENT, Cluster, MemoryTransport, addr, until};
use crate::ProcessMemory;

const LIMIT: Duration = Duration::from_secs(60);
const MIB: u64 = 1 << 20;
const PARTITIONS: u32 = 6;
/// The rows that take a MiB. A batch sets only `n`.
const ROWS_PER_MIB: usize = 64;

struct Lab {
    cluster: Cluster,
    client: Client<MemoryTransport>,
    group: FeatureGroup,
}

fn catalog(project: &str, more_features: &str) -> String {
    format!(
        "{{kind: project, name: lab, {project}}}
---
{{kind: entity, name: item, keys: [{{name: id, type: Int64}}]}}
---
{{kind: feature_group, project: lab, name: wide, version: 1, entity: item,
 features: [{{name: n, type: Int64}}, {{name: a, type: 'FixedArray<Float32, 4096>'}}, {more_features}]}}"
    )
}

/// Events with the personal field `n`, and `x`.
fn events(project: &str, fields: &str) -> String {
    format!(
        "{{kind: project, name: lab, {project}}}
---
{{kind: entity, name: item, keys: [{{name: id, type: Int64}}]}}
---
{{kind: feature_group, project: lab, name: wide, version: 1, entity: item, event_time: at,
 features: [{{name: n, type: Int64, personal: true}}, {{name: x, type: Float64}}], {fields}}}"
    )
}

fn now_us() -> i64 {
    std::time::UNIX_EPOCH.elapsed().unwrap().as_micros() as i64
}

impl Lab {
    async fn new(project: &str) -> Self {
        Self::with(&catalog(project, "")).await
    }

    async fn with(definitions: &str) -> Self {
        let cluster = Cluster::formed(PARTITIONS, 3).await;
        let caller = Caller { project: "lab".into(), principal: String::new() };
        let (clock, entropy) = (Arc::new(RealClock), Arc::new(OsEntropy));
        let client = Client::with(cluster.transport(CLIENT), vec![addr(1)], "a", caller, clock, entropy).await.unwrap();
        let wanted = stoa_definitions::parse_extended("catalog", definitions).unwrap();
        let version = stoa_definitions::apply(&client, wanted, Delete::Nothing).await.unwrap().version;
        until("every node has the catalog", || (1..=3).all(|node| cluster.node(node).state().map.version >= version))
            .await;
        let group = client.group("lab/wide@1").await.unwrap().definition().clone();
        Self { cluster, client, group }
    }

    /// A batch for a range of the keys of the partition at this position. Without a value, it deletes them.
    fn batch(&self, at: usize, keys: Range<usize>, value: Option<i64>) -> (PartitionId, Vec<u8>) {
        let state = self.cluster.node(1).state();
        let set = state.map.set(self.group.set).unwrap();
        let (partition, mut batch) = (set.partitions[at].id, RowBatchBuilder::new(&self.group, &[0]));
        let all = (0..).map(|id| encode_number(KeyType::Int64, id).unwrap());
        let own = all.filter(|key| set.partition_of(partition_hash(key)).unwrap().id == partition);
        for key in own.skip(keys.start).take(keys.len()) {
            match value {
                Some(value) => batch.upsert(&key, value, 0, &[Value::Int(value)]).unwrap(),
                None => batch.delete(&key, 100, 0),
            }
        }
        (partition, batch.finish().unwrap().bytes().to_vec())
    }

    /// A batch of events of one key, each with its time and value.
    fn events(&self, events: impl IntoIterator<Item = (i64, i64)>) -> (PartitionId, Vec<u8>) {
        let (state, key) = (self.cluster.node(1).state(), encode_number(KeyType::Int64, 1).unwrap());
        let partition = state.map.set(self.group.set).unwrap().partition_of(partition_hash(&key)).unwrap().id;
        let mut batch = RowBatchBuilder::new(&self.group, &[0, 1]);
        events
            .into_iter()
            .for_each(|(time, value)| batch.upsert(&key, time, 0, &[Value::Int(value), Value::Float64(2.0)]).unwrap());
        (partition, batch.finish().unwrap().bytes().to_vec())
    }

    /// Tries the nodes in turn until the leader decides.
    async fn send(&self, who: &Principal, (partition, batch): (PartitionId, Vec<u8>)) -> Result<(), ErrorBody> {
        let attempts = async {
            for node in (1..=3).cycle().map(|node| self.cluster.node(node)) {
                let request = WriteRequest { partition, step: None, batch: batch.clone() };
                match node.services.writes.write(request, who, "lab", node.state().map.version, LIMIT).await {
                    Err(error) if is_transient(&error) => tokio::time::sleep(Duration::from_millis(1)).await,
                    decided => return decided.map(drop),
                }
            }
            unreachable!("the cycle has no end")
        };
        tokio::time::timeout(LIMIT, attempts).await.expect("no leader decides")
    }

    async fn write(&self, at: usize, keys: Range<usize>, value: Option<i64>) -> Result<(), ErrorBody> {
        self.send(&Principal::Node, self.batch(at, keys, value)).await
    }

    /// Sends a batch of this many MiB of new rows to each partition at once. Returns which were written.
    async fn write_everywhere(&self, mib: usize) -> Vec<usize> {
        let all = join_all((0..PARTITIONS as usize).map(|at| self.write(at, 0..mib * ROWS_PER_MIB, Some(1)))).await;
        assert!(all.iter().filter_map(|of| of.as_ref().err()).all(|of| of.code == ErrorCode::MemoryFull), "{all:?}");
        (0..all.len()).filter(|at| all[*at].is_ok()).collect()
    }
}

fn is_transient(error: &ErrorBody) -> bool {
    matches!(error.code.class(), ErrorClass::Retry | ErrorClass::Redirect)
        && !matches!(error.code, ErrorCode::MemoryFull | ErrorCode::QuotaExceeded)
}

#[tokio::test]
async fn narrow_batches_on_several_leaders_stay_within_a_quota_and_its_rows_can_still_change() {
    let lab = Lab::new("quota: {memory_mib: 16}").await;
    let never = lab.write(0, 0..16_000, Some(1)).await.unwrap_err();
    assert!(is_refusal(&never) && never.message.contains("more than the whole quota"), "{never}");
    let tombstones = lab.write(0, 0..16_000, None).await.unwrap_err();
    assert!(tombstones.message.contains("16000 of the deleted keys have no row"), "{tombstones}");

    let [written] = lab.write_everywhere(12).await[..] else { panic!("exactly one batch fits") };
    lab.write(written, 0..12 * ROWS_PER_MIB, Some(2)).await.unwrap();
    lab.write(written, 0..12 * ROWS_PER_MIB, None).await.unwrap();
}

#[tokio::test]
async fn narrow_batches_without_a_quota_stay_within_the_limit_of_the_smallest_node() {
    let lab = Lab::new("").await;
    for node in 1..=3 {
        let max = if node == 2 { 20 * MIB } else { 1_000 * MIB };
        lab.cluster.node(node).note_memory(ProcessMemory { max, own: MIB, mapped: 0 }).await;
    }
    for value in [Some(1), None] {
        let never = lab.write(0, 0..16_000, value).await.unwrap_err();
        assert!(never.code == ErrorCode::TooLarge && never.message.contains("node 2 has"), "{never}");
    }
    let [written] = lab.write_everywhere(12).await[..] else { panic!("exactly one batch fits") };
    lab.write(written, 0..12 * ROWS_PER_MIB, None).await.unwrap();
}

#[tokio::test]
async fn a_batch_stays_pending_while_the_smallest_node_has_not_applied_it() {
    let lab = Lab::new("").await;
    lab.write(0, 0..1, Some(1)).await.unwrap();
    let (partition, _) = lab.batch(0, 0..1, None);
    let replica = |node| lab.cluster.node(node).services.replicas.table.hosted(partition).unwrap().replica.clone();
    let smallest = (1..=3).find(|node| !replica(*node).is_leader()).unwrap();
    lab.cluster.net.withhold_entries(replica(smallest).id(), partition);
    // Each node polls the others, so the smallest comes first.
    for node in [smallest, 1, 2, 3] {
        let max = if node == smallest { 20 * MIB } else { 1_000 * MIB };
        lab.cluster.node(node).note_memory(ProcessMemory { max, own: MIB, mapped: 0 }).await;
    }

    let began = RealClock.boot();
    lab.write(0, 0..12 * ROWS_PER_MIB, Some(1)).await.unwrap();
    lab.write(1, 0..12 * ROWS_PER_MIB, Some(1)).await.unwrap();
    assert!(
        RealClock.boot().since(began) >= Duration::from_secs(2),
        "only a follower that is stuck for this long is ignored"
    );
}

#[tokio::test]
async fn existing_rows_can_be_updated_in_a_batch_that_is_wider_than_the_memory_limit() {
    let lab = Lab::new("").await;
    lab.write(0, 0..48 * ROWS_PER_MIB, Some(1)).await.unwrap();
    let has_rows =
        |node| lab.cluster.node(node).services.writes.memory.project_memory().iter().any(|of| of.used >= 48 * MIB);
    until("every node has the rows", || (1..=3).all(has_rows)).await;
    for node in 1..=3 {
        lab.cluster.node(node).note_memory(ProcessMemory { max: 40 * MIB, own: MIB, mapped: 0 }).await;
    }
    lab.write(0, 0..48 * ROWS_PER_MIB, Some(2)).await.unwrap();
}

#[tokio::test]
async fn a_refused_batch_is_reported_without_blocking_smaller_ones() {
    let lab = Lab::new("quota: {memory_mib: 16}").await;
    let lacks_memory = async |node: u64| {
        let nodes = (1..=3).map(stoa_protocol::NodeId).collect();
        lab.cluster.node(node).services.writes.memory.lacks_memory("lab", nodes).await
    };
    assert!(!lacks_memory(1).await);
    lab.write(0, 0..20 * ROWS_PER_MIB, Some(1)).await.unwrap_err();
    for node in 1..=3 {
        assert!(lacks_memory(node).await, "node {node}");
    }
    lab.write(0, 0..ROWS_PER_MIB, Some(1)).await.unwrap();
}

#[tokio::test]
async fn a_large_batch_for_the_most_aggregates_with_long_filters_is_accepted() {
    let others = String::from_iter((0..30).map(|value| format!(" OR x = {value}.25")));
    let each = (0..128)
        .map(|at| format!("{{name: c{at}, function: count, window: 1h, hop: 1h, filter: 'x > {at}.5{others}'}}"));
    let lab =
        Lab::with(&events("", &format!("event_id: none, aggregates: [{}]", Vec::from_iter(each).join(", ")))).await;
    let now = now_us();
    lab.send(&Principal::Node, lab.events((0..8_192).map(|value| (now, value)))).await.unwrap();
}

#[tokio::test]
async fn an_old_event_does_not_tell_a_writer_whether_its_personal_id_is_stored() {
    let fields = "event_id: {columns: [n], limit: 100}, aggregates: [{name: c, function: count, window: 1d}]";
    let lab = Lab::with(&events("access: {owners: [lea], writers: [sam]}", fields)).await;
    let (sam, start) = (Principal::Certificate("sam".into()), now_us() - 60_000_000);
    lab.send(&sam, lab.events((0..200).map(|id| (start + id, id)))).await.unwrap();
    let guess = async |who: &Principal, id: i64| lab.send(who, lab.events([(start, id)])).await;
    let [stored, other] = [guess(&sam, 199).await.unwrap_err(), guess(&sam, 999).await.unwrap_err()];
    assert_eq!((stored.code, &stored.message), (ErrorCode::Conflict, &other.message));
    guess(&Principal::Node, 199).await.unwrap();
}

#[tokio::test]
async fn a_memory_quota_limits_the_definitions_that_a_rebuild_adds() {
    let fields = "event_id: none, aggregates: [{name: c, function: count, window: 1d}]";
    let lab = Lab::with(&events("quota: {memory_mib: 16}", fields)).await;
    let mut state = ClusterMetadata::clone(&lab.cluster.node(1).state());
    let plain = state.catalog.group(lab.group.id).unwrap().definition.clone();
    let described = |name| Definition::Group(GroupDefinition { name, description: "x".repeat(1_000), ..plain.clone() });
    let check = |state: &ClusterMetadata| {
        let mut change = Redefinition::default();
        change.definitions.push(described("wide".into()));
        state.check_rebuild_size(lab.group.id, &change, now_us())
    };
    check(&state).unwrap();
    let definitions = (0..4_200).map(|number| described(format!("g{number}"))).collect();
    state.apply(&MetadataCommand::Change(ChangeRequest { definitions, gone: vec![], seen: vec![] })).unwrap();
    assert_eq!(check(&state).unwrap_err().code, ErrorCode::TooLarge);
}

#[tokio::test]
async fn a_plan_warns_if_wider_rows_would_exceed_the_quota() {
    let lab = Lab::new("quota: {memory_mib: 16}").await;
    lab.write(0, 0..10 * ROWS_PER_MIB, Some(1)).await.unwrap();
    let warnings = async |mib: u32, ty: &str| {
        let text = catalog(&format!("quota: {{memory_mib: {mib}}}"), &format!("{{name: b, type: '{ty}'}}"));
        let wanted = stoa_definitions::parse_extended("catalog", &text).unwrap();
        stoa_definitions::plan(&lab.client, wanted, Delete::Nothing).await.unwrap().warnings
    };
    let exceeded = warnings(16, "FixedArray<Float32, 4096>").await;
    assert!(matches!(&exceeded[..], [one] if one.contains("lab/wide@1 by about 10.0 MiB")), "{exceeded:?}");
    assert!(warnings(16, "Int64").await.is_empty());
    assert!(warnings(21, "FixedArray<Float32, 4096>").await.is_empty(), "the same change raises the quota");
}

#[tokio::test]
async fn a_malformed_batch_is_authorized_and_charged_before_it_is_parsed() {
    let lab = Lab::new("access: {owners: [lea]}, quota: {rows_per_s: 1}").await;
    let (partition, mut batch) = lab.batch(0, 0..1_000, Some(1));
    batch.truncate(100);
    let send = async |name: &str| {
        lab.send(&Principal::Certificate(name.into()), (partition, batch.clone())).await.unwrap_err().code
    };
    assert_eq!(send("sam").await, ErrorCode::Forbidden);
    assert_eq!([send("lea").await, send("lea").await], [ErrorCode::BadRequest, ErrorCode::QuotaExceeded]);
}
