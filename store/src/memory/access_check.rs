//! A stand-in for shared memory in the loom models.

use loom::cell::UnsafeCell;

/// Represents memory that is read and later reused. Loom reports a data race if a read and a write are not ordered.
pub(crate) struct AccessCheck(UnsafeCell<()>);

// SAFETY: the cell contains no data. Loom only records the order of the accesses.
unsafe impl Sync for AccessCheck {}

impl AccessCheck {
    pub fn new() -> Self {
        Self(UnsafeCell::new(()))
    }
    pub fn read(&self) {
        self.0.with(|_| ());
    }
    pub fn write(&self) {
        self.0.with_mut(|_| ());
    }
}
