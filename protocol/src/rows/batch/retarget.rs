//! Converts a batch for another generation of its feature group, whose features may have other positions and types.

use super::{RowBatch, RowBatchBuilder};
use crate::model::catalog::FeatureGroup;
use crate::model::feature::Feature;
use crate::values::types::FeatureType;
use crate::values::widen::{narrow, widen, widens};
use crate::wire::codec::{DecodeError, Wire};
use crate::wire::ids::FeatureGroupId;
use crate::wire::limits::BATCH_BYTES_MAX;

/// The feature group and schema version in a batch's header.
const ADDRESS: std::ops::Range<usize> = 8..20;

/// How to convert one batch. It needs no definition, so a log entry can hold it in place of the converted batch.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Retarget {
    /// The generation.
    pub group: FeatureGroupId,
    /// The schema version of the converted batch.
    pub schema_version: u32,
    /// For each column of the batch, its position and type there. `None` omits it.
    columns: Vec<Option<(u16, FeatureType)>>,
}
crate::wire_struct!(Retarget { group, schema_version, columns: list });

impl Retarget {
    /// Matches the columns of a batch of `from` to the features of `to` by name.
    pub fn new(batch: &RowBatch, from: &FeatureGroup, to: &FeatureGroup) -> Self {
        let mut positions = to.feature_positions();
        // The hidden column has the offsets of aggregated events, without which a replay would count them again.
        let state = (0..).zip(&to.features).last().filter(|(_, feature)| feature.is_aggregate_state());
        positions.extend(state.map(|(at, feature)| (feature.name.as_str(), at)));
        let find = |feature: &Feature| {
            let at = *feature.names().find_map(|name| positions.get(name))?;
            Some((at, to.features[usize::from(at)].ty))
        };
        let features = batch.columns.iter().map(|column| from.features.get(usize::from(column.feature)));
        let columns = features.map(|feature| feature.filter(|feature| !feature.dropped).and_then(find)).collect();
        Self { group: to.id, schema_version: to.schema_version, columns }
    }

    /// Whether the target has every column.
    pub fn is_complete(&self) -> bool {
        self.columns.iter().all(Option::is_some)
    }

    /// The converted batch.
    ///
    /// # Errors
    /// If a value does not fit its new type, or the batch becomes too large.
    pub fn apply(&self, batch: &RowBatch) -> Result<RowBatch, DecodeError> {
        if batch.columns.iter().map(|column| Some((column.feature, column.ty))).eq(self.columns.iter().copied()) {
            let mut bytes = batch.bytes.to_vec();
            bytes[ADDRESS].copy_from_slice(&(self.group, self.schema_version).to_bytes());
            return RowBatch::parse(bytes.into());
        }
        let targets = (0..batch.columns.len()).zip(&self.columns).filter_map(|(at, to)| Some((at, (*to)?)));
        let mut targets = Vec::from_iter(targets);
        targets.sort_by_key(|(_, (position, _))| *position);
        targets.dedup_by_key(|(_, (position, _))| *position);
        let mut builder = RowBatchBuilder::of_types(self.group, self.schema_version, targets.iter().map(|of| of.1));
        let mut converted = Vec::new();
        for row in 0..batch.rows {
            converted.clear();
            for &(at, (_, to)) in &targets {
                let from = batch.columns[at].ty;
                let convert = |bytes| match widens(from, to) {
                    true => Some(widen(from, to, bytes)),
                    false => widens(to, from).then(|| narrow(from, to, bytes))?,
                };
                let unfit =
                    || DecodeError::invalid("a value", format!("of type {from}"), format!("one that fits {to}"));
                let value = batch.value(at, row).filter(|_| from != to);
                converted.push(value.map(|bytes| convert(bytes).ok_or_else(unfit)).transpose()?);
            }
            let value = |at: usize| converted[at].as_deref().or(batch.value(targets[at].0, row));
            builder.push_encoded(batch.key(row), (batch.event_time(row), batch.sequence(row)), batch.op(row), value);
            if builder.bytes() > BATCH_BYTES_MAX {
                return Err(DecodeError::invalid("the converted batch", "too large", "fewer rows"));
            }
        }
        Ok(builder.finish().expect("a batch has at least one row"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::values::key::KeyType;
    use crate::values::types::FeatureType::{Int8, Int64};
    use crate::values::value::Value;

    fn group(id: u64, features: &[(&str, FeatureType)]) -> FeatureGroup {
        FeatureGroup::simple(id, "g", &[("id", KeyType::Bool)], features)
    }

    fn batch(group: &FeatureGroup, values: &[i64]) -> RowBatch {
        let mut builder = RowBatchBuilder::new(group, &Vec::from_iter(0..values.len() as u16));
        builder.upsert(&[0x10, 1], 5, 6, &Vec::from_iter(values.iter().copied().map(Value::Int))).unwrap();
        builder.delete(&[0x10, 0], 7, 8);
        builder.finish().unwrap()
    }

    #[test]
    fn events_keep_their_offsets() {
        let mut from = group(1, &[("amount", Int64), ("_aggregates", Int64)]);
        from.features[1].default = Some(Vec::new());
        let to = FeatureGroup { id: FeatureGroupId(2), ..from.clone() };
        assert!(Retarget::new(&batch(&from, &[1, 2]), &from, &to).is_complete());
    }

    #[test]
    fn values_follow_their_names_and_are_never_truncated() {
        let from = group(1, &[("visits", Int8), ("new", Int8), ("salary", Int64)]);
        let convert = |to: &FeatureGroup, values: &[i64]| {
            let batch = batch(&from, values);
            Retarget::new(&batch, &from, to).apply(&batch).map(|batch| batch.bytes)
        };
        let other = group(2, &[("salary", Int8), ("visits", Int64)]);
        assert_eq!(convert(&other, &[-1, 2, 3]), Ok(batch(&other, &[3, -1]).bytes));
        assert!(convert(&other, &[1, 2, 300]).is_err());
        let same = FeatureGroup { id: FeatureGroupId(3), schema_version: 9, ..from.clone() };
        assert_eq!(convert(&same, &[1, 2, 300]), Ok(batch(&same, &[1, 2, 300]).bytes));
    }
}
