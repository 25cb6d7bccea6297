//! `raft::root`: encoded cluster metadata, and the commands that clients and nodes can make the metadata group apply.

use std::path::PathBuf;

use bytes::Bytes;
use stoa_protocol::catalog::{Definition, ProjectDefinition};
use stoa_protocol::codec::check_name;
use stoa_protocol::limits::DESCRIPTION_BYTES_MAX;
use stoa_protocol::map::{NodeInfo, ReplicaInfo};
use stoa_protocol::message::{AbortMove, MoveReport, MoveStep, ReplaceNode, ReplaceReplica};
use stoa_protocol::{ClusterId, LogIndex, NodeId, PartitionId, ReplicaId, Wire};
use stoa_raft::metadata::command::{CreateSet, Definitions, Form, Join};
use stoa_raft::metadata::{MetadataCommand, MetadataMachine, ClusterMetadata};
use stoa_raft::{Machine, SnapshotChunk};

use super::{Seed, schemas};
use crate::input::put_piece;
use crate::{Input, round_trip};

const CLUSTER: ClusterId = ClusterId(1);
/// The cluster version that the state machine supports.
const SPOKEN: u32 = 2;
/// The maximum number of commands per input.
const COMMANDS_MAX: usize = 60;

/// An even first byte selects an encoded state, and an odd one a list of commands.
pub fn run(data: &[u8]) {
    let mut input = Input::new(data);
    match input.below(2) {
        0 => state(input.rest()),
        _ => commands(input),
    }
}

/// Cluster metadata from disk or from another node must round-trip, and must be restored only if it is compatible.
fn state(bytes: &[u8]) {
    let state = round_trip::stable::<ClusterMetadata>(bytes);
    let (mut machine, watch) = MetadataMachine::new(CLUSTER, SPOKEN);
    let restored = machine.restore(bytes.chunks(64).map(|bytes| chunk(Bytes::copy_from_slice(bytes))).collect());
    let fits = state.filter(|state| state.map.cluster == CLUSTER && state.cluster_version <= SPOKEN);
    assert_eq!(restored.is_ok(), fits.is_some());
    assert_eq!(machine.state(), &fits.unwrap_or_else(|| ClusterMetadata::new(CLUSTER)));
    assert_eq!(machine.state().versioned(), **watch.borrow());
}

/// Applies commands in log order. A rejected command must change nothing, and the state must be valid after each.
fn commands(mut input: Input<'_>) {
    let (mut machine, _watch) = MetadataMachine::new(CLUSTER, SPOKEN);
    for index in 1..=COMMANDS_MAX as u64 {
        if input.is_empty() {
            break;
        }
        let Some(command) = command(&mut input, machine.state()) else { continue };
        let bytes = command.to_bytes();
        assert_eq!(round_trip::stable::<MetadataCommand>(&bytes).as_ref(), Some(&command));
        let before = machine.state().clone();
        let applied = machine.apply(LogIndex(index), &bytes.into());
        let state = machine.state();
        match applied {
            Ok(_) => assert_eq!(state.map.version > before.map.version, *state != before),
            Err(error) => assert!(*state == before && !error.to_string().is_empty()),
        }
        state.check();
        check_limits(state);
    }
    let state = machine.state().clone();
    assert_eq!(round_trip::stable(&state.to_bytes()).as_ref(), Some(&state));
    let (mut other, _watch) = MetadataMachine::new(CLUSTER, SPOKEN);
    let parts: Result<Vec<_>, _> = machine.snapshot(None).collect();
    let chunks = parts.expect("it cannot fail").into_iter().filter_map(|part| part.into_chunk());
    other.restore(chunks.map(chunk).collect()).expect("what was just written");
    assert_eq!(other.state(), &state);
}

fn chunk(bytes: Bytes) -> SnapshotChunk {
    SnapshotChunk { source: bytes.into(), file: PathBuf::from("chunk") }
}

/// Checks that the catalog is within the protocol's limits.
fn check_limits(state: &ClusterMetadata) {
    let entities = state.catalog.entities().map(|entity| entity.check());
    let groups = state.catalog.groups().map(|known| known.group.check());
    let views = state.catalog.views().map(|known| known.view.check());
    assert_eq!(entities.chain(groups).chain(views).find(Result::is_err), None);
    for project in state.catalog.projects() {
        assert_eq!(check_name("a project", &project.name), Ok(()));
        assert!(project.description.len() <= DESCRIPTION_BYTES_MAX, "{} bytes of text", project.description.len());
    }
}

/// Generates a command from small ranges of IDs, so that commands interact. Selectors 0 and 1 decode one from bytes.
fn command(input: &mut Input<'_>, state: &ClusterMetadata) -> Option<MetadataCommand> {
    let partition = |input: &mut Input<'_>| PartitionId(input.below(8) as u64);
    let replica = |input: &mut Input<'_>| ReplicaId(input.below(40) as u64);
    let node = |input: &mut Input<'_>| NodeId(input.below(7) as u64);
    Some(match input.below(12) {
        0 | 1 => foreign(input.piece())?,
        2 => MetadataCommand::Form(form()),
        3 | 4 => {
            let (node, version_min) = (joining(input), input.below(3) as u32);
            MetadataCommand::Join(Join { node, version_min, version_max: input.below(4) as u32 })
        }
        5 => {
            let (name, partitions) = (["shared", "other"][input.below(2)].into(), input.below(6) as u32);
            MetadataCommand::CreateSet(CreateSet { name, partitions, seed: input.u64() })
        }
        6 => {
            // A version is proposed only after nodes have reported which versions they support.
            let version = input.below(4) as u32;
            if state.versions.is_empty() {
                return None;
            }
            MetadataCommand::RaiseVersion(version)
        }
        7 | 8 => MetadataCommand::ReplaceReplica(ReplaceReplica {
            partition: partition(input),
            replica: replica(input),
            to: node(input),
        }),
        9 => MetadataCommand::ReplaceNode(ReplaceNode { node: node(input), incarnation: input.below(7) as u64 }),
        10 => MetadataCommand::AbortMove(AbortMove { partition: partition(input), replica: replica(input) }),
        _ => {
            let step = if input.flag() { MoveStep::CaughtUp } else { MoveStep::Switched };
            MetadataCommand::ReportMove(MoveReport { partition: partition(input), replica: replica(input), step })
        }
    })
}

/// Decodes a command, unless it is one that untrusted input cannot make a node propose.
fn foreign(bytes: &[u8]) -> Option<MetadataCommand> {
    let command = round_trip::stable::<MetadataCommand>(bytes)?;
    let own = match &command {
        MetadataCommand::Form(_) | MetadataCommand::RaiseVersion(_) => true,
        MetadataCommand::CreateSet(create) => create.partitions > 64,
        _ => false,
    };
    (!own).then_some(command)
}

/// The members that form the cluster, which are nodes 1 to 3.
fn form() -> Form {
    let nodes: Vec<_> = (1..=3).map(|id| known(id, id as usize - 1, id)).collect();
    let replicas = nodes.iter().map(|node| ReplicaInfo { id: ReplicaId(node.incarnation), node: node.id });
    Form { replicas: replicas.collect(), nodes }
}

fn joining(input: &mut Input<'_>) -> NodeInfo {
    let id = input.below(7) as u64;
    known(id, input.below(4), input.below(7) as u64)
}

fn known(id: u64, zone: usize, incarnation: u64) -> NodeInfo {
    let addr = ([127, 0, 0, 1], 7_000 + id as u16).into();
    NodeInfo { id: NodeId(id), zone: ["a", "b", "c", "d"][zone].into(), addr, incarnation }
}

/// States with every kind of content, and the commands that produce them.
pub fn seeds() -> Vec<Seed> {
    let mut commands = vec![MetadataCommand::Form(form())];
    for id in 1..=6u64 {
        let node = known(id, (id as usize - 1) % 3, id);
        commands.push(MetadataCommand::Join(Join { node, version_min: 1, version_max: 2 }));
    }
    commands.extend([
        MetadataCommand::RaiseVersion(2),
        MetadataCommand::CreateSet(CreateSet { name: "shared".into(), partitions: 4, seed: 9 }),
        MetadataCommand::Define(Definitions { definitions: schemas::definitions() }),
    ]);
    let mut state = ClusterMetadata::new(CLUSTER);
    let mut apply = |command: &MetadataCommand| {
        state.apply(command).unwrap_or_else(|error| panic!("{command:?}: {error}"));
        state.to_bytes()
    };
    let mut seeds = Vec::new();
    let whole = commands.iter().fold(Vec::new(), |_, command| apply(command));
    let from = ReplaceReplica { partition: PartitionId(3), replica: ReplicaId(1), to: NodeId(4) };
    let moved = apply(&MetadataCommand::ReplaceReplica(from));
    for (name, state) in [("whole", whole), ("moved", moved)] {
        seeds.push((name, [&[0][..], &state].concat()));
    }
    let mut log = vec![1];
    // First the generated commands, which need few bytes: form the cluster, join nodes, raise the version, create a
    // set.
    log.push(2);
    (1..=6u8).for_each(|id| log.extend([3, id, (id - 1) % 3, id, 1, 2]));
    log.extend([6, 2, 5, 0, 4, 9, 0, 0, 0, 0, 0, 0, 0]);
    let made = log.clone();
    let define = commands.last().expect("there are some").to_bytes();
    log.push(0);
    put_piece(&define, &mut log);
    log.extend([7, 3, 1, 4, 11, 1, 3, 20, 9, 1, 1, 10, 3, 20]);
    let project = ProjectDefinition { name: "ads".into(), description: "d".repeat(DESCRIPTION_BYTES_MAX) };
    let project = MetadataCommand::Define(Definitions { definitions: vec![Definition::Project(project)] });
    let mut longest = vec![1, 0];
    put_piece(&project.to_bytes(), &mut longest);
    seeds.extend([("made", made), ("log", log), ("longest", longest)]);
    seeds
}
