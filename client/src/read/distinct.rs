//! Deduplicates the entity keys of one read. The table reuses the hash that selects the partition, so most keys are
//! hashed only once.

use smallvec::SmallVec;

/// Numbers distinct keys in the order of their first appearance. The caller stores the keys. Crafted collisions slow
/// down only the caller that sends them, at worst quadratically in the rows of one read.
#[derive(Debug)]
pub(crate) struct Distinct {
    /// Each slot has a key number plus one, or 0 if it is free. The length is a power of two, and the load is low
    /// enough that the first probe nearly always finds a free slot.
    table: SmallVec<[u16; 16]>,
    count: u16,
}

impl Distinct {
    /// A table for up to `rows` distinct keys.
    pub(crate) fn new(rows: usize) -> Self {
        assert!(rows < usize::from(u16::MAX), "a read has fewer rows than {rows}");
        Self { table: SmallVec::from_elem(0, (rows * 8).next_power_of_two()), count: 0 }
    }

    /// Returns the number of a key, and whether it is new. `is` compares the key with the one that has a given number.
    #[inline]
    pub(crate) fn insert(&mut self, hash: u64, is: impl Fn(u32) -> bool) -> (u32, bool) {
        let table = &mut self.table[..];
        assert!(usize::from(self.count) < table.len(), "the table was made for fewer keys");
        let mask = table.len() - 1;
        let mut at = hash as usize & mask;
        loop {
            match u32::from(table[at]) {
                0 => break,
                taken if is(taken - 1) => return (taken - 1, false),
                _ => at = (at + 1) & mask,
            }
        }
        self.count += 1;
        table[at] = self.count;
        (u32::from(self.count) - 1, true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_numbered_once_even_if_all_hashes_collide() {
        for hash in [|_: u32| 0u64, |n: u32| u64::from(n).wrapping_mul(0x9e37_79b9_7f4a_7c15)] {
            let mut distinct = Distinct::new(300);
            for round in 0..3 {
                for n in 0..100u32 {
                    assert_eq!(distinct.insert(hash(n), |number| number == n), (n, round == 0));
                }
            }
        }
    }
}
