//! Row batches as rows of a history table, in Arrow's layout.

use std::collections::BTreeMap;

use stoa_protocol::{DecodeError, FeatureGroup, FeatureType, RowBatch, RowOp, Storage, Width};

use crate::stream::arrow::{ArrowBatch, ArrowColumn, push_key};

/// A chunk is closed once its batches have this many bytes, which keeps Arrow's 32-bit offsets far from overflow.
const CHUNK_BYTES_MAX: usize = 256 << 20;

/// Rows that supply the same features.
#[derive(Debug, Clone)]
pub struct Chunk {
    /// The positions of those features, ascending.
    pub supplied: Vec<u16>,
    /// The keys, `_event_time`, the supplied features, `_sequence`, `_deleted`, `_arrival_time` and `_order`. Values
    /// are quantized like stored ones, have the types of the writer's schema version, and are null in deletes.
    pub rows: ArrowBatch,
}

/// Collects the batches of one feature group into a chunk for each schema version and set of features.
#[derive(Debug)]
pub struct ChunkBuilder {
    next_order: i64,
    open: BTreeMap<(u32, Vec<u16>), Columns>,
    closed: Vec<Columns>,
}

impl ChunkBuilder {
    /// Rows are numbered consecutively from `first_order`.
    pub fn new(first_order: i64) -> Self {
        Self { next_order: first_order, open: BTreeMap::new(), closed: Vec::new() }
    }

    /// The `_order` of the next row.
    pub fn next_order(&self) -> i64 {
        self.next_order
    }

    /// Appends a batch. Its values must fit their storage, as [`RowBatch::check_storage`] verifies.
    ///
    /// # Errors
    /// A key is malformed, or `group` is older than the batch. The builder must not be used afterwards.
    pub fn push(&mut self, group: &FeatureGroup, batch: &RowBatch, arrival_us: Option<i64>) -> Result<(), DecodeError> {
        let supplied: Vec<u16> = batch.columns().iter().map(|column| column.feature).collect();
        if let Some(unknown) = supplied.last().filter(|last| usize::from(**last) >= group.features.len()) {
            return Err(DecodeError::invalid("a feature of a batch", unknown, "one of the feature group"));
        }
        let columns = self.open.entry((batch.schema_version(), supplied)).or_insert_with(|| Columns::new(group, batch));
        if columns.batch_bytes >= CHUNK_BYTES_MAX {
            self.closed.push(std::mem::replace(columns, Columns::new(group, batch)));
        }
        columns.push(group, batch, arrival_us, self.next_order)?;
        self.next_order += batch.rows() as i64;
        Ok(())
    }

    /// Removes the rows so far. Features get their names in `group`, and those that it has dropped are left out.
    pub fn take(&mut self, group: &FeatureGroup) -> Vec<Chunk> {
        let open = std::mem::take(&mut self.open).into_values();
        self.closed.drain(..).chain(open).map(|columns| columns.finish(group)).collect()
    }
}

#[derive(Debug)]
struct Columns {
    batch_bytes: usize,
    keys: Vec<ArrowColumn>,
    event_time: ArrowColumn,
    features: Vec<(u16, ArrowColumn)>,
    sequence: ArrowColumn,
    deleted: ArrowColumn,
    arrival_time: ArrowColumn,
    order: ArrowColumn,
}

impl Columns {
    fn new(group: &FeatureGroup, batch: &RowBatch) -> Self {
        Self {
            batch_bytes: 0,
            keys: group.entity.keys.iter().map(|key| ArrowColumn::new(key.ty.as_feature_type())).collect(),
            event_time: ArrowColumn::new(FeatureType::Timestamp),
            features: batch.columns().iter().map(|column| (column.feature, ArrowColumn::new(column.ty))).collect(),
            sequence: ArrowColumn::new(FeatureType::Int64),
            deleted: ArrowColumn::new(FeatureType::Bool),
            arrival_time: ArrowColumn::new(FeatureType::Timestamp),
            order: ArrowColumn::new(FeatureType::Int64),
        }
    }

    fn push(
        &mut self,
        group: &FeatureGroup,
        batch: &RowBatch,
        arrival_us: Option<i64>,
        first_order: i64,
    ) -> Result<(), DecodeError> {
        let (rows, key_types) = (0..batch.rows(), group.entity.key_types());
        let is_delete = |row| batch.op(row) == RowOp::Delete;
        for row in rows.clone() {
            push_key(&key_types, batch.key(row), &mut self.keys)?;
            self.deleted.push(Some(&[is_delete(row).into()]));
        }
        self.event_time.extend_numbers(rows.clone().map(|row| batch.event_time(row)));
        self.sequence.extend_numbers(rows.clone().map(|row| batch.sequence(row).cast_signed()));
        self.order.extend_numbers(rows.clone().map(|row| first_order + row as i64));
        match arrival_us {
            Some(time) => self.arrival_time.extend_numbers(rows.clone().map(|_| time)),
            None => rows.clone().for_each(|_| self.arrival_time.push(None)),
        }
        let has_deletes = rows.clone().any(is_delete);
        for (at, (feature, column)) in self.features.iter_mut().enumerate() {
            let given = batch.column(at);
            let values = rows.clone().map(|row| given.value(row).filter(|_| !is_delete(row)));
            let contiguous = given.all_fixed(batch.rows()).filter(|_| !has_deletes && column.ty != FeatureType::Bool);
            match (group.features[usize::from(*feature)].storage, contiguous) {
                (Some(storage), _) => push_quantized(column, storage, values),
                (None, Some(bytes)) => column.extend_fixed(bytes, batch.rows()),
                (None, None) => values.for_each(|value| column.push(value)),
            }
        }
        self.batch_bytes += batch.bytes().len();
        Ok(())
    }

    fn finish(mut self, group: &FeatureGroup) -> Chunk {
        let feature = |at: u16| &group.features[usize::from(at)];
        self.features.retain(|(at, _)| !feature(*at).dropped);
        let supplied = self.features.iter().map(|(at, _)| *at).collect();
        let keys = group.entity.keys.iter().map(|key| key.name.as_str()).zip(self.keys);
        let features = self.features.into_iter().map(|(at, column)| (feature(at).name.as_str(), column));
        let columns = keys.chain([("_event_time", self.event_time)]).chain(features).chain([
            ("_sequence", self.sequence),
            ("_deleted", self.deleted),
            ("_arrival_time", self.arrival_time),
            ("_order", self.order),
        ]);
        Chunk { supplied, rows: ArrowBatch::from_columns(group, columns) }
    }
}

/// Like [`Storage::as_read`], without allocating for each value.
fn push_quantized<'a>(column: &mut ArrowColumn, storage: Storage, values: impl Iterator<Item = Option<&'a [u8]>>) {
    let Width::Fixed(width) = column.ty.width() else { unreachable!("only fixed-width types are quantized") };
    let (mut stored, mut read) = (vec![0; storage.width(column.ty)], vec![0; width]);
    for value in values {
        if let Some(value) = value {
            storage.narrow(value, &mut stored);
            storage.widen(&mut read, |from, part| part.copy_from_slice(&stored[from..from + part.len()]));
        }
        column.push(value.map(|_| &read[..]));
    }
}
