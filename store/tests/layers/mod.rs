//! Assembles snapshots with deltas, as a node does on its disk.

use bytes::Bytes;
use stoa_store::{Partition, SnapshotBase, SnapshotPart, SnapshotSource};

/// Reads these chunks as the base for the next snapshot.
pub fn base(chunks: &[Bytes]) -> Option<SnapshotBase> {
    SnapshotBase::read(chunks.first()?, chunks.last()?)
}

/// Takes a snapshot on top of `last`. Returns all its chunks and the number of new bytes.
pub fn over(partition: &Partition, last: &[Bytes]) -> (Vec<Bytes>, usize) {
    finish(partition.snapshot_with_deltas(base(last).as_ref()), last)
}

/// Like [`over`], for a snapshot that has already started.
pub fn finish(source: SnapshotSource, last: &[Bytes]) -> (Vec<Bytes>, usize) {
    let mut written = 0;
    let chunks = source.filter_map(|part| match part.expect("the snapshot is readable") {
        SnapshotPart::Kept(place) => Some(last[place as usize].clone()),
        part => part.into_chunk().inspect(|chunk| written += chunk.len()),
    });
    (chunks.collect(), written)
}
