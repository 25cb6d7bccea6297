//! The atomics for all data that readers and the writer share. They come from std, or from loom in a build with `--cfg
//! loom`, so that the models in `src/models` can explore thread schedules and the values that an atomic load may
//! return.

#[cfg(loom)]
pub(crate) use loom::sync::atomic::{AtomicBool, AtomicPtr, AtomicU8, AtomicU32, AtomicU64, AtomicUsize, Ordering};
#[cfg(loom)]
pub(crate) use loom::thread::yield_now;
#[cfg(not(loom))]
pub(crate) use std::sync::atomic::{
    AtomicBool, AtomicPtr, AtomicU8, AtomicU32, AtomicU64, AtomicUsize, Ordering, fence,
};
#[cfg(not(loom))]
pub(crate) use std::thread::yield_now;

/// Reads a pointer with exclusive access. Loom checks that all other accesses happened before.
#[inline]
pub(super) fn last_pointer<T>(pointer: &mut AtomicPtr<T>) -> *mut T {
    #[cfg(loom)]
    {
        pointer.with_mut(|pointer| *pointer)
    }
    #[cfg(not(loom))]
    {
        *pointer.get_mut()
    }
}

#[cfg(loom)]
loom::lazy_static! {
    static ref FENCES: AtomicUsize = AtomicUsize::new(0);
}

/// A fence before which loom can switch threads. Loom normally runs a fence together with the preceding access, and
/// tries only one order of two fences unless something else makes them conflict. All fences therefore access one shared
/// counter. The access is relaxed, so it adds no synchronization.
#[cfg(loom)]
pub(crate) fn fence(order: Ordering) {
    FENCES.fetch_add(1, Ordering::Relaxed);
    loom::sync::atomic::fence(order);
}

/// Initializes the fence counter before any thread starts. Lazy initialization would order the initializing thread
/// before the others.
#[cfg(all(test, loom))]
pub(crate) fn prepare_fences() {
    FENCES.load(Ordering::Relaxed);
}
