//! The cost of authorization and quotas in a read of 100 rows of 48 features, from the request frame to the response
//! frame.
//!
//! There is no socket or encryption and only one partition, so their share of a real read is smaller.

use std::hint::black_box;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use stoa_env::{BootTime, Clock, PeerIdentity, WallTime};
use stoa_protocol::federation::{ClusterInfo, Contact, FeatureSet, FederationCommand, LocationDefinition, Membership};
use stoa_protocol::frame::{decode_frame, encode_frame, seal_frame};
use stoa_protocol::map::{PartitionSet, SHARED_POOL};
use stoa_protocol::message::{Caller, encode_request};
use stoa_protocol::read::ReadBody;
use stoa_protocol::versions::{CATALOG_VERSION, FEDERATION_VERSION};
use stoa_protocol::{ClusterId, FeatureGroupId, MapVersion, NodeId, PartitionSetId};
use stoa_raft::metadata::command::Definitions;
use stoa_raft::metadata::{ClusterMetadata, MetadataCommand};
use stoa_runtime::definitions::parse_definitions;
use stoa_runtime::node::gate::Gate;
use stoa_runtime::node::metrics::{Answered, Metrics, RowCounters};

use super::case::{Case, Repeat, Work};
use super::codec::header;
use super::table::{FEATURES, SMALL_ROWS, Table};
use crate::scenarios::catalog::noisy_neighbor::project;

const KEYS: u64 = 100;
const HOME: &str = "home";
const MEMBER: &str = "member";
/// A project with restricted access and every quota set, none of which is reached.
const RESTRICTED: &str = "access: {readers: [ranker], audit_reads: 0.001}, \
    quota: {requests_per_s: 4000000000, rows_per_s: 4000000000, mib_per_s: 4000000000, at_once: 100}";

/// Reads without access control, with it, in a federation member, and with metrics.
pub fn cases() -> Vec<Case> {
    vec![
        Case::new("rights/off", KEYS, |_| reads(None, None, None)).counted(1_000),
        Case::new("rights/on", KEYS, |_| reads(Some(gate()), None, None)).counted(1_000),
        Case::new("rights/member", KEYS, |_| reads(Some(gate()), None, Some(MEMBER))).counted(1_000),
        Case::new("rights/mirror", KEYS, |_| reads(Some(gate()), None, Some(HOME))).counted(1_000),
        Case::new("metrics/on", KEYS, |_| reads(Some(gate()), Some(Metrics::default()), None)).counted(1_000),
    ]
}

/// A clock that never advances, so that every run executes the same instructions.
pub struct FrozenClock;

impl Clock for FrozenClock {
    fn boot(&self) -> BootTime {
        BootTime(0)
    }
    fn wall(&self) -> WallTime {
        WallTime(0)
    }
}

fn gate() -> Gate {
    Gate::new(NodeId(1), Arc::new(FrozenClock))
}

/// Makes the cluster a member that has the project, as a complete mirror unless it is the `primary`.
fn join(state: &mut ClusterMetadata, group: FeatureGroupId, primary: &str) {
    let apply = |state: &mut ClusterMetadata, command| {
        state.apply(&MetadataCommand::Federate(Arc::new(command))).expect("the command is valid");
    };
    let [member, home] = [(MEMBER, 1), (HOME, 2)].map(|(name, id)| ClusterInfo {
        name: name.into(),
        id: ClusterId(id),
        seeds: Vec::new(),
        contact: Contact::default(),
    });
    let mirrors = Vec::from_iter((primary != MEMBER).then(|| MEMBER.to_owned()));
    let locations = vec![LocationDefinition { mirrors, ..LocationDefinition::new("shop", primary) }];
    let membership = Membership { federation: 1, home, member, revision: MapVersion(1), locations };
    state.cluster_version = FEDERATION_VERSION;
    apply(state, FederationCommand::Join(membership));
    if primary != MEMBER {
        apply(state, FederationCommand::Claim(group));
        let epoch = state.catalog.federation().and_then(|of| of.mirror(group)).expect("it was claimed").epoch;
        apply(state, FederationCommand::Ready(((group, epoch), FeatureSet::ALL)));
    }
}

/// `primary` is the project's cluster in a federation. Without it, the cluster is standalone.
fn reads(gate: Option<Gate>, metrics: Option<Metrics>, primary: Option<&str>) -> Box<dyn Work> {
    let table = Table::filled(FEATURES, SMALL_ROWS);
    let ids: Vec<u64> = (0..KEYS).map(|at| at * 37).collect();
    let mut state = ClusterMetadata {
        cluster_version: CATALOG_VERSION,
        next_id: table.floats.group.id.0,
        ..ClusterMetadata::new(ClusterId(1))
    };
    state.map.sets.push(PartitionSet {
        id: PartitionSetId(1),
        name: SHARED_POOL.into(),
        incarnation: 0,
        partitions: vec![],
    });
    let definitions = parse_definitions("", &project("shop", RESTRICTED)).expect("they are right");
    state.apply(&MetadataCommand::Define(Definitions { definitions })).expect("they are the first");
    if let Some(primary) = primary {
        join(&mut state, table.floats.group.id, primary);
    }
    let caller = Caller::default().by_view(state.catalog.views().next().expect("it was defined").view.id);
    let frame: Bytes = encode_frame(&header(), &encode_request(&caller, &table.floats.read(&ids, FEATURES).request()));
    let (from, prepared) = (PeerIdentity::Client("ranker".into()), table.floats.read(&ids, FEATURES));
    let counters = metrics.as_ref().map(|_| RowCounters::default());
    Box::new(Repeat(move || {
        let (header, body) = decode_frame(black_box(&frame)).expect("it was encoded");
        let read = black_box(ReadBody::decode(&body).expect("it was encoded"));
        let admitted = gate.as_ref().map(|gate| gate.admit(&from, &read, &state).expect("the ranker may"));
        let answer = prepared.answer_with(&table.reader, |answer| {
            if let Some(counters) = &counters {
                counters.add(answer.count_block().expect("there is one block"));
            }
        });
        if let Some(admitted) = admitted {
            black_box(admitted.record());
            if let Some(metrics) = &metrics {
                let answered = Answered { age: Some(Duration::from_millis(40)), failure: None };
                admitted.count(
                    metrics,
                    &read.request,
                    black_box(answered),
                    BootTime(0).plus(Duration::from_micros(200)),
                );
            }
            admitted.answered(answer.len());
        }
        black_box(seal_frame(&header, answer));
    }))
}
