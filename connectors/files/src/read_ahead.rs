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
const QUEUED_MAX: usize = 2;
/// Smaller inputs are read on the consumer's thread, because starting threads would cost more than it saves.
const PARALLEL_BYTES_MIN: u64 = 4 << 20;

type Make<T> = dyn Fn(&Task<'_, T>) -> Option<Result<T, LoadError>> + Send + Sync;

/// An iterator whose items are produced ahead of the consumer. Dropping it stops the producer threads.
pub(crate) struct ReadAhead<T> {
    shared: Arc<Shared<T>>,
    /// `None` if background threads produce the items.
    make: Option<Box<Make<T>>>,
}

/// The production of one item.
pub(crate) struct Task<'a, T> {
    shared: &'a Shared<T>,
    /// The position of the item, starting at 0.
    pub number: u64,
}

struct Shared<T> {
    state: Mutex<State<T>>,
    changed: Condvar,
    threads: usize,
}

struct State<T> {
    /// The number of items that producers have started, and that the consumer has taken.
    begun: u64,
    taken: u64,
    /// Finished items that the consumer has not taken yet.
    ready: BTreeMap<u64, Result<T, LoadError>>,
    /// The total number of items, or `u64::MAX` until it is known.
    total: u64,
    /// For each stage, the number of the task that may enter next.
    next_in_stage: Vec<u64>,
    /// Set when the consumer is dropped or a producer panics.
    is_stopped: bool,
}

impl<T: Send + 'static> ReadAhead<T> {
    /// Starts reading an input of `bytes` bytes. `make` is called for each item until it returns `None`. Each call must
    /// pass all `stages` in ascending order.
    pub fn new(
        bytes: u64,
        stages: usize,
        make: impl Fn(&Task<'_, T>) -> Option<Result<T, LoadError>> + Send + Sync + 'static,
    ) -> Result<Self, LoadError> {
        // This is lazy because counting the cores reads several cgroup files.
        let cores = || thread::available_parallelism().map_or(1, usize::from);
        Self::with_threads(if bytes < PARALLEL_BYTES_MIN { 0 } else { cores().min(THREADS_MAX) }, stages, make)
    }

    fn with_threads(
        threads: usize,
        stages: usize,
        make: impl Fn(&Task<'_, T>) -> Option<Result<T, LoadError>> + Send + Sync + 'static,
    ) -> Result<Self, LoadError> {
        let state = State {
            begun: 0,
            taken: 0,
            ready: BTreeMap::new(),
            total: u64::MAX,
            next_in_stage: vec![0; stages],
            is_stopped: false,
        };
        let shared = Arc::new(Shared { state: Mutex::new(state), changed: Condvar::new(), threads });
        if threads == 0 {
            return Ok(Self { shared, make: Some(Box::new(make)) });
        }
        // If a thread fails to start, dropping this stops the threads that are already running.
        let read_ahead = Self { shared, make: None };
        let make = Arc::new(make);
        for _ in 0..threads {
            let (shared, make) = (read_ahead.shared.clone(), make.clone());
            let started = thread::Builder::new().name("load: rows".to_owned()).spawn(move || shared.work(&*make));
            started.map_err(|reason| LoadError::Thread { reason })?;
        }
        Ok(read_ahead)
    }
}

impl<T> Task<'_, T> {
    /// Runs `work` after all earlier tasks have passed this stage. Returns `None` if reading has stopped.
    pub fn in_order<R>(&self, stage: usize, work: impl FnOnce() -> R) -> Option<R> {
        let mut state = self.shared.lock();
        while state.next_in_stage[stage] != self.number && !state.is_stopped {
            state = self.shared.wait(state);
        }
        if state.is_stopped {
            return None;
        }
        drop(state);
        let done = work();
        self.shared.lock().next_in_stage[stage] += 1;
        self.shared.changed.notify_all();
        Some(done)
    }
}

impl<T> Shared<T> {
    fn lock(&self) -> MutexGuard<'_, State<T>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wait<'a>(&self, state: MutexGuard<'a, State<T>>) -> MutexGuard<'a, State<T>> {
        self.changed.wait(state).unwrap_or_else(PoisonError::into_inner)
    }

    fn stop(&self) {
        self.lock().is_stopped = true;
        self.changed.notify_all();
    }

    /// The main loop of a producer thread.
    fn work(&self, make: &Make<T>) {
        /// Stops reading if this thread panics, so that nobody waits forever for its item.
        struct Guard<'a, T>(&'a Shared<T>);
        impl<T> Drop for Guard<'_, T> {
            fn drop(&mut self) {
                if thread::panicking() {
                    self.0.stop();
                }
            }
        }
        let _guard = Guard(self);
        while let Some(number) = self.begin() {
            let ready = make(&Task { shared: self, number });
            let mut state = self.lock();
            match ready {
                Some(item) => drop(state.ready.insert(number, item)),
                None => state.total = state.total.min(number),
            }
            drop(state);
            self.changed.notify_all();
        }
    }

    /// Waits for space in the queue and returns the number of the next item, or `None` if no more are needed.
    fn begin(&self) -> Option<u64> {
        let mut state = self.lock();
        while state.begun - state.taken >= (self.threads + QUEUED_MAX) as u64 && !state.is_stopped {
            state = self.wait(state);
        }
        if state.is_stopped || state.begun >= state.total {
            return None;
        }
        state.begun += 1;
        Some(state.begun - 1)
    }
}

impl<T> Iterator for ReadAhead<T> {
    type Item = Result<T, LoadError>;

    fn next(&mut self) -> Option<Self::Item> {
        let mut state = self.shared.lock();
        if let Some(make) = &self.make {
            let number = state.taken;
            state.taken += 1;
            drop(state);
            return make(&Task { shared: &self.shared, number });
        }
        loop {
            let number = state.taken;
            if let Some(item) = state.ready.remove(&number) {
                state.taken += 1;
                drop(state);
                self.shared.changed.notify_all();
                return Some(item);
            }
            if number >= state.total {
                return None;
            }
            if state.is_stopped {
                return Some(Err(LoadError::Stopped { what: "read the file" }));
            }
            state = self.shared.wait(state);
        }
    }
}

impl<T> Drop for ReadAhead<T> {
    fn drop(&mut self) {
        self.shared.stop();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_and_stages_stay_in_order_with_any_number_of_threads() {
        for threads in [0, 1, 2, 7] {
            let passed = Arc::new([const { Mutex::new(Vec::new()) }; 2]);
            let seen = passed.clone();
            let items = ReadAhead::with_threads(threads, 2, move |task| {
                for (stage, passed) in seen.iter().enumerate() {
                    task.in_order(stage, || passed.lock().unwrap().push(task.number))?;
                }
                (task.number < 500).then_some(Ok(task.number))
            });
            let items: Vec<u64> = items.unwrap().map(Result::unwrap).collect();
            assert_eq!(items, (0..500).collect::<Vec<_>>());
            assert!(passed.iter().all(|passed| passed.lock().unwrap().is_sorted()));
        }
    }

    #[test]
    fn read_ahead_is_bounded() {
        let begun = Arc::new(Mutex::new(0));
        let count = begun.clone();
        let mut items = ReadAhead::with_threads(2, 0, move |task| {
            *count.lock().unwrap() += 1;
            Some(Ok(task.number))
        })
        .unwrap();
        for taken in 1..100 {
            items.next().unwrap().unwrap();
            assert!(*begun.lock().unwrap() <= taken + 2 + QUEUED_MAX as u64);
        }
    }

    #[test]
    fn a_producer_panic_is_an_error_and_blocks_nobody() {
        let items = ReadAhead::with_threads(3, 1, |task| {
            task.in_order(0, || assert!(task.number < 10, "as the test wants"))?;
            Some(Ok(()))
        });
        let last = items.unwrap().find(Result::is_err);
        assert!(matches!(last, Some(Err(LoadError::Stopped { .. }))));
    }
}
