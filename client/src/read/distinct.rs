//! Which of a call's rows name the same entity. A table of a call's lifetime with the hash that decides the partition
//! anyway, so that an entity costs one hash.

use smallvec::SmallVec;

/// Numbers distinct keys in the order of their first appearance; the caller keeps them. Crafted collisions cost the caller who sends
/// them, up to the square of the rows of one call.
#[derive(Debug)]
pub(crate) struct Distinct {
    /// Numbers plus one, 0 where free; a power of two, so empty that the first place is nearly always free.
    table: SmallVec<[u16; 16]>,
    count: u16,
}

impl Distinct {
    /// Room for `rows` keys, all of which may differ.
    pub(crate) fn new(rows: usize) -> Self {
        assert!(rows < usize::from(u16::MAX), "a read has fewer rows than {rows}");
        Self { table: SmallVec::from_elem(0, (rows * 8).next_power_of_two()), count: 0 }
    }

    /// The number of a key, and whether it is new. `is` says whether it is the one of a number.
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
