//! Builds a snapshot with a base and two deltas, and repairs its checksums after mutation.

use stoa_protocol::LogIndex;
use stoa_store::{Command, SnapshotBase, SnapshotPart, StoreOptions};
use xxhash_rust::xxh3::xxh3_64;

use crate::sample::{self, Row};
use crate::snapshot_bytes::ROWS;

const HEAD_BYTES: usize = 24;
const ENTRY_BYTES: usize = 12;
/// The offset after the feature group ID and the row count.
const ROWS_AT: usize = 12;

/// The chunks of the sample snapshot.
pub fn sample(options: StoreOptions) -> Vec<Vec<u8>> {
    let (mut partition, _) = sample::partition(options);
    let group = partition.groups().next().expect("it has groups").clone();
    let features: Vec<u16> = (0..group.features.len() as u16).collect();
    let mut chunks: Vec<Vec<u8>> = Vec::new();
    for (time, values) in [(1, Some(1)), (2, Some(2)), (3, None)] {
        let batch =
            sample::batch(&group, &features, &[Row { key: 77, time, sequence: 0, values }]).expect("it has a row");
        partition.apply(LogIndex(partition.applied().0 + 1), &Command::Write { stamp_us: 0, step: None, batch });
        let base = chunks.first().zip(chunks.last()).and_then(|(first, last)| SnapshotBase::read(first, last));
        let bytes = |part| match part {
            SnapshotPart::Kept(place) => Some(chunks[place as usize].clone()),
            part => part.into_chunk().map(Vec::from),
        };
        chunks = partition.snapshot_with_deltas(base.as_ref()).flatten().filter_map(bytes).collect();
    }
    chunks
}

/// Repairs the lengths and checksums of the chunks, including their copies in the trailer.
pub fn reseal(chunks: &mut [Vec<u8>]) {
    let mut renamed: Vec<([u8; 4], [u8; 4])> = Vec::new();
    for (head, payload) in chunks.iter_mut().filter_map(|chunk| chunk.split_first_chunk_mut::<HEAD_BYTES>()) {
        for (old, new) in &renamed {
            if let Some(at) = payload.windows(4).position(|found| found == old) {
                payload[at..at + 4].copy_from_slice(new);
            }
        }
        head[12..16].copy_from_slice(&(payload.len() as u32).to_le_bytes());
        let crc = match (head[6..8] == ROWS.to_le_bytes()).then(|| reseal_rows(payload)).flatten() {
            Some(entries_at) => crc32fast::hash(&[&head[..20], &payload[..ROWS_AT], &payload[entries_at..]].concat()),
            None => crc32fast::hash(&[&head[..20], payload].concat()),
        };
        let stored = head.last_chunk_mut().expect("it is longer");
        renamed.push((std::mem::replace(stored, crc.to_le_bytes()), crc.to_le_bytes()));
    }
}

/// Repairs the checksum of each row, and returns the offset of the row table.
fn reseal_rows(payload: &mut [u8]) -> Option<usize> {
    let number = |of: &[u8], at: usize| Some(u32::from_le_bytes(*of.get(at..)?.first_chunk()?) as usize);
    let entries_at = payload.len().checked_sub(number(payload, 8)? * ENTRY_BYTES)?;
    for entry in (entries_at..payload.len()).step_by(ENTRY_BYTES) {
        let row = number(payload, entry + 4)?..number(payload, entry + ENTRY_BYTES + 4).unwrap_or(entries_at);
        let sum = xxh3_64(payload.get(row).unwrap_or_default()) as u32;
        payload[entry + 8..entry + 12].copy_from_slice(&sum.to_le_bytes());
    }
    Some(entries_at)
}
