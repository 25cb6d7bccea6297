//! A pointer that readers follow without a lock while the writer may replace it.

use std::marker::PhantomData;
use std::sync::Arc;

use super::epochs::Guard;
use super::garbage::{Garbage, GarbageQueue, RetiredMemory};
use super::sync::{AtomicPtr, Ordering, last_pointer};

/// Holds one `Arc<T>`. A replaced value goes to the garbage queue of the cell's epochs, and lives until every guard
/// that could have seen it is dropped.
pub(crate) struct EpochCell<T> {
    pointer: AtomicPtr<T>,
    owned: PhantomData<Arc<T>>,
}

impl<T: Send + Sync + 'static> EpochCell<T> {
    pub fn new(value: Arc<T>) -> Self {
        Self { pointer: AtomicPtr::new(Arc::into_raw(value).cast_mut()), owned: PhantomData }
    }

    /// Returns the current value. The guard must belong to the same partition as the cell.
    #[inline]
    pub fn load<'g>(&'g self, _guard: &'g Guard<'_>) -> &'g T {
        let pointer = self.pointer.load(Ordering::Acquire);
        // SAFETY: the pointer comes from `Arc::into_raw`, and the cell owns that count until `replace` moves it to the
        // garbage queue or the cell is dropped. The cell is borrowed for 'g, so it is not dropped. The queue releases
        // the count only after all guards that existed at the replacement are gone (see `epochs`), and a later guard
        // cannot have loaded the old pointer. Acquire pairs with the release in `replace`.
        unsafe { &*pointer }
    }

    /// Replaces the value. Only the single writer may call this. `old_bytes` is the memory that dropping the old value
    /// frees.
    pub fn replace(&self, value: Arc<T>, old_bytes: usize, garbage: &mut GarbageQueue) {
        let old = self.pointer.swap(Arc::into_raw(value).cast_mut(), Ordering::AcqRel);
        // SAFETY: the pointer comes from `Arc::into_raw`, and the swap removed it from the cell, so we own its count.
        let old = unsafe { Arc::from_raw(old.cast_const()) };
        garbage.push(Garbage::Memory(Box::new(RetiredMemory { memory: old, bytes: old_bytes })));
    }
}

impl<T> Drop for EpochCell<T> {
    fn drop(&mut self) {
        let pointer = last_pointer(&mut self.pointer);
        // SAFETY: `&mut self` proves that the cell is not borrowed. The pointer and its count come from
        // `Arc::into_raw`, and the pointer is not used again.
        unsafe { drop(Arc::from_raw(pointer.cast_const())) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::epochs::Epochs;

    #[test]
    fn a_replaced_value_lives_as_long_as_the_guard_that_saw_it() {
        let (epochs, mut garbage) = Epochs::new();
        let first = Arc::new(String::from("first"));
        let weak = Arc::downgrade(&first);
        let cell = EpochCell::new(first);
        let guard = epochs.pin(0);
        let seen = cell.load(&guard);
        cell.replace(Arc::new("second".into()), 30, &mut garbage);
        garbage.collect(drop);
        assert_eq!((seen.as_str(), weak.strong_count()), ("first", 1));
        assert_eq!(cell.load(&epochs.pin(1)), "second");
        drop(guard);
        garbage.collect(drop);
        assert_eq!(weak.strong_count(), 0);
        drop(garbage);
        drop(cell);
    }

    #[test]
    fn retired_values_outlive_the_writer_while_readers_hold_them() {
        let (epochs, mut garbage) = Epochs::new();
        let cell = EpochCell::new(Arc::new(7));
        let guard = epochs.pin(0);
        let seen = cell.load(&guard);
        cell.replace(Arc::new(8), 4, &mut garbage);
        drop(garbage);
        assert_eq!(*seen, 7);
    }
}
