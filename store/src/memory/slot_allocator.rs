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
const HEADROOM_MIN: u32 = 64;

/// Allocates slot numbers, starting at 0.
#[derive(Debug, Default)]
pub(crate) struct SlotAllocator {
    next: u32,
    free: Vec<u32>,
    /// Compaction never moves slots below this number.
    pinned_below: u32,
    compaction: CompactionState,
}

#[derive(Debug, Default)]
enum CompactionState {
    #[default]
    Idle,
    /// The slots from `boundary` on are being vacated. `returned` lists those that are already free.
    Moving { boundary: u32, returned: Vec<u32> },
    /// All slots from `boundary` on are free, and are in no list.
    Drained { boundary: u32 },
}

impl SlotAllocator {
    /// One more than the highest slot number.
    pub fn end(&self) -> u32 {
        self.next
    }

    /// Allocates a free slot, preferably below the compaction boundary. If there is none, the caller must
    /// [grow](Self::grow) the allocator.
    pub fn take(&mut self) -> Option<u32> {
        if self.free.is_empty() {
            match std::mem::take(&mut self.compaction) {
                CompactionState::Idle => {}
                CompactionState::Moving { returned, .. } => self.free = returned,
                CompactionState::Drained { boundary } => {
                    if boundary + 1 < self.next {
                        self.compaction = CompactionState::Drained { boundary: boundary + 1 };
                    }
                    return Some(boundary);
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
        match std::mem::take(&mut self.compaction) {
            CompactionState::Idle => {}
            CompactionState::Moving { returned, .. } => self.free.extend(returned),
            CompactionState::Drained { boundary } => self.free.extend(boundary..self.next),
        }
        let first = self.next;
        for _ in 0..count {
            self.grow(what);
        }
        first..self.next
    }

    /// Keeps the next compaction boundary at or above `end`.
    pub fn pin_below(&mut self, end: u32) {
        self.pinned_below = end;
    }

    /// Frees a slot that nothing accesses any more.
    pub fn deallocate(&mut self, number: u32) {
        match &mut self.compaction {
            CompactionState::Moving { boundary, returned } if number >= *boundary => returned.push(number),
            _ => self.free.push(number),
        }
    }

    /// The number of free slots.
    pub fn free(&self) -> u32 {
        let beyond = match &self.compaction {
            CompactionState::Idle => 0,
            CompactionState::Moving { returned, .. } => returned.len() as u32,
            CompactionState::Drained { boundary } => self.next - boundary,
        };
        self.free.len() as u32 + beyond
    }

    /// The memory of the free lists in bytes.
    pub fn list_bytes(&self) -> usize {
        let returned = match &self.compaction {
            CompactionState::Moving { returned, .. } => vec_bytes(returned),
            CompactionState::Idle | CompactionState::Drained { .. } => 0,
        };
        vec_bytes(&self.free) + returned
    }

    /// Whether compaction is worthwhile: more than a quarter of the slots are free, they amount to at least
    /// `bytes_min`, and more than an eighth of all slots would be released.
    pub fn should_compact(&self, bytes_each: usize, bytes_min: usize) -> bool {
        let free = self.free.len();
        let many = free * 4 > self.next as usize && free * bytes_each >= bytes_min;
        many && matches!(self.compaction, CompactionState::Idle) && self.boundary() + self.next / 8 < self.next
    }

    /// Chooses a boundary an eighth above the used count, which leaves room for concurrent writes, and above all pinned
    /// slots.
    fn boundary(&self) -> u32 {
        let used = self.next - self.free.len() as u32;
        (used + (used / 8).max(used.min(HEADROOM_MIN))).max(self.pinned_below).min(self.next)
    }

    /// Sets the boundary, in one pass over the free list. [`Self::should_compact`] must be true.
    pub fn begin_compaction(&mut self) {
        let boundary = self.boundary();
        assert!(
            matches!(self.compaction, CompactionState::Idle) && boundary < self.next,
            "one compaction at a time, with slots to vacate"
        );
        let returned = self.free.iter().copied().filter(|number| *number >= boundary).collect();
        self.free.retain(|number| *number < boundary);
        self.free.shrink_to_fit();
        self.compaction = CompactionState::Moving { boundary, returned };
    }

    /// Whether the content of this slot must move below the boundary.
    #[inline]
    pub fn must_move(&self, number: u32) -> bool {
        matches!(self.compaction, CompactionState::Moving { boundary, .. } if number >= boundary)
    }

    /// Whether there is a boundary, and the slots above it are not known to be drained yet.
    pub fn is_compacting(&self) -> bool {
        matches!(self.compaction, CompactionState::Moving { .. })
    }

    /// Checks whether all slots above the boundary have been freed. Returns whether there are slots to release.
    pub fn drained(&mut self) -> bool {
        if let CompactionState::Moving { boundary, returned } = &self.compaction
            && returned.len() as u32 == self.next - boundary
        {
            self.compaction = CompactionState::Drained { boundary: *boundary };
        }
        matches!(self.compaction, CompactionState::Drained { .. })
    }

    /// Removes up to `count_max` of the highest slots above the boundary and returns them. The range is empty unless
    /// they are drained.
    pub fn release(&mut self, count_max: u32) -> Range<u32> {
        let CompactionState::Drained { boundary } = self.compaction else {
            return self.next..self.next;
        };
        let end = self.next;
        self.next = boundary.max(end.saturating_sub(count_max));
        if self.next == boundary {
            self.compaction = CompactionState::Idle;
        }
        self.next..end
    }

    /// Asserts that every slot is either in `used` or free, exactly once.
    pub fn check(&self, what: &str, mut used: Vec<u32>) {
        used.extend(&self.free);
        match &self.compaction {
            CompactionState::Idle => {}
            CompactionState::Moving { boundary, returned } => {
                assert!(
                    self.free.iter().all(|number| number < boundary)
                        && returned.iter().all(|number| number >= boundary)
                );
                used.extend(returned);
            }
            CompactionState::Drained { boundary } => used.extend(*boundary..self.next),
        }
        used.sort_unstable();
        assert!(used.iter().copied().eq(0..self.next), "every {what} is in use once, free once or waiting once");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allocator(given: u32, free: impl Fn(u32) -> bool) -> SlotAllocator {
        let mut allocator = SlotAllocator::default();
        for _ in 0..given {
            allocator.grow("rows");
        }
        (0..given).filter(|number| free(*number)).for_each(|number| allocator.deallocate(number));
        allocator
    }

    #[test]
    fn slots_above_the_boundary_move_below_it_and_are_released() {
        let mut used: Vec<u32> = (0..10_000).filter(|number| number % 4 == 0).collect();
        let mut allocator = allocator(10_000, |number| number % 4 != 0);
        assert!(!allocator.should_compact(8, 1 << 18) && allocator.should_compact(100, 1 << 18));
        allocator.begin_compaction();
        assert!(!allocator.should_compact(100, 1) && !allocator.drained() && allocator.is_compacting());
        for number in &mut used {
            if allocator.must_move(*number) {
                let new = allocator.take().unwrap();
                assert!(!allocator.must_move(new));
                assert!(!allocator.drained());
                allocator.deallocate(std::mem::replace(number, new));
            }
        }
        allocator.check("row", used.clone());
        assert!(allocator.drained() && !allocator.is_compacting());
        allocator.check("row", used.clone());
        assert_eq!(allocator.release(1_000), 9_000..10_000);
        allocator.check("row", used.clone());
        assert_eq!(allocator.release(u32::MAX), 2_812..9_000);
        assert_eq!((allocator.end(), allocator.free()), (2_812, 312));
        assert_eq!(allocator.release(u32::MAX), 2_812..2_812);
        allocator.check("row", used);
    }

    #[test]
    fn growth_takes_priority_over_compaction() {
        let mut moving = allocator(10_000, |number| number > 1_000);
        moving.begin_compaction();
        let given: Vec<_> = (0..8_999).map(|_| moving.take().unwrap()).collect();
        assert!(!moving.is_compacting() && moving.take().is_none());
        moving.check("row", (0..=1_000).chain(given).collect());
        let mut drained = allocator(10_000, |number| number > 1_000);
        drained.begin_compaction();
        assert!(drained.drained());
        let given: Vec<_> = (0..8_000).map(|_| drained.take().unwrap()).collect();
        drained.check("row", (0..=1_000).chain(given.clone()).collect());
        assert_eq!(drained.release(400), 9_600..10_000);
        let rest: Vec<_> = std::iter::from_fn(|| drained.take()).collect();
        assert_eq!(rest.len(), 599);
        drained.check("row", (0..=1_000).chain(given).chain(rest).collect());
    }

    #[test]
    fn contiguous_growth_cancels_compaction_and_pinned_slots_stay_below_the_boundary() {
        for drained in [false, true] {
            let mut allocator = allocator(10_000, |number| number > 1_000 && number != 9_000);
            if drained {
                allocator.deallocate(9_000);
            }
            allocator.begin_compaction();
            assert_eq!(allocator.drained(), drained);
            let row: Vec<u32> = allocator.grow_by(8, "units").collect();
            assert_eq!(row, (10_000..10_008).collect::<Vec<_>>());
            assert!(!allocator.is_compacting() && !allocator.drained());
            let used = (0..=1_000).chain((!drained).then_some(9_000));
            allocator.check("unit", used.clone().chain(row.iter().copied()).collect());
            allocator.pin_below(10_008);
            assert!(!allocator.should_compact(100, 1), "nothing lies beyond what stays");
            row.into_iter().for_each(|number| allocator.deallocate(number));
            allocator.pin_below(5_000);
            assert!(allocator.should_compact(100, 1));
            allocator.begin_compaction();
            assert!(allocator.must_move(5_000) && !allocator.must_move(4_999));
            allocator.check("unit", used.collect());
        }
    }
}
