//! Rewrites batches from another cluster for the local copy of their feature group.

use std::collections::BTreeMap;

use super::{RowBatch, RowBatchBuilder};
use crate::model::catalog::FeatureGroup;
use crate::values::widen::{widen, widens};
use crate::wire::codec::DecodeError;

impl RowBatch {
    /// The same events in as few batches of `group` as possible. Written in order, they keep the order of each key's
    /// events, which decides ties.
    ///
    /// # Errors
    /// If a batch has a newer schema than `group`.
    pub fn repack(batches: &[Self], group: &FeatureGroup) -> Result<Vec<Self>, DecodeError> {
        let mut builders: Vec<RowBatchBuilder> = Vec::new();
        // The newest builder of each set of features, and of each key.
        let (mut by_features, mut by_key) = (BTreeMap::new(), BTreeMap::<&[u8], usize>::new());
        let mut widened = Vec::new();
        for batch in batches {
            let columns = batch.columns_in(group)?;
            let features: Vec<u16> = columns.iter().map(|at| batch.columns[*at].feature).collect();
            let open: &mut Option<usize> = by_features.entry(features.clone()).or_default();
            for row in 0..batch.rows {
                let (key, value) = (batch.key(row), |at: usize| batch.value(columns[at], row));
                let bytes = key.len() + (0..columns.len()).filter_map(value).map(<[u8]>::len).sum::<usize>();
                let newest = by_key.entry(key).or_default();
                *newest = open.filter(|at| at >= newest && !builders[*at].is_full(bytes)).unwrap_or_else(|| {
                    builders.push(RowBatchBuilder::new(group, &features));
                    builders.len() - 1
                });
                *open = Some(*newest);
                widened.clear();
                widened.extend((0..columns.len()).map(|at| {
                    let (from, to) = (batch.columns[columns[at]].ty, group.features[usize::from(features[at])].ty);
                    (from != to).then(|| value(at).map(|bytes| widen(from, to, bytes))).flatten()
                }));
                let event = (batch.event_time(row), batch.sequence(row));
                builders[*newest].push_encoded(key, event, batch.op(row), |at| widened[at].as_deref().or(value(at)));
            }
        }
        Ok(builders.into_iter().filter_map(RowBatchBuilder::finish).collect())
    }

    /// The indexes of the columns that `group` has not dropped.
    fn columns_in(&self, group: &FeatureGroup) -> Result<Vec<usize>, DecodeError> {
        let mut kept = Vec::new();
        for (at, column) in self.columns.iter().enumerate() {
            match group.features.get(usize::from(column.feature)) {
                Some(feature) if feature.dropped => {}
                Some(feature) if feature.ty == column.ty || widens(column.ty, feature.ty) => kept.push(at),
                _ => return Err(DecodeError::invalid("the schema of the rows", "newer", "that of the feature group")),
            }
        }
        Ok(kept)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::values::key::KeyType;
    use crate::values::types::FeatureType;
    use crate::values::value::Value;

    fn group(id: u64, ty: FeatureType) -> FeatureGroup {
        FeatureGroup::simple(id, "g", &[("id", KeyType::Bool)], &[("a", ty), ("b", ty)])
    }

    fn batch(group: &FeatureGroup, features: &[u16], rows: &[(u8, i64)]) -> RowBatch {
        let mut builder = RowBatchBuilder::new(group, features);
        for (key, value) in rows {
            builder.upsert(&[0x10, *key], 5, 0, &vec![Value::Int(*value); features.len()]).unwrap();
        }
        builder.finish().unwrap()
    }

    #[test]
    fn rows_are_widened_and_merged_without_overtaking_an_event_of_their_key() {
        let (source, local) = (group(1, FeatureType::Int8), group(2, FeatureType::Int64));
        let written = [
            batch(&source, &[0], &[(0, -1)]),
            batch(&source, &[0, 1], &[(0, 2)]),
            batch(&source, &[0], &[(1, 3), (0, 4)]),
        ];
        let expected = [
            batch(&local, &[0], &[(0, -1), (1, 3)]),
            batch(&local, &[0, 1], &[(0, 2)]),
            batch(&local, &[0], &[(0, 4)]),
        ];
        let repacked = RowBatch::repack(&written, &local).unwrap();
        assert!(repacked.iter().map(RowBatch::bytes).eq(expected.iter().map(RowBatch::bytes)));
        assert!(RowBatch::repack(&expected, &source).is_err());
    }
}
