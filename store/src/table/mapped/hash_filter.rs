//! A per-chunk filter of two bytes per row. It rules out most absent hashes and estimates the row number of the others.
//!
//! A key is looked up in every run, and most runs do not contain it. A chunk's entries are six times as large as its
//! filter.

use crate::memory::prefetch::prefetch;

/// Four rows per word give eight bits per row, so about one in eight absent hashes is a false positive.
const WORD_ROWS: usize = 4;
const WORD_BITS: u64 = u32::BITS as u64;

/// A bitmap over the upper halves of a chunk's hashes. The mapping from hash to bit preserves order.
pub(super) struct HashFilter {
    first: u32,
    /// The size of the range from the first to the last hash, inclusive.
    span: u64,
    /// Filter bits per unit of the span, as a fixed-point number with 32 fractional bits.
    scale: u64,
    words: Box<[Word]>,
}

#[derive(Clone, Copy, Default)]
struct Word {
    bits: u32,
    /// The first row that sets a bit in this word.
    row: u32,
}

#[derive(Clone, Copy)]
pub(super) struct FilterBit {
    word: usize,
    bit: u32,
}

impl HashFilter {
    /// Builds the filter for `rows` rows, whose upper hash halves must be ascending.
    pub fn new(rows: usize, upper_hash: impl Fn(usize) -> u32) -> Self {
        let Some(last) = rows.checked_sub(1) else { return Self { first: 0, span: 0, scale: 0, words: Box::new([]) } };
        let (first, words) = (upper_hash(0), rows.div_ceil(WORD_ROWS));
        let span = u64::from(upper_hash(last) - first) + 1;
        let scale = ((words as u64 * WORD_BITS) << 32) / span;
        let mut filter = Self { first, span, scale, words: vec![Word::default(); words].into() };
        for row in (0..rows).rev() {
            let (word, bit) = filter.word_and_mask(upper_hash(row) - first);
            filter.words[word] = Word { bits: filter.words[word].bits | bit, row: row as u32 };
        }
        filter
    }

    /// Locates and prefetches the bit for an upper hash half, without testing it. Returns `None` only if no row
    /// matches.
    #[inline]
    pub fn locate(&self, upper_hash: u32) -> Option<FilterBit> {
        let offset = upper_hash.checked_sub(self.first).filter(|offset| u64::from(*offset) < self.span)?;
        let (word, bit) = self.word_and_mask(offset);
        prefetch(&self.words[word]);
        Some(FilterBit { word, bit })
    }

    /// Tests a bit. Returns a row at or just before the first match, and `None` only if no row matches.
    #[inline]
    pub fn row_hint(&self, FilterBit { word, bit }: FilterBit) -> Option<usize> {
        let Word { bits, row } = self.words[word];
        (bits & bit != 0).then(|| (row + (bits & (bit - 1)).count_ones()) as usize)
    }

    pub fn bytes(&self) -> usize {
        size_of_val(&*self.words)
    }

    /// Returns the word number and the bit mask.
    #[inline]
    fn word_and_mask(&self, offset: u32) -> (usize, u32) {
        let bit = (u64::from(offset) * self.scale) >> 32;
        ((bit / WORD_BITS) as usize, 1 << (bit % WORD_BITS))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::index::index_hash;

    fn filter(upper_hashes: &[u32]) -> HashFilter {
        HashFilter::new(upper_hashes.len(), |row| upper_hashes[row])
    }

    fn row_hint(filter: &HashFilter, upper_hash: u32) -> Option<usize> {
        filter.row_hint(filter.locate(upper_hash)?)
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(7), ..ProptestConfig::default() })]

        #[test]
        fn present_hashes_pass_and_the_hint_is_never_past_their_row(
            mut upper_hashes in prop::collection::vec(prop_oneof![any::<u32>(), 0..9u32, u32::MAX - 9..], 0..200),
            shift in 0..32u32,
            other: u32,
        ) {
            upper_hashes.iter_mut().for_each(|upper_hash| *upper_hash >>= shift);
            upper_hashes.sort_unstable();
            let filter = filter(&upper_hashes);
            for (row, upper_hash) in upper_hashes.iter().enumerate() {
                prop_assert!(row_hint(&filter, *upper_hash).is_some_and(|row_hint| row_hint <= row));
            }
            prop_assert!(row_hint(&filter, other >> shift).is_none_or(|row_hint| row_hint < upper_hashes.len()));
        }
    }

    #[test]
    fn most_absent_hashes_are_rejected_and_hints_are_close() {
        let upper_hash = |key: u32| (index_hash(1, &key.to_le_bytes()) >> 32) as u32;
        let mut upper_hashes: Vec<u32> = (0..10_000).map(upper_hash).collect();
        upper_hashes.sort_unstable();
        let filter = filter(&upper_hashes);
        let passed = (10_000..20_000).filter(|key| row_hint(&filter, upper_hash(*key)).is_some()).count();
        let away: usize = upper_hashes
            .iter()
            .enumerate()
            .map(|(row, upper_hash)| row - row_hint(&filter, *upper_hash).unwrap())
            .sum();
        assert!(passed < 1_300 && away < 3_000, "{passed} passed, {away} rows away");
        assert_eq!(filter.bytes(), 20_000);
    }
}
