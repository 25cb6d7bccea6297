//! A snapshot's base and deltas add up: the newest version of each row in it yields the digest that the replica had in
//! memory.
//!
//! The check runs at every log purge. Checking only at the few restarts would miss bugs, because the next merge hides
//! rows that a delta lacks.

use std::collections::BTreeMap;

use stoa_protocol::versions::WRITES_VERSION;
use stoa_store::{Partition, SnapshotBase, StoreOptions};

use crate::environment::disk::SimDisk;
use crate::storage::snapshots::newest;

/// The snapshots seen so far.
#[derive(Debug, Default)]
pub struct Deltas {
    /// By node and Raft group: the index of the last snapshot, and the number of deltas of each feature group in it.
    last: BTreeMap<(u64, u64), (u64, Vec<usize>)>,
    /// The cluster version that the snapshots' formats require.
    pub version: u32,
    /// The number of checked snapshots that had deltas.
    pub added_up: u64,
    /// The number of snapshots in which a feature group had fewer deltas than before.
    pub merges: u64,
}

impl Deltas {
    /// Checks the newest snapshot of `group` on the disk of `node`, unless it was already checked.
    pub fn check(&mut self, node: u64, group: u64, disk: &SimDisk) -> Option<String> {
        let (index, chunks) = newest(disk, group, self.last.get(&(node, group)).map(|last| last.0))?;
        let deltas = SnapshotBase::read(chunks.first()?, chunks.last()?)?.deltas()?;
        self.version = WRITES_VERSION;
        let (_, before) = self.last.insert((node, group), (index, deltas.clone())).unwrap_or_default();
        self.merges += u64::from(before.iter().zip(&deltas).any(|(before, now)| now < before));
        self.added_up += u64::from(deltas.iter().any(|count| *count > 0));
        let restored = Partition::restore(StoreOptions::default(), chunks);
        let error = restored.and_then(|(mut partition, _)| partition.hydrate(usize::MAX)).err()?;
        Some(format!("node {node}, group {group}: the snapshot at {index}, with {deltas:?} deltas: {error}"))
    }
}
