//! What rights and quotas add to a read of 100 rows x 48: from the request's frame to the answer's, with the node's gate and without.
//! No socket, no encryption and one partition, so the share of the gate in a real read is smaller.

use std::hint::black_box;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use stoa::definitions::parse_definitions;
use stoa::node::gate::Gate;
use stoa::node::metrics::{Answered, Metrics};
use stoa_env::{BootTime, Clock, PeerIdentity, WallTime};
use stoa_protocol::frame::{decode_frame, encode_frame, seal_frame};
use stoa_protocol::map::{PartitionSet, SHARED_POOL};
use stoa_protocol::message::{Caller, encode_request};
use stoa_protocol::read::ReadBody;
use stoa_protocol::versions::CATALOG_VERSION;
use stoa_protocol::{ClusterId, NodeId, PartitionSetId};
use stoa_raft::root::command::Definitions;
use stoa_raft::root::{RootCommand, RootState};

use super::codec::header;
use super::subject::{Repeat, Subject, Work};
use super::table::{FEATURES, SMALL_ROWS, Table};
use crate::catalog::neighbours::project;

const KEYS: u64 = 100;
/// Closed, with every quota, none of which is reached.
const GUARDED: &str = "access: {readers: [ranker], audit_reads: 0.001}, \
    quota: {requests_per_s: 4000000000, rows_per_s: 4000000000, mib_per_s: 4000000000, at_once: 100}";

/// Without the gate, with it, and with metrics too.
pub fn subjects() -> Vec<Subject> {
    vec![
        Subject::new("rights/off", KEYS, |_| reads(None, None)).counted(1_000),
        Subject::new("rights/on", KEYS, |_| reads(Some(gate()), None)).counted(1_000),
        Subject::new("metrics/on", KEYS, |_| reads(Some(gate()), Some(Metrics::default()))).counted(1_000),
    ]
}

/// So that every run counts the same.
pub struct Stopped;

impl Clock for Stopped {
    fn boot(&self) -> BootTime {
        BootTime(0)
    }
    fn wall(&self) -> WallTime {
        WallTime(0)
    }
}

fn gate() -> Gate {
    Gate::new(NodeId(1), Arc::new(Stopped))
}

fn reads(gate: Option<Gate>, metrics: Option<Metrics>) -> Box<dyn Work> {
    let table = Table::filled(FEATURES, SMALL_ROWS);
    let ids: Vec<u64> = (0..KEYS).map(|at| at * 37).collect();
    let mut state = RootState {
        cluster_version: CATALOG_VERSION,
        next_id: table.floats.group.id.0,
        ..RootState::new(ClusterId(1))
    };
    state.map.sets.push(PartitionSet {
        id: PartitionSetId(1),
        name: SHARED_POOL.into(),
        incarnation: 0,
        partitions: vec![],
    });
    let definitions = parse_definitions("", &project("shop", GUARDED)).expect("they are right");
    state.apply(&RootCommand::Define(Definitions { definitions })).expect("they are the first");
    let caller = Caller::default().by_view(state.catalog.views().next().expect("it was defined").view.id);
    let frame: Bytes = encode_frame(&header(), &encode_request(&caller, &table.floats.ask(&ids, FEATURES).request()));
    let (from, ask) = (PeerIdentity::Client("ranker".into()), table.floats.ask(&ids, FEATURES));
    Box::new(Repeat(move || {
        let (header, body) = decode_frame(black_box(&frame)).expect("it was encoded");
        let read = black_box(ReadBody::decode(&body).expect("it was encoded"));
        let admitted = gate.as_ref().map(|gate| gate.admit(&from, &read, &state).expect("the ranker may"));
        let answer = ask.answer(&table.reader);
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
