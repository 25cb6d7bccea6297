//! Base and deltas add up: the rows of a snapshot, each as its newest run has it, come to the digest that the replica had in memory.
//! Asked when the log is purged for it, and not only at the few starts: the next merge would hide what a delta lacks.

use std::collections::BTreeMap;

use stoa_protocol::versions::WRITES_VERSION;
use stoa_store::{Partition, SnapshotBase, StoreOptions};

use crate::disk::SimDisk;
use crate::observe::snapshots::newest;

/// The snapshots seen so far.
#[derive(Debug, Default)]
pub struct Deltas {
    /// By node and group: the index of the last one, and the deltas of each feature group in it.
    last: BTreeMap<(u64, u64), (u64, Vec<usize>)>,
    /// The cluster version that their formats need.
    pub version: u32,
    /// Those that had deltas.
    pub added_up: u64,
    /// Those in which a feature group had fewer than before.
    pub merges: u64,
}

impl Deltas {
    /// Judges the newest snapshot of `group` on the disk of `node`, once.
    pub fn judge(&mut self, node: u64, group: u64, disk: &SimDisk) -> Option<String> {
        let (index, chunks) = newest(disk, group, self.last.get(&(node, group)).map(|last| last.0))?;
        let deltas = SnapshotBase::read(chunks.first()?, chunks.last()?)?.deltas()?;
        self.version = WRITES_VERSION;
        let (_, before) = self.last.insert((node, group), (index, deltas.clone())).unwrap_or_default();
        self.merges += u64::from(before.iter().zip(&deltas).any(|(before, now)| now < before));
        self.added_up += u64::from(deltas.iter().any(|count| *count > 0));
        let restored = Partition::restore(StoreOptions::default(), chunks);
        let error = restored.and_then(|(mut partition, _)| partition.thaw(usize::MAX)).err()?;
        Some(format!("node {node}, group {group}: the snapshot at {index}, with {deltas:?} deltas: {error}"))
    }
}
