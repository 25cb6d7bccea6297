//! Replicas at the same applied index have the same rows. This includes a replica that reaches an index again after a
//! restart.

use std::collections::BTreeMap;

use stoa_protocol::message::DigestAnswer;
use stoa_protocol::{LogIndex, PartitionId};

/// The number of digests kept per partition. Replicas are sampled every few hundred milliseconds, so this covers any
/// lag within a run.
const POSITIONS_MAX: usize = 4_096;

/// The digests seen so far.
#[derive(Debug, Default)]
pub struct Digests {
    seen: BTreeMap<PartitionId, BTreeMap<LogIndex, (u64, DigestAnswer)>>,
    /// The number of comparisons between different nodes.
    pub compared: u64,
}

impl Digests {
    /// Compares a replica's digest with the first one that was seen at the same index.
    pub fn check(&mut self, node: u64, partition: PartitionId, digest: DigestAnswer) -> Option<String> {
        let seen = self.seen.entry(partition).or_default();
        if seen.len() >= POSITIONS_MAX {
            seen.pop_first();
        }
        let at = digest.applied;
        let (other, first) = seen.entry(at).or_insert_with(|| (node, digest.clone()));
        self.compared += u64::from(*other != node);
        (*first != digest)
            .then(|| format!("partition {partition} at {at}: node {other} has {first:?}, and node {node} {digest:?}"))
    }
}
