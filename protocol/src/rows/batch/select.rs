//! New batches from the rows of existing ones.

use super::{RowBatch, RowBatchBuilder};

impl RowBatch {
    /// The rows at these indexes, in this order, or `None` if there are none.
    pub fn select(&self, indexes: &[u32]) -> Option<Self> {
        let mut builder = RowBatchBuilder::like(self);
        indexes.iter().for_each(|index| builder.push_from(self, *index as usize));
        builder.finish()
    }

    /// The rows of these batches, in order; `None` if there are none. They must have the same feature group, schema
    /// version and features, and together stay within the limits of a batch.
    pub fn concat<'a>(batches: impl IntoIterator<Item = &'a Self>) -> Option<Self> {
        let mut batches = batches.into_iter().peekable();
        let mut builder = RowBatchBuilder::like(batches.peek()?);
        batches.for_each(|batch| (0..batch.rows()).for_each(|row| builder.push_from(batch, row)));
        builder.finish()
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
    fn selecting_rows_equals_building_a_batch_with_only_those() {
        let features = [("a", FeatureType::Int32), ("b", FeatureType::String), ("c", FeatureType::Bool)];
        let group = FeatureGroup::simple(1, "g", &[("id", KeyType::Bool)], &features);
        let rows = [
            Some([Value::Int(7), Value::String("seven".into()), Value::Null]),
            None,
            Some([Value::Null, Value::Null, Value::Bool(true)]),
            Some([Value::Int(-1), Value::String(String::new()), Value::Bool(false)]),
        ];
        let batch = |indexes: &[u32]| {
            let mut batch = RowBatchBuilder::new(&group, &[0, 1, 2]);
            for &at in indexes {
                let (key, time, sequence) = ([0x10, at as u8 % 2], i64::from(at), u64::from(at / 2));
                match &rows[at as usize] {
                    Some(values) => batch.upsert(&key, time, sequence, values).unwrap(),
                    None => batch.delete(&key, time, sequence),
                }
            }
            batch.finish()
        };
        for bits in 0..16 {
            let indexes: Vec<u32> = (0..4).filter(|at| bits >> at & 1 == 1).collect();
            let selected = batch(&[0, 1, 2, 3]).unwrap().select(&indexes);
            assert_eq!(selected.map(|of| of.bytes().clone()), batch(&indexes).map(|of| of.bytes().clone()));
        }
    }
}
