//! Which voters work and which are connected, read from the simulated machines, disks and links and from Raft's own
//! membership. It uses nothing of the health model.

use std::collections::BTreeMap;
use std::sync::Arc;

use stoa_protocol::{METADATA_PARTITION, NodeId, PartitionId, ReplicaId};
use stoa_raft::metadata::ClusterMetadata;
use stoa_raft::{Members, Replica};

use crate::checkers::can_stop::{Impairment, VoterSets};
use crate::cluster::machine::Machine;
use crate::cluster::world::World;
use crate::environment::links::Endpoint;

#[derive(Default)]
pub(super) struct Truth {
    /// The newest committed membership of each group.
    members: BTreeMap<PartitionId, Members>,
}

impl Truth {
    /// The voters of every group in use, and what is wrong with them now.
    pub fn sample(&mut self, world: &World, state: &ClusterMetadata) -> (VoterSets, Vec<(PartitionId, Impairment)>) {
        let machine =
            |node: NodeId| world.machines.iter().find(|machine| machine.id() == node.0).expect("voters have machines");
        let (mut voters, mut impairments) = (VoterSets::new(), Vec::new());
        for group in state.map.partitions_in_use().map(|partition| partition.id).chain([METADATA_PARTITION]) {
            let known = self.members.entry(group).or_default();
            for members in world.machines.iter().filter_map(|machine| Some(replica(machine, group)?.members())) {
                if members.committed && members.at >= known.at && !members.voters.is_empty() {
                    *known = members;
                }
            }
            for set in &known.voters {
                for &(id, node) in set {
                    let failures =
                        failures(machine(node), group, id).map(|reason| Impairment::Voter((id, node), reason));
                    let cut = set.iter().filter(|(_, to)| *to != node && is_cut(world, machine(node), machine(*to)));
                    let links = cut.map(|(_, to)| Impairment::Link(node, *to));
                    impairments.extend(failures.chain(links).map(|impairment| (group, impairment)));
                }
            }
            voters.insert(group, known.voters.clone());
        }
        (voters, impairments)
    }
}

fn replica(machine: &Machine, group: PartitionId) -> Option<Arc<Replica>> {
    let node = machine.node()?;
    if group == METADATA_PARTITION { node.metadata_replica() } else { Some(node.hosted(group)?.replica.clone()) }
}

fn failures(machine: &Machine, group: PartitionId, id: ReplicaId) -> impl Iterator<Item = &'static str> {
    let runs = machine.runs()
        && replica(machine, group).is_some_and(|replica| replica.id() == id && replica.halt_reason().is_none());
    // A paused process cannot notice anything, so the time allowed for detection starts when it continues.
    let awake = !machine.is_paused();
    let found = [
        (!runs, "not running"),
        (awake && machine.disk.has_blocked(), "hung disk"),
        (awake && machine.is_disk_full(), "full disk"),
    ];
    found.into_iter().filter_map(|(holds, reason)| holds.then_some(reason))
}

fn is_cut(world: &World, from: &Machine, to: &Machine) -> bool {
    let names = [from, to].map(|machine| format!("n{}", machine.id()));
    let ends = (Endpoint { name: &names[0], zone: from.zone() }, Endpoint { name: &names[1], zone: to.zone() });
    !from.is_paused() && !to.is_paused() && world.net.links(|links| links.is_cut(ends.0, ends.1))
}
