//! Stored rows as users see them: as reads would return them, or as the events that reproduce them.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::{Cell, Event, StoredRows};
use crate::model::aggregate::writable_count;
use crate::model::catalog::{FeatureGroup, OnExpired};
use crate::model::feature::Feature;
use crate::rows::aggregate::Layout;
use crate::rows::batch::{RowBatch, RowBatchBuilder, RowOp};
use crate::values::types::Width;
use crate::wire::codec::DecodeError;
use crate::wire::limits::{BATCH_BYTES_MAX, BATCH_ROWS_MAX};

/// The size at which a batch is closed, and at which an event is divided. Together they stay below the batch limit.
const PART_BYTES: usize = BATCH_BYTES_MAX / 3;

type ReadValue<'a> = Option<Cow<'a, [u8]>>;

fn read<'a>(cell: Cell<'a>, feature: &'a Feature) -> ReadValue<'a> {
    match (cell, feature.storage) {
        (Cell::Null, _) => None,
        (Cell::Unset, None) => feature.default.as_deref().map(Cow::from),
        (Cell::Unset, Some(_)) => feature.default_as_read().map(Cow::from),
        (Cell::Value(bytes), None) => Some(bytes),
        (Cell::Value(bytes), Some(storage)) => {
            let Width::Fixed(width) = feature.ty.width() else { return None };
            let mut wide = vec![0; width];
            storage.widen(&mut wide, |from, part| part.copy_from_slice(&bytes[from..from + part.len()]));
            Some(wide.into())
        }
    }
}

impl StoredRows {
    /// Visits the rows that a read at partition time `time_us` would return values for: the canonical key, the event
    /// time, and a value for each of [`FeatureGroup::live_features`], encoded as in a batch.
    pub fn visit_current<E: From<DecodeError>>(
        &self,
        group: &FeatureGroup,
        time_us: i64,
        mut visit: impl FnMut(&[u8], i64, &[Option<Cow<'_, [u8]>>]) -> Result<(), E>,
    ) -> Result<(), E> {
        let (expired_before, mut values) = (group.expired_before(time_us), Vec::new());
        let aggregates = Layout::new(&group.features)?;
        let serves_last = group.ttl.is_some_and(|ttl| ttl.on_expired == OnExpired::ServeLast);
        for row in self.decode(group)? {
            let row = row?;
            let is_live = row.event.0 >= expired_before;
            if row.deleted_us.is_some() || !(is_live || serves_last) {
                continue;
            }
            values.clear();
            let computed = aggregates.as_ref().map(|layout| layout.values(&group.features, row.last_value(), time_us));
            for (value, feature) in row.values.into_iter().zip(&group.features).filter(|(_, of)| !of.dropped) {
                let has_expired = is_live && value.event.is_some_and(|event| event.0 < expired_before);
                values.push(read(if has_expired { Cell::Unset } else { value.cell }, feature));
            }
            if let Some(computed) = computed {
                values.truncate(writable_count(&group.features));
                values.extend(computed.into_iter().map(|value| value.map(Cow::from)));
            }
            visit(row.key, row.event.0, &values)?;
        }
        Ok(())
    }

    /// Batches that reproduce these rows when written in any order: an upsert for each event that a row still has
    /// values of, and a delete for each tombstone that is within the late horizon at `time_us`. They do not reproduce
    /// aggregates.
    pub fn to_batches(&self, group: &FeatureGroup, time_us: i64) -> Result<Vec<RowBatch>, DecodeError> {
        let (mut open, mut batches) = (BTreeMap::new(), Vec::new());
        for row in self.decode(group)? {
            let row = row?;
            if row.deleted_us.is_some_and(|deleted_us| group.forgets_delete(deleted_us, time_us)) {
                continue;
            }
            let op = if row.deleted_us.is_some() { RowOp::Delete } else { RowOp::Upsert };
            // The newest event sets the row's time even if all its features were dropped.
            let mut events: BTreeMap<(Event, usize), (Vec<u16>, Vec<ReadValue<'_>>)> =
                BTreeMap::from([((row.event, 0), Default::default())]);
            let mut size = 0;
            for ((at, value), feature) in (0..).zip(row.values).zip(&group.features[..writable_count(&group.features)])
            {
                let Some(event) = value.event.filter(|_| op == RowOp::Upsert && !feature.dropped) else { continue };
                size += value.cell.size();
                let (features, values) = events.entry((event, size / PART_BYTES)).or_default();
                features.push(at);
                values.push(read(value.cell, feature));
            }
            for ((event, _), (features, values)) in events {
                let builder = open.entry(features).or_insert_with_key(|features| RowBatchBuilder::new(group, features));
                builder.push_encoded(row.key, event, op, |at| values[at].as_deref());
                if builder.bytes() >= PART_BYTES || builder.rows() == BATCH_ROWS_MAX {
                    batches.extend(builder.take());
                }
            }
        }
        batches.extend(open.into_values().filter_map(RowBatchBuilder::finish));
        Ok(batches)
    }
}
