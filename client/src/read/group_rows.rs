//! Reads stored features column by column from the rows of responses, for expressions and logs.

use stoa_protocol::expression::Vector;
use stoa_protocol::read::RowStatus;
use stoa_protocol::row_block::{BlockColumn, STATUS_AT, SubResponseRows, VALIDITY_AT};
use stoa_protocol::{FeatureType, Width};

use crate::read::answer::{Column, ViewAnswer};

/// Rows of one stored group, located once for all its columns.
pub(crate) struct GroupRows<'a> {
    rows: Vec<Row<'a>>,
    /// The layout, if all rows have the same.
    layout: Option<&'a [BlockColumn]>,
}

#[derive(Clone, Copy, Default)]
struct Row<'a> {
    /// Empty if the row was not found or got no response.
    bytes: &'a [u8],
    heap: &'a [u8],
}

impl<'a> GroupRows<'a> {
    /// All rows of the answer.
    pub fn new(answer: &'a ViewAnswer, group: usize) -> Self {
        let located = |rows: &'a SubResponseRows| (rows.bytes(), rows.heap());
        let responses = Vec::from_iter(answer.responses_of(group).map(|rows| rows.map(located).unwrap_or_default()));
        let rows = answer.map_places(group, |(sub_request, at)| {
            let ((bytes, stride), heap) = responses[sub_request];
            Row::new(&bytes[at * stride..][..stride], heap)
        });
        Self { rows, layout: common_layout(answer, group) }
    }

    /// These rows of the answer, in this order.
    pub fn of_rows(answer: &'a ViewAnswer, group: usize, rows: &[usize]) -> Self {
        let locate = |row: &usize| answer.response(*row, group).map(|(of, at)| Row::new(of.row(at), of.heap()));
        Self {
            rows: rows.iter().map(|row| locate(row).unwrap_or_default()).collect(),
            layout: common_layout(answer, group),
        }
    }

    /// The values of a fixed-width column, by index among these rows. `None` if the rows have different layouts.
    #[inline]
    pub fn fixed(&self, column: Column<'a>, width: usize) -> Option<impl Fn(usize) -> Option<&'a [u8]>> {
        let (value, rows) = (fixed_value(self.layout?[column.place()]), &self.rows[..]);
        Some(move |at: usize| value(rows[at].bytes, width))
    }

    /// As [`Self::fixed`], for a variable-width column.
    #[inline]
    pub fn variable(&self, column: Column<'a>) -> Option<impl Fn(usize) -> Option<&'a [u8]>> {
        let (column, rows) = (self.layout?[column.place()], &self.rows[..]);
        Some(move |at: usize| match rows[at] {
            Row { bytes: [], .. } => None,
            Row { bytes, heap } => column.variable_value(bytes, heap),
        })
    }

    /// A column for expressions. It needs [all rows](Self::new).
    pub fn load(&self, column: Column<'a>) -> Vector<'a> {
        let (ty, all) = (column.ty(), 0..self.rows.len());
        match (self.layout, ty.width()) {
            (Some(layout), Width::Fixed(width)) => self.load_fixed(layout[column.place()], width),
            _ => match self.variable(column) {
                Some(value) => Vector::decode(ty, all.map(value)),
                None => Vector::decode(ty, all.map(|row| column.value(row))),
            },
        }
    }

    fn load_fixed(&self, column: BlockColumn, width: usize) -> Vector<'a> {
        let value = fixed_value(column);
        // For the most common type, a constant width and the comparison leave one bounds check per row.
        if column.ty == FeatureType::Float32 && validity_at(column) < column.offset as usize {
            let bits = |row| value(row, 4).and_then(<[u8]>::first_chunk).map_or(f32::NAN.to_le_bytes(), |bits| *bits);
            let mut numbers = vec![[0; 4]; self.rows.len()];
            numbers.iter_mut().zip(&self.rows).for_each(|(number, row)| *number = bits(row.bytes));
            return Vector::from_f32(&numbers);
        }
        Vector::decode(column.ty, self.rows.iter().map(|row| value(row.bytes, width)))
    }
}

impl<'a> Row<'a> {
    #[inline]
    fn new(bytes: &'a [u8], heap: &'a [u8]) -> Self {
        Self { bytes: if bytes.get(STATUS_AT) == Some(&(RowStatus::NotFound as u8)) { &[] } else { bytes }, heap }
    }
}

fn common_layout(answer: &ViewAnswer, group: usize) -> Option<&[BlockColumn]> {
    let mut layouts = answer.responses_of(group).flatten().map(SubResponseRows::columns);
    layouts.next().filter(|first| layouts.all(|other| std::ptr::eq(*first, other)))
}

/// Returns a function from the bytes of a row and the column's width to its value.
#[inline]
fn fixed_value(column: BlockColumn) -> impl Fn(&[u8], usize) -> Option<&[u8]> {
    let (start, validity_at, mask) = (column.offset as usize, validity_at(column), 1 << (column.bit % 8));
    move |row, width| row.get(start..start + width).filter(|_| row[validity_at] & mask != 0)
}

#[inline]
fn validity_at(column: BlockColumn) -> usize {
    VALIDITY_AT + usize::from(column.bit / 8)
}
