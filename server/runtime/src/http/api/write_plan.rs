//! Divides a write into pieces of bounded memory. A row can be far larger than its JSON, because a null takes the full
//! width of its feature in a batch.

use std::ops::Range;

use stoa_protocol::row_block::bytes_in_row;
use stoa_protocol::{Feature, FeatureType, Value};

use crate::http::admission::Work;
use crate::http::body::ITEMS_MAX;

/// The memory of a piece on the smallest nodes. With the largest body, it is within their limit for one request.
pub(super) const PIECE_BYTES_MIN: usize = 16 << 20;
/// The memory of a piece on large nodes. A write in several pieces is parsed twice, so most should fit in one.
pub(super) const PIECE_BYTES_MAX: usize = 64 << 20;
/// A value is in the batch's builder, which grows by doubling, in the batch, and in the request.
const COPIES: usize = 4;
/// A row's key, event time and index.
const ROW_BYTES: usize = 192;
/// The empty builder of one feature, which every partition with a row has.
const BUILDER_COLUMN_BYTES: usize = 160;

/// Estimates the rows of one write, which all have the same features.
pub(super) struct WritePlan {
    features: usize,
    /// The bytes of a row in a batch, without strings and lists.
    fixed_bytes: usize,
    has_arrays: bool,
    partitions: usize,
    checks: usize,
}

/// Rows that are parsed and sent together.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Piece {
    pub rows: Range<usize>,
    pub memory: usize,
}

impl WritePlan {
    pub fn new<'a>(features: impl Iterator<Item = &'a Feature>, partitions: usize, checks: usize) -> Self {
        let mut plan = Self { features: 0, fixed_bytes: 0, has_arrays: false, partitions, checks };
        for feature in features {
            plan.features += 1;
            plan.fixed_bytes += bytes_in_row(feature.ty);
            plan.has_arrays |= matches!(feature.ty, FeatureType::Array(_));
        }
        plan
    }

    /// Divides rows, given by the lengths of their JSON. There is at least one piece.
    pub fn pieces(&self, lengths: impl Iterator<Item = usize>, memory_max: usize) -> Vec<Piece> {
        let (mut all, mut last) = (Vec::new(), Piece { rows: 0..0, memory: 0 });
        for length in lengths {
            if !last.rows.is_empty() && last.memory + self.row_memory(length, last.rows.len()) > memory_max {
                let next = Piece { rows: last.rows.end..last.rows.end, memory: 0 };
                all.push(std::mem::replace(&mut last, next));
            }
            last.memory += self.row_memory(length, last.rows.len());
            last.rows.end += 1;
        }
        all.push(last);
        all
    }

    /// Parsing one row.
    pub fn parse(&self, length: usize) -> Work {
        Work::cpu(300 + 100 * self.features + 10 * length)
    }

    /// Building the batches of a piece.
    pub fn build(&self, piece: &Piece) -> Work {
        Work::cpu(piece.memory / 8 + 20 * self.features * piece.rows.len())
    }

    /// Building them, and evaluating the feature group's checks.
    pub fn check(&self, piece: &Piece) -> Work {
        Work::cpu(self.build(piece).cpu_ns + self.checks * (piece.memory / 16 + 100 * piece.rows.len()))
    }

    /// The empty builders of all partitions.
    pub fn builders(&self) -> Work {
        Work::memory(BUILDER_COLUMN_BYTES * self.features * self.partitions)
    }

    /// The memory of a row with this many values and array items, and this encoded size.
    pub fn parsed_row_memory(values: usize, bytes: usize) -> usize {
        ROW_BYTES + size_of::<Value>() * values + (COPIES + 1) * bytes
    }

    /// `index` is the row's position in its piece.
    fn row_memory(&self, length: usize, index: usize) -> usize {
        let items = if self.has_arrays { (length / 2).min(ITEMS_MAX) } else { 0 };
        let builder = if index < self.partitions { BUILDER_COLUMN_BYTES * self.features } else { 0 };
        ROW_BYTES + builder + size_of::<Value>() * (self.features + items) + COPIES * (self.fixed_bytes + length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_cover_every_row_once_and_count_the_width_of_nulls() {
        let plan = WritePlan { features: 3, fixed_bytes: 3 << 14, has_arrays: false, partitions: 4, checks: 0 };
        let pieces = plan.pieces(std::iter::repeat_n(50, 16_384), PIECE_BYTES_MIN);
        assert!(pieces.iter().flat_map(|piece| piece.rows.clone()).eq(0..16_384));
        for Piece { rows, memory } in pieces {
            assert!((COPIES * rows.len() * plan.fixed_bytes..=PIECE_BYTES_MIN).contains(&memory));
        }
        assert_eq!(plan.pieces(std::iter::empty(), PIECE_BYTES_MIN), [Piece { rows: 0..0, memory: 0 }]);
    }
}
