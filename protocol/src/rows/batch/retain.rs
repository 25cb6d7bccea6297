//! Removes columns from a batch.

use super::RowBatch;

/// The location of the column count in the header.
const COLUMN_COUNT: std::ops::Range<usize> = 24..28;
/// The size of a column's header, which precedes its validity bitmap.
const COLUMN_HEADER_BYTES: usize = 8;

impl RowBatch {
    /// Keeps only the features whose positions satisfy `is_wanted`. Nothing is copied if all of them do.
    #[must_use]
    pub fn retain_features(self, is_wanted: impl Fn(u16) -> bool) -> Self {
        if self.columns.iter().all(|column| is_wanted(column.feature)) {
            return self;
        }
        let start =
            |at: usize| self.columns.get(at).map_or(self.bytes.len(), |of| of.validity.start - COLUMN_HEADER_BYTES);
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
    fn retaining_features_equals_building_a_batch_with_only_those() {
        let features = [("a", FeatureType::Int32), ("b", FeatureType::String), ("c", FeatureType::Bool)];
        let group = FeatureGroup::simple(1, "g", &[("id", KeyType::Bool)], &features);
        let values = [Value::Int(7), Value::String("seven".into()), Value::Null];
        let batch = |positions: &[u16]| {
            let mut batch = RowBatchBuilder::new(&group, positions);
            let values: Vec<Value> = positions.iter().map(|at| values[usize::from(*at)].clone()).collect();
            batch.upsert(&[0x10, 1], 5, 6, &values).unwrap();
            batch.delete(&[0x10, 0], 5, 7);
            batch.finish().unwrap()
        };
        for bits in 0..8 {
            let positions: Vec<u16> = (0..3).filter(|at| bits >> at & 1 == 1).collect();
            assert_eq!(
                batch(&[0, 1, 2]).retain_features(|at| positions.contains(&at)).bytes(),
                batch(&positions).bytes()
            );
        }
    }
}
