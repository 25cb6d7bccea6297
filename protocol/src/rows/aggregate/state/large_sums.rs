//! The sums that have overflowed their accumulator, so that later events can bring them back into range.
//!
//! The tile keeps a value that reads as null, and the real sum follows the marks. Reads therefore never need it.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::iter::once;
use std::ops::RangeInclusive;

use super::{Accumulator, MARK_WORDS, OVERFLOW, Operation, Word, int, ordinal};
use crate::rows::batch::RowBatch;
use crate::values::types::FeatureType as T;
use crate::wire::limits::VALUE_BYTES_MAX;

/// A multiple of [`MARK_WORDS`]. The count after the records then shows that the last section has more than marks.
const RECORD_WORDS: usize = 6;
/// A sum of floats is divided by this, which is 2^64.
const FLOAT_DIVISOR: f64 = (1_u128 << 64) as f64;
/// A smaller term is lost in the rounding of the largest float, so it cannot cause an overflow.
const FLOAT_TERM_MIN: f64 = 1e290;

/// The section, the expiry of the tile, and the accumulator's first word in it.
type Place = (usize, i64, usize);

#[derive(Default)]
pub(super) struct LargeSums(BTreeMap<Place, Total>);

/// Of decimals: `low + carry * 2^128`. Of floats: the bits of the divided sum in `low`.
#[derive(Clone, Copy)]
struct Total {
    carry: i64,
    low: i128,
}

impl LargeSums {
    /// Removes the records from the end of a stored state with this many sections. It leaves malformed ones.
    pub fn split_off(words: &mut Vec<Word>, sections: usize) -> Self {
        let start = || {
            let (marks, (count, rest)) = (int(*words.get(sections.checked_sub(1)?)?) as usize, words.split_last()?);
            let after_sections = rest.len().checked_sub(marks).filter(|length| length.is_multiple_of(MARK_WORDS))?;
            let length = (int(*count) as usize).checked_mul(RECORD_WORDS)?;
            (1..=after_sections).contains(&length).then(|| rest.len() - length)
        };
        let Some(start) = start() else { return Self::default() };
        let record = |record: &[Word; RECORD_WORDS]| {
            let [section, expiry_us, at, carry, lower, upper] = record.map(int);
            let low = i128::from(upper) << 64 | i128::from(lower as u64);
            ((section as usize, expiry_us, at as usize), Total { carry, low })
        };
        Self(words.split_off(start).as_chunks().0.iter().map(record).collect())
    }

    /// The stored state. A sum whose record does not fit a value stays null.
    pub fn append_to<'s>(&self, state: &'s [u8]) -> Cow<'s, [u8]> {
        let count = self.0.len().min(VALUE_BYTES_MAX.saturating_sub(state.len() + 8) / (8 * RECORD_WORDS));
        if count == 0 {
            return state.into();
        }
        let records = self.0.iter().take(count).flat_map(|(&(section, expiry_us, at), total)| {
            [section as i64, expiry_us, at as i64, total.carry, total.low as i64, (total.low >> 64) as i64]
        });
        state.iter().copied().chain(records.chain([count as i64]).flat_map(i64::to_le_bytes)).collect()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a value must be added through [`Self::add`].
    #[inline]
    pub fn may_need(&self, one: Accumulator, value: i128) -> bool {
        match one.operation {
            Operation::IntegerSum => matches!(one.input_type, T::Decimal128 { .. }),
            Operation::FloatSum => !self.0.is_empty() || ordinal::to_float(value).abs() >= FLOAT_TERM_MIN,
            _ => false,
        }
    }

    /// Adds a value of a batch to a sum of a section. Only an exact batch starts a record, but every batch updates it.
    #[inline(never)]
    pub fn add<'t>(
        &mut self,
        (section, one): (usize, Accumulator),
        value: i128,
        tiles: impl Iterator<Item = &'t mut [Word]>,
        batch: &RowBatch,
    ) {
        let term = if one.operation == Operation::FloatSum { ordinal::to_float(value).to_bits().into() } else { value };
        for tile in tiles {
            let (place, before) = ((section, int(tile[0]), one.at), one.get(tile));
            one.add(value, once(&mut *tile));
            if one.is_overflow(one.get(tile)) && (batch.is_exact() || one.is_overflow(before)) {
                self.store(place, one, [self.total(place, one, before), Some(one.widen(term))], tile);
            }
        }
    }

    /// Combines any accumulator of a tile with that of another state. Earlier releases keep no records, so this starts
    /// one only if either state already has some.
    pub fn combine(
        &mut self,
        (section, one): (usize, Accumulator),
        tile: &mut [Word],
        (theirs, their_tile): (&Self, &[Word]),
    ) {
        let (place, before) = ((section, int(tile[0]), one.at), one.get(tile));
        one.combine(tile, their_tile);
        if one.is_overflow(one.get(tile)) && !(self.0.is_empty() && theirs.0.is_empty()) {
            let their_total = theirs.total((section, int(their_tile[0]), one.at), one, one.get(their_tile));
            self.store(place, one, [self.total(place, one, before), their_total], tile);
        }
    }

    pub fn copy_tile(&mut self, section: usize, from_us: i64, to_us: i64) {
        let copies = self.0.range(places(section, from_us)).map(|(&(.., at), total)| ((section, to_us, at), *total));
        let copies = Vec::from_iter(copies);
        self.0.extend(copies);
    }

    pub fn remove_tile(&mut self, section: usize, expiry_us: i64) {
        self.0.extract_if(places(section, expiry_us), |_, _| true).for_each(drop);
    }

    /// The real value of an accumulator that holds `sum`, unless it is lost.
    fn total(&self, place: Place, one: Accumulator, sum: i128) -> Option<Total> {
        if one.is_overflow(sum) { self.0.get(&place).copied() } else { Some(one.widen(sum)) }
    }

    /// Stores the sum of two totals for a tile that holds an overflow: there if it fits, and otherwise as a record.
    fn store(&mut self, place: Place, one: Accumulator, totals: [Option<Total>; 2], tile: &mut [Word]) {
        self.0.remove(&place);
        let [Some(ours), Some(theirs)] = totals else { return };
        let (total, sum) = if one.operation == Operation::FloatSum {
            let divided = float(ours.low) + float(theirs.low);
            if !divided.is_finite() {
                // Only a malformed record causes this. The bits of a NaN would depend on the processor.
                return;
            }
            (Total { carry: 0, low: divided.to_bits().into() }, (divided * FLOAT_DIVISOR).to_bits().into())
        } else {
            let (low, has_wrapped) = ours.low.overflowing_add(theirs.low);
            let wrapped = if has_wrapped { theirs.low.signum() as i64 } else { 0 };
            let carry = ours.carry.wrapping_add(theirs.carry).wrapping_add(wrapped);
            (Total { carry, low }, if carry == 0 { low } else { OVERFLOW })
        };
        match one.is_overflow(sum) {
            true => _ = self.0.insert(place, total),
            false => one.update(once(tile), |_| sum),
        }
    }
}

impl Accumulator {
    fn is_overflow(self, sum: i128) -> bool {
        match self.operation {
            Operation::IntegerSum => sum == OVERFLOW,
            Operation::FloatSum => !float(sum).is_finite(),
            _ => false,
        }
    }

    fn widen(self, sum: i128) -> Total {
        let is_float = self.operation == Operation::FloatSum;
        Total { carry: 0, low: if is_float { (float(sum) / FLOAT_DIVISOR).to_bits().into() } else { sum } }
    }
}

fn places(section: usize, expiry_us: i64) -> RangeInclusive<Place> {
    (section, expiry_us, 0)..=(section, expiry_us, usize::MAX)
}

fn float(bits: i128) -> f64 {
    f64::from_bits(bits as u64)
}
