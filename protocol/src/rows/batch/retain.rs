//! Removes columns from a batch.

use super::RowBatch;

/// The location of the column count in the header.
const COLUMN_COUNT: std::ops::Range<usize> = 24..28;
/// The size of a column's header, which precedes its validity bitmap.
const COLUMN_HEAD_BYTES: usize = 8;

impl RowBatch {
    /// Keeps only the features whose positions satisfy `is_wanted`. Nothing is copied if all of them do.
    #[must_use]
    pub fn retain_features(self, is_wanted: impl Fn(u16) -> bool) -> Self {
        if self.columns.iter().all(|column| is_wanted(column.feature)) {
            return self;
        }
        let start =
            |at: usize| self.columns.get(at).map_or(self.bytes.len(), |of| of.validity.start - COLUMN_HEAD_BYTES);
        let wanted: Vec<usize> = (0..self.columns.len()).filter(|at| is_wanted(self.columns[*at].feature)).collect();
        let mut out = self.bytes[..start(0)].to_vec();
        out[COLUMN_COUNT].copy_from_slice(&(wanted.len() as u32).to_le_bytes());
        wanted.into_iter().for_each(|at| out.extend_from_slice(&self.bytes[start(at)..start(at + 1)]));
        Self::parse(out.into()).expect("no column refers to anything outside of itself")
    }
}

#[cfg(test)]
mod tests {
    use crate::model::catalog::FeatureGroup;
    use crate::rows::batch::RowBatchBuilder;
    use crate::values::key::KeyType;
    use crate::values::types::FeatureType;
    use crate::values::value::Value;

    #[test]
    fn a_batch_without_some_features_is_the_one_that_was_written_without_them() {
        let features = [("a", FeatureType::Int32), ("b", FeatureType::String), ("c", FeatureType::Bool)];
        let group = FeatureGroup::simple(1, "g", &[("id", KeyType::Bool)], &features);
        let values = [Value::Int(7), Value::String("seven".into()), Value::Null];
        let batch = |places: &[u16]| {
            let mut batch = RowBatchBuilder::new(&group, places);
            let values: Vec<Value> = places.iter().map(|at| values[usize::from(*at)].clone()).collect();
            batch.upsert(&[0x10, 1], 5, 6, &values).unwrap();
            batch.delete(&[0x10, 0], 5, 7);
            batch.finish().unwrap()
        };
        for bits in 0..8 {
            let places: Vec<u16> = (0..3).filter(|at| bits >> at & 1 == 1).collect();
            assert_eq!(batch(&[0, 1, 2]).retain_features(|at| places.contains(&at)).bytes(), batch(&places).bytes());
        }
    }
}
