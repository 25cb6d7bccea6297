//! Log matching: if two logs of a Raft group have an entry with the same index and term, they are identical up to that
//! entry. Comparing each entry's content and its predecessor's term proves this by induction.

use std::collections::BTreeMap;

/// The hash of each entry seen so far and the term of its predecessor, by Raft group, index and term.
#[derive(Debug, Default)]
pub struct LogMatching {
    entries: BTreeMap<(u64, u64, u64), SeenEntry>,
}

#[derive(Debug, Clone, Copy)]
struct SeenEntry {
    node: u64,
    hash: u64,
    before: Option<u64>,
}

impl LogMatching {
    /// Checks an entry that `node` has written. `before` is the term of the previous entry, if it is known.
    pub fn check(
        &mut self,
        node: u64,
        group: u64,
        (index, term): (u64, u64),
        hash: u64,
        before: Option<u64>,
    ) -> Option<String> {
        let known = self.entries.entry((group, index, term)).or_insert(SeenEntry { node, hash, before });
        let other = known.node;
        if known.hash != hash {
            return Some(format!("group {group}, entry {index} of term {term}: nodes {other} and {node} differ in it"));
        }
        match (known.before, before) {
            (Some(theirs), Some(mine)) if theirs != mine => Some(format!(
                "group {group}, entry {index} of term {term}: on node {other} it follows one of term {theirs}, on node \
                 {node} one of term {mine}"
            )),
            _ => {
                known.before = known.before.or(before);
                None
            }
        }
    }

    /// The number of distinct entries seen.
    pub fn entries(&self) -> u64 {
        self.entries.len() as u64
    }
}
