//! If a health report says that a node can stop, every group in which it votes has a working, mutually connected
//! quorum without it. "Healthy" says so of every node.

use std::collections::BTreeMap;
use std::time::Duration;

use stoa_protocol::{NodeId, PartitionId, ReplicaId};
use tokio::time::Instant;

/// The checker's name.
pub const NAME: &str = "a node reported as safe to stop can stop";
/// How long a fault may go unnoticed.
pub const DETECTION: Duration = Duration::from_secs(10);

type Voter = (ReplicaId, NodeId);
/// Each group's voters: two sets during a membership change.
pub type VoterSets = BTreeMap<PartitionId, Vec<Vec<Voter>>>;

/// Something that keeps voters from forming a quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Impairment {
    /// A voter does not work, for this reason.
    Voter(Voter, &'static str),
    /// No message gets from the first node to the second.
    Link(NodeId, NodeId),
}

/// The current voters and impairments, and since when each has existed without interruption.
#[derive(Debug, Default)]
pub struct CanStop {
    sets: VoterSets,
    voters: BTreeMap<(PartitionId, Voter), Instant>,
    impairments: BTreeMap<(PartitionId, Impairment), Instant>,
}

fn renew<K: Ord + Copy>(since: &mut BTreeMap<K, Instant>, current: impl IntoIterator<Item = K>, now: Instant) {
    *since = current.into_iter().map(|key| (key, since.get(&key).copied().unwrap_or(now))).collect();
}

impl CanStop {
    /// Records the true state of the cluster.
    pub fn observe(&mut self, sets: VoterSets, impairments: Vec<(PartitionId, Impairment)>, now: Instant) {
        let voters = sets.iter().flat_map(|(group, sets)| sets.iter().flatten().map(|voter| (*group, *voter)));
        renew(&mut self.voters, voters, now);
        renew(&mut self.impairments, impairments, now);
        self.sets = sets;
    }

    /// The nodes that a report requested at `asked` must not allow to stop, each with a reason. Every set has three
    /// voters (see [`super::voter_sets`]), so a quorum without one needs both others.
    pub fn needed(&self, asked: Instant) -> BTreeMap<NodeId, String> {
        let is_old = |since: Instant| since + DETECTION <= asked;
        let mut needed = BTreeMap::new();
        for (&(group, impairment), since) in self.impairments.iter().filter(|(_, since)| is_old(**since)) {
            for set in &self.sets[&group] {
                for voter in set.iter().filter(|voter| is_old(self.voters[&(group, **voter)])) {
                    let is_other = |node| node != voter.1 && set.iter().any(|(_, member)| *member == node);
                    let breaks_quorum = match impairment {
                        Impairment::Voter(other, _) => other != *voter && set.contains(&other),
                        Impairment::Link(from, to) => is_other(from) && is_other(to),
                    };
                    if breaks_quorum {
                        let age = asked - *since;
                        needed.insert(voter.1, format!("group {group} has been impaired for {age:?}: {impairment:?}"));
                    }
                }
            }
        }
        needed
    }

    /// Checks a report that was requested at `asked` and has just arrived.
    pub fn check(&self, asked: Instant, healthy: bool, stoppable: &[NodeId]) -> Option<String> {
        let (node, reason) = self.needed(asked).into_iter().find(|(node, _)| healthy || stoppable.contains(node))?;
        Some(format!("reports that node {node} can stop (healthy: {healthy}), but {reason}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: PartitionId = PartitionId(2);

    fn voter(node: u64) -> Voter {
        (ReplicaId(node + 10), NodeId(node))
    }

    fn needed(sets: &[[u64; 3]], impairment: Impairment, lasted: Duration) -> Vec<u64> {
        let (mut checker, start) = (CanStop::default(), crate::environment::clock::now());
        let sets = VoterSets::from([(GROUP, sets.iter().map(|set| set.map(voter).to_vec()).collect())]);
        for at in [start, start + lasted] {
            checker.observe(sets.clone(), vec![(GROUP, impairment)], at);
        }
        let needed: Vec<_> =
            (1..=5).filter(|n| checker.check(start + lasted, false, &[NodeId(*n)]).is_some()).collect();
        assert_eq!(checker.check(start + lasted, true, &[]).is_some(), !needed.is_empty());
        needed
    }

    #[test]
    fn a_failed_voter_makes_the_others_needed_after_the_detection_time() {
        let down = Impairment::Voter(voter(1), "not running");
        assert!(needed(&[[1, 2, 3]], down, DETECTION / 2).is_empty());
        assert_eq!(needed(&[[1, 2, 3]], down, DETECTION), [2, 3]);
        assert_eq!(needed(&[[4, 2, 3], [1, 2, 3]], down, DETECTION), [2, 3]);
    }

    #[test]
    fn a_cut_link_makes_the_third_voter_of_each_set_needed() {
        assert_eq!(needed(&[[1, 2, 3], [4, 2, 3]], Impairment::Link(NodeId(2), NodeId(3)), DETECTION), [1, 4]);
    }
}
