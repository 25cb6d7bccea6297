//! One page of a scan. It is read between two commands and pins nothing.

use stoa_protocol::FeatureGroupId;
use stoa_protocol::codec::put_bytes;
use stoa_protocol::stored_rows::{RowLayout, StoredRows};

use super::chunk::Layout;
use super::chunk_writer::ChunkWriter;
use super::live::LiveRows;
use super::restore::RestoreError;
use super::rows::SortedRows;
use crate::Partition;
use crate::index::index_hash;

/// A page ends after this many bytes or examined rows, which is under a millisecond of work.
const PAGE_BYTES: usize = 256 << 10;
const PAGE_ROWS: usize = 2_048;

/// The result of [`Partition::scan`].
#[derive(Debug)]
pub struct Scanned {
    /// The rows and tombstones, including the values of dropped features.
    pub rows: StoredRows,
    /// The key to continue after, or `None` at the end.
    pub bookmark: Option<Vec<u8>>,
}

/// The sort key of a row in a partition with this index seed.
#[inline]
pub fn scan_order(seed: u64, key: &[u8]) -> (u64, &[u8]) {
    (index_hash(seed, key), key)
}

impl Partition {
    /// The next rows after a key in [`scan_order`] whose keys are `wanted`, or `None` if the group is unknown.
    ///
    /// # Errors
    /// The rows are still in the snapshot that the partition was loaded from, and it is damaged.
    pub fn scan(
        &self,
        group: FeatureGroupId,
        after: Option<&[u8]>,
        wanted: impl Fn(&[u8]) -> bool,
    ) -> Result<Option<Scanned>, RestoreError> {
        let Some(writer) = self.groups.get(&group) else { return Ok(None) };
        let after = after.map(|key| scan_order(self.space.seed, key));
        let first_hash = after.map_or(0, |(hash, _)| hash);
        let live = LiveRows::starting_at(writer, &self.space, first_hash, PAGE_ROWS);
        let mut rows = SortedRows::with_cold(live, writer, &self.space);
        rows.skip_to(first_hash)?;

        let mut encoder = ChunkWriter::new(group, Layout::Ranges, 0);
        let (mut out, mut examined, mut bookmark) = (Vec::with_capacity(PAGE_BYTES + PAGE_BYTES / 8), 0, None);
        while bookmark.is_none() && rows.step(u64::MAX, &mut encoder)?.is_some() {
            encoder.take_row(|key, row| {
                if examined == 0 && Some(scan_order(self.space.seed, key)) <= after {
                    return;
                }
                examined += 1;
                if wanted(key) {
                    put_bytes(row, &mut out);
                }
                bookmark = (examined == PAGE_ROWS || out.len() >= PAGE_BYTES).then(|| key.to_vec());
            });
        }
        let layout = RowLayout::new(&writer.group.definition, writer.whole.known);
        Ok(Some(Scanned { rows: StoredRows::new(layout, out.into()).expect("each row has its length"), bookmark }))
    }
}
