//! Row batches, the unit of writing. The client encodes a batch once, and the leader validates it once before proposing
//! it. The request, the log entry and apply all use the same bytes.
//!
//! ```text
//!  0  u32  magic "SRB1"
//!  4  u16  format version, 1
//!  6  u16  flags: 1 rows have source sequences, 2 rows have operations
//!  8  u64  feature group
//! 16  u32  schema version
//! 20  u32  number of rows n
//! 24  u32  number of columns
//! 28  u32  0
//! 32       each part starts at a multiple of 8, after zero padding:
//!          keys        u32[n + 1] offsets, then the canonical bytes
//!          event time  i64[n], microseconds since 1970-01-01T00:00:00Z
//!          sequence    u64[n]           (flag 1; else all 0)
//!          operation   u8[n]            (flag 2; else all upserts) 0 upsert, 1 delete
//!          per column, features ascending:
//!            u16 feature, 3 bytes type, zeros to 8
//!            validity  one bit per row, lowest bit first, 1 if not null
//!            values    fixed width x n, or u32[n + 1] offsets and the bytes
//! ```
//!
//! A feature without a column keeps its stored value. A null in a column sets the feature to null.

mod builder;
mod column_builder;
mod repack;
mod retain;
mod retarget;
mod select;

use std::ops::Range;

use bytes::Bytes;

use crate::expression::predicate::{Block, Cells};
use crate::model::catalog::FeatureGroup;
use crate::values::key::check_key;
use crate::values::text;
use crate::values::types::{FeatureType, Width};
use crate::values::value::{check_value, takes_any_bytes};
use crate::wire::codec::{DecodeError, Reader, Wire};
use crate::wire::error::{ErrorBody, ErrorCode};
use crate::wire::ids::FeatureGroupId;
use crate::wire::limits::{BATCH_BYTES_MAX, BATCH_ROWS_MAX, GROUP_FEATURES_MAX, KEY_BYTES_MAX, VALUE_BYTES_MAX};

pub use self::builder::{BatchSize, RowBatchBuilder};
pub use self::column_builder::ColumnAppender;
pub use self::retarget::Retarget;

const BATCH_MAGIC: u32 = u32::from_le_bytes(*b"SRB1");
const BATCH_FORMAT: u16 = 1;
const FLAG_SEQUENCES: u16 = 1;
const FLAG_OPS: u16 = 2;

/// The operation of one row in a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RowOp {
    /// Writes the given values and keeps the row's other values.
    Upsert,
    /// Removes the row. Its tombstone blocks older events for the feature group's late horizon.
    Delete,
}

/// An encoded batch of rows for one feature group. Its layout has been validated, so accessors cannot fail on bad data.
#[derive(Debug, Clone)]
pub struct RowBatch {
    bytes: Bytes,
    group: FeatureGroupId,
    schema_version: u32,
    rows: usize,
    key_ends: Range<usize>,
    keys: Range<usize>,
    event_times: Range<usize>,
    sequences: Option<Range<usize>>,
    ops: Option<Range<usize>>,
    columns: Vec<BatchColumn>,
    /// It is not part of the bytes. The command that logs the batch stores it.
    is_exact: bool,
}

/// The location of one column in a batch.
#[derive(Debug, Clone)]
pub struct BatchColumn {
    /// The feature's position in its feature group.
    pub feature: u16,
    /// The type in which the writer encoded the values.
    pub ty: FeatureType,
    validity: Range<usize>,
    ends: Option<Range<usize>>,
    values: Range<usize>,
}

impl RowBatch {
    /// The feature group and row count in the header of an encoded batch, which suffice to authorize and charge it.
    /// Nothing else is read or validated.
    pub fn peek(bytes: &[u8]) -> Result<(FeatureGroupId, usize), DecodeError> {
        let mut input = Reader::new(bytes);
        read_format(&mut input)?;
        let (_flags, group) = (u16::get(&mut input)?, FeatureGroupId::get(&mut input)?);
        let (_schema_version, rows) = (u32::get(&mut input)?, u32::get(&mut input)?);
        Ok((group, (rows as usize).min(BATCH_ROWS_MAX)))
    }

    /// Parses a batch and validates its layout: every range, offset and flag. Use [`RowBatch::check`] to validate it
    /// against a feature group.
    pub fn parse(bytes: Bytes) -> Result<Self, DecodeError> {
        if bytes.len() > BATCH_BYTES_MAX {
            return Err(DecodeError::invalid(
                "the batch size in bytes",
                bytes.len(),
                format!("up to {BATCH_BYTES_MAX}"),
            ));
        }
        let mut input = Reader::new(&bytes);
        read_format(&mut input)?;
        let flags = u16::get(&mut input)?;
        if flags & !(FLAG_SEQUENCES | FLAG_OPS) != 0 {
            return Err(DecodeError::invalid("the batch's flags field", flags, "only flags 1 and 2"));
        }
        let group = FeatureGroupId::get(&mut input)?;
        let schema_version = u32::get(&mut input)?;
        let rows = u32::get(&mut input)? as usize;
        let column_count = u32::get(&mut input)? as usize;
        if u32::get(&mut input)? != 0 {
            return Err(DecodeError::invalid("a reserved field of the batch", "not zero", "zero"));
        }
        if rows == 0 || rows > BATCH_ROWS_MAX {
            return Err(DecodeError::invalid("the batch's row count", rows, format!("1 to {BATCH_ROWS_MAX}")));
        }
        if column_count > GROUP_FEATURES_MAX {
            return Err(DecodeError::invalid(
                "the batch's column count",
                column_count,
                format!("up to {GROUP_FEATURES_MAX}"),
            ));
        }
        let (key_ends, keys) = variable_part(&mut input, &bytes, rows, KEY_BYTES_MAX)?;
        let event_times = part(&mut input, rows * 8)?;
        let sequences = (flags & FLAG_SEQUENCES != 0).then(|| part(&mut input, rows * 8)).transpose()?;
        let ops = (flags & FLAG_OPS != 0).then(|| part(&mut input, rows)).transpose()?;
        if let Some(bad) = ops.as_ref().and_then(|range| bytes[range.clone()].iter().find(|&&op| op > 1)) {
            return Err(DecodeError::invalid("a row's operation", bad, "0 or 1"));
        }
        let mut columns: Vec<BatchColumn> = Vec::with_capacity(column_count.min(input.left() / 8));
        for _ in 0..column_count {
            let feature = u16::get(&mut input)?;
            let ty = FeatureType::get(&mut input)?;
            input.align(8)?;
            if columns.last().is_some_and(|last| last.feature >= feature) {
                return Err(DecodeError::invalid(
                    "a feature ID in the batch",
                    feature,
                    "ascending order without duplicates",
                ));
            }
            let validity = part(&mut input, rows.div_ceil(8))?;
            let (ends, values) = match ty.width() {
                Width::Fixed(width) => (None, part(&mut input, rows * width)?),
                Width::Variable => {
                    let (ends, values) = variable_part(&mut input, &bytes, rows, VALUE_BYTES_MAX)?;
                    (Some(ends), values)
                }
            };
            columns.push(BatchColumn { feature, ty, validity, ends, values });
        }
        input.finish()?;
        Ok(Self {
            bytes,
            group,
            schema_version,
            rows,
            key_ends,
            keys,
            event_times,
            sequences,
            ops,
            columns,
            is_exact: false,
        })
    }

    /// Whether its events are aggregated by the rules of [`EXACT_VERSION`](crate::versions::EXACT_VERSION). Otherwise
    /// filters compare decimals as floats, and a sum that overflows stays null.
    pub fn is_exact(&self) -> bool {
        self.is_exact
    }

    /// Sets [`Self::is_exact`].
    pub fn make_exact(&mut self) {
        self.is_exact = true;
    }

    /// Validates the batch against a feature group: its schema version, features, types, keys and values, whether the
    /// values can be quantized, and that no event time is after `event_time_max` (microseconds). Of these value checks,
    /// apply repeats only the one for quantization.
    ///
    /// A batch of an earlier schema version is accepted, because features never change position and the definition
    /// records their earlier types. The batch may contain features that have since been dropped.
    pub fn check(&self, group: &FeatureGroup, event_time_max: i64) -> Result<(), ErrorBody> {
        let fail = |code, message: String| Err(ErrorBody::new(code, message));
        if self.schema_version > group.schema_version || self.group != group.id {
            let message = format!(
                "the batch is for feature group {} schema {}, but {} is feature group {} schema {}",
                self.group,
                self.schema_version,
                group.full_name(),
                group.id,
                group.schema_version
            );
            return fail(ErrorCode::SchemaMismatch, message);
        }
        let types = group.entity.key_types();
        for row in 0..self.rows {
            if let Err(error) = check_key(&types, self.key(row)) {
                return fail(ErrorCode::BadKey, format!("row {row} of the batch: {error}"));
            }
            let event_time = self.event_time(row);
            if event_time > event_time_max {
                let message = format!(
                    "row {row} of the batch: its event time {} is more than 5 minutes after the leader's clock; the latest \
                     allowed is {}",
                    text::timestamp(event_time),
                    text::timestamp(event_time_max)
                );
                return fail(ErrorCode::EventInFuture, message);
            }
        }
        for (at, column) in self.columns.iter().enumerate() {
            let Some(feature) = group.features.get(usize::from(column.feature)) else {
                let message = format!("{} has no feature {}", group.full_name(), column.feature);
                return fail(ErrorCode::SchemaMismatch, message);
            };
            let ty = feature.type_at(self.schema_version);
            if ty != column.ty {
                let (name, schema) = (&feature.name, self.schema_version);
                let message = format!("feature {name} is {ty} in schema {schema}, but the batch has {}", column.ty);
                return fail(ErrorCode::SchemaMismatch, message);
            }
            if takes_any_bytes(ty) {
                continue;
            }
            let values = self.column(at);
            for row in 0..self.rows {
                if let Some(Err(error)) = values.value(row).map(|bytes| check_value(column.ty, bytes)) {
                    return fail(ErrorCode::BadValue, format!("row {row}, feature {}: {error}", feature.name));
                }
            }
        }
        if group.has_aggregates() {
            self.check_events(group)?;
        }
        self.check_storage(group)
    }

    /// Checks that every value of a quantized feature can be stored, which apply relies on. The batch's features and
    /// types must already match `group`.
    ///
    /// # Errors
    /// [`ErrorCode::BadValue`], which names row and feature.
    pub fn check_storage(&self, group: &FeatureGroup) -> Result<(), ErrorBody> {
        for (at, column) in self.columns().iter().enumerate() {
            let feature = &group.features[usize::from(column.feature)];
            let Some(storage) = feature.storage.filter(|_| !feature.dropped) else { continue };
            let values = self.column(at);
            for row in 0..self.rows() {
                if let Some(Err(error)) = values.value(row).map(|value| storage.check(value)) {
                    let message = format!("row {row}, feature {}: {error}", feature.name);
                    return Err(ErrorBody::new(ErrorCode::BadValue, message));
                }
            }
        }
        Ok(())
    }

    /// The encoded batch.
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }
    /// The feature group of the rows.
    pub fn group(&self) -> FeatureGroupId {
        self.group
    }
    /// The schema version that the writer used.
    pub fn schema_version(&self) -> u32 {
        self.schema_version
    }
    /// Number of rows, at least 1.
    pub fn rows(&self) -> usize {
        self.rows
    }
    /// The columns, in ascending order of feature position.
    pub fn columns(&self) -> &[BatchColumn] {
        &self.columns
    }

    /// The canonical key of a row.
    #[inline]
    pub fn key(&self, row: usize) -> &[u8] {
        let start = self.u32_at(&self.key_ends, row);
        let end = self.u32_at(&self.key_ends, row + 1);
        &self.bytes[self.keys.start + start..self.keys.start + end]
    }

    /// The event time of a row, microseconds since 1970-01-01T00:00:00Z.
    #[inline]
    pub fn event_time(&self, row: usize) -> i64 {
        i64::from_le_bytes(self.word_at(&self.event_times, row))
    }

    /// The source sequence of a row, which breaks ties of event time; 0 if the batch has none.
    pub fn sequence(&self, row: usize) -> u64 {
        self.sequences.as_ref().map_or(0, |range| u64::from_le_bytes(self.word_at(range, row)))
    }

    /// The operation of a row.
    pub fn op(&self, row: usize) -> RowOp {
        match &self.ops {
            Some(range) if self.bytes[range.start + row] == 1 => RowOp::Delete,
            _ => RowOp::Upsert,
        }
    }

    /// The value of a row in the column at index `column` of [`RowBatch::columns`], or `None` if it is null.
    pub fn value(&self, column: usize, row: usize) -> Option<&[u8]> {
        self.column(column).value(row)
    }

    /// The values of the column at index `column`. This is faster than [`Self::value`] for iterating over rows.
    #[inline]
    pub fn column(&self, column: usize) -> ColumnValues<'_> {
        let BatchColumn { ty, validity, ends, values, .. } = &self.columns[column];
        let width = match ty.width() {
            Width::Fixed(width) => width,
            Width::Variable => 0,
        };
        let of = |range: &Range<usize>| &self.bytes[range.clone()];
        ColumnValues { validity: of(validity), ends: ends.as_ref().map(of), width, values: of(values) }
    }

    /// A range of rows of one column, for evaluating checks. The range must start at a multiple of 8.
    pub(crate) fn block(&self, column: usize, rows: Range<usize>) -> Block<'_> {
        let ColumnValues { validity, ends, width, values } = self.column(column);
        let valid = validity[rows.start / 8..rows.end.div_ceil(8)]
            .iter()
            .rev()
            .fold(0, |all, bits| all << 8 | u64::from(*bits));
        let cells = match ends {
            Some(ends) => Cells::EncodedOffsets(&ends.as_chunks().0[rows.start..=rows.end], values),
            None => Cells::Fixed(width, &values[rows.start * width..rows.end * width]),
        };
        Block { ty: self.columns[column].ty, valid, rows: rows.len(), cells }
    }

    fn u32_at(&self, range: &Range<usize>, at: usize) -> usize {
        let at = range.start + at * 4;
        u32::from_le_bytes(self.bytes[at..at + 4].try_into().expect("four bytes")) as usize
    }

    fn word_at(&self, range: &Range<usize>, at: usize) -> [u8; 8] {
        let at = range.start + at * 8;
        self.bytes[at..at + 8].try_into().expect("eight bytes")
    }
}

/// The values of one column of a batch. Accessing a row beyond the last one panics.
#[derive(Debug, Clone, Copy)]
pub struct ColumnValues<'a> {
    validity: &'a [u8],
    /// The end offset of each value, if the type has variable width.
    ends: Option<&'a [u8]>,
    width: usize,
    values: &'a [u8],
}

impl<'a> ColumnValues<'a> {
    /// The value of a row; `None` if it is null.
    #[inline]
    pub fn value(self, row: usize) -> Option<&'a [u8]> {
        if self.validity[row / 8] >> (row % 8) & 1 == 0 {
            return None;
        }
        let Some(ends) = self.ends else {
            let at = row * self.width;
            return Some(&self.values[at..at + self.width]);
        };
        let end = |row: usize| u32::from_le_bytes(ends.as_chunks::<4>().0[row]) as usize;
        Some(&self.values[end(row)..end(row + 1)])
    }

    /// The first `rows` values as one contiguous slice, if they have a fixed width and none is null.
    pub fn all_fixed(self, rows: usize) -> Option<&'a [u8]> {
        let (full_bytes, rest) = (rows / 8, rows % 8);
        let has_all = self.validity[..full_bytes].iter().all(|bits| *bits == u8::MAX)
            && (rest == 0 || self.validity[full_bytes].trailing_ones() as usize >= rest);
        (has_all && self.ends.is_none()).then(|| &self.values[..rows * self.width])
    }
}

fn read_format(input: &mut Reader<'_>) -> Result<(), DecodeError> {
    let magic = u32::get(input)?;
    let format = u16::get(input)?;
    if magic != BATCH_MAGIC || format != BATCH_FORMAT {
        return Err(DecodeError::invalid("the batch's format", format!("{magic:08x} {format}"), "SRB1, format 1"));
    }
    Ok(())
}

fn part(input: &mut Reader<'_>, bytes: usize) -> Result<Range<usize>, DecodeError> {
    let start = input.position();
    input.take(bytes, "a part of a batch")?;
    input.align(8)?;
    Ok(start..start + bytes)
}

fn variable_part(
    input: &mut Reader<'_>,
    all: &[u8],
    rows: usize,
    item_bytes_max: usize,
) -> Result<(Range<usize>, Range<usize>), DecodeError> {
    let ends = part(input, (rows + 1) * 4)?;
    let mut last = 0;
    for (at, chunk) in all[ends.clone()].as_chunks().0.iter().enumerate() {
        let end = u32::from_le_bytes(*chunk) as usize;
        if end < last || (at == 0 && end != 0) {
            return Err(DecodeError::invalid("an offset in a batch", end, "ascending offsets starting at 0"));
        }
        if end - last > item_bytes_max {
            return Err(DecodeError::invalid(
                "the size of a key or value in bytes",
                end - last,
                format!("up to {item_bytes_max}"),
            ));
        }
        last = end;
    }
    let bytes = part(input, last)?;
    Ok((ends, bytes))
}

#[cfg(test)]
mod tests;
