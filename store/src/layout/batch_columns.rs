//! Prepares the columns of a write batch for copying into rows, with a fast path for dense 4-byte columns.

use stoa_protocol::{BatchColumn, ColumnValues, FeatureType, RowBatch};

use super::plan::{FeatureLocation, LayoutPlan};
use super::row::RowBuffer;
use crate::memory::prefetch::{prefetch, prefetch_all};

/// The number of 4-byte values in a cache line.
const LINE_ROWS: usize = 16;
/// The prefetch distance in rows. The hardware prefetcher cannot follow dozens of columns, and a batch has left the CPU
/// caches by the time it is committed.
const PREFETCH_ROWS: usize = 2 * LINE_ROWS;

/// The columns of a batch, without dropped features, sorted by their location in the row. The batch itself uses schema
/// order, which can differ.
pub(crate) struct BatchColumns<'a> {
    /// Runs of adjacent 4-byte features that have no nulls in this batch.
    fixed4: Vec<Run<'a>>,
    /// The validity bits of those features, as a byte offset in the row and a mask.
    validity_masks: Vec<(usize, u8)>,
    /// All other columns.
    pub rest: Vec<Column<'a>>,
}

/// Columns whose values are adjacent in a row.
struct Run<'a> {
    /// The offset of the first value in the row buffer.
    at: usize,
    /// One slice per feature, indexed by row.
    columns: Vec<&'a [[u8; 4]]>,
}

pub(crate) struct Column<'a> {
    pub feature: usize,
    pub loc: FeatureLocation,
    /// Its type in the batch's schema.
    pub ty: FeatureType,
    pub values: ColumnValues<'a>,
}

impl<'a> BatchColumns<'a> {
    /// The batch must match the feature group that `plan` was made for.
    pub fn new(plan: &LayoutPlan, batch: &'a RowBatch) -> Self {
        let mut all = Self { fixed4: Vec::new(), validity_masks: Vec::new(), rest: Vec::new() };
        for column in individual_columns(plan, batch) {
            match column.fixed4(batch.rows()) {
                Some(values) => all.push_fixed4(plan, &column.loc, values),
                _ => all.rest.push(column),
            }
        }
        all
    }

    fn push_fixed4(&mut self, plan: &LayoutPlan, loc: &FeatureLocation, values: &'a [[u8; 4]]) {
        prefetch_all(&values[..values.len().min(PREFETCH_ROWS + LINE_ROWS)]);
        let at = plan.starts[loc.column_group] + loc.offset;
        match self.fixed4.last_mut() {
            Some(run) if run.at + run.columns.len() * 4 == at => run.columns.push(values),
            _ => self.fixed4.push(Run { at, columns: vec![values] }),
        }
        let validity_at = plan.starts[loc.validity_group] + loc.validity_byte;
        match self.validity_masks.last_mut() {
            Some((byte, mask)) if *byte == validity_at => *mask |= loc.validity_mask,
            _ => self.validity_masks.push((validity_at, loc.validity_mask)),
        }
    }

    /// Copies one row's values of the dense 4-byte columns into `buffer`.
    #[inline]
    pub fn set_fixed4(&self, row: usize, buffer: &mut RowBuffer) {
        for Run { at, columns } in &self.fixed4 {
            // The columns are prefetched in rotation, so that each is prefetched once per cache line.
            let to_prefetch = columns.iter().skip(row % LINE_ROWS).step_by(LINE_ROWS);
            to_prefetch.filter_map(|column| column.get(row + PREFETCH_ROWS)).for_each(prefetch);
            let values = buffer.bytes[*at..*at + columns.len() * 4].as_chunks_mut::<4>().0;
            values.iter_mut().zip(columns).for_each(|(value, column)| *value = column[row]);
        }
        for (byte, mask) in &self.validity_masks {
            buffer.bytes[*byte] |= mask;
        }
    }
}

/// Lists the same columns as [`BatchColumns`], in the same order, without combining them into runs.
pub(crate) fn individual_columns<'a>(plan: &LayoutPlan, batch: &'a RowBatch) -> Vec<Column<'a>> {
    let column = |(at, column): (usize, &BatchColumn)| {
        let feature = usize::from(column.feature);
        Column { feature, loc: plan.features[feature], ty: column.ty, values: batch.column(at) }
    };
    let mut columns: Vec<Column<'a>> = batch.columns().iter().enumerate().map(column).collect();
    columns.retain(|column| !column.loc.dropped && column.feature < plan.writable);
    columns.sort_by_key(|column| (column.loc.column_group, column.loc.offset));
    columns
}

impl<'a> Column<'a> {
    /// Returns the values if they are 4 bytes wide, have no nulls and need no conversion.
    fn fixed4(&self, rows: usize) -> Option<&'a [[u8; 4]]> {
        let loc = &self.loc;
        let is_unconverted = !loc.variable && loc.storage.is_none() && loc.is_plain() && self.ty == loc.ty;
        let values = (is_unconverted && loc.width == 4).then(|| self.values.all_fixed(rows)).flatten()?;
        let (fixed4, rest) = values.as_chunks::<4>();
        (rest.is_empty() && fixed4.len() == rows).then_some(fixed4)
    }
}

#[cfg(test)]
mod tests {
    use stoa_protocol::{FeatureGroup, KeyType, RowBatchBuilder, Value};

    use super::*;
    use crate::layout::plan::COLUMN_GROUP_BYTES_MAX;

    /// Lays out six features in `order`, all but the fourth 4 bytes wide. Checks the copied values and returns the
    /// number of runs.
    fn runs(order: &[usize]) -> usize {
        use FeatureType::*;
        let features = [("a", Float32), ("b", Int32), ("c", Float32), ("d", Int64), ("e", Float32), ("f", Date)];
        let group = FeatureGroup::simple(1, "g", &[("id", KeyType::Int64)], &features);
        let plan = LayoutPlan::new(&group, COLUMN_GROUP_BYTES_MAX, order);
        let mut batch = RowBatchBuilder::new(&group, &[0, 1, 2, 3, 4, 5]);
        let key = [0; 8];
        let values = [
            Value::Float32(1.0),
            Value::Int(2),
            Value::Float32(3.0),
            Value::Int(4),
            Value::Float32(5.0),
            Value::Date(6),
        ];
        batch.upsert(&key, 1, 0, &values).unwrap();
        let batch = batch.finish().unwrap();
        let columns = BatchColumns::new(&plan, &batch);
        let mut buffer = RowBuffer::default();
        buffer.clear(&plan);
        columns.set_fixed4(0, &mut buffer);
        for (loc, value) in plan.features.iter().zip(&values) {
            let mut bytes = Vec::new();
            value.encode(loc.ty, &mut bytes).unwrap();
            let is_set = loc.width == 4;
            assert_eq!(buffer.is_present(&plan, loc), is_set);
            assert_eq!(buffer.value(&plan, loc) == bytes, is_set, "{order:?}: {loc:?}");
        }
        assert_eq!(columns.rest.iter().map(|column| column.feature).collect::<Vec<_>>(), [3]);
        columns.fixed4.len()
    }

    #[test]
    fn runs_follow_storage_order_rather_than_batch_order() {
        assert_eq!(runs(&[0, 1, 2, 3, 4, 5]), 2);
        assert_eq!(runs(&[5, 4, 2, 1, 0, 3]), 1);
        assert_eq!(runs(&[4, 0, 3, 2, 5, 1]), 2);
    }
}
