//! Copies the stored features that expressions use from the rows of responses into columns.

use stoa_protocol::expression::Vector;
use stoa_protocol::read::RowStatus;
use stoa_protocol::row_block::{BlockColumn, STATUS_AT, SubResponseRows, VALIDITY_AT};
use stoa_protocol::{FeatureType, Width};

use crate::read::answer::{Column, ViewAnswer};

/// The rows of one stored group, located once for all its columns.
pub(crate) struct GroupRows<'a> {
    /// The bytes of each row, or an empty slice if the row was not found or got no response.
    rows: Vec<&'a [u8]>,
    /// The layout, if all rows have the same.
    layout: Option<&'a [BlockColumn]>,
}

impl<'a> GroupRows<'a> {
    pub fn new(answer: &'a ViewAnswer, group: usize) -> Self {
        let mut layouts = answer.responses_of(group).flatten().map(SubResponseRows::columns);
        let layout = layouts.next().filter(|first| layouts.all(|other| std::ptr::eq(*first, other)));
        let responses =
            Vec::from_iter(answer.responses_of(group).map(|rows| rows.map_or((&[][..], 0), |of| of.bytes())));
        let rows = answer.map_places(group, |(sub_request, at)| {
            let (bytes, stride) = responses[sub_request];
            let row = &bytes[at * stride..][..stride];
            if row.get(STATUS_AT) == Some(&(RowStatus::NotFound as u8)) { &[] } else { row }
        });
        Self { rows, layout }
    }

    pub fn load(&self, column: Column<'a>) -> Vector<'a> {
        let (Some(layout), Width::Fixed(width)) = (self.layout, column.ty().width()) else {
            return Vector::decode(column.ty(), (0..self.rows.len()).map(|row| column.value(row)));
        };
        let BlockColumn { ty, offset, bit } = layout[column.place()];
        let (start, validity_at, mask) = (offset as usize, VALIDITY_AT + usize::from(bit / 8), 1 << (bit % 8));
        let value = move |row: &'a [u8], width| row.get(start..start + width).filter(|_| row[validity_at] & mask != 0);
        // For the most common type, a constant width and the comparison leave one bounds check per row.
        if ty == FeatureType::Float32 && validity_at < start {
            let bits = |row| value(row, 4).and_then(<[u8]>::first_chunk).map_or(f32::NAN.to_le_bytes(), |bits| *bits);
            let mut numbers = vec![[0; 4]; self.rows.len()];
            numbers.iter_mut().zip(&self.rows).for_each(|(number, row)| *number = bits(row));
            return Vector::from_f32(&numbers);
        }
        Vector::decode(ty, self.rows.iter().map(|row| value(row, width)))
    }
}
