//! A per-chunk filter of two bytes per row. It rules out most absent hashes and estimates the row number of the others.
//!
//! A key is looked up in every run, and most runs do not contain it. A chunk's entries are six times as large as its
//! filter.

use crate::memory::prefetch::prefetch;

/// Four rows per word give eight bits per row, so about one in eight absent hashes is a false positive.
const WORD_ROWS: usize = 4;
const WORD_BITS: u64 = u32::BITS as u64;

/// A bitmap over the upper halves of a chunk's hashes. The mapping from hash to bit preserves order.
pub(super) struct Sieve {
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
pub(super) struct Spot {
    word: usize,
    bit: u32,
}

impl Sieve {
    /// Builds the filter for `rows` rows, whose upper hash halves must be ascending.
    pub fn new(rows: usize, upper: impl Fn(usize) -> u32) -> Self {
        let Some(last) = rows.checked_sub(1) else { return Self { first: 0, span: 0, scale: 0, words: Box::new([]) } };
        let (first, words) = (upper(0), rows.div_ceil(WORD_ROWS));
        let span = u64::from(upper(last) - first) + 1;
        let scale = ((words as u64 * WORD_BITS) << 32) / span;
        let mut sieve = Self { first, span, scale, words: vec![Word::default(); words].into() };
        for row in (0..rows).rev() {
            let (word, bit) = sieve.place(upper(row) - first);
            sieve.words[word] = Word { bits: sieve.words[word].bits | bit, row: row as u32 };
        }
        sieve
    }

    /// Locates and prefetches the bit for an upper hash half, without testing it. Returns `None` only if no row
    /// matches.
    #[inline]
    pub fn spot(&self, upper: u32) -> Option<Spot> {
        let offset = upper.checked_sub(self.first).filter(|offset| u64::from(*offset) < self.span)?;
        let (word, bit) = self.place(offset);
        prefetch(&self.words[word]);
        Some(Spot { word, bit })
    }

    /// Tests a bit. Returns a row at or just before the first match, and `None` only if no row matches.
    #[inline]
    pub fn near(&self, Spot { word, bit }: Spot) -> Option<usize> {
        let Word { bits, row } = self.words[word];
        (bits & bit != 0).then(|| (row + (bits & (bit - 1)).count_ones()) as usize)
    }

    pub fn bytes(&self) -> usize {
        size_of_val(&*self.words)
    }

    /// Returns the word number and the bit mask.
    #[inline]
    fn place(&self, offset: u32) -> (usize, u32) {
        let bit = (u64::from(offset) * self.scale) >> 32;
        ((bit / WORD_BITS) as usize, 1 << (bit % WORD_BITS))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::index::index_hash;

    fn sieve(uppers: &[u32]) -> Sieve {
        Sieve::new(uppers.len(), |row| uppers[row])
    }

    fn near(sieve: &Sieve, upper: u32) -> Option<usize> {
        sieve.near(sieve.spot(upper)?)
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(7), ..ProptestConfig::default() })]

        #[test]
        fn what_is_there_passes_and_is_led_to_no_later_row(
            mut uppers in prop::collection::vec(prop_oneof![any::<u32>(), 0..9u32, u32::MAX - 9..], 0..200),
            shift in 0..32u32,
            other: u32,
        ) {
            uppers.iter_mut().for_each(|upper| *upper >>= shift);
            uppers.sort_unstable();
            let sieve = sieve(&uppers);
            for (row, upper) in uppers.iter().enumerate() {
                prop_assert!(near(&sieve, *upper).is_some_and(|near| near <= row));
            }
            prop_assert!(near(&sieve, other >> shift).is_none_or(|near| near < uppers.len()));
        }
    }

    #[test]
    fn most_hashes_that_are_not_there_are_held_back_and_the_others_are_a_row_or_so_away() {
        let upper = |key: u32| (index_hash(1, &key.to_le_bytes()) >> 32) as u32;
        let mut uppers: Vec<u32> = (0..10_000).map(upper).collect();
        uppers.sort_unstable();
        let sieve = sieve(&uppers);
        let passed = (10_000..20_000).filter(|key| near(&sieve, upper(*key)).is_some()).count();
        let away: usize = uppers.iter().enumerate().map(|(row, upper)| row - near(&sieve, *upper).unwrap()).sum();
        assert!(passed < 1_300 && away < 3_000, "{passed} passed, {away} rows away");
        assert_eq!(sieve.bytes(), 20_000);
    }
}
