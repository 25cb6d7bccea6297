//! Encodes rows into snapshot chunks, in either [`ChunkLayout`]. docs/internals/snapshots.md specifies the format.

use bytes::Bytes;
use stoa_protocol::{FeatureGroupId, Wire};

use super::chunk::{
    CHUNK_BYTES_CLOSED, ChunkFormat, ChunkKind, ChunkLayout, HEAD_BYTES, ROWS_HEAD_BYTES, crc_of, row_checksum,
    seal_in_place,
};
use super::row::{REMOVED, TOMBSTONE, WITH_TIMES, WITHOUT_TIMES};
use super::trailer::ChunkEntry;
use crate::layout::plan::LayoutPlan;
use crate::layout::row::RowBuffer;
use crate::memory::arena::ArenaRef;

/// The capacity of a snapshot file, and the size at which a chunk is closed in [`ChunkLayout::Runs`]. The margin lets a
/// chunk fit in one file, so that it can be memory-mapped, unless its last row is huge.
const FILE_BYTES: usize = 4 << 20;
const RUN_CHUNK_BYTES_CLOSED: usize = FILE_BYTES - (256 << 10);

const ROWS_AT: usize = HEAD_BYTES + ROWS_HEAD_BYTES;

/// Builds chunks from rows, which must be added in order of hash and key.
#[derive(Default)]
pub(crate) struct ChunkWriter {
    group: FeatureGroupId,
    layout: ChunkLayout,
    /// Room for the frame and payload headers, followed by the rows, so that the headers can be filled in without a
    /// copy.
    out: Vec<u8>,
    /// For each row, the upper half of its hash, its payload offset and its checksum.
    entries: Vec<[u32; 3]>,
    first_hash: u64,
    format: ChunkFormat,
    /// An estimate of the bytes still to be written.
    expected_bytes: usize,
    /// The total length of keys and variable-width values in all chunks so far.
    pub variable_bytes: u64,
}

impl ChunkWriter {
    /// `logical_bytes` estimates the size of all rows, to size the buffer.
    pub fn new(group: FeatureGroupId, layout: ChunkLayout, logical_bytes: u64) -> Self {
        Self { group, layout, expected_bytes: logical_bytes as usize / 4 * 5, ..Self::default() }
    }

    /// The size of the rows in the current chunk.
    pub fn row_bytes(&self) -> usize {
        self.out.len().saturating_sub(ROWS_AT)
    }

    pub fn is_full(&self) -> bool {
        match self.layout {
            ChunkLayout::Ranges => self.row_bytes() >= CHUNK_BYTES_CLOSED,
            ChunkLayout::Runs => self.row_bytes() + size_of_val(&self.entries[..]) >= RUN_CHUNK_BYTES_CLOSED,
        }
    }

    /// Adds `version`, which is a row or a tombstone. `read` appends the variable-width value that one of its
    /// references points to.
    #[inline]
    pub fn put(
        &mut self,
        (hash, key): (u64, &[u8]),
        plan: &LayoutPlan,
        version: &RowBuffer,
        read: impl Fn(ArenaRef, &mut Vec<u8>),
    ) {
        self.begin_row(hash, key, (version.event_time(), version.sequence()));
        let out = &mut self.out;
        if let Some(stamp_us) = version.tombstone(plan) {
            out.push(TOMBSTONE);
            return stamp_us.put(out);
        }
        let mut put_variable = |reference: ArenaRef, out: &mut Vec<u8>| {
            self.variable_bytes += reference.len() as u64;
            (reference.len() as u32).put(out);
            read(reference, out);
        };
        match version.times(plan) {
            None => out.push(WITHOUT_TIMES),
            Some(times) => {
                self.format = ChunkFormat::Times;
                out.push(WITH_TIMES);
                put_variable(times, out);
            }
        }
        match &plan.full {
            Some(full) if full.is(version) => full.put(version, out),
            _ => put_values(plan, version, out, put_variable),
        }
    }

    /// Adds a marker for a removed key. In a delta, it hides the key's rows in the base and in older deltas.
    pub fn put_removed(&mut self, hash: u64, key: &[u8]) {
        self.begin_row(hash, key, (0, 0));
        self.out.push(REMOVED);
    }

    /// Removes the only row, if there is one, and calls `visit` with its key and its complete encoding.
    pub fn take_row<V>(&mut self, visit: impl FnOnce(&[u8], &[u8]) -> V) -> Option<V> {
        self.entries.pop()?;
        let row = &self.out[ROWS_AT..];
        Some(visit(&row[2..][..usize::from(u16::from_le_bytes([row[0], row[1]]))], row))
    }

    /// Finishes the current chunk, unless it is empty. The next row starts a new one.
    pub fn close(&mut self) -> Option<(Bytes, ChunkEntry)> {
        self.end_row()?;
        let (mut out, rows) = (std::mem::take(&mut self.out), self.entries.len() as u32);
        out[HEAD_BYTES..ROWS_AT].copy_from_slice(&[self.group.to_bytes(), rows.to_bytes()].concat());
        let mut format = std::mem::replace(&mut self.format, ChunkFormat::NoTimes);
        match self.layout {
            ChunkLayout::Ranges => {
                let shift = rows * self.layout.entry_bytes() as u32;
                let fields = self.entries.drain(..).flat_map(|[upper, at, _]| [upper, at + shift]);
                out.splice(ROWS_AT..ROWS_AT, fields.flat_map(u32::to_le_bytes));
            }
            ChunkLayout::Runs => {
                self.entries
                    .drain(..)
                    .for_each(|entry| out.extend_from_slice(entry.map(u32::to_le_bytes).as_flattened()));
                self.expected_bytes = self.expected_bytes.saturating_sub(out.len());
                format = ChunkFormat::Runs;
            }
        }
        let chunk = seal_in_place(ChunkKind::Rows, format, out);
        let entry = ChunkEntry { first_hash: self.first_hash, rows, crc: crc_of(&chunk) };
        Some((chunk, entry))
    }

    #[inline]
    fn begin_row(&mut self, hash: u64, key: &[u8], (event_time, sequence): (i64, u64)) {
        if self.end_row().is_none() {
            self.first_hash = hash;
            self.out.reserve((ROWS_AT + self.expected_bytes).min(FILE_BYTES));
            self.out.resize(ROWS_AT, 0);
        }
        self.entries.push([(hash >> 32) as u32, (self.out.len() - HEAD_BYTES) as u32, 0]);
        self.variable_bytes += key.len() as u64;
        self.out.extend_from_slice(&(key.len() as u16).to_le_bytes());
        self.out.extend_from_slice(key);
        self.out.extend_from_slice([event_time.to_le_bytes(), sequence.to_le_bytes()].as_flattened());
    }

    /// Stores the checksum of the last row. Returns `None` if the chunk has no rows.
    #[inline]
    fn end_row(&mut self) -> Option<()> {
        let [_, at, checksum] = self.entries.last_mut()?;
        if self.layout == ChunkLayout::Runs {
            *checksum = row_checksum(&self.out[HEAD_BYTES + *at as usize..]);
        }
        Some(())
    }
}

/// Appends the validity bitmap, the explicit-null bitmap and the values.
fn put_values(
    plan: &LayoutPlan,
    version: &RowBuffer,
    out: &mut Vec<u8>,
    mut put_variable: impl FnMut(ArenaRef, &mut Vec<u8>),
) {
    let validity = out.len();
    let nulls = validity + plan.features.len().div_ceil(8);
    out.resize(nulls + plan.defaults.len().div_ceil(8), 0);
    for (bit, (feature, _)) in plan.defaults.iter().enumerate() {
        let written = version.is_null(plan, &plan.features[usize::from(*feature)]);
        out[nulls + bit / 8] |= u8::from(written) << (bit % 8);
    }
    for (feature, loc) in plan.features.iter().enumerate() {
        if !version.has_value(plan, feature) {
            continue;
        }
        out[validity + feature / 8] |= 1 << (feature % 8);
        match version.reference(plan, loc) {
            None => out.extend_from_slice(&version.fixed(plan, feature).expect("it holds one")),
            Some(reference) => put_variable(reference, out),
        }
    }
}
