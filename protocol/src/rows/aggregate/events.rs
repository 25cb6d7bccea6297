//! The rows of a batch as events.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::layout::Input;
use super::{Layout, ordinal};
use crate::expression::cost::BYTES_PER_NS;
use crate::expression::{Cost, Vector};
use crate::model::aggregate::{EventId, LAST_STRING_BYTES_MAX, writable_count};
use crate::model::catalog::FeatureGroup;
use crate::rows::batch::{ColumnValues, RowBatch, RowOp};
use crate::values::types::{FeatureType, Width};
use crate::wire::error::{ErrorBody, ErrorCode};

/// The position of an event in an ordered stream. A key skips an event unless its offset is higher than all that the
/// key has seen from that stream, so a writer may repeat events but must never send one ahead of an earlier one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Origin {
    /// Identifies the stream.
    pub stream: u64,
    /// Increases within the stream, possibly with gaps.
    pub offset: u64,
}

impl Origin {
    /// The origin of a Kafka record. See [`SourceStreams`](crate::streams::SourceStreams) for those of a source.
    pub fn of_record(topic: &str, partition: i32, offset: i64) -> Self {
        Self { stream: xxh3_64_with_seed(topic.as_bytes(), partition as u64), offset: offset as u64 }
    }

    /// Big-endian, so that the bytes sort by stream and offset.
    pub fn encode(self) -> [u8; 16] {
        (u128::from(self.stream) << 64 | u128::from(self.offset)).to_be_bytes()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let both = u128::from_be_bytes(bytes.try_into().ok()?);
        Some(Self { stream: (both >> 64) as u64, offset: both as u64 })
    }
}

/// A batch with its filters evaluated.
pub struct EventBatch<'a> {
    pub(super) batch: &'a RowBatch,
    origins: Option<ColumnValues<'a>>,
    /// By row, the hash of its ID. Empty if the group has none.
    ids: Vec<Option<u64>>,
    /// By input and row: the ordinal of the value, unless it is skipped.
    pub(super) values: Vec<Vec<Option<i128>>>,
}

impl<'a> EventBatch<'a> {
    /// A feature that the batch omits is null.
    pub fn new(layout: &Layout, batch: &'a RowBatch) -> Self {
        let column = |feature, ty| batch.vector(feature, ty);
        let passed: Vec<_> = layout.filters.iter().map(|(_, filter)| filter.evaluate(batch.rows(), column)).collect();
        let values = |input: &Input| {
            let column = input.feature.map(|feature| batch.values_of(feature));
            let value = |row: usize| match column {
                _ if input.filter.is_some_and(|filter| !passed[filter][row]) => None,
                None => Some(batch.event_time(row).into()),
                Some(column) => ordinal::of(input.ty, column?.value(row)?),
            };
            (0..batch.rows()).map(value).collect()
        };
        let ids = layout.event_id.as_ref().map_or_else(Vec::new, |id| {
            let columns = Vec::from_iter(id.columns.iter().map(|feature| batch.values_of(*feature)));
            let hash = |row| columns.iter().try_fold(0, |seed, of| Some(xxh3_64_with_seed((*of)?.value(row)?, seed)));
            (0..batch.rows()).map(hash).collect()
        });
        Self {
            batch,
            ids,
            origins: batch.values_of(layout.feature),
            values: layout.inputs.iter().map(values).collect(),
        }
    }

    /// An upper estimate for [`Self::new`].
    pub fn cost(layout: &Layout, batch: &RowBatch) -> Cost {
        const VALUE_NS: u64 = 20;
        let column = |feature, ty| batch.vector(feature, ty);
        // Filters are evaluated one after the other.
        let filters = layout.filters.iter().map(|(_, filter)| filter.cost(batch.rows(), column));
        let filters = filters.fold(Cost::default(), |a, b| Cost { cpu: a.cpu + b.cpu, bytes: a.bytes.max(b.bytes) });
        let ids = layout.event_id.as_ref().map_or(0, |id| id.columns.len());
        let hashed = layout.inputs.iter().filter(|input| input.ty.width() == Width::Variable).count() + ids.min(1);
        let values = (batch.rows() * (layout.inputs.len() + ids)) as u64;
        let cpu_ns = values * VALUE_NS + (hashed * batch.bytes().len()) as u64 / BYTES_PER_NS;
        let passed = (batch.rows() * layout.filters.len()) as u64;
        filters + Cost::new(cpu_ns, values * size_of::<Option<i128>>() as u64 + passed)
    }

    pub(super) fn id(&self, row: usize) -> Option<u64> {
        *self.ids.get(row)?
    }

    /// The origin of an event, if the writer gave one.
    pub fn origin(&self, row: usize) -> Option<Origin> {
        Origin::decode(self.origins?.value(row)?)
    }
}

impl RowBatch {
    /// Whether applying it twice has the same effect as applying it once.
    pub fn is_idempotent(&self, group: &FeatureGroup) -> bool {
        !group.has_aggregates() || self.has_origins(group) || group.has_event_id()
    }

    /// Whether its rows are events with an [`Origin`].
    pub fn has_origins(&self, group: &FeatureGroup) -> bool {
        group.has_aggregates() && self.values_of((group.features.len() - 1) as u16).is_some()
    }

    pub(crate) fn values_of(&self, feature: u16) -> Option<ColumnValues<'_>> {
        self.columns().binary_search_by_key(&feature, |column| column.feature).ok().map(|at| self.column(at))
    }

    fn vector(&self, feature: u16, ty: FeatureType) -> Vector<'_> {
        let values = self.values_of(feature);
        let vector = Vector::decode(ty, (0..self.rows()).map(|row| values?.value(row)));
        if self.is_exact() { vector } else { vector.rounded().unwrap_or(vector) }
    }

    /// The additional rules for a group with aggregates.
    pub(crate) fn check_events(&self, group: &FeatureGroup) -> Result<(), ErrorBody> {
        let refuse = |code, why: String| Err(ErrorBody::new(code, format!("{}: {why}", group.full_name())));
        if (0..self.rows()).any(|row| self.op(row) == RowOp::Delete) {
            let why = "aggregated events cannot be deleted; use `stoa forget` to erase a key";
            return refuse(ErrorCode::BadRequest, why.into());
        }
        // A refill can have events from before the group had IDs. Their origins identify them.
        for at in group.event_id().filter(|_| !self.has_origins(group)).into_iter().flat_map(|id| id.columns) {
            let (values, name) = (self.values_of(at), &group.features[usize::from(at)].name);
            if let Some(row) = (0..self.rows()).find(|row| values.and_then(|of| of.value(*row)).is_none()) {
                return refuse(ErrorCode::BadValue, format!("row {row}, feature {name}: {}", EventId::MISSING));
            }
        }
        let (writable, limited) = (writable_count(&group.features), group.limited_strings());
        for (at, column) in self.columns().iter().enumerate() {
            let feature = &group.features[usize::from(column.feature)];
            let mut values = (0..self.rows()).map(|row| self.value(at, row).unwrap_or_default());
            if feature.is_aggregate_state() {
                if let Some(row) = values.position(|value| Origin::decode(value).is_none()) {
                    return refuse(ErrorCode::BadValue, format!("the origin of row {row} does not have 16 bytes"));
                }
            } else if usize::from(column.feature) >= writable {
                return refuse(
                    ErrorCode::BadRequest,
                    format!("{} is an aggregate and cannot be written", feature.name),
                );
            } else if limited.contains(&column.feature)
                && let Some(row) = values.position(|value| value.len() > LAST_STRING_BYTES_MAX)
            {
                let why = format!(
                    "row {row}, feature {}: `last` keeps strings of up to {LAST_STRING_BYTES_MAX} bytes",
                    feature.name
                );
                return refuse(ErrorCode::BadValue, why);
            }
        }
        Ok(())
    }
}
