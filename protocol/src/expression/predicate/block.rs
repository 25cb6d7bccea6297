//! Up to 64 values of a column. Each test returns one bit per row, which is arbitrary for a null.

use std::cmp::Ordering;

use crate::expression::vector::decimal_to_float;
use crate::values::types::FeatureType as T;
use crate::values::value::array_items;

pub(crate) const BLOCK_ROWS: usize = u64::BITS as usize;

#[derive(Clone, Copy)]
pub(crate) struct Block<'a> {
    pub ty: T,
    /// The rows that are not null.
    pub valid: u64,
    pub rows: usize,
    pub cells: Cells<'a>,
}

#[derive(Clone, Copy)]
pub(crate) enum Cells<'a> {
    /// The width of a value, and the values.
    Fixed(usize, &'a [u8]),
    /// One more offset than there are rows, and the bytes that they point into.
    Offsets(&'a [usize], &'a [u8]),
    /// Like `Offsets`, with offsets encoded as in a batch.
    EncodedOffsets(&'a [[u8; 4]], &'a [u8]),
    /// The value of every row.
    Repeated(&'a [u8]),
    /// The rows keep their stored values, which may or may not be null.
    Unknown,
}

impl<'a> Block<'a> {
    pub fn repeated(ty: T, value: Option<&'a [u8]>, rows: usize) -> Self {
        Self {
            ty,
            valid: if value.is_some() { !0 } else { 0 },
            rows,
            cells: Cells::Repeated(value.unwrap_or_default()),
        }
    }

    pub(super) fn integers(self, test: impl Fn(i128) -> bool) -> u64 {
        match self.ty {
            T::Bool | T::Int8 => self.fixed(|bytes| test(i8::from_le_bytes(bytes).into())),
            T::Int16 => self.fixed(|bytes| test(i16::from_le_bytes(bytes).into())),
            T::Int32 | T::Date => self.fixed(|bytes| test(i32::from_le_bytes(bytes).into())),
            T::Int64 | T::Timestamp => self.fixed(|bytes| test(i64::from_le_bytes(bytes).into())),
            _ => self.fixed(|bytes| test(i128::from_le_bytes(bytes))),
        }
    }

    pub(super) fn floats(self, narrow: impl Fn(f32) -> bool, wide: impl Fn(f64) -> bool) -> u64 {
        match self.ty {
            T::Float32 => self.fixed(|bytes| narrow(f32::from_le_bytes(bytes))),
            _ => self.fixed(|bytes| wide(f64::from_le_bytes(bytes))),
        }
    }

    /// Tests the characters of a string, the items of an array, or else the bytes.
    pub(super) fn lengths(self, test: impl Fn(i128) -> bool) -> u64 {
        self.bytes(|value| {
            test(match self.ty {
                T::Array(item) => array_items(item, value).count(),
                T::String if !value.is_ascii() => value.iter().filter(|byte| **byte & 0xc0 != 0x80).count(),
                _ => value.len(),
            } as i128)
        })
    }

    pub(super) fn bytes(self, test: impl Fn(&[u8]) -> bool) -> u64 {
        self.test_rows(self, |row| test(self.value(row)))
    }

    pub(super) fn compare(self, other: Self, order: Ordering) -> u64 {
        if scale(self.ty) > scale(other.ty) {
            return other.compare(self, order.reverse());
        }
        let has = |ty| self.ty == ty || other.ty == ty;
        let factor = 10_i128.saturating_pow((scale(other.ty) - scale(self.ty)).into());
        let compare = |a: &[u8], b: &[u8]| match self.ty {
            T::String => Some(a.cmp(b)),
            _ if has(T::Float32) => (float(self.ty, a) as f32).partial_cmp(&(float(other.ty, b) as f32)),
            _ if has(T::Float64) => float(self.ty, a).partial_cmp(&float(other.ty, b)),
            _ => Some(compare_product(integer(a), factor, integer(b))),
        };
        self.test_rows(other, |row| compare(self.value(row), other.value(row)) == Some(order))
    }

    /// Tests the rows that are null in neither block. Repeated values are tested once.
    #[inline]
    fn test_rows(self, other: Self, test: impl Fn(usize) -> bool) -> u64 {
        let valid = self.valid & other.valid;
        match (self.cells, other.cells) {
            (Cells::Repeated(_), Cells::Repeated(_)) => {
                if valid != 0 && test(0) {
                    valid
                } else {
                    0
                }
            }
            _ => mask((0..self.rows).map(|row| valid >> row & 1 == 1 && test(row))),
        }
    }

    fn fixed<const N: usize>(self, test: impl Fn([u8; N]) -> bool) -> u64 {
        match self.cells {
            Cells::Fixed(_, bytes) => mask(bytes.as_chunks().0.iter().map(|value| test(*value))),
            _ => {
                if self.value(0).first_chunk().is_some_and(|value| test(*value)) {
                    !0
                } else {
                    0
                }
            }
        }
    }

    #[inline]
    fn value(self, row: usize) -> &'a [u8] {
        match self.cells {
            Cells::Fixed(width, bytes) => &bytes[row * width..][..width],
            Cells::Offsets(offsets, bytes) => &bytes[offsets[row]..offsets[row + 1]],
            Cells::EncodedOffsets(offsets, bytes) => {
                &bytes[u32::from_le_bytes(offsets[row]) as usize..u32::from_le_bytes(offsets[row + 1]) as usize]
            }
            Cells::Repeated(bytes) => bytes,
            Cells::Unknown => &[],
        }
    }
}

/// Packs flags into bits. Going through bytes lets the compiler vectorize the tests.
#[inline]
pub(crate) fn mask(flags: impl Iterator<Item = bool>) -> u64 {
    let mut bytes = [0; BLOCK_ROWS];
    bytes.iter_mut().zip(flags).for_each(|(byte, flag)| *byte = u8::from(flag));
    // The multiplication moves the lowest bit of each byte into the highest byte.
    let pack = |eight: &[u8; 8]| u64::from_le_bytes(*eight).wrapping_mul(0x0102_0408_1020_4080) >> 56;
    bytes.as_chunks().0.iter().rev().fold(0, |bits, eight| bits << 8 | pack(eight))
}

pub(super) fn scale(ty: T) -> u8 {
    if let T::Decimal128 { scale } = ty { scale } else { 0 }
}

/// Compares `left * factor` with `right`, also if the product overflows. The factor is positive.
fn compare_product(left: i128, factor: i128, right: i128) -> Ordering {
    left.checked_mul(factor).map_or_else(|| left.cmp(&0), |product| product.cmp(&right))
}

fn integer(bytes: &[u8]) -> i128 {
    let sign = bytes.last().map_or(0, |byte| byte.cast_signed() >> 7);
    bytes.iter().rev().fold(sign.into(), |number, byte| number << 8 | i128::from(*byte))
}

fn float(ty: T, bytes: &[u8]) -> f64 {
    match ty {
        T::Float32 => bytes.first_chunk().map_or(f32::NAN, |bytes| f32::from_le_bytes(*bytes)).into(),
        T::Float64 => bytes.first_chunk().map_or(f64::NAN, |bytes| f64::from_le_bytes(*bytes)),
        T::Decimal128 { scale } => decimal_to_float(scale)(integer(bytes)),
        _ => integer(bytes) as f64,
    }
}
