//! Allocates slot numbers for rows, for one arena size class or for index units. It can also vacate the highest slots,
//! so that their memory can be released:
//!
//! 1. When many slots are free, [`SlotAllocator::begin_compaction`] sets a boundary, with room below it for all used
//!    slots and some more. Only slots below it are allocated from then on. Free slots above it go to a separate list.
//! 2. The owner moves the content above the boundary to slots below. The vacated slots return through
//!    [`SlotAllocator::deallocate`] as usual, once no reader can access them.
//! 3. [`SlotAllocator::drained`] detects that all slots above the boundary are free, and drops their list.
//! 4. [`SlotAllocator::release`] removes them in steps, from the highest down.
//!
//! Growth takes priority: if the slots below the boundary run out, those above it are allocated again.

use std::ops::Range;

use super::report::vec_bytes;

/// The minimum number of free slots below a new boundary, provided that at least as many are in use.
const ROOM_MIN: u32 = 64;

/// Allocates slot numbers, starting at 0.
#[derive(Debug, Default)]
pub(crate) struct Numbers {
    next: u32,
    free: Vec<u32>,
    /// Compaction never moves slots below this number.
    kept: u32,
    leaving: Leaving,
}

#[derive(Debug, Default)]
enum Leaving {
    #[default]
    No,
    /// The slots from `boundary` on are being vacated. `returned` lists those that are already free.
    Moving { border: u32, back: Vec<u32> },
    /// All slots from `boundary` on are free, and are in no list.
    Drained { border: u32 },
}

impl Numbers {
    /// One more than the highest slot number.
    pub fn end(&self) -> u32 {
        self.next
    }

    /// Allocates a free slot, preferably below the compaction boundary.
    pub fn take(&mut self) -> Option<u32> {
        if self.free.is_empty() {
            match std::mem::take(&mut self.leaving) {
                Leaving::No => {}
                Leaving::Moving { back, .. } => self.free = back,
                Leaving::Drained { border } => {
                    if border + 1 < self.next {
                        self.leaving = Leaving::Drained { border: border + 1 };
                    }
                    return Some(border);
                }
            }
        }
        self.free.pop()
    }

    /// The slot that [`Self::take`] will return after `after` other calls, if none is freed meanwhile.
    pub fn upcoming(&self, after: usize) -> Option<u32> {
        self.free.iter().rev().nth(after).copied()
    }

    /// Adds a slot at the end. The caller must reserve its memory.
    pub fn grow(&mut self, what: &str) -> u32 {
        let number = self.next;
        // `u32::MAX` is reserved to mean no row.
        assert!(number < u32::MAX, "2^32 {what} do not fit a machine");
        self.next += 1;
        number
    }

    /// Adds `count` consecutive slots at the end. The caller must reserve their memory. They are above any boundary, so
    /// this cancels a compaction.
    pub fn grow_by(&mut self, count: u32, what: &str) -> Range<u32> {
        match std::mem::take(&mut self.leaving) {
            Leaving::No => {}
            Leaving::Moving { back, .. } => self.free.extend(back),
            Leaving::Drained { border } => self.free.extend(border..self.next),
        }
        let first = self.next;
        for _ in 0..count {
            self.grow(what);
        }
        first..self.next
    }

    /// Keeps the next compaction boundary at or above `end`.
    pub fn keep_below(&mut self, end: u32) {
        self.kept = end;
    }

    /// Frees a slot that nothing accesses any more.
    pub fn give_back(&mut self, number: u32) {
        match &mut self.leaving {
            Leaving::Moving { border, back } if number >= *border => back.push(number),
            _ => self.free.push(number),
        }
    }

    /// The number of free slots.
    pub fn free(&self) -> u32 {
        let beyond = match &self.leaving {
            Leaving::No => 0,
            Leaving::Moving { back, .. } => back.len() as u32,
            Leaving::Drained { border } => self.next - border,
        };
        self.free.len() as u32 + beyond
    }

    /// The memory of the free lists in bytes.
    pub fn list_bytes(&self) -> usize {
        let back = match &self.leaving {
            Leaving::Moving { back, .. } => vec_bytes(back),
            Leaving::No | Leaving::Drained { .. } => 0,
        };
        vec_bytes(&self.free) + back
    }

    /// Whether compaction is worthwhile: more than a quarter of the slots are free, they amount to at least
    /// `bytes_min`, and more than an eighth of all slots would be released.
    pub fn is_worth(&self, bytes_each: usize, bytes_min: usize) -> bool {
        let free = self.free.len();
        let many = free * 4 > self.next as usize && free * bytes_each >= bytes_min;
        many && matches!(self.leaving, Leaving::No) && self.border() + self.next / 8 < self.next
    }

    /// Chooses a boundary an eighth above the used count, which leaves room for concurrent writes, and above all pinned
    /// slots.
    fn border(&self) -> u32 {
        let used = self.next - self.free.len() as u32;
        (used + (used / 8).max(used.min(ROOM_MIN))).max(self.kept).min(self.next)
    }

    /// Sets the boundary, in one pass over the free list. [`Self::should_compact`] must be true.
    pub fn begin(&mut self) {
        let border = self.border();
        assert!(
            matches!(self.leaving, Leaving::No) && border < self.next,
            "one border at a time, with something beyond"
        );
        let back = self.free.iter().copied().filter(|number| *number >= border).collect();
        self.free.retain(|number| *number < border);
        self.free.shrink_to_fit();
        self.leaving = Leaving::Moving { border, back };
    }

    /// Whether the content of this slot must move below the boundary.
    #[inline]
    pub fn leaves(&self, number: u32) -> bool {
        matches!(self.leaving, Leaving::Moving { border, .. } if number >= border)
    }

    /// Whether there is a boundary, and the slots above it are not known to be drained yet.
    pub fn is_moving(&self) -> bool {
        matches!(self.leaving, Leaving::Moving { .. })
    }

    /// Checks whether all slots above the boundary have been freed. Returns whether there are slots to release.
    pub fn drained(&mut self) -> bool {
        if let Leaving::Moving { border, back } = &self.leaving
            && back.len() as u32 == self.next - border
        {
            self.leaving = Leaving::Drained { border: *border };
        }
        matches!(self.leaving, Leaving::Drained { .. })
    }

    /// Removes up to `count_max` of the highest slots above the boundary and returns them. The range is empty unless
    /// they are drained.
    pub fn release(&mut self, count_max: u32) -> Range<u32> {
        let Leaving::Drained { border } = self.leaving else {
            return self.next..self.next;
        };
        let end = self.next;
        self.next = border.max(end.saturating_sub(count_max));
        if self.next == border {
            self.leaving = Leaving::No;
        }
        self.next..end
    }

    /// Asserts that every slot is either in `used` or free, exactly once.
    pub fn check(&self, what: &str, mut used: Vec<u32>) {
        used.extend(&self.free);
        match &self.leaving {
            Leaving::No => {}
            Leaving::Moving { border, back } => {
                assert!(self.free.iter().all(|number| number < border) && back.iter().all(|number| number >= border));
                used.extend(back);
            }
            Leaving::Drained { border } => used.extend(*border..self.next),
        }
        used.sort_unstable();
        assert!(used.iter().copied().eq(0..self.next), "every {what} is in use once, free once or waiting once");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numbers(given: u32, free: impl Fn(u32) -> bool) -> Numbers {
        let mut numbers = Numbers::default();
        for _ in 0..given {
            numbers.grow("rows");
        }
        (0..given).filter(|number| free(*number)).for_each(|number| numbers.give_back(number));
        numbers
    }

    #[test]
    fn what_lies_beyond_the_border_moves_below_it_and_the_highest_numbers_go() {
        let mut used: Vec<u32> = (0..10_000).filter(|number| number % 4 == 0).collect();
        let mut numbers = numbers(10_000, |number| number % 4 != 0);
        assert!(!numbers.is_worth(8, 1 << 18) && numbers.is_worth(100, 1 << 18));
        numbers.begin();
        assert!(!numbers.is_worth(100, 1) && !numbers.drained() && numbers.is_moving());
        for number in &mut used {
            if numbers.leaves(*number) {
                let new = numbers.take().unwrap();
                assert!(!numbers.leaves(new));
                assert!(!numbers.drained());
                numbers.give_back(std::mem::replace(number, new));
            }
        }
        numbers.check("row", used.clone());
        assert!(numbers.drained() && !numbers.is_moving());
        numbers.check("row", used.clone());
        assert_eq!(numbers.release(1_000), 9_000..10_000);
        numbers.check("row", used.clone());
        assert_eq!(numbers.release(u32::MAX), 2_812..9_000);
        assert_eq!((numbers.end(), numbers.free()), (2_812, 312));
        assert_eq!(numbers.release(u32::MAX), 2_812..2_812);
        numbers.check("row", used);
    }

    #[test]
    fn growth_goes_before_and_takes_what_was_to_go() {
        let mut moving = numbers(10_000, |number| number > 1_000);
        moving.begin();
        let given: Vec<_> = (0..8_999).map(|_| moving.take().unwrap()).collect();
        assert!(!moving.is_moving() && moving.take().is_none());
        moving.check("row", (0..=1_000).chain(given).collect());
        let mut drained = numbers(10_000, |number| number > 1_000);
        drained.begin();
        assert!(drained.drained());
        let given: Vec<_> = (0..8_000).map(|_| drained.take().unwrap()).collect();
        drained.check("row", (0..=1_000).chain(given.clone()).collect());
        assert_eq!(drained.release(400), 9_600..10_000);
        let rest: Vec<_> = std::iter::from_fn(|| drained.take()).collect();
        assert_eq!(rest.len(), 599);
        drained.check("row", (0..=1_000).chain(given).chain(rest).collect());
    }

    #[test]
    fn numbers_in_a_row_end_a_border_and_what_is_to_stay_lies_below_the_next() {
        for drained in [false, true] {
            let mut numbers = numbers(10_000, |number| number > 1_000 && number != 9_000);
            if drained {
                numbers.give_back(9_000);
            }
            numbers.begin();
            assert_eq!(numbers.drained(), drained);
            let row: Vec<u32> = numbers.grow_by(8, "units").collect();
            assert_eq!(row, (10_000..10_008).collect::<Vec<_>>());
            assert!(!numbers.is_moving() && !numbers.drained());
            let used = (0..=1_000).chain((!drained).then_some(9_000));
            numbers.check("unit", used.clone().chain(row.iter().copied()).collect());
            numbers.keep_below(10_008);
            assert!(!numbers.is_worth(100, 1), "nothing lies beyond what stays");
            row.into_iter().for_each(|number| numbers.give_back(number));
            numbers.keep_below(5_000);
            assert!(numbers.is_worth(100, 1));
            numbers.begin();
            assert!(numbers.leaves(5_000) && !numbers.leaves(4_999));
            numbers.check("unit", used.collect());
        }
    }
}
