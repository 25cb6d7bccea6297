//! One column of a batch that is being built.

use crate::rows::buffer::ReusableBuffer;
use crate::values::storage::Storage;
use crate::values::types::{FeatureType, Width};
use crate::values::value::{Value, ValueError};

/// Takes one column's values for the rows of [`RowBatchBuilder::upsert_by_column`](super::RowBatchBuilder::upsert_by_column).
pub struct ColumnAppender<'a> {
    pub(super) column: &'a mut BuilderColumn,
    pub(super) first_row: usize,
    pub(super) count: usize,
}

#[derive(Debug, Clone)]
pub(super) struct BuilderColumn {
    pub feature: u16,
    pub ty: FeatureType,
    storage: Option<Storage>,
    pub validity: Vec<u8>,
    /// For variable-width types: 0, followed by the end offset of each value.
    pub ends: Vec<u32>,
    pub values: ReusableBuffer,
}

impl ColumnAppender<'_> {
    /// Appends `value(0)`, `value(1)` and so on, one for each new row. Each must be a valid encoding for the feature.
    #[inline]
    pub fn append<'v>(self, value: impl Fn(usize) -> Option<&'v [u8]>) {
        self.column.set_all_valid(self.first_row, self.count);
        // The common widths are constants, which makes each copy one instruction.
        match self.column.ty.width() {
            Width::Fixed(4) => self.append_fixed(4, value),
            Width::Fixed(8) => self.append_fixed(8, value),
            Width::Fixed(width) => self.append_fixed(width, value),
            Width::Variable => self.append_variable(value),
        }
    }

    #[inline(always)]
    fn append_fixed<'v>(self, width: usize, value: impl Fn(usize) -> Option<&'v [u8]>) {
        let BuilderColumn { validity, values, .. } = self.column;
        for (at, slot) in values.grow(self.count * width).chunks_exact_mut(width).enumerate() {
            match value(at) {
                Some(bytes) => slot.copy_from_slice(bytes),
                None => {
                    slot.fill(0);
                    set_null(validity, self.first_row + at);
                }
            }
        }
    }

    fn append_variable<'v>(self, value: impl Fn(usize) -> Option<&'v [u8]>) {
        let BuilderColumn { validity, ends, values, .. } = self.column;
        values.append(|values| {
            ends.extend((0..self.count).map(|at| {
                match value(at) {
                    Some(bytes) => values.extend_from_slice(bytes),
                    None => set_null(validity, self.first_row + at),
                }
                values.len() as u32
            }));
        });
    }
}

impl BuilderColumn {
    pub fn new(feature: u16, ty: FeatureType, storage: Option<Storage>) -> Self {
        Self { feature, ty, storage, validity: Vec::new(), ends: vec![0], values: ReusableBuffer::default() }
    }

    /// Appends a value. Appends nothing if the value is invalid for the feature.
    pub fn encode(&mut self, value: &Value) -> Result<(), ValueError> {
        self.values.append(|bytes| {
            let start = bytes.len();
            value.encode(self.ty, bytes)?;
            let fits = self.storage.map_or(Ok(()), |storage| storage.check(&bytes[start..]));
            Ok(fits.inspect_err(|_| bytes.truncate(start))?)
        })
    }

    pub fn set_valid(&mut self, row: usize, valid: bool) {
        if row.is_multiple_of(8) {
            self.validity.push(0);
        }
        self.validity[row / 8] |= u8::from(valid) << (row % 8);
    }

    /// Marks `count` rows as valid, starting at `row`.
    #[inline]
    pub fn set_all_valid(&mut self, row: usize, count: usize) {
        let end = row + count;
        if !row.is_multiple_of(8) {
            self.validity[row / 8] |= u8::MAX << (row % 8);
        }
        self.validity.resize(end.div_ceil(8), u8::MAX);
        if !end.is_multiple_of(8) {
            self.validity[end / 8] &= !(u8::MAX << (end % 8));
        }
    }

    /// Appends the validity of the source rows at `indexes`, starting at `row`.
    pub fn set_valid_of(&mut self, row: usize, indexes: &[u32], valid: &[bool]) {
        let valid = |index: &u32| valid[*index as usize];
        let first = (row.next_multiple_of(8) - row).min(indexes.len());
        let (full_bytes, rest) = indexes[first..].as_chunks::<8>();
        indexes[..first].iter().zip(row..).for_each(|(index, row)| self.set_valid(row, valid(index)));
        let byte = |indexes: &[u32; 8]| (0..8).fold(0, |byte, at| byte | u8::from(valid(&indexes[at])) << at);
        self.validity.extend(full_bytes.iter().map(byte));
        let row = row + indexes.len() - rest.len();
        rest.iter().zip(row..).for_each(|(index, row)| self.set_valid(row, valid(index)));
    }

    /// Removes the value of `row`, which must be the last row.
    pub fn remove_last(&mut self, row: usize) {
        let end = match self.ty.width() {
            Width::Fixed(width) => row * width,
            Width::Variable => {
                self.ends.truncate(row + 1);
                *self.ends.last().expect("the first end stays") as usize
            }
        };
        self.values.truncate(end);
        if row.is_multiple_of(8) {
            self.validity.pop();
        } else {
            set_null(&mut self.validity, row);
        }
    }
}

#[inline]
fn set_null(validity: &mut [u8], row: usize) {
    validity[row / 8] &= !(1 << (row % 8));
}
