//! Snapshots with deltas, put together as a node does on its disk.

use bytes::Bytes;
use stoa_store::{Partition, SnapshotBase, SnapshotPart, SnapshotSource};

/// What the next snapshot knows of these chunks.
pub fn base(chunks: &[Bytes]) -> Option<SnapshotBase> {
    SnapshotBase::read(chunks.first()?, chunks.last()?)
}

/// The chunks of a snapshot over the `last` one, and how many bytes of them are new.
pub fn over(partition: &Partition, last: &[Bytes]) -> (Vec<Bytes>, usize) {
    finish(partition.snapshot_with_deltas(base(last).as_ref()), last)
}

/// The same of one that was begun before.
pub fn finish(source: SnapshotSource, last: &[Bytes]) -> (Vec<Bytes>, usize) {
    let mut written = 0;
    let chunks = source.filter_map(|part| match part.expect("the snapshot is readable") {
        SnapshotPart::Kept(place) => Some(last[place as usize].clone()),
        part => part.into_chunk().inspect(|chunk| written += chunk.len()),
    });
    (chunks.collect(), written)
}
