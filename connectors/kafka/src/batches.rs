//! Collects plain rows into batches.

use stoa_client::Group;
use stoa_env::QuicTransport;
use stoa_protocol::{RowBatch, RowBatchBuilder, Value};
use stoa_records::{Action, Row};

/// A batch has one set of features. Beyond this many sets, rows are written one feature at a time, so that sparse
/// records do not each need a batch.
const FEATURE_SETS_MAX: usize = 16;

pub struct Batches {
    group: Group<QuicTransport>,
    sets: Vec<(Vec<u16>, Option<RowBatchBuilder>)>,
    /// By feature position.
    singles: Vec<Option<RowBatchBuilder>>,
    full: Vec<RowBatch>,
    bytes: usize,
}

impl Batches {
    pub fn new(group: Group<QuicTransport>) -> Self {
        Self { group, sets: Vec::new(), singles: Vec::new(), full: Vec::new(), bytes: 0 }
    }

    /// The size of the rows that wait to be written.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds the row of the record at a partition and offset.
    pub fn add(&mut self, action: Action, row: &Row, (partition, offset): (i32, i64)) -> anyhow::Result<()> {
        if matches!(action, Action::Skip(_)) {
            return Ok(());
        }
        let sequence = sequence_of(partition, offset);
        let Self { group, sets, singles, full, bytes, .. } = self;
        let mut push = |slot: &mut Option<RowBatchBuilder>, features: &[u16], values: &[Value]| {
            let builder = slot.get_or_insert_with(|| RowBatchBuilder::new(group.definition(), features));
            if builder.is_full(row.key.len() + values.iter().map(variable_bytes).sum::<usize>()) {
                full.extend(builder.take());
            }
            let before = builder.bytes();
            match action {
                Action::Delete => builder.delete(&row.key, row.event_time, sequence),
                // The error could quote a value, and the decoder has checked them all.
                _ => builder.upsert(&row.key, row.event_time, sequence, values).map_err(|(feature, _)| {
                    anyhow::anyhow!(
                        "internal error: feature {feature} of offset {offset}, partition {partition}, is invalid"
                    )
                })?,
            }
            *bytes += builder.bytes() - before;
            Ok(())
        };
        let known = sets.iter().position(|(features, _)| *features == row.features);
        if known.is_some() || sets.len() < FEATURE_SETS_MAX || row.features.is_empty() {
            let at = known.unwrap_or_else(|| {
                sets.push((row.features.clone(), None));
                sets.len() - 1
            });
            return push(&mut sets[at].1, &row.features, &row.values);
        }
        singles.resize_with(group.definition().features.len(), || None);
        let mut values = row.features.iter().zip(&row.values);
        values.try_for_each(|(feature, value)| {
            push(&mut singles[usize::from(*feature)], &[*feature], std::slice::from_ref(value))
        })
    }

    /// Removes all rows.
    pub fn take(&mut self) -> Vec<RowBatch> {
        self.bytes = 0;
        let builders = self.sets.drain(..).map(|(_, builder)| builder).chain(self.singles.drain(..)).flatten();
        self.full.drain(..).chain(builders.filter_map(RowBatchBuilder::finish)).collect()
    }
}

/// Ties in event time go to the higher offset, whatever the order of arrival.
pub fn sequence_of(partition: i32, offset: i64) -> u64 {
    (offset as u64 + 1) << 16 | u64::from(partition as u16)
}

/// An upper bound on what a value adds to a row beyond its fixed width.
pub fn variable_bytes(value: &Value) -> usize {
    match value {
        Value::String(text) => text.len(),
        Value::Binary(bytes) => bytes.len(),
        Value::Array(items) => items.iter().map(|item| variable_bytes(item) + 16).sum(),
        _ => 0,
    }
}
