//! Who may still be looking at memory that is out of use.
//!
//! There is one writer. A reader writes the current epoch into a slot of its own before it follows any pointer or row
//! number, and clears the slot when it has copied what it wanted. What the writer takes out of use it marks with the
//! current epoch, then raises the epoch; it uses the memory again once every occupied slot shows a later epoch.
//!
//! Why that is enough. Let the writer (1) unlink X, (2) mark it with epoch E, (3) store E + 1 as the current epoch with
//! release, (4) run a SeqCst fence, (5) load all slots; and a reader (a) load the current epoch with acquire, (b) write
//! it into its slot, (c) run a SeqCst fence, (d) follow pointers.
//!
//! - If (5) does not see (b), then the fence (4) precedes (c) in the one order of all SeqCst fences (had (c) come first,
//!   (5) would see (b)), so (d) sees (1): the reader cannot reach X.
//! - If (5) sees an epoch above E, the reader loaded it in (a) from a store after (1), so (d) sees (1) again.
//! - If (5) sees E or less, the writer waits.
//!
//! The copies that a reader made happen before its slot is cleared with release, and (5) loads with acquire; taking a
//! slot over is an AcqRel exchange, which passes the former holder's release on. So the writer's next use of the memory
//! comes after those copies.

use std::any::Any;
use std::sync::{Arc, Mutex};

use super::sync::{AtomicU64, AtomicUsize, Ordering, fence, yield_now};
use super::trash::Trash;
use crate::memory::ARC_BYTES;

/// Readers and snapshots of one partition at the same instant. A read holds its slot for microseconds and never waits
/// while it does, so there are as many as threads run reads at once (one a core), and a snapshot holds one more. Were
/// they all taken, the next reader would yield its thread until one is free. Models have two: what can happen grows with
/// each slot that the writer looks at.
pub(crate) const READERS_MAX: usize = if cfg!(loom) { 2 } else { 128 };

/// The [`Epochs::extra`] slots of new partitions.
static EXTRA_SLOTS: std::sync::atomic::AtomicUsize = std::sync::atomic::AtomicUsize::new(0);

/// Gives the partitions that this process creates from now on room for the cached readers of this many threads.
pub fn reserve_readers(threads: usize) {
    EXTRA_SLOTS.fetch_max(threads.saturating_sub(READERS_MAX / 2), Ordering::Relaxed);
}

const FREE: u64 = 0;

/// A cache line of its own, so that threads do not slow each other down.
#[repr(align(64))]
struct Padded<T>(T);

/// Slots in a line: two neighbours, of which a thread tries the even one first, and those of the thread that is 32 further.
const LINE_SLOTS: usize = 4;
const LINES: usize = READERS_MAX.div_ceil(LINE_SLOTS);

/// The current epoch and the readers' slots.
#[repr(C)] // the epoch in one page with the first slots
pub(crate) struct Epochs {
    current: Padded<AtomicU64>,
    slots: [Padded<[AtomicU64; LINE_SLOTS]>; LINES],
    /// Further slots for kept guards on large machines, numbered from [`READERS_MAX`].
    extra: Box<[Padded<AtomicU64>]>,
    homes: AtomicUsize,
    /// What waited for readers when the writer went away; goes with the last of them.
    graveyard: Mutex<Vec<Arc<dyn Any + Send + Sync>>>,
}

impl Epochs {
    /// Bytes in memory, behind an `Arc`.
    pub fn bytes(&self) -> usize {
        ARC_BYTES + size_of::<Self>() + size_of_val(&*self.extra)
    }

    /// The epochs of one partition, and the writer's half. All cells that are read under a guard of these epochs must
    /// be changed with this trash.
    pub fn new() -> (Arc<Self>, Trash) {
        Self::with_extra(EXTRA_SLOTS.load(Ordering::Relaxed))
    }

    fn with_extra(slots: usize) -> (Arc<Self>, Trash) {
        let epochs = Arc::new(Self {
            current: Padded(AtomicU64::new(FREE + 1)),
            slots: std::array::from_fn(|_| Padded(std::array::from_fn(|_| AtomicU64::new(FREE)))),
            extra: (0..slots).map(|_| Padded(AtomicU64::new(FREE))).collect(),
            homes: AtomicUsize::new(0),
            graveyard: Mutex::new(Vec::new()),
        });
        (epochs.clone(), Trash::new(epochs))
    }

    /// A slot to try first, another one for each caller.
    pub fn home(&self) -> usize {
        self.homes.fetch_add(1, Ordering::Relaxed) % READERS_MAX
    }

    /// Keeps everything that can be reached now from being used again while the guard lives.
    pub fn pin(&self, home: usize) -> Guard<'_> {
        Guard { epochs: self, slot: self.claim(home) }
    }

    /// As [`Epochs::pin`], for as long as a snapshot takes.
    pub fn pin_long(self: &Arc<Self>) -> LongGuard {
        LongGuard { slot: self.claim(self.home()), epochs: self.clone() }
    }

    /// As [`Epochs::pin`] of each, with one fence for all. It never waits: `None` unless each has a free slot near its home.
    pub fn pin_all<'a>(all: impl ExactSizeIterator<Item = (&'a Self, usize)>) -> Option<Vec<Guard<'a>>> {
        const NEAR: usize = 4;
        let mut guards = Vec::with_capacity(all.len());
        for (epochs, home) in all {
            guards.push(Guard { epochs, slot: epochs.occupy(home..home + NEAR.min(READERS_MAX))? });
        }
        fence(Ordering::SeqCst);
        Some(guards)
    }

    /// As [`Epochs::pin_all`], for a thread that keeps its guards while it pins others. It gets only even and extra slots, so that whoever waits
    /// for a slot never waits for such a thread.
    pub fn pin_kept<'a>(all: impl Iterator<Item = &'a Self>, thread: usize) -> Option<Vec<Guard<'a>>> {
        let slots = (thread..thread + READERS_MAX / 2).map(|at| at * 2);
        let slot = |epochs: &Self| {
            epochs
                .occupy(slots.clone().take(1))
                .or_else(|| epochs.occupy_extra(thread))
                .or_else(|| epochs.occupy(slots.clone().skip(1)))
        };
        let guards = all.map(|epochs| Some(Guard { epochs, slot: slot(epochs)? })).collect();
        fence(Ordering::SeqCst);
        guards
    }

    /// Asks for what a pin looks at.
    #[inline]
    pub fn prefetch(&self, home: usize) {
        super::prefetch(&self.current);
        super::prefetch(self.slot(home % READERS_MAX));
    }

    #[inline]
    fn slot(&self, at: usize) -> &AtomicU64 {
        match at.checked_sub(READERS_MAX) {
            None => &self.slots[at / 2 % LINES].0[at / 2 / LINES * 2 + at % 2],
            Some(extra) => &self.extra[extra].0,
        }
    }

    fn claim(&self, home: usize) -> usize {
        loop {
            if let Some(at) = self.occupy(home..home + READERS_MAX) {
                fence(Ordering::SeqCst);
                return at;
            }
            yield_now();
        }
    }

    /// Steps (a) and (b), with the first free one of these slots.
    #[inline]
    fn occupy(&self, slots: impl Iterator<Item = usize>) -> Option<usize> {
        slots.map(|at| at % READERS_MAX).find(|at| self.try_occupy(*at))
    }

    fn occupy_extra(&self, thread: usize) -> Option<usize> {
        let count = self.extra.len();
        (thread..thread + count).map(|at| READERS_MAX + at % count).find(|at| self.try_occupy(*at))
    }

    #[inline]
    fn try_occupy(&self, at: usize) -> bool {
        let (slot, now) = (self.slot(at), || self.current.0.load(Ordering::Acquire));
        slot.load(Ordering::Relaxed) == FREE
            && slot.compare_exchange(FREE, now(), Ordering::AcqRel, Ordering::Relaxed).is_ok()
    }

    #[inline]
    fn leave(&self, slot: usize) {
        self.slot(slot).store(FREE, Ordering::Release);
    }

    /// The current epoch, for the writer.
    pub(super) fn current(&self) -> u64 {
        self.current.0.load(Ordering::Relaxed)
    }

    /// Raises the epoch; gives the lowest epoch that a reader holds. For the writer alone.
    pub(super) fn advance(&self) -> u64 {
        self.current.0.store(self.current() + 1, Ordering::Release);
        fence(Ordering::SeqCst);
        let slots = (0..READERS_MAX).map(|at| self.slot(at)).chain(self.extra.iter().map(|slot| &slot.0));
        let held = slots.map(|slot| slot.load(Ordering::Acquire)).filter(|&epoch| epoch != FREE);
        held.min().unwrap_or(u64::MAX)
    }

    pub(super) fn bury(&self, dead: impl Iterator<Item = Arc<dyn Any + Send + Sync>>) {
        self.graveyard.lock().unwrap_or_else(|poisoned| poisoned.into_inner()).extend(dead);
    }
}

/// A reader's stay.
pub(crate) struct Guard<'a> {
    epochs: &'a Epochs,
    slot: usize,
}

impl Guard<'_> {
    /// Whether it is of these epochs.
    #[inline]
    pub fn is_of(&self, epochs: &Epochs) -> bool {
        std::ptr::eq(self.epochs, epochs)
    }
}

impl Drop for Guard<'_> {
    #[inline]
    fn drop(&mut self) {
        self.epochs.leave(self.slot);
    }
}

/// A snapshot's stay.
pub(crate) struct LongGuard {
    epochs: Arc<Epochs>,
    slot: usize,
}

impl Drop for LongGuard {
    fn drop(&mut self) {
        self.epochs.leave(self.slot);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_reader_has_a_slot_of_its_own_and_gives_it_back() {
        let (epochs, _trash) = Epochs::new();
        let guards: Vec<_> = (0..READERS_MAX).map(|_| epochs.pin(7)).collect();
        let mut slots: Vec<_> = guards.iter().map(|guard| guard.slot).collect();
        slots.sort_unstable();
        assert_eq!(slots, (0..READERS_MAX).collect::<Vec<_>>());
        drop(guards);
        assert_eq!(epochs.pin(7).slot, 7);
        assert_eq!(epochs.advance(), u64::MAX);
    }

    #[test]
    fn extra_slots_serve_more_threads_and_hold_back_the_writer() {
        let (epochs, _trash) = Epochs::with_extra(100);
        let pin = |thread| Epochs::pin_kept([&*epochs].into_iter(), thread);
        let mut kept: Vec<_> = (0..1_000).filter_map(pin).flatten().collect();
        assert_eq!(kept.len(), READERS_MAX / 2 + 100);
        kept.retain(|guard| guard.slot == READERS_MAX + 99);
        assert_eq!(epochs.advance(), FREE + 1);
        drop(kept);
        assert_eq!(epochs.advance(), u64::MAX);
    }

    #[test]
    fn threads_that_keep_their_guards_leave_half_of_the_slots_to_others() {
        let (epochs, _trash) = Epochs::new();
        let kept: Vec<_> =
            (0..READERS_MAX).filter_map(|thread| Epochs::pin_kept([&*epochs].into_iter(), thread)).collect();
        assert_eq!((kept.len(), epochs.pin(0).slot), (READERS_MAX / 2, 1));
    }
}
