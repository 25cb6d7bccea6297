//! Copies columns of an answer into a row-major Float32 matrix.
//!
//! Features that are adjacent both in a response's rows and in the matrix form a run, which is copied at once. A row is
//! first copied as if it had no nulls. Its validity bits are then tested a byte at a time, and its nulls overwritten.

use std::ops::Range;

use stoa_protocol::FeatureType;
use stoa_protocol::read::RowStatus;
use stoa_protocol::row_block::{BlockColumn, STATUS_AT, VALIDITY_AT, number};

use crate::error::MatrixError;
use crate::read::answer::{Column, ViewAnswer};
use crate::read::split::Few;

/// Appends the rows to `out`, and returns their width. Fails, and leaves `out` unchanged, unless every column
/// is a number or a FixedArray.
pub(super) fn append(
    answer: &ViewAnswer,
    columns: &[Column<'_>],
    missing: f32,
    out: &mut Vec<f32>,
) -> Result<usize, MatrixError> {
    let (mut stored, mut computed, mut width) = (Vec::with_capacity(columns.len()), Vec::new(), 0);
    for column in columns {
        let cells = width..width + cells_of(column.ty()).ok_or_else(|| unfit(column))?;
        width = cells.end;
        match column.computed() {
            Some(values) => computed.push((values, column.ty(), cells)),
            None => stored.push(Target { group: column.group(), column: column.place(), cells }),
        }
    }
    let start = out.len();
    out.resize(start + answer.rows() * width, missing);
    let matrix = &mut out[start..];
    for group in (0..answer.stored_groups()).filter(|group| stored.iter().any(|target| target.group == *group)) {
        fill_group(answer, group, &stored, missing, matrix.chunks_exact_mut(width));
    }
    for (values, ty, cells) in computed {
        for (row, out) in matrix.chunks_exact_mut(width).enumerate() {
            match (values.value(row), ty) {
                (Some(value), FeatureType::FixedArray { .. }) => copy_floats(value, &mut out[cells.clone()]),
                (Some(value), _) => out[cells.start] = number(ty, value),
                (None, _) => {}
            }
        }
    }
    Ok(width)
}

pub(super) fn unfit(column: &Column<'_>) -> MatrixError {
    MatrixError::Type { feature: column.name().to_owned(), ty: column.ty() }
}

/// Where a stored feature goes in each row of the matrix.
struct Target {
    group: usize,
    /// Its index among the columns of its group.
    column: usize,
    cells: Range<usize>,
}

/// The steps that copy a row of one layout. The replicas of a feature group can have different layouts.
struct RowCopy<'a> {
    layout: &'a [BlockColumn],
    runs: Few<Run>,
    /// The validity bit and the cells of each feature.
    features: Vec<(u8, Range<usize>)>,
    validity: Vec<ValidityByte>,
}

/// Adjacent Float32 values and FixedArray items, or a single number of another type.
struct Run {
    ty: FeatureType,
    /// The offset of the first value in a response's row.
    offset: usize,
    cells: Range<usize>,
}

/// Consecutive features whose validity bits are in one byte.
struct ValidityByte {
    /// The offset of the byte in a response's row.
    offset: usize,
    mask: u8,
    /// Their indexes in [`RowCopy::features`].
    features: Range<usize>,
}

fn cells_of(ty: FeatureType) -> Option<usize> {
    use FeatureType as T;
    match ty {
        T::Bool | T::Int8 | T::Int16 | T::Int32 | T::Int64 | T::Float32 | T::Float64 => Some(1),
        T::FixedArray { items } => Some(items as usize),
        _ => None,
    }
}

/// Rows that were not found, or got no response, stay unchanged.
fn fill_group<'m>(
    answer: &ViewAnswer,
    group: usize,
    targets: &[Target],
    missing: f32,
    matrix: impl Iterator<Item = &'m mut [f32]>,
) {
    let mut copies: Vec<RowCopy> = Vec::new();
    let responses = Few::from_iter(answer.responses_of(group).map(|response| {
        let (layout, rows) = response.map(|response| (response.columns(), response.bytes()))?;
        let copy = copies.iter().position(|copy| std::ptr::eq(copy.layout, layout)).unwrap_or_else(|| {
            copies.push(RowCopy::new(layout, group, targets));
            copies.len() - 1
        });
        Some((copy, rows))
    }));
    let responses = &responses[..];
    for ((sub_request, at), out) in answer.map_places(group, |place| place).into_iter().zip(matrix) {
        let Some((copy, (rows, stride))) = responses[sub_request] else { continue };
        let row = &rows[at * stride..][..stride];
        if row[STATUS_AT] != RowStatus::NotFound as u8 {
            copies[copy].apply(row, missing, out);
        }
    }
}

impl<'a> RowCopy<'a> {
    fn new(layout: &'a [BlockColumn], group: usize, targets: &[Target]) -> Self {
        let (mut runs, mut features) = (Few::<Run>::new(), Vec::with_capacity(targets.len()));
        let mut validity = Vec::<ValidityByte>::with_capacity(targets.len().div_ceil(8) + 1);
        for Target { column, cells, .. } in targets.iter().filter(|target| target.group == group) {
            let BlockColumn { ty, offset, bit } = layout[*column];
            let ty = if matches!(ty, FeatureType::FixedArray { .. }) { FeatureType::Float32 } else { ty };
            let next = Run { ty, offset: offset as usize, cells: cells.clone() };
            match runs.last_mut() {
                Some(run) if run.is_continued_by(&next) => run.cells.end = cells.end,
                _ => runs.push(next),
            }
            let (offset, mask, at) = (VALIDITY_AT + usize::from(bit / 8), 1 << (bit % 8), features.len());
            features.push((mask, cells.clone()));
            match validity.last_mut() {
                Some(byte) if byte.offset == offset => (byte.mask, byte.features.end) = (byte.mask | mask, at + 1),
                _ => validity.push(ValidityByte { offset, mask, features: at..at + 1 }),
            }
        }
        Self { layout, runs, features, validity }
    }

    #[inline]
    fn apply(&self, row: &[u8], missing: f32, out: &mut [f32]) {
        for Run { ty, offset, cells } in &self.runs {
            match ty {
                FeatureType::Float32 => copy_floats(&row[*offset..], &mut out[cells.clone()]),
                other => out[cells.start] = number(*other, &row[*offset..]),
            }
        }
        for byte in &self.validity {
            let nulls = byte.mask & !row[byte.offset];
            if nulls != 0 {
                let features = self.features[byte.features.clone()].iter();
                features.filter(|(mask, _)| nulls & mask != 0).for_each(|(_, cells)| out[cells.clone()].fill(missing));
            }
        }
    }
}

impl Run {
    fn is_continued_by(&self, next: &Self) -> bool {
        matches!((self.ty, next.ty), (FeatureType::Float32, FeatureType::Float32))
            && self.cells.end == next.cells.start
            && self.offset + self.cells.len() * size_of::<f32>() == next.offset
    }
}

/// Fills `out` from the start of `bytes`.
#[inline]
fn copy_floats(bytes: &[u8], out: &mut [f32]) {
    match (out, bytes.as_chunks().0) {
        // The loop compiles to a call of `memcpy`, which is slow for a single value.
        ([out], [first, ..]) => *out = f32::from_le_bytes(*first),
        (out, values) => out.iter_mut().zip(values).for_each(|(out, value)| *out = f32::from_le_bytes(*value)),
    }
}

#[cfg(test)]
mod tests;
