//! The limits that the sources of a worker share.
//!
//! A consumer with a backlog holds a decompressed response of each broker, and no setting makes that smaller than a
//! producer's batch. Such sources therefore take turns, and have no partitions assigned while they wait.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Sources that fetch a backlog at the same time.
const TURNS_MAX: usize = 4;
/// The length of a turn while others wait. Ending one discards what was prefetched.
const TURN: Duration = Duration::from_secs(2);
/// Rows that wait for the store: of all sources, of one, and what each may have whatever the others hold.
const QUEUED_BYTES_MAX: usize = 16 << 20;
const SOURCE_BYTES_MAX: usize = 8 << 20;
const SOURCE_BYTES_MIN: usize = 64 << 10;

#[derive(Default)]
pub struct Memory(Mutex<Usage>);

#[derive(Default)]
struct Usage {
    queued_bytes: usize,
    /// The shares that want a turn. The first [`TURNS_MAX`] have one.
    line: VecDeque<u64>,
    shares: u64,
}

/// What one source uses.
pub struct Share<'a> {
    memory: &'a Memory,
    id: u64,
    queued_bytes: usize,
    turn_began: Option<Instant>,
    /// Whether it has had a turn whose memory is not all released yet.
    had_turn: bool,
}

impl Memory {
    pub fn share(&self) -> Share<'_> {
        let mut usage = self.usage();
        usage.shares += 1;
        Share { memory: self, id: usage.shares, queued_bytes: 0, turn_began: None, had_turn: false }
    }

    fn usage(&self) -> MutexGuard<'_, Usage> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Share<'_> {
    pub fn set_queued(&mut self, bytes: usize) {
        let mut usage = self.memory.usage();
        usage.queued_bytes = usage.queued_bytes - std::mem::replace(&mut self.queued_bytes, bytes) + bytes;
    }

    /// Whether the source may decode another round.
    pub fn has_room(&self) -> bool {
        let is_full = self.memory.usage().queued_bytes >= QUEUED_BYTES_MAX;
        self.queued_bytes < if is_full { SOURCE_BYTES_MIN } else { SOURCE_BYTES_MAX }
    }

    /// Whether the source may fetch a backlog now. Otherwise it keeps its place in the line.
    pub fn take_turn(&mut self) -> bool {
        if self.turn_began.is_some_and(|began| began.elapsed() >= TURN) {
            self.end_turn();
        }
        let line = &mut self.memory.usage().line;
        if !line.contains(&self.id) {
            line.push_back(self.id);
        }
        let has_turn = line.iter().take(TURNS_MAX).any(|id| *id == self.id);
        self.turn_began = has_turn.then(|| self.turn_began.unwrap_or_else(Instant::now));
        self.had_turn |= has_turn;
        has_turn
    }

    /// Called on the source's thread. After a backlog, the allocator would keep megabytes of freed memory for it.
    pub fn release_after_turn(&mut self) {
        if self.had_turn && !self.has_turn() {
            self.had_turn = self.queued_bytes >= SOURCE_BYTES_MIN;
            mimalloc::collect(true);
        }
    }

    pub fn has_turn(&self) -> bool {
        self.turn_began.is_some()
    }

    pub fn is_waiting(&self) -> bool {
        self.memory.usage().line.iter().skip(TURNS_MAX).any(|id| *id == self.id)
    }

    /// Also leaves the line.
    pub fn end_turn(&mut self) {
        self.turn_began = None;
        self.memory.usage().line.retain(|id| *id != self.id);
    }
}

impl Drop for Share<'_> {
    fn drop(&mut self) {
        self.set_queued(0);
        self.end_turn();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expired_turn_passes_to_the_source_that_has_waited_longest() {
        let memory = Memory::default();
        let mut shares = [(); TURNS_MAX + 2].map(|()| memory.share());
        assert_eq!(shares.each_mut().map(Share::take_turn), [true, true, true, true, false, false]);
        shares[0].turn_began = Some(Instant::now() - TURN);
        assert_eq!([0, 5, 4].map(|at| shares[at].take_turn()), [false, false, true]);
    }

    #[test]
    fn blocked_sources_leave_a_little_room_for_the_others() {
        let memory = Memory::default();
        let [mut first, mut second, mut other] = [(); 3].map(|()| memory.share());
        first.set_queued(SOURCE_BYTES_MAX);
        second.set_queued(SOURCE_BYTES_MAX);
        assert!(!first.has_room() && other.has_room());
        other.set_queued(SOURCE_BYTES_MIN);
        assert!(!other.has_room());
        drop(second);
        assert!(!first.has_room() && other.has_room());
    }
}
