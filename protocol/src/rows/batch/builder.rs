//! Builds batches, either row by row or from columns.

use super::column_builder::{BuilderColumn, ColumnAppender};
use super::{BATCH_FORMAT, BATCH_MAGIC, FLAG_OPS, FLAG_SEQUENCES, RowBatch, RowOp};
use crate::model::catalog::FeatureGroup;
use crate::rows::buffer::ReusableBuffer;
use crate::rows::columns::RowColumns;
use crate::rows::pool::Pool;
use crate::values::types::{FeatureType, Width};
use crate::values::value::{Value, ValueError};
use crate::wire::codec::Wire;
use crate::wire::ids::FeatureGroupId;
use crate::wire::limits::{BATCH_BYTES_MAX, BATCH_ROWS_MAX};

/// Builds a batch row by row.
#[derive(Debug, Clone)]
pub struct RowBatchBuilder {
    group: FeatureGroupId,
    schema_version: u32,
    keys: ReusableBuffer,
    key_ends: Vec<u32>,
    event_times: Vec<i64>,
    sequences: Vec<u64>,
    ops: Vec<u8>,
    columns: Vec<BuilderColumn>,
    size: BatchSize,
}

/// Estimates the encoded size of a batch without encoding its rows.
#[derive(Debug, Clone, Copy)]
pub struct BatchSize {
    columns: usize,
    /// The fixed bytes per row, excluding variable-width data and validity bits.
    row_bytes: usize,
    rows: usize,
    bytes: usize,
}

impl BatchSize {
    /// The size of an empty batch with columns of these types.
    pub fn new(types: impl Iterator<Item = FeatureType>) -> Self {
        // Every row has a key offset, an event time, a sequence and an operation.
        let (mut columns, mut row_bytes) = (0, 4 + 8 + 8 + 1);
        for ty in types {
            columns += 1;
            row_bytes += match ty.width() {
                Width::Fixed(width) => width,
                Width::Variable => 4,
            };
        }
        Self { columns, row_bytes, rows: 0, bytes: 64 + 32 + columns * 32 }
    }

    /// Number of rows.
    #[inline]
    pub fn rows(&self) -> usize {
        self.rows
    }

    /// Adds a row whose key and variable-width values total `variable_bytes`.
    #[inline]
    pub fn add(&mut self, variable_bytes: usize) {
        self.add_all(1, variable_bytes);
    }

    /// Adds rows whose keys and variable-width values total `variable_bytes`.
    #[inline]
    pub(super) fn add_all(&mut self, rows: usize, variable_bytes: usize) {
        let flags = |rows: usize| self.columns * rows.div_ceil(8);
        self.bytes += rows * self.row_bytes + variable_bytes + flags(self.rows + rows) - flags(self.rows);
        self.rows += rows;
    }

    /// The size of the finished batch, overestimated by at most 8 bytes per part.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether another row with `row_bytes` of key and variable-width data would exceed a batch limit.
    #[inline]
    pub fn is_full(&self, row_bytes: usize) -> bool {
        let bytes = self.bytes();
        // This test nearly always decides, and avoids the division below.
        if self.rows < BATCH_ROWS_MAX && 2 * bytes + 64 + row_bytes <= BATCH_BYTES_MAX {
            return false;
        }
        let per_row = bytes / self.rows.max(1) + 64;
        self.rows + 1 > BATCH_ROWS_MAX || bytes + row_bytes + per_row > BATCH_BYTES_MAX
    }
}

impl RowBatchBuilder {
    /// An empty batch for the features at these positions in `group`. The positions are sorted and deduplicated.
    pub fn new(group: &FeatureGroup, features: &[u16]) -> Self {
        let mut features = features.to_vec();
        features.sort_unstable();
        features.dedup();
        let columns = features.into_iter().map(|feature| {
            let of = &group.features[usize::from(feature)];
            BuilderColumn::new(feature, of.ty, of.storage)
        });
        Self::of_columns(group.id, group.schema_version, columns.collect())
    }

    /// An empty batch with the same feature group, schema version and columns as `batch`.
    pub(super) fn like(batch: &RowBatch) -> Self {
        let columns = batch.columns().iter().map(|column| (column.feature, column.ty));
        Self::of_types(batch.group(), batch.schema_version(), columns)
    }

    /// An empty batch for encoded values. The features must ascend.
    pub(super) fn of_types(
        group: FeatureGroupId,
        schema_version: u32,
        columns: impl Iterator<Item = (u16, FeatureType)>,
    ) -> Self {
        Self::of_columns(group, schema_version, columns.map(|(at, ty)| BuilderColumn::new(at, ty, None)).collect())
    }

    /// Adds the rows `row(0)` to `row(count - 1)` of a batch that this one is [like](Self::like).
    pub(super) fn extend_from(&mut self, batch: &RowBatch, count: usize, row: impl Fn(usize) -> usize) {
        self.extend_columns(count, |at, column| {
            let values = batch.column(at);
            match (values.all_fixed(batch.rows()), batch.columns()[at].ty.width()) {
                (Some(all), Width::Fixed(4)) => column.append(|at| Some(&all.as_chunks::<4>().0[row(at)][..])),
                (Some(all), Width::Fixed(8)) => column.append(|at| Some(&all.as_chunks::<8>().0[row(at)][..])),
                _ => column.append(|at| values.value(row(at))),
            }
        });
        for row in (0..count).map(row) {
            self.push_row(batch.key(row), batch.event_time(row), batch.sequence(row), batch.op(row), 0);
        }
    }

    /// Appends `count` values to each column. The caller then adds the rows' keys.
    fn extend_columns(&mut self, count: usize, mut append: impl FnMut(usize, ColumnAppender<'_>)) {
        let (first_row, mut variable_bytes) = (self.rows(), 0);
        for (at, column) in self.columns.iter_mut().enumerate() {
            let before = column.values.len();
            append(at, ColumnAppender { column, first_row, count });
            if column.ty.width() == Width::Variable {
                variable_bytes += column.values.len() - before;
            }
        }
        self.size.add_all(0, variable_bytes);
    }

    /// Adds a row whose values are already encoded.
    pub(crate) fn push_encoded<'v>(
        &mut self,
        key: &[u8],
        (event_time, sequence): (i64, u64),
        op: RowOp,
        value: impl Fn(usize) -> Option<&'v [u8]>,
    ) {
        let (index, mut variable_bytes) = (self.rows(), 0);
        for (at, column) in self.columns.iter_mut().enumerate() {
            let value = value(at);
            match value {
                Some(bytes) => column.values.extend_from_slice(bytes),
                None => column.encode(&Value::Null).expect("a Null fits every type"),
            }
            column.set_valid(index, value.is_some());
            if column.ty.width() == Width::Variable {
                column.ends.push(column.values.len() as u32);
                variable_bytes += value.map_or(0, <[u8]>::len);
            }
        }
        self.push_row(key, event_time, sequence, op, variable_bytes);
    }

    fn of_columns(group: FeatureGroupId, schema_version: u32, columns: Vec<BuilderColumn>) -> Self {
        Self {
            group,
            schema_version,
            keys: ReusableBuffer::default(),
            key_ends: vec![0],
            event_times: Vec::new(),
            sequences: Vec::new(),
            ops: Vec::new(),
            size: BatchSize::new(columns.iter().map(|column| column.ty)),
            columns,
        }
    }

    /// The features of the batch, ascending: the order of `values` in [`RowBatchBuilder::upsert`].
    pub fn features(&self) -> impl Iterator<Item = u16> {
        self.columns.iter().map(|column| column.feature)
    }

    /// Number of rows so far.
    pub fn rows(&self) -> usize {
        self.event_times.len()
    }

    /// The size of the finished batch, overestimated by at most 8 bytes per part.
    pub fn bytes(&self) -> usize {
        self.size.bytes()
    }

    /// Whether another row with `row_bytes` of key and variable-width data would exceed a batch limit.
    pub fn is_full(&self, row_bytes: usize) -> bool {
        self.size.is_full(row_bytes)
    }

    /// Adds an upsert. `values` must be in the order of [`RowBatchBuilder::features`]. If a value is invalid, the batch
    /// is unchanged and the error includes the feature's position.
    pub fn upsert(
        &mut self,
        key: &[u8],
        event_time: i64,
        sequence: u64,
        values: &[Value],
    ) -> Result<(), (u16, ValueError)> {
        assert_eq!(values.len(), self.columns.len(), "a value for each feature of the batch");
        let (row, mut variable_bytes) = (self.rows(), 0);
        for (at, value) in values.iter().enumerate() {
            let column = &mut self.columns[at];
            let before = column.values.len();
            if let Err(error) = column.encode(value) {
                let feature = column.feature;
                self.columns[..at].iter_mut().for_each(|column| column.remove_last(row));
                return Err((feature, error));
            }
            column.set_valid(row, !matches!(value, Value::Null));
            if column.ty.width() == Width::Variable {
                column.ends.push(column.values.len() as u32);
                variable_bytes += column.values.len() - before;
            }
        }
        self.push_row(key, event_time, sequence, RowOp::Upsert, variable_bytes);
        Ok(())
    }

    /// Adds an upsert with sequence 0. Nothing is validated: each value must be a valid encoding for its feature.
    pub fn upsert_encoded(&mut self, key: &[u8], event_time: i64, values: &[Option<&[u8]>]) {
        assert_eq!(values.len(), self.columns.len(), "a value for each feature of the batch");
        self.push_encoded(key, (event_time, 0), RowOp::Upsert, |at| values[at]);
    }

    /// Adds an upsert with sequence 0 for each key. `append` gets the index of each column, and must append its values.
    /// For several rows, this is much faster than [`Self::upsert_encoded`]. Nothing is validated.
    pub fn upsert_by_column<'k>(
        &mut self,
        keys: impl ExactSizeIterator<Item = &'k [u8]>,
        event_time: i64,
        append: impl FnMut(usize, ColumnAppender<'_>),
    ) {
        self.extend_columns(keys.len(), append);
        keys.for_each(|key| self.push_row(key, event_time, 0, RowOp::Upsert, 0));
    }

    /// Adds the rows at `indexes`, in that order. Nothing is validated: the caller guarantees that the columns match
    /// those of the batch and that the values can be quantized.
    pub fn extend(&mut self, rows: &RowColumns, indexes: &[u32]) {
        assert_eq!(rows.columns.len(), self.columns.len(), "a column for each feature of the batch");
        let (row, count) = (self.rows(), indexes.len());
        let mut variable_bytes = self.keys.len();
        rows.keys.gather(indexes, None, &mut self.keys, &mut self.key_ends);
        variable_bytes = self.keys.len() - variable_bytes;
        for (column, source) in self.columns.iter_mut().zip(&rows.columns) {
            assert_eq!(source.ty(), column.ty, "the values of feature {}", column.feature);
            let before = column.values.len();
            source.gather(indexes, &mut column.values, &mut column.ends);
            if column.ty.width() == Width::Variable {
                variable_bytes += column.values.len() - before;
            }
            match source.valid() {
                None => column.set_all_valid(row, count),
                Some(valid) => column.set_valid_of(row, indexes, valid),
            }
        }
        self.event_times.extend(indexes.iter().map(|index| rows.event_times[*index as usize]));
        self.sequences.resize(row + count, 0);
        self.ops.resize(row + count, 0);
        self.size.add_all(count, variable_bytes);
    }

    /// Sets the sequences of the last rows, which [`Self::extend`] leaves at 0.
    pub fn set_last_sequences(&mut self, sequences: impl ExactSizeIterator<Item = u64>) {
        let first = self.rows().checked_sub(sequences.len()).expect("at most one sequence for each row");
        self.sequences.truncate(first);
        self.sequences.extend(sequences);
    }

    /// Adds a delete.
    pub fn delete(&mut self, key: &[u8], event_time: i64, sequence: u64) {
        let row = self.rows();
        for column in &mut self.columns {
            column.encode(&Value::Null).expect("a Null fits every type");
            column.set_valid(row, false);
            if column.ty.width() == Width::Variable {
                column.ends.push(column.values.len() as u32);
            }
        }
        self.push_row(key, event_time, sequence, RowOp::Delete, 0);
    }

    /// `variable_bytes` counts the row's variable-width values, but not its key.
    #[inline]
    fn push_row(&mut self, key: &[u8], event_time: i64, sequence: u64, op: RowOp, variable_bytes: usize) {
        self.keys.extend_from_slice(key);
        self.size.add(key.len() + variable_bytes);
        self.key_ends.push(self.keys.len() as u32);
        self.event_times.push(event_time);
        self.sequences.push(sequence);
        self.ops.push(u8::from(op == RowOp::Delete));
    }

    /// Returns the batch, or `None` if it has no rows. The caller must have kept it within the batch limits (see
    /// [`RowBatchBuilder::is_full`]).
    pub fn finish(mut self) -> Option<RowBatch> {
        self.take()
    }

    /// Like [`Self::finish`], but leaves the builder empty and keeps its buffers for the next batch.
    pub fn take(&mut self) -> Option<RowBatch> {
        let encoded = self.encode_into(Vec::new())?;
        Some(RowBatch::parse(encoded.into()).expect("what the builder lays out is a batch"))
    }

    /// Like [`Self::take`], but encodes the batch into a buffer from the pool.
    pub fn take_in(&mut self, pool: &Pool) -> Option<RowBatch> {
        let encoded = self.encode_into(pool.take_buffer(self.bytes()))?;
        Some(RowBatch::parse(pool.lend(encoded)).expect("what the builder lays out is a batch"))
    }

    fn encode_into(&mut self, memory: Vec<u8>) -> Option<Vec<u8>> {
        if self.rows() == 0 {
            return None;
        }
        let mut out = ReusableBuffer::reusing(memory);
        out.reserve(self.bytes());
        let with_sequences = self.sequences.iter().any(|&s| s != 0);
        let with_ops = self.ops.iter().any(|&op| op != 0);
        let mut header = Vec::new();
        BATCH_MAGIC.put(&mut header);
        BATCH_FORMAT.put(&mut header);
        ((u16::from(with_sequences) * FLAG_SEQUENCES) | (u16::from(with_ops) * FLAG_OPS)).put(&mut header);
        self.group.put(&mut header);
        self.schema_version.put(&mut header);
        (self.rows() as u32).put(&mut header);
        (self.columns.len() as u32).put(&mut header);
        0u32.put(&mut header);
        out.extend_from_slice(&header);
        put_ends(&self.key_ends, &mut out);
        put_part(&self.keys, &mut out);
        out.extend_from_numbers(self.event_times.iter().map(|time| time.to_le_bytes()));
        if with_sequences {
            out.extend_from_numbers(self.sequences.iter().map(|sequence| sequence.to_le_bytes()));
        }
        if with_ops {
            put_part(&self.ops, &mut out);
        }
        for column in &self.columns {
            header.clear();
            column.feature.put(&mut header);
            column.ty.put(&mut header);
            put_part(&header, &mut out);
            put_part(&column.validity, &mut out);
            if column.ty.width() == Width::Variable {
                put_ends(&column.ends, &mut out);
            }
            put_part(&column.values, &mut out);
        }
        self.clear();
        Some(out.into_vec())
    }

    fn clear(&mut self) {
        self.keys.clear();
        self.key_ends.truncate(1);
        self.event_times.clear();
        self.sequences.clear();
        self.ops.clear();
        for column in &mut self.columns {
            column.validity.clear();
            column.ends.truncate(1);
            column.values.clear();
        }
        self.size = BatchSize::new(self.columns.iter().map(|column| column.ty));
    }
}

fn put_part(bytes: &[u8], out: &mut ReusableBuffer) {
    out.extend_from_slice(bytes);
    out.pad();
}

fn put_ends(ends: &[u32], out: &mut ReusableBuffer) {
    out.extend_from_numbers(ends.iter().map(|end| end.to_le_bytes()));
    out.pad();
}
