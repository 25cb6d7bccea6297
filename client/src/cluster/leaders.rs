//! A state machine that searches for a partition's leader. It tries the last known leader, then the leaders that
//! responses name, then the other replicas, each once per round.

use stoa_protocol::NodeId;

/// The next action of a search.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Ask this node.
    Ask(NodeId),
    /// Every replica was asked. Pause, then start a new round.
    Pause,
}

/// The search of one call.
#[derive(Debug, Clone, Default)]
pub struct LeaderSearch {
    hint: Option<NodeId>,
    tried: Vec<NodeId>,
    /// The number of replicas that have reported in this round that they know no leader.
    leaderless: usize,
}

impl LeaderSearch {
    /// Begins with the last known leader.
    pub fn new(last_known: Option<NodeId>) -> Self {
        Self { hint: last_known, ..Self::default() }
    }

    /// Chooses the next node among `replicas`, which are in the map's order, preferred leader first. Ejected nodes come
    /// last.
    pub fn next(&mut self, replicas: &[NodeId], is_ejected: impl Fn(NodeId) -> bool) -> Step {
        // A hint is followed even if the node is not in the map, which may be outdated. The caller then finds no
        // address for it.
        let live_hint = self.hint.take().filter(|node| !is_ejected(*node));
        let hint = live_hint.filter(|node| !self.tried.contains(node));
        let untried = || replicas.iter().copied().filter(|node| !self.tried.contains(node));
        let choice = hint.or_else(|| untried().min_by_key(|node| is_ejected(*node)));
        // Skip an ejected node if all other replicas know no leader, or one names a leader that was elected after it
        // was asked. Waiting for the ejected node would miss the end of the election.
        let is_elsewhere = live_hint.is_some() || self.leaderless >= replicas.len().max(3) - 1;
        let is_skipped = |node: &NodeId| is_elsewhere && is_ejected(*node);
        match choice.filter(|node| !is_skipped(node)) {
            Some(node) => {
                self.tried.push(node);
                Step::Ask(node)
            }
            None => {
                self.tried.clear();
                (self.hint, self.leaderless) = (live_hint, 0);
                Step::Pause
            }
        }
    }

    /// Records that a replica knows no leader.
    pub fn on_leaderless(&mut self) {
        self.leaderless += 1;
    }

    /// Records the leader that a node has named.
    pub fn on_hint(&mut self, leader: NodeId) {
        self.hint = Some(leader);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REPLICAS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

    #[test]
    fn the_last_known_leader_then_hints_then_the_others_once_a_round() {
        let mut search = LeaderSearch::new(Some(NodeId(2)));
        assert_eq!(search.next(&REPLICAS, |_| false), Step::Ask(NodeId(2)));
        search.on_hint(NodeId(3));
        assert_eq!(search.next(&REPLICAS, |_| false), Step::Ask(NodeId(3)));
        search.on_hint(NodeId(2)); // two nodes name each other
        assert_eq!(search.next(&REPLICAS, |_| false), Step::Ask(NodeId(1)));
        assert_eq!(search.next(&REPLICAS, |_| false), Step::Pause);
        assert_eq!(search.next(&REPLICAS, |_| false), Step::Ask(NodeId(1)));
    }

    #[test]
    fn ejected_nodes_come_last_even_if_they_led() {
        let mut search = LeaderSearch::new(Some(NodeId(1)));
        let order: Vec<_> = (0..4).map(|_| search.next(&REPLICAS, |node| node == NodeId(1))).collect();
        assert_eq!(order, [Step::Ask(NodeId(2)), Step::Ask(NodeId(3)), Step::Ask(NodeId(1)), Step::Pause]);
    }

    #[test]
    fn a_newly_elected_leader_is_asked_again_before_a_silent_node() {
        let (mut search, is_silent) = (LeaderSearch::default(), |node: NodeId| node.0 == 1);
        assert_eq!(search.next(&REPLICAS, is_silent), Step::Ask(NodeId(2)));
        search.on_leaderless();
        assert_eq!(search.next(&REPLICAS, is_silent), Step::Ask(NodeId(3)));
        search.on_hint(NodeId(2));
        assert_eq!([(); 2].map(|()| search.next(&REPLICAS, is_silent)), [Step::Pause, Step::Ask(NodeId(2))]);
    }

    #[test]
    fn a_silent_node_is_left_out_for_as_long_as_no_other_replica_hears_a_leader() {
        let (mut search, replicas) = (LeaderSearch::default(), [1, 2, 3].map(NodeId));
        for (leaderless, last) in [(2, Step::Pause), (1, Step::Ask(NodeId(1)))] {
            assert_eq!(search.next(&replicas, |node| node.0 == 1), Step::Ask(NodeId(2)));
            assert_eq!(search.next(&replicas, |node| node.0 == 1), Step::Ask(NodeId(3)));
            (0..leaderless).for_each(|_| search.on_leaderless());
            assert_eq!(search.next(&replicas, |node| node.0 == 1), last);
        }
    }
}
