//! The write-side state that all tables of a partition share: the arena, the garbage queue and the snapshots in
//! progress.

use std::sync::{Arc, Mutex};

use stoa_planted::planted;

use crate::memory::arena::{ArenaRef, ArenaWriter};
use crate::memory::garbage::{Garbage, GarbageQueue};
use crate::memory::sync::{AtomicBool, Ordering};

pub(crate) struct WriteContext {
    pub arena: ArenaWriter,
    pub garbage: GarbageQueue,
    /// The size of the retired arena slots that await reclamation.
    pub retired_bytes: u64,
    /// The seed of the index hash.
    pub seed: u64,
    /// The number of snapshots started before the current command. New index segments are tagged with it. It is
    /// unrelated to the generations of a feature group.
    pub generation: u64,
    /// Index segments tagged with a lower `generation` than this are shared with a snapshot in progress. 0 if none is.
    pub shared_before: u64,
    snapshots: Mutex<Snapshots>,
}

/// Behind a lock, because a snapshot starts through a shared reference. Apply reads it once per command.
#[derive(Default)]
struct Snapshots {
    begun: u64,
    /// The snapshots that may still be in progress, with their numbers and whether they have ended.
    live: Vec<(u64, Arc<AtomicBool>)>,
}

/// Keeps the writer from changing the index segments that a snapshot reads, until it is dropped.
pub(crate) struct SnapshotToken {
    has_ended: Arc<AtomicBool>,
}

impl Drop for SnapshotToken {
    fn drop(&mut self) {
        // Release: the snapshot's reads happen before the writer changes its segments in place.
        self.has_ended.store(true, Ordering::Release);
    }
}

impl WriteContext {
    pub fn new(seed: u64, garbage: GarbageQueue) -> Self {
        Self {
            arena: ArenaWriter::new(),
            garbage,
            retired_bytes: 0,
            seed,
            generation: 0,
            shared_before: 0,
            snapshots: Mutex::new(Snapshots::default()),
        }
    }

    /// Retires an arena slot that new readers can no longer reach.
    pub fn retire_value(&mut self, reference: ArenaRef) {
        if planted!(ReuseValueTooEarly) {
            return self.arena.free(reference);
        }
        if reference.len() > 0 {
            self.retired_bytes += reference.slot_bytes() as u64;
            self.garbage.push(Garbage::Value(reference));
        }
    }

    /// Whether a snapshot was in progress at the last call of [`Self::refresh_snapshots`].
    pub fn has_snapshots(&self) -> bool {
        self.shared_before > 0
    }

    /// Registers a new snapshot, which ends when the returned token is dropped.
    pub fn begin_snapshot(&self) -> SnapshotToken {
        let has_ended = Arc::new(AtomicBool::new(false));
        let mut snapshots = self.snapshots.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        snapshots.begun += 1;
        let number = snapshots.begun;
        snapshots.live.push((number, has_ended.clone()));
        SnapshotToken { has_ended }
    }

    /// Detects snapshots that have started or ended. It runs before each command.
    pub fn refresh_snapshots(&mut self) {
        let snapshots = self.snapshots.get_mut().unwrap_or_else(|poisoned| poisoned.into_inner());
        snapshots.live.retain(|(_, has_ended)| !has_ended.load(Ordering::Acquire));
        self.generation = snapshots.begun;
        self.shared_before = snapshots.live.last().map_or(0, |(number, _)| *number);
    }
}
