//! A fast path for full rows, in which every feature is present and has a fixed width. A few bulk copies convert them
//! between the memory layout and the snapshot encoding.

use std::ops::Range;

use super::plan::LayoutPlan;
use super::row::RowBuffer;
use crate::memory::report::vec_bytes;

/// The locations of the validity bits and values of a full row.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct FullRow {
    /// The offset and mask of each validity byte in a row buffer.
    present: Vec<(u32, u8)>,
    /// The byte ranges of the values in schema order, with adjacent ranges merged.
    spans: Vec<Range<u32>>,
    /// The validity bitmap in snapshot encoding.
    validity: Vec<u8>,
    value_bytes: usize,
    /// Whether any value is not 4 bytes wide.
    is_mixed: bool,
}

impl FullRow {
    /// Returns `None` if any feature has a variable width, was widened or has a default.
    pub fn of(plan: &LayoutPlan) -> Option<Self> {
        let mut full = Self { validity: vec![0; plan.features.len().div_ceil(8)], ..Self::default() };
        for (feature, (loc, step)) in plan.features.iter().zip(&plan.digest_steps).enumerate() {
            if loc.variable || !loc.is_plain() {
                return None;
            }
            match full.present.iter_mut().rfind(|(at, _)| *at == step.validity_at) {
                Some((_, mask)) => *mask |= step.validity_mask,
                None => full.present.push((step.validity_at, step.validity_mask)),
            }
            let start = full.spans.pop_if(|last| last.end == step.at).map_or(step.at, |last| last.start);
            full.spans.push(start..step.at + loc.width as u32);
            full.validity[feature / 8] |= 1 << (feature % 8);
            full.value_bytes += loc.width;
            full.is_mixed |= loc.width != 4;
        }
        Some(full)
    }

    #[inline]
    pub fn is(&self, row: &RowBuffer) -> bool {
        self.present.iter().all(|(at, mask)| row.bytes[*at as usize] & mask == *mask)
    }

    /// Returns the slices of adjacent values, if the row is full and every value is 4 bytes wide.
    #[inline]
    pub fn fixed4<'a>(&self, row: &'a RowBuffer) -> Option<impl Iterator<Item = &'a [[u8; 4]]>> {
        let values = |span: &Range<u32>| row.bytes[span.start as usize..span.end as usize].as_chunks().0;
        (!self.is_mixed && self.is(row)).then(|| self.spans.iter().map(values))
    }

    /// Appends the validity bitmap and values of a full row in snapshot encoding.
    #[inline]
    pub fn put(&self, row: &RowBuffer, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.validity);
        self.spans.iter().for_each(|span| out.extend_from_slice(&row.bytes[span.start as usize..span.end as usize]));
    }

    /// The inverse of [`Self::put`]. Returns false if `bytes` does not start with a full row.
    pub fn get(&self, bytes: &[u8], row: &mut RowBuffer) -> bool {
        let values = bytes.strip_prefix(&self.validity[..]).and_then(|rest| rest.get(..self.value_bytes));
        let Some(mut values) = values else { return false };
        for span in &self.spans {
            let (here, rest) = values.split_at(span.len());
            row.bytes[span.start as usize..span.end as usize].copy_from_slice(here);
            values = rest;
        }
        self.present.iter().for_each(|(at, mask)| row.bytes[*at as usize] |= mask);
        true
    }

    pub fn bytes(&self) -> usize {
        vec_bytes(&self.present) + vec_bytes(&self.spans) + vec_bytes(&self.validity)
    }
}
