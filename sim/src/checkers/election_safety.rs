//! Election safety: a Raft group has at most one leader per term. The evidence is each replica's reported role, and the
//! committed votes on its disk, which name the elected leader.

use std::collections::BTreeMap;

/// The leaders seen so far.
#[derive(Debug, Default)]
pub struct ElectionSafety {
    leaders: BTreeMap<(u64, u64), (u64, u64)>,
}

impl ElectionSafety {
    /// Checks the claim of `node` that `replica` leads `group` in `term`.
    pub fn check(&mut self, node: u64, group: u64, term: u64, replica: u64) -> Option<String> {
        let (other, other_node) = *self.leaders.entry((group, term)).or_insert((replica, node));
        (other != replica).then(|| {
            format!(
                "group {group}, term {term}: replica {other} leads, by node {other_node}, and {replica}, by node {node}"
            )
        })
    }

    /// The number of terms that had a leader, over all Raft groups.
    pub fn elections(&self) -> u64 {
        self.leaders.len() as u64
    }
}
