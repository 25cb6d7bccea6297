//! Rows in columnar form, before they are divided into per-partition batches.
//!
//! Values have the same encoding as in a [batch](crate::batch), so [`crate::RowBatchBuilder::extend`] copies them
//! without conversion. These types validate no values and do not know their feature group. Both are the caller's
//! responsibility.

use std::ops::Range;

use bytes::Bytes;

use crate::expression::predicate::{Block, Cells, mask};
use crate::rows::buffer::ReusableBuffer;
use crate::values::types::{FeatureType, Width};
use crate::values::value::Value;

/// A sequence of variable-length values, such as strings or keys, in one buffer.
#[derive(Debug, Clone)]
pub struct Slices {
    /// The offsets of the values. There is one more offset than there are values.
    ends: Vec<usize>,
    bytes: Bytes,
}

/// Values up to this size, which covers most strings, are copied with a constant length. That takes a few instructions
/// instead of a call to `memcpy`.
const SHORT_VALUE_BYTES: usize = 32;

impl Slices {
    /// Value `i` is `bytes[ends[i]..ends[i + 1]]`, so the first of `ends` is the start of the first value.
    pub fn new(ends: Vec<usize>, bytes: impl Into<Bytes>) -> Self {
        let bytes = bytes.into();
        assert!(ends.is_sorted() && ends.last().is_some_and(|last| *last <= bytes.len()), "values lie in their bytes");
        Self { ends, bytes }
    }

    /// The number of values.
    pub fn len(&self) -> usize {
        self.ends.len() - 1
    }

    /// Whether there are no values.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The value at an index.
    pub fn get(&self, at: usize) -> &[u8] {
        &self.bytes[self.ends[at]..self.ends[at + 1]]
    }

    /// The length of each value.
    pub fn lengths(&self) -> impl ExactSizeIterator<Item = usize> {
        self.ends.windows(2).map(|ends| ends[1] - ends[0])
    }

    /// Appends the values at `indexes` to `out`, and their end offsets to `ends`.
    pub(crate) fn gather(
        &self,
        indexes: &[u32],
        valid: Option<&[bool]>,
        out: &mut ReusableBuffer,
        ends: &mut Vec<u32>,
    ) {
        let (bytes, begin, first): (&[u8], usize, usize) = (&self.bytes, out.len(), ends.len());
        let mut end = begin;
        ends.extend(indexes.iter().map(|index| {
            let index = *index as usize;
            end += if valid.is_none_or(|valid| valid[index]) { self.ends[index + 1] - self.ends[index] } else { 0 };
            end as u32
        }));
        // Leave space for the constant-length copy to overrun the last value.
        let (target, mut at) = (out.grow(end - begin + SHORT_VALUE_BYTES), 0);
        for (index, end) in indexes.iter().zip(&ends[first..]) {
            let (from, next) = (self.ends[*index as usize], *end as usize - begin);
            match (
                bytes[from..].first_chunk::<SHORT_VALUE_BYTES>(),
                target[at..].first_chunk_mut::<SHORT_VALUE_BYTES>(),
            ) {
                (Some(value), Some(target)) if next - at <= SHORT_VALUE_BYTES => *target = *value,
                _ => target[at..next].copy_from_slice(&bytes[from..from + next - at]),
            }
            at = next;
        }
        out.truncate(end);
    }

    fn take(&self, indexes: &[u32]) -> Self {
        let (mut bytes, mut ends) = (Vec::new(), vec![0]);
        for index in indexes {
            bytes.extend_from_slice(self.get(*index as usize));
            ends.push(bytes.len());
        }
        Self { ends, bytes: bytes.into() }
    }
}

/// The values of one feature in many rows.
#[derive(Debug, Clone)]
pub struct ValueColumn {
    ty: FeatureType,
    /// Which rows are not null, or `None` if no row is null.
    valid: Option<Vec<bool>>,
    values: Values,
}

#[derive(Debug, Clone)]
enum Values {
    /// The bytes of a null row are ignored.
    Fixed {
        width: usize,
        bytes: Bytes,
    },
    Variable(Slices),
}

impl ValueColumn {
    /// A column of contiguous fixed-width values.
    pub fn fixed(ty: FeatureType, valid: Option<Vec<bool>>, bytes: impl Into<Bytes>) -> Self {
        let (Width::Fixed(width), bytes) = (ty.width(), bytes.into()) else { panic!("{ty} has no fixed width") };
        assert!(bytes.len().is_multiple_of(width), "{} bytes are no values of {ty}", bytes.len());
        assert!(valid.as_ref().is_none_or(|valid| valid.len() == bytes.len() / width), "a flag for each value");
        Self { ty, valid, values: Values::Fixed { width, bytes } }
    }

    /// A column of variable-width values.
    pub fn variable(ty: FeatureType, valid: Option<Vec<bool>>, values: Slices) -> Self {
        assert!(ty.width() == Width::Variable, "{ty} has a fixed width");
        assert!(valid.as_ref().is_none_or(|valid| valid.len() == values.len()), "a flag for each value");
        Self { ty, valid, values: Values::Variable(values) }
    }

    /// The type of the values.
    pub fn ty(&self) -> FeatureType {
        self.ty
    }

    /// The number of rows.
    pub fn len(&self) -> usize {
        match &self.values {
            Values::Fixed { width, bytes } => bytes.len() / width,
            Values::Variable(values) => values.len(),
        }
    }

    /// Whether there are no rows.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The bytes of a row's value, if it has one.
    pub fn get(&self, row: usize) -> Option<&[u8]> {
        self.is_valid(row).then(|| match &self.values {
            Values::Fixed { width, bytes } => &bytes[row * width..(row + 1) * width],
            Values::Variable(values) => values.get(row),
        })
    }

    /// Whether a row has a value.
    pub fn is_valid(&self, row: usize) -> bool {
        self.valid.as_ref().is_none_or(|valid| valid[row])
    }

    /// Decodes the value of a row.
    pub fn value(&self, row: usize) -> Value {
        let value = |bytes| Value::decode(self.ty, bytes).expect("whoever made the column has seen to its values");
        self.get(row).map_or(Value::Null, value)
    }

    /// The values, if they have variable width. The bytes of a null row are arbitrary.
    pub fn slices(&self) -> Option<&Slices> {
        match &self.values {
            Values::Fixed { .. } => None,
            Values::Variable(values) => Some(values),
        }
    }

    /// The values as one contiguous slice, if they have a fixed width and the column has no validity flags.
    pub fn all_fixed(&self) -> Option<&[u8]> {
        match &self.values {
            Values::Fixed { bytes, .. } if self.valid.is_none() => Some(bytes),
            _ => None,
        }
    }

    /// Which rows are not null, or `None` if no row is null.
    pub fn valid(&self) -> Option<&[bool]> {
        self.valid.as_deref()
    }

    pub(crate) fn block(&self, rows: Range<usize>) -> Block<'_> {
        let valid = self.valid().map_or(u64::MAX, |valid| mask(valid[rows.clone()].iter().copied()));
        let cells = match &self.values {
            Values::Fixed { width, bytes } => Cells::Fixed(*width, &bytes[rows.start * width..rows.end * width]),
            Values::Variable(Slices { ends, bytes }) => Cells::Offsets(&ends[rows.start..=rows.end], bytes),
        };
        Block { ty: self.ty, valid, rows: rows.len(), cells }
    }

    /// Appends the values at `indexes`. For a variable-width type, it also appends their end offsets to `ends`.
    pub(crate) fn gather(&self, indexes: &[u32], out: &mut ReusableBuffer, ends: &mut Vec<u32>) {
        let valid = self.valid();
        match &self.values {
            Values::Variable(values) => values.gather(indexes, valid, out, ends),
            Values::Fixed { width: 1, bytes } => gather::<1>(bytes, indexes, valid, out),
            Values::Fixed { width: 2, bytes } => gather::<2>(bytes, indexes, valid, out),
            Values::Fixed { width: 4, bytes } => gather::<4>(bytes, indexes, valid, out),
            Values::Fixed { width: 8, bytes } => gather::<8>(bytes, indexes, valid, out),
            Values::Fixed { width: 16, bytes } => gather::<16>(bytes, indexes, valid, out),
            Values::Fixed { width, bytes } => {
                for index in indexes {
                    let index = *index as usize;
                    match valid.is_none_or(|valid| valid[index]) {
                        true => out.extend_from_slice(&bytes[index * width..(index + 1) * width]),
                        false => out.grow(*width).fill(0),
                    }
                }
            }
        }
    }

    fn take(&self, indexes: &[u32]) -> Self {
        let valid = self.valid.as_ref().map(|valid| indexes.iter().map(|index| valid[*index as usize]).collect());
        let values = match &self.values {
            Values::Variable(values) => Values::Variable(values.take(indexes)),
            Values::Fixed { width, .. } => {
                let mut bytes = ReusableBuffer::default();
                self.gather(indexes, &mut bytes, &mut Vec::new());
                Values::Fixed { width: *width, bytes: bytes.into_vec().into() }
            }
        };
        Self { ty: self.ty, valid, values }
    }
}

fn gather<const N: usize>(bytes: &[u8], indexes: &[u32], valid: Option<&[bool]>, out: &mut ReusableBuffer) {
    let values = bytes.as_chunks::<N>().0;
    match valid {
        None => out.extend_from_numbers(indexes.iter().map(|index| values[*index as usize])),
        Some(valid) => out.extend_from_numbers(indexes.iter().map(|index| {
            let index = *index as usize;
            if valid[index] { values[index] } else { [0; N] }
        })),
    }
}

/// Rows in columnar form.
#[derive(Debug, Clone)]
pub struct RowColumns {
    /// The canonical keys.
    pub keys: Slices,
    /// The event times, in microseconds since 1970-01-01T00:00:00Z.
    pub event_times: Vec<i64>,
    /// The columns, in ascending order of feature position.
    pub columns: Vec<ValueColumn>,
}

/// The size of a CPU cache line.
const CACHE_LINE_BYTES: usize = 64;

impl RowColumns {
    /// Prefetches a range of rows into this core's caches, in memory order. The rows were usually built on another
    /// core, and fetching each cache line on demand takes several times as long.
    pub fn fetch(&self, rows: Range<usize>) {
        let mut touched = 0;
        let mut slices = |slices: &Slices| {
            let ends = &slices.ends[rows.start..=rows.end];
            touched ^= ends.iter().step_by(CACHE_LINE_BYTES / 8).fold(0, |touched, end| touched ^ *end as u8);
            touched ^= slices.bytes[ends[0]..ends[ends.len() - 1]]
                .iter()
                .step_by(CACHE_LINE_BYTES)
                .fold(0, |touched, byte| touched ^ byte);
        };
        slices(&self.keys);
        self.columns.iter().filter_map(ValueColumn::slices).for_each(&mut slices);
        for column in &self.columns {
            if let Values::Fixed { width, bytes } = &column.values {
                let bytes = &bytes[rows.start * width..rows.end * width];
                touched ^= bytes.iter().step_by(CACHE_LINE_BYTES).fold(0, |touched, byte| touched ^ byte);
            }
        }
        std::hint::black_box(touched);
    }

    /// Number of rows.
    pub fn len(&self) -> usize {
        self.event_times.len()
    }

    /// Whether there are no rows.
    pub fn is_empty(&self) -> bool {
        self.event_times.is_empty()
    }

    /// A copy of the rows at these indexes.
    pub fn take(&self, indexes: &[u32]) -> Self {
        Self {
            keys: self.keys.take(indexes),
            event_times: indexes.iter().map(|index| self.event_times[*index as usize]).collect(),
            columns: self.columns.iter().map(|column| column.take(indexes)).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::catalog::FeatureGroup;
    use crate::rows::batch::RowBatchBuilder;
    use crate::values::key::{KeyType, KeyValue, encode_key};
    use crate::values::types::ItemType;

    const TYPES: [FeatureType; 9] = [
        FeatureType::Bool,
        FeatureType::Int16,
        FeatureType::Float32,
        FeatureType::Timestamp,
        FeatureType::Decimal128 { scale: 2 },
        FeatureType::String,
        FeatureType::Binary,
        FeatureType::Array(ItemType::Int16),
        FeatureType::FixedArray { items: 3 },
    ];

    fn value(ty: FeatureType, row: usize) -> Value {
        let n = row as i64 * 7 - 100;
        match ty {
            _ if row % 11 == ty.width_or_zero() % 11 => Value::Null,
            FeatureType::Bool => Value::Bool(n % 2 == 0),
            FeatureType::Int16 => Value::Int(n),
            FeatureType::Float32 => Value::Float32(n as f32),
            FeatureType::Timestamp => Value::Timestamp(n << 40),
            FeatureType::Decimal128 { .. } => Value::Decimal128(i128::from(n) << 70),
            FeatureType::String => Value::String("ü".repeat(row % 40)),
            FeatureType::Binary => Value::Binary(vec![row as u8; row % 70]),
            FeatureType::Array(_) => Value::Array(vec![Value::Int(n); row % 4]),
            _ => Value::FixedArray(vec![n as f32, 0.0, -1.0]),
        }
    }

    impl FeatureType {
        fn width_or_zero(self) -> usize {
            if let Width::Fixed(width) = self.width() { width } else { 0 }
        }
    }

    fn column(ty: FeatureType, rows: usize) -> ValueColumn {
        let (mut bytes, mut ends, mut valid) = (Vec::new(), vec![0], Vec::new());
        for row in 0..rows {
            value(ty, row).encode(ty, &mut bytes).unwrap();
            valid.push(value(ty, row) != Value::Null);
            ends.push(bytes.len());
        }
        // The bytes behind a null must not reach the batch.
        if let Width::Fixed(width) = ty.width() {
            for row in (0..rows).filter(|row| !valid[*row]) {
                bytes[row * width..(row + 1) * width].fill(0xee);
            }
            return ValueColumn::fixed(ty, Some(valid), bytes);
        }
        ValueColumn::variable(ty, Some(valid), Slices::new(ends, bytes))
    }

    #[test]
    fn building_from_columns_equals_building_row_by_row() {
        let names: Vec<String> = (0..TYPES.len()).map(|at| format!("f{at}")).collect();
        let features: Vec<_> = names.iter().zip(TYPES).map(|(name, ty)| (name.as_str(), ty)).collect();
        let group = FeatureGroup::simple(7, "g", &[("id", KeyType::Int64)], &features);
        let (rows, mut keys, mut ends) = (200, Vec::new(), vec![0]);
        for id in 0..rows {
            encode_key(&[KeyType::Int64], &[KeyValue::Int(id)], &mut keys).unwrap();
            ends.push(keys.len());
        }
        let all = RowColumns {
            keys: Slices::new(ends, keys),
            event_times: (0..rows).collect(),
            columns: TYPES.map(|ty| column(ty, rows as usize)).into(),
        };
        let indexes: Vec<u32> = (0..rows as u32).filter(|row| row % 3 != 1).collect();
        let features: Vec<u16> = (0..TYPES.len() as u16).collect();
        let mut single = RowBatchBuilder::new(&group, &features);
        for row in indexes.iter().map(|index| *index as usize) {
            let values: Vec<Value> = TYPES.iter().map(|ty| value(*ty, row)).collect();
            assert!(all.columns.iter().map(|column| column.value(row)).eq(values.iter().cloned()));
            single.upsert(all.keys.get(row), row as i64, 0, &values).unwrap();
        }
        let single_bytes = single.bytes();
        let single = single.finish().unwrap();
        for cut in [0, 1, 7, 8, 9, 63, indexes.len()] {
            let mut builder = RowBatchBuilder::new(&group, &features);
            builder.extend(&all, &indexes[..cut]);
            builder.extend(&all.take(&indexes[cut..]), &(0..(indexes.len() - cut) as u32).collect::<Vec<_>>());
            assert_eq!(builder.bytes(), single_bytes);
            let found = builder.finish().unwrap();
            let differs = found.bytes().iter().zip(single.bytes()).position(|(found, wanted)| found != wanted);
            assert_eq!((differs, found.bytes().len()), (None, single.bytes().len()), "cut at {cut}");
        }
    }
}
