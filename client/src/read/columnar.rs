//! Copies whole columns of an answer in the layout of Arrow and NumPy. Each row is located once for all columns.

use stoa_protocol::Width;
use stoa_protocol::read::RowStatus;
use stoa_protocol::row_block::{BlockColumn, VALIDITY_AT};

use crate::read::answer::{Column, ViewAnswer};

/// Copies whole columns out of one answer. It must not be given columns of another answer.
pub struct Columnar<'a> {
    rows: usize,
    groups: Vec<Vec<SameLayout<'a>>>,
}

/// The rows of a group that have the same layout.
struct SameLayout<'a> {
    columns: &'a [BlockColumn],
    /// Each row with its index in the answer.
    rows: Vec<(usize, &'a [u8])>,
    /// The validity bits that are set in all of these rows.
    valid_in_all: Vec<u8>,
}

fn is_set(bits: &[u8], bit: u16) -> bool {
    bits[usize::from(bit) / 8] >> (bit % 8) & 1 == 1
}

impl<'a> Columnar<'a> {
    /// Locates the rows of an answer.
    pub fn new(answer: &'a ViewAnswer) -> Self {
        let of_group = |group| {
            let mut all: Vec<SameLayout> = Vec::new();
            for row in 0..answer.rows() {
                let Some((response, at)) =
                    answer.response(row, group).filter(|(of, at)| of.status(*at) != RowStatus::NotFound)
                else {
                    continue;
                };
                let (columns, bytes) = (response.columns(), response.row(at));
                let known = all.iter().position(|block| std::ptr::eq(block.columns, columns)).unwrap_or_else(|| {
                    let valid_in_all =
                        vec![0xff; columns.iter().map(|column| usize::from(column.bit) / 8 + 1).max().unwrap_or(0)];
                    all.push(SameLayout {
                        columns,
                        rows: Vec::with_capacity(if all.is_empty() { answer.rows() } else { 0 }),
                        valid_in_all,
                    });
                    all.len() - 1
                });
                all[known].rows.push((row, bytes));
                all[known].valid_in_all.iter_mut().zip(&bytes[VALIDITY_AT..]).for_each(|(all, own)| *all &= own);
            }
            all
        };
        Self { rows: answer.rows(), groups: (0..answer.stored_groups()).map(of_group).collect() }
    }

    /// Returns the number of rows without a value. If there are any, it appends a validity bitmap: one bit per row,
    /// least significant first, set where there is a value.
    pub fn put_validity(&self, column: Column<'_>, out: &mut Vec<u8>) -> usize {
        if let Some(values) = column.computed() {
            let valid = (0..self.rows).filter(|row| values.value(*row).is_some());
            let nulls = self.rows - valid.clone().count();
            if nulls > 0 {
                let bits = grow(out, self.rows.div_ceil(8));
                valid.for_each(|row| bits[row / 8] |= 1 << (row % 8));
            }
            return nulls;
        }
        let (all, place) = (&self.groups[column.group()], column.place());
        let all_valid = all.iter().filter(|block| is_set(&block.valid_in_all, block.columns[place].bit));
        if all_valid.map(|block| block.rows.len()).sum::<usize>() == self.rows {
            return 0;
        }
        let bits = grow(out, self.rows.div_ceil(8));
        for block in all {
            let bit = block.columns[place].bit;
            block
                .rows
                .iter()
                .for_each(|(row, bytes)| bits[row / 8] |= u8::from(is_set(&bytes[VALIDITY_AT..], bit)) << (row % 8));
        }
        self.rows - bits.iter().map(|byte| byte.count_ones() as usize).sum::<usize>()
    }

    /// Appends the little-endian values of all rows, with zeros for missing values. Panics unless the type has a fixed
    /// width.
    pub fn put_values(&self, column: Column<'_>, out: &mut Vec<u8>) {
        let Width::Fixed(width) = column.ty().width() else { panic!("{} has no fixed width", column.ty()) };
        let out = grow(out, self.rows * width);
        if let Some(values) = column.computed() {
            for (row, out) in out.chunks_exact_mut(width).enumerate() {
                if let Some(value) = values.value(row) {
                    out.copy_from_slice(value);
                }
            }
            return;
        }
        for block in &self.groups[column.group()] {
            let offset = block.columns[column.place()].offset as usize;
            // With a constant width, each copy compiles to one instruction.
            match width {
                4 => copy(&block.rows, offset, 4, out),
                8 => copy(&block.rows, offset, 8, out),
                _ => copy(&block.rows, offset, width, out),
            }
        }
    }
}

fn grow(out: &mut Vec<u8>, zeros: usize) -> &mut [u8] {
    let start = out.len();
    out.resize(start + zeros, 0);
    &mut out[start..]
}

#[inline(always)]
fn copy(rows: &[(usize, &[u8])], offset: usize, width: usize, out: &mut [u8]) {
    for (row, bytes) in rows {
        out[row * width..][..width].copy_from_slice(&bytes[offset..offset + width]);
    }
}
