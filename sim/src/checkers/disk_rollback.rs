//! A node whose disk was rolled back has forgotten acknowledgements that its peers remember. It must grant no votes and
//! acknowledge no entries until it gets another disk.

use std::collections::BTreeSet;

use stoa_raft::DurableAck;

/// Checks that `node`, which is sending `promise`, is not among the `old` nodes, whose disks were rolled back.
pub fn check(node: u64, group: u64, promise: DurableAck, old: &BTreeSet<u64>) -> Option<String> {
    old.contains(&node)
        .then(|| format!("node {node}, group {group}: it answers with {promise:?} on an old image of its disk"))
}
