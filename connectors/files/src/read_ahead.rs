//! Parallel read-ahead: several threads produce numbered items, and the consumer receives them in order.
//!
//! Work that must be sequential, such as reading the next block of a file, runs in a stage ([`Task::in_order`]) that
//! tasks pass one at a time, by number. All other work runs concurrently.

use std::collections::BTreeMap;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;

use crate::error::LoadError;

/// The maximum number of producer threads. With more, the consumer would be the bottleneck.
const THREADS_MAX: usize = 8;
/// The number of items that can be queued or in progress, in addition to one per thread. This bounds memory use.
const WAITING_MAX: usize = 2;
/// Smaller inputs are read on the consumer's thread, because starting threads would cost more than it saves.
const BYTES_APART: u64 = 4 << 20;

type Make<T> = dyn Fn(&Turn<'_, T>) -> Option<Result<T, LoadError>> + Send + Sync;

/// An iterator whose items are produced ahead of the consumer. Dropping it stops the producer threads.
pub(crate) struct Ahead<T> {
    line: Arc<Line<T>>,
    /// `None` if background threads produce the items.
    make: Option<Box<Make<T>>>,
}

/// The production of one item.
pub(crate) struct Turn<'a, T> {
    line: &'a Line<T>,
    /// The position of the item, starting at 0.
    pub number: u64,
}

struct Line<T> {
    state: Mutex<State<T>>,
    moved: Condvar,
    threads: usize,
}

struct State<T> {
    /// The number of items that producers have started, and that the consumer has taken.
    begun: u64,
    taken: u64,
    /// Finished items that the consumer has not taken yet.
    made: BTreeMap<u64, Result<T, LoadError>>,
    /// The total number of items, or `u64::MAX` until it is known.
    end: u64,
    /// For each stage, the number of the task that may enter next.
    turns: Vec<u64>,
    /// Set when the consumer is dropped or a producer panics.
    is_stopped: bool,
}

impl<T: Send + 'static> Ahead<T> {
    /// Starts reading an input of `bytes` bytes. `make` is called for each item until it returns `None`. Each call must
    /// pass all `stages` in ascending order.
    pub fn new(
        bytes: u64,
        stations: usize,
        make: impl Fn(&Turn<'_, T>) -> Option<Result<T, LoadError>> + Send + Sync + 'static,
    ) -> Result<Self, LoadError> {
        // This is lazy because counting the cores reads several cgroup files.
        let cores = || thread::available_parallelism().map_or(1, usize::from);
        Self::with_threads(if bytes < BYTES_APART { 0 } else { cores().min(THREADS_MAX) }, stations, make)
    }

    fn with_threads(
        threads: usize,
        stations: usize,
        make: impl Fn(&Turn<'_, T>) -> Option<Result<T, LoadError>> + Send + Sync + 'static,
    ) -> Result<Self, LoadError> {
        let state = State {
            begun: 0,
            taken: 0,
            made: BTreeMap::new(),
            end: u64::MAX,
            turns: vec![0; stations],
            is_stopped: false,
        };
        let line = Arc::new(Line { state: Mutex::new(state), moved: Condvar::new(), threads });
        if threads == 0 {
            return Ok(Self { line, make: Some(Box::new(make)) });
        }
        // If a thread fails to start, dropping this stops the threads that are already running.
        let ahead = Self { line, make: None };
        let make = Arc::new(make);
        for _ in 0..threads {
            let (line, make) = (ahead.line.clone(), make.clone());
            let started = thread::Builder::new().name("load: rows".to_owned()).spawn(move || line.work(&*make));
            started.map_err(|reason| LoadError::Thread { reason })?;
        }
        Ok(ahead)
    }
}

impl<T> Turn<'_, T> {
    /// Runs `work` after all earlier tasks have passed this stage. Returns `None` if reading has stopped.
    pub fn at<R>(&self, station: usize, work: impl FnOnce() -> R) -> Option<R> {
        let mut state = self.line.lock();
        while state.turns[station] != self.number && !state.is_stopped {
            state = self.line.wait(state);
        }
        if state.is_stopped {
            return None;
        }
        drop(state);
        let done = work();
        self.line.lock().turns[station] += 1;
        self.line.moved.notify_all();
        Some(done)
    }
}

impl<T> Line<T> {
    fn lock(&self) -> MutexGuard<'_, State<T>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wait<'a>(&self, state: MutexGuard<'a, State<T>>) -> MutexGuard<'a, State<T>> {
        self.moved.wait(state).unwrap_or_else(PoisonError::into_inner)
    }

    fn stop(&self) {
        self.lock().is_stopped = true;
        self.moved.notify_all();
    }

    /// The main loop of a producer thread.
    fn work(&self, make: &Make<T>) {
        /// Stops reading if this thread panics, so that nobody waits forever for its item.
        struct Guard<'a, T>(&'a Line<T>);
        impl<T> Drop for Guard<'_, T> {
            fn drop(&mut self) {
                if thread::panicking() {
                    self.0.stop();
                }
            }
        }
        let _guard = Guard(self);
        while let Some(number) = self.begin() {
            let made = make(&Turn { line: self, number });
            let mut state = self.lock();
            match made {
                Some(piece) => drop(state.made.insert(number, piece)),
                None => state.end = state.end.min(number),
            }
            drop(state);
            self.moved.notify_all();
        }
    }

    /// Waits for space in the queue and returns the number of the next item, or `None` if no more are needed.
    fn begin(&self) -> Option<u64> {
        let mut state = self.lock();
        while state.begun - state.taken >= (self.threads + WAITING_MAX) as u64 && !state.is_stopped {
            state = self.wait(state);
        }
        if state.is_stopped || state.begun >= state.end {
            return None;
        }
        state.begun += 1;
        Some(state.begun - 1)
    }
}

impl<T> Iterator for Ahead<T> {
    type Item = Result<T, LoadError>;

    fn next(&mut self) -> Option<Self::Item> {
        let mut state = self.line.lock();
        if let Some(make) = &self.make {
            let number = state.taken;
            state.taken += 1;
            drop(state);
            return make(&Turn { line: &self.line, number });
        }
        loop {
            let number = state.taken;
            if let Some(piece) = state.made.remove(&number) {
                state.taken += 1;
                drop(state);
                self.line.moved.notify_all();
                return Some(piece);
            }
            if number >= state.end {
                return None;
            }
            if state.is_stopped {
                return Some(Err(LoadError::Stopped { what: "read the file" }));
            }
            state = self.line.wait(state);
        }
    }
}

impl<T> Drop for Ahead<T> {
    fn drop(&mut self) {
        self.line.stop();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_come_in_order_and_pass_stations_in_order_whatever_the_threads_do() {
        for threads in [0, 1, 2, 7] {
            let passed = Arc::new([const { Mutex::new(Vec::new()) }; 2]);
            let seen = passed.clone();
            let pieces = Ahead::with_threads(threads, 2, move |turn| {
                for (station, passed) in seen.iter().enumerate() {
                    turn.at(station, || passed.lock().unwrap().push(turn.number))?;
                }
                (turn.number < 500).then_some(Ok(turn.number))
            });
            let pieces: Vec<u64> = pieces.unwrap().map(Result::unwrap).collect();
            assert_eq!(pieces, (0..500).collect::<Vec<_>>());
            assert!(passed.iter().all(|passed| passed.lock().unwrap().is_sorted()));
        }
    }

    #[test]
    fn no_more_is_made_than_may_wait() {
        let begun = Arc::new(Mutex::new(0));
        let count = begun.clone();
        let mut pieces = Ahead::with_threads(2, 0, move |turn| {
            *count.lock().unwrap() += 1;
            Some(Ok(turn.number))
        })
        .unwrap();
        for taken in 1..100 {
            pieces.next().unwrap().unwrap();
            assert!(*begun.lock().unwrap() <= taken + 2 + WAITING_MAX as u64);
        }
    }

    #[test]
    fn a_thread_that_panics_is_no_end_and_keeps_nobody_waiting() {
        let pieces = Ahead::with_threads(3, 1, |turn| {
            turn.at(0, || assert!(turn.number < 10, "as the test wants"))?;
            Some(Ok(()))
        });
        let last = pieces.unwrap().find(Result::is_err);
        assert!(matches!(last, Some(Err(LoadError::Stopped { .. }))));
    }
}
