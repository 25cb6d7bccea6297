//! Prepares the columns of a write batch for copying into rows, with a fast path for dense 4-byte columns.

use stoa_protocol::{BatchColumn, ColumnValues, FeatureType, RowBatch};

use super::plan::{FeaturePlace, LanePlan};
use super::row::RowBuffer;
use crate::memory::prefetch::{prefetch, prefetch_all};

/// The number of 4-byte values in a cache line.
const LINE_ROWS: usize = 16;
/// The prefetch distance in rows. The hardware prefetcher cannot follow dozens of columns, and a batch has left the CPU
/// caches by the time it is committed.
const AHEAD: usize = 2 * LINE_ROWS;

/// The columns of a batch, without dropped features, sorted by their location in the row. The batch itself uses schema
/// order, which can differ.
pub(crate) struct BatchColumns<'a> {
    /// Runs of adjacent 4-byte features that have no nulls in this batch.
    fours: Vec<Run<'a>>,
    /// The validity bits of those features, as a byte offset in the row and a mask.
    present: Vec<(usize, u8)>,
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
    pub place: FeaturePlace,
    /// Its type in the batch's schema.
    pub ty: FeatureType,
    pub values: ColumnValues<'a>,
}

impl<'a> BatchColumns<'a> {
    /// The batch must match the feature group that `plan` was made for.
    pub fn new(plan: &LanePlan, batch: &'a RowBatch) -> Self {
        let mut all = Self { fours: Vec::new(), present: Vec::new(), rest: Vec::new() };
        for column in one_by_one(plan, batch) {
            match column.fours(batch.rows()) {
                Some(values) => all.push_fours(plan, &column.place, values),
                _ => all.rest.push(column),
            }
        }
        all
    }

    fn push_fours(&mut self, plan: &LanePlan, place: &FeaturePlace, values: &'a [[u8; 4]]) {
        prefetch_all(&values[..values.len().min(AHEAD + LINE_ROWS)]);
        let at = plan.starts[place.lane] + place.offset;
        match self.fours.last_mut() {
            Some(run) if run.at + run.columns.len() * 4 == at => run.columns.push(values),
            _ => self.fours.push(Run { at, columns: vec![values] }),
        }
        let validity_at = plan.starts[place.validity_lane] + place.validity_byte;
        match self.present.last_mut() {
            Some((byte, mask)) if *byte == validity_at => *mask |= place.validity_mask,
            _ => self.present.push((validity_at, place.validity_mask)),
        }
    }

    /// Copies one row's values of the dense 4-byte columns into `version`.
    #[inline]
    pub fn set_fours(&self, row: usize, version: &mut RowBuffer) {
        for Run { at, columns } in &self.fours {
            // The columns are prefetched in rotation, so that each is prefetched once per cache line.
            let in_turn = columns.iter().skip(row % LINE_ROWS).step_by(LINE_ROWS);
            in_turn.filter_map(|column| column.get(row + AHEAD)).for_each(prefetch);
            let values = version.bytes[*at..*at + columns.len() * 4].as_chunks_mut::<4>().0;
            values.iter_mut().zip(columns).for_each(|(value, column)| *value = column[row]);
        }
        for (byte, mask) in &self.present {
            version.bytes[*byte] |= mask;
        }
    }
}

/// Lists the same columns as [`BatchColumns`], in the same order, without combining them into runs.
pub(crate) fn one_by_one<'a>(plan: &LanePlan, batch: &'a RowBatch) -> Vec<Column<'a>> {
    let column = |(at, column): (usize, &BatchColumn)| {
        let feature = usize::from(column.feature);
        Column { feature, place: plan.features[feature], ty: column.ty, values: batch.column(at) }
    };
    let mut columns: Vec<Column<'a>> = batch.columns().iter().enumerate().map(column).collect();
    columns.retain(|column| !column.place.dropped && column.feature < plan.writable);
    columns.sort_by_key(|column| (column.place.lane, column.place.offset));
    columns
}

impl<'a> Column<'a> {
    /// Returns the values if they are 4 bytes wide, have no nulls and need no conversion.
    fn fours(&self, rows: usize) -> Option<&'a [[u8; 4]]> {
        let place = &self.place;
        let as_they_are = !place.variable && place.storage.is_none() && place.is_plain() && self.ty == place.ty;
        let values = (as_they_are && place.width == 4).then(|| self.values.all_fixed(rows)).flatten()?;
        let (fours, rest) = values.as_chunks::<4>();
        (rest.is_empty() && fours.len() == rows).then_some(fours)
    }
}

#[cfg(test)]
mod tests {
    use stoa_protocol::{FeatureGroup, KeyType, RowBatchBuilder, Value};

    use super::*;
    use crate::layout::plan::LANE_BYTES_MAX;

    /// Lays out six features in `order`, all but the fourth 4 bytes wide. Checks the copied values and returns the
    /// number of runs.
    fn runs(order: &[usize]) -> usize {
        use FeatureType::*;
        let features = [("a", Float32), ("b", Int32), ("c", Float32), ("d", Int64), ("e", Float32), ("f", Date)];
        let group = FeatureGroup::simple(1, "g", &[("id", KeyType::Int64)], &features);
        let plan = LanePlan::new(&group, LANE_BYTES_MAX, order);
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
        let mut version = RowBuffer::default();
        version.clear(&plan);
        columns.set_fours(0, &mut version);
        for (place, value) in plan.features.iter().zip(&values) {
            let mut bytes = Vec::new();
            value.encode(place.ty, &mut bytes).unwrap();
            let is_set = place.width == 4;
            assert_eq!(version.is_present(&plan, place), is_set);
            assert_eq!(version.value(&plan, place) == bytes, is_set, "{order:?}: {place:?}");
        }
        assert_eq!(columns.rest.iter().map(|column| column.feature).collect::<Vec<_>>(), [3]);
        columns.fours.len()
    }

    #[test]
    fn a_run_is_of_features_that_are_neighbours_in_their_lane_whatever_the_order_of_the_batch() {
        assert_eq!(runs(&[0, 1, 2, 3, 4, 5]), 2);
        assert_eq!(runs(&[5, 4, 2, 1, 0, 3]), 1);
        assert_eq!(runs(&[4, 0, 3, 2, 5, 1]), 2);
    }
}
