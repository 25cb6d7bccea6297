//! Which hashes a chunk has not, and near which row it has the others, from two bytes for each row.
//!
//! A key is looked for in every run, and most have it not. Their entries take six times the room of a sieve.

use crate::lanes::prefetch;

/// Rows for each word, so eight bits for each: one of eight hashes that are not there passes.
const WORD_ROWS: usize = 4;
const WORD_BITS: u64 = u32::BITS as u64;

/// The upper halves of a chunk's hashes, spread over bits in their order.
pub(super) struct Sieve {
    first: u32,
    /// From the first to the last, inclusive.
    span: u64,
    /// Bits for each 2^32 of the span.
    scale: u64,
    words: Box<[Word]>,
}

#[derive(Clone, Copy, Default)]
struct Word {
    bits: u32,
    /// The first row that has set one.
    row: u32,
}

/// One bit of a sieve.
#[derive(Clone, Copy)]
pub(super) struct Spot {
    word: usize,
    bit: u32,
}

impl Sieve {
    /// Of so many rows, whose upper halves ascend.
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

    /// Where it tells of an upper half, which is asked for and not looked at yet; `None` only if no row has that.
    #[inline]
    pub fn spot(&self, upper: u32) -> Option<Spot> {
        let offset = upper.checked_sub(self.first).filter(|offset| u64::from(*offset) < self.span)?;
        let (word, bit) = self.place(offset);
        prefetch(&self.words[word]);
        Some(Spot { word, bit })
    }

    /// A row at or just before the first that has the upper half of a spot; `None` only if none has.
    #[inline]
    pub fn near(&self, Spot { word, bit }: Spot) -> Option<usize> {
        let Word { bits, row } = self.words[word];
        (bits & bit != 0).then(|| (row + (bits & (bit - 1)).count_ones()) as usize)
    }

    /// Bytes in the heap.
    pub fn bytes(&self) -> usize {
        size_of_val(&*self.words)
    }

    /// The word, and the bit in it.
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
