//! Copies whole columns of an answer in the layout of Arrow and NumPy. Each row is located once for all columns.

use stoa_protocol::Width;
use stoa_protocol::read::RowStatus;
use stoa_protocol::row_block::{BlockColumn, VALIDITY_AT};

use crate::read::answer::{Column, ViewAnswer};

/// Copies whole columns out of one answer. It must not be given columns of another answer.
pub struct Columnar<'a> {
    rows: usize,
    groups: Vec<Vec<Alike<'a>>>,
}

/// The rows of a group that have the same layout.
struct Alike<'a> {
    columns: &'a [BlockColumn],
    /// Each row with its index in the answer.
    rows: Vec<(usize, &'a [u8])>,
    /// The validity bits that are set in all of these rows.
    in_all: Vec<u8>,
}

fn is_set(bits: &[u8], bit: u16) -> bool {
    bits[usize::from(bit) / 8] >> (bit % 8) & 1 == 1
}

impl<'a> Columnar<'a> {
    /// Locates the rows of an answer.
    pub fn new(answer: &'a ViewAnswer) -> Self {
        let of_group = |group| {
            let mut all: Vec<Alike> = Vec::new();
            for row in 0..answer.rows() {
                let Some((section, at)) =
                    answer.section(row, group).filter(|(of, at)| of.status(*at) != RowStatus::NotFound)
                else {
                    continue;
                };
                let (columns, bytes) = (section.columns(), section.row(at));
                let known = all.iter().position(|alike| std::ptr::eq(alike.columns, columns)).unwrap_or_else(|| {
                    let in_all =
                        vec![0xff; columns.iter().map(|column| usize::from(column.bit) / 8 + 1).max().unwrap_or(0)];
                    all.push(Alike {
                        columns,
                        rows: Vec::with_capacity(if all.is_empty() { answer.rows() } else { 0 }),
                        in_all,
                    });
                    all.len() - 1
                });
                all[known].rows.push((row, bytes));
                all[known].in_all.iter_mut().zip(&bytes[VALIDITY_AT..]).for_each(|(all, own)| *all &= own);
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
        let whole = all.iter().filter(|alike| is_set(&alike.in_all, alike.columns[place].bit));
        if whole.map(|alike| alike.rows.len()).sum::<usize>() == self.rows {
            return 0;
        }
        let bits = grow(out, self.rows.div_ceil(8));
        for alike in all {
            let bit = alike.columns[place].bit;
            alike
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
        for alike in &self.groups[column.group()] {
            let offset = alike.columns[column.place()].offset as usize;
            // With a constant width, each copy compiles to one instruction.
            match width {
                4 => copy(&alike.rows, offset, 4, out),
                8 => copy(&alike.rows, offset, 8, out),
                _ => copy(&alike.rows, offset, width, out),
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
