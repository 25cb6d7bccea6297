//! Recoveries at each stage of a move and of a split.

use std::collections::BTreeMap;

use stoa_catalog::Principal;
use stoa_protocol::map::SHARED_POOL;
use stoa_protocol::message::{MoveReport, MoveStep, ReplaceReplica};
use stoa_protocol::recovery::{Inventory, Remedy, Survivor};
use stoa_protocol::repartition::{RepartitionReport, RepartitionRequest};
use stoa_protocol::source::StartPosition;
use stoa_protocol::versions::{BACKUP_VERSION, SUPPORTED_VERSIONS};
use stoa_protocol::{ClusterId, LogIndex, Wire};

use super::plan::Situation;
use super::*;
use crate::MetadataCommand;
use crate::command::{CreateSet, Form};
use crate::repartitions::Repartitioning;
use crate::sources::tests::{status, with_source};

/// The only partition. Like the metadata group, it is on nodes 1 to 3. Nodes 4 to 6 share their zones.
const PARTITION: PartitionId = PartitionId(3);

fn info(id: u64) -> NodeInfo {
    let addr = ([127, 0, 0, 1], id as u16).into();
    NodeInfo { id: NodeId(id), zone: ["c", "a", "b"][id as usize % 3].into(), addr, incarnation: 1 << 63 | id }
}

fn apply(state: &mut ClusterMetadata, command: &MetadataCommand) {
    state.apply(&MetadataCommand::from_bytes(&command.to_bytes()).unwrap()).unwrap();
    state.raise_version();
    state.check();
}

pub(crate) fn cluster() -> ClusterMetadata {
    let (mut state, nodes) = (ClusterMetadata::new(ClusterId(1)), [1, 2, 3].map(info).to_vec());
    let replicas = nodes.iter().map(|node| ReplicaInfo { id: ReplicaId(node.incarnation), node: node.id }).collect();
    apply(&mut state, &MetadataCommand::Form(Form { replicas, nodes }));
    for node in (1..=6).map(info) {
        apply(&mut state, &MetadataCommand::Join(Join { node, version_min: 1, version_max: BACKUP_VERSION }));
    }
    apply(&mut state, &MetadataCommand::RaiseVersion(BACKUP_VERSION));
    apply(&mut state, &MetadataCommand::CreateSet(CreateSet { name: SHARED_POOL.into(), partitions: 1, seed: 1 }));
    state
}

fn inventory(state: &ClusterMetadata, node: &NodeInfo, edit: &impl Fn(&mut Survivor)) -> Inventory {
    let data = state.map.sets.iter().flat_map(|set| &set.partitions);
    let data = data.map(|of| (of.id, state.replica_on(of, node.id), &of.replicas));
    let mut replicas = BTreeMap::new();
    for (partition, id, voters) in data.chain([(METADATA_PARTITION, state.metadata_replica_on(node), &state.map.root)])
    {
        let Some(id) = id else { continue };
        let mut survivor = Survivor {
            replica: ReplicaInfo { id, node: node.id },
            last: Some((1, LogIndex(9))),
            applied: LogIndex(9),
            rows: 0,
            written_us: None,
            complete_until_us: None,
            opened: true,
            voters: voters.clone(),
            outgoing: Vec::new(),
        };
        if partition != METADATA_PARTITION {
            edit(&mut survivor);
        }
        replicas.insert(partition, survivor);
    }
    Inventory {
        node: node.clone(),
        pool: SHARED_POOL.into(),
        versions: SUPPORTED_VERSIONS,
        map_version: state.map.version,
        is_empty: false,
        starting: None,
        replicas: replicas.into_iter().collect(),
        newer_schemas: Vec::new(),
    }
}

/// The recovered state, and the remedies for its partitions.
fn recover(state: &ClusterMetadata, lost: &[u64], edit: impl Fn(&mut Survivor)) -> (ClusterMetadata, Vec<Remedy>) {
    let lost: Vec<_> = lost.iter().copied().map(NodeId).collect();
    let running = state.map.nodes.iter().filter(|node| !lost.contains(&node.id));
    let survivors = running.map(|node| (node.id, inventory(state, node, &edit))).collect();
    let situation = Situation { state, lost: &lost, survivors: &survivors, replacements: &[] };
    let (plan, command) = situation.plan(&Principal::Node);
    assert!(plan.blockers.is_empty(), "{plan:?}");
    let (mut after, command) = (state.clone(), MetadataCommand::Recover(command));
    apply(&mut after, &command);
    assert_eq!(after.clone().apply(&command).unwrap_err().code, ErrorCode::NotReady);
    assert_eq!(ClusterMetadata::from_bytes(&after.to_bytes()).unwrap(), after);
    (after, plan.groups.iter().filter(|of| of.partition != METADATA_PARTITION).map(|of| of.remedy).collect())
}

fn nodes(state: &ClusterMetadata) -> Vec<u64> {
    state.map.partition(PARTITION).unwrap().replicas.iter().map(|replica| replica.node.0).collect()
}

/// The replica on node 1 is moving to node 4.
fn moving() -> (ClusterMetadata, ReplicaInfo) {
    let mut state = cluster();
    let request = ReplaceReplica { partition: PARTITION, replica: ReplicaId(1), to: NodeId(4) };
    apply(&mut state, &MetadataCommand::ReplaceReplica(request));
    let to = state.moves[0].to;
    (state, to)
}

#[test]
fn lost_nodes_and_nodes_whose_registration_was_lost_are_fenced() {
    let mut before = cluster();
    let (after, _) = recover(&before, &[1, 2], |_| {});
    assert_eq!(after.recoveries().metadata_seed, Some(after.map.version));
    apply(&mut before, &MetadataCommand::Join(Join { node: info(7), version_min: 1, version_max: BACKUP_VERSION }));
    assert_eq!((1..=8).filter(|id| after.fences(&info(*id), &before)).collect::<Vec<_>>(), [1, 2, 7]);
    assert!(after.fences(&info(1), &ClusterMetadata::new(ClusterId(1))));
}

#[test]
fn the_target_of_a_move_is_the_seed_if_its_log_has_a_later_term() {
    let (state, to) = moving();
    let (after, _) =
        recover(&state, &[2, 3], |of| of.last = of.last.max((of.replica == to).then_some((2, LogIndex(5)))));
    assert_eq!((nodes(&after), after.recoveries().seeds[0].replica), (vec![4, 5, 6], to.id));
    assert_eq!(after.moves, []);
    assert_eq!(nodes(&recover(&state, &[2, 3], |_| {}).0), [1, 5, 6]);
}

#[test]
fn a_survivor_that_was_still_being_filled_is_incomplete() {
    let (mut state, to) = moving();
    assert_eq!(recover(&state, &[1, 2, 3], |_| {}).1, [Remedy::Incomplete]);
    let report = MoveReport { partition: PARTITION, replica: to.id, step: MoveStep::CaughtUp };
    apply(&mut state, &MetadataCommand::ReportMove(report));
    assert_eq!(recover(&state, &[1, 2, 3], |_| {}).1, [Remedy::Continue]);

    // The seed of a recovery is lost after it has sent only the start of its log.
    let first_voters = cluster().map.partition(PARTITION).unwrap().replicas.clone();
    let (after, _) = recover(&cluster(), &[1, 2], |_| {});
    assert_eq!(recover(&after, &[1, 2, 3], |of| of.voters.clone_from(&first_voters)).1, [Remedy::Incomplete]);
}

#[test]
fn a_move_that_can_no_longer_be_aborted_needs_a_quorum_of_its_new_voters() {
    let (mut state, to) = moving();
    assert_eq!(recover(&state, &[2, 4], |_| {}).1, []);
    let report = MoveReport { partition: PARTITION, replica: to.id, step: MoveStep::CaughtUp };
    apply(&mut state, &MetadataCommand::ReportMove(report));
    let (after, remedies) = recover(&state, &[2, 4], |_| {});
    assert_eq!((nodes(&after), remedies), (vec![1, 5, 3], vec![Remedy::Continue]));
}

#[test]
fn voters_that_changed_after_the_surviving_metadata_are_reconciled() {
    let (state, to) = moving();
    let (after, remedies) = recover(&state, &[1], |of| of.voters[0] = to);
    assert_eq!((after.move_of(PARTITION).unwrap().stage, remedies), (MoveStage::Switching, vec![]));
    assert_eq!(recover(&cluster(), &[4], |of| of.voters[0] = to).1, [Remedy::Continue]);
}

#[test]
fn a_split_is_aborted_before_its_cutover_and_ended_after_it() {
    let mut state = cluster();
    let asked = RepartitionRequest::Split(PARTITION);
    apply(&mut state, &MetadataCommand::Repartition(Repartitioning { asked, answering: Vec::new() }));
    let id = state.repartitions[0].id;
    for (stage, indices) in [(Stage::Sealing, vec![]), (Stage::Switched, vec![LogIndex(9); 3])] {
        let (after, remedies) = recover(&state, &[1, 2], |_| {});
        assert_eq!(remedies, [Remedy::Continue, Remedy::Discard, Remedy::Discard]);
        assert!(after.was_aborted(id));
        apply(
            &mut state,
            &MetadataCommand::ReportRepartition(RepartitionReport { id, source: PARTITION, stage, indices }),
        );
    }
    let (after, remedies) = recover(&state, &[1, 2], |_| {});
    assert_eq!(remedies, [Remedy::Continue, Remedy::Continue, Remedy::Discard]);
    assert_eq!((after.map.sets.len(), after.map.sets[0].incarnation), (1, 1));
    assert_eq!(recover(&state, &[1, 2], |of| of.opened = false).1[0], Remedy::Incomplete);
}

#[test]
fn losing_the_seed_before_it_was_copied_is_another_loss_of_quorum() {
    let (after, _) = recover(&cluster(), &[1, 2], |_| {});
    let (again, remedies) = recover(&after, &[1, 2, 3], |of| (of.last, of.voters) = (None, Vec::new()));
    assert_eq!((remedies, again.map.version.epoch()), (vec![Remedy::RecreateEmpty], 2));
}

#[test]
fn sources_stop_instead_of_skipping_records() {
    for start in [StartPosition::Earliest, StartPosition::Latest] {
        let before = with_source(start);
        let after = status(&recover(&before, &[1, 2], |_| {}).0);
        assert!(after.epoch != status(&before).epoch && after.partitions.is_empty() && after.paused);
        assert_eq!((after.start, after.stopped.is_some()), (start, true));
    }

    // The metadata group keeps its quorum, so the checkpoints can be ahead of the rows.
    let mut before = with_source(StartPosition::Earliest);
    before.map.sets[0].partitions[0].replicas.iter_mut().for_each(|replica| replica.node.0 += 3);
    let after = status(&recover(&before, &[4, 5], |_| {}).0);
    assert_eq!(after.partitions, status(&before).partitions);
    assert!(after.stopped.is_some_and(|reason| reason.contains("may have lost rows")));
}
