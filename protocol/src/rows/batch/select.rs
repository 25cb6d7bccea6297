//! New batches from the rows of existing ones.

use super::{RowBatch, RowBatchBuilder};

impl RowBatch {
    /// The rows at these indexes, in this order, or `None` if there are none.
    pub fn select(&self, indexes: &[u32]) -> Option<Self> {
        let mut builder = RowBatchBuilder::like(self);
        builder.extend_from(self, indexes.len(), |at| indexes[at] as usize);
        builder.finish()
    }

    /// The rows of these batches, in order; `None` if there are none. They must have the same feature group, schema
    /// version and features, and together stay within the limits of a batch.
    pub fn concat<'a>(batches: impl IntoIterator<Item = &'a Self>) -> Option<Self> {
        let mut batches = batches.into_iter().peekable();
        let mut builder = RowBatchBuilder::like(batches.peek()?);
        batches.for_each(|batch| builder.extend_from(batch, batch.rows(), |row| row));
        builder.finish()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use crate::model::catalog::FeatureGroup;
    use crate::rows::batch::{RowBatch, RowBatchBuilder};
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

    /// Row `n` is null in the columns whose bits are set in `n`.
    fn of_numbers(numbers: &[u8]) -> RowBatch {
        use FeatureType as T;
        let features = [("a", T::Int32), ("b", T::Int64), ("c", T::Int16), ("d", T::String)];
        let group = FeatureGroup::simple(1, "g", &[("id", KeyType::Bool)], &features);
        let mut batch = RowBatchBuilder::new(&group, &[0, 1, 2, 3]);
        for &n in numbers {
            let value = |column| match column {
                _ if n >> column & 1 == 1 => Value::Null,
                3 => Value::String("x".repeat(usize::from(n / 16))),
                _ => Value::Int(n.into()),
            };
            batch.upsert(&[0x10, n / 128], n.into(), 0, &[0, 1, 2, 3].map(value)).unwrap();
        }
        batch.finish().unwrap()
    }

    proptest! {
        #[test]
        fn batches_are_divided_and_joined_at_any_row(
            numbers in prop::collection::vec(any::<u8>(), 2..40),
            not_null in 0..16_u8,
            cut in any::<prop::sample::Index>(),
        ) {
            let numbers = Vec::from_iter(numbers.iter().map(|n| n & !not_null));
            let (all, cut) = (of_numbers(&numbers), 1 + cut.index(numbers.len() - 1));
            let tail = all.select(&Vec::from_iter(cut as u32..numbers.len() as u32)).unwrap();
            prop_assert_eq!(tail.bytes().clone(), of_numbers(&numbers[cut..]).bytes().clone());
            let joined = RowBatch::concat([&of_numbers(&numbers[..cut]), &tail]).unwrap();
            prop_assert_eq!(joined.bytes(), all.bytes());
        }
    }
}
