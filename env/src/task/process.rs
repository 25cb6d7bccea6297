//! Simulated processes. A test or simulation that runs several nodes in one binary gives each a [`Process`]. Tasks
//! inherit the process of the task that spawns them, so all tasks of a node can be killed (like SIGKILL) or paused
//! (like SIGSTOP) at once. A real node has no `Process`, and its tasks are plain Tokio tasks.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Poll, Waker};
use std::time::Duration;

use tokio::task::{AbortHandle, JoinHandle};
use tokio::time::Instant;

/// Handles of finished tasks are pruned when the list reaches this length, or twice its length after the last pruning.
const PRUNE_AT_MIN: usize = 256;

tokio::task_local! {
    static CURRENT: Process;
}

/// The tasks of one simulated process. Clones refer to the same process.
#[derive(Debug, Clone, Default)]
pub struct Process {
    inner: Arc<Mutex<Inner>>,
}

#[derive(Debug, Default)]
struct Inner {
    name: Arc<str>,
    state: State,
    tasks: Vec<AbortHandle>,
    prune_at: usize,
    /// The tasks that were polled while the process was paused, in order.
    paused: Vec<Waker>,
    /// When the current suspension began, if the machine is suspended.
    suspended_at: Option<Instant>,
    /// The total duration of earlier suspensions.
    suspended_time: Duration,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum State {
    #[default]
    Running,
    Paused,
    Dead,
}

impl Process {
    /// A running process without tasks.
    pub fn new() -> Self {
        Self::default()
    }

    /// As [`new`](Self::new), with a name that identifies the process in logs.
    pub fn named(name: &str) -> Self {
        let process = Self::default();
        process.lock().name = name.into();
        process
    }

    /// The name, which is empty for an unnamed process.
    pub fn name(&self) -> Arc<str> {
        self.lock().name.clone()
    }

    /// The process of the calling task.
    pub fn current() -> Option<Self> {
        CURRENT.try_with(Self::clone).ok()
    }

    /// Spawns `future` in this process. See [`spawn`](super::spawn).
    pub fn spawn<F>(&self, name: &'static str, future: F) -> JoinHandle<Option<F::Output>>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        CURRENT.sync_scope(self.clone(), || super::spawn(name, future))
    }

    /// Aborts all tasks. None is polled again, and tasks that are spawned later, for example by destructors, never run.
    pub fn kill(&self) {
        let tasks = {
            let mut inner = self.lock();
            inner.state = State::Dead;
            inner.paused.clear();
            std::mem::take(&mut inner.tasks)
        };
        tasks.iter().for_each(AbortHandle::abort);
    }

    /// Pauses all tasks. Time continues, so their timers may have expired when they [resume](Self::resume).
    pub fn pause(&self) {
        let mut inner = self.lock();
        if inner.state == State::Running {
            inner.state = State::Paused;
        }
    }

    /// Simulates suspending the machine. It [pauses](Self::pause) all tasks and also stops their monotonic clock, so
    /// each [timer](crate::timer) continues with its remaining time afterwards.
    #[allow(clippy::disallowed_methods)] // measures the suspension on the clock that keeps running
    pub fn suspend(&self) {
        self.pause();
        let mut inner = self.lock();
        if inner.state == State::Paused && inner.suspended_at.is_none() {
            inner.suspended_at = Some(Instant::now());
        }
    }

    /// The total duration of all completed suspensions, during which the monotonic clock was stopped.
    pub fn suspended_time(&self) -> Duration {
        self.lock().suspended_time
    }

    /// Resumes a paused or suspended process.
    pub fn resume(&self) {
        let paused = {
            let mut inner = self.lock();
            if inner.state != State::Paused {
                return;
            }
            let suspended_time = inner.suspended_at.take().map_or(Duration::ZERO, |since| since.elapsed());
            inner.suspended_time += suspended_time;
            inner.state = State::Running;
            std::mem::take(&mut inner.paused)
        };
        paused.into_iter().for_each(Waker::wake);
    }

    #[allow(clippy::disallowed_methods)] // as in the module above
    pub(super) fn adopt<F>(&self, future: F) -> JoinHandle<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        let handle = tokio::spawn(self.wrap(future));
        let mut inner = self.lock();
        if inner.state == State::Dead {
            handle.abort();
            return handle;
        }
        if inner.tasks.len() >= inner.prune_at.max(PRUNE_AT_MIN) {
            inner.tasks.retain(|task| !task.is_finished());
            inner.prune_at = inner.tasks.len() * 2;
        }
        inner.tasks.push(handle.abort_handle());
        handle
    }

    /// Wraps `future` so that it pauses with this process, and so that the tasks that it spawns belong to the process.
    pub(super) fn wrap<F: Future>(&self, future: F) -> impl Future<Output = F::Output> + use<F> {
        let process = self.clone();
        CURRENT.scope(self.clone(), async move {
            let mut future = pin!(future);
            poll_fn(|context| match process.may_run(context.waker()) {
                true => future.as_mut().poll(context),
                false => Poll::Pending,
            })
            .await
        })
    }

    /// Whether a task may be polled now. If the process is paused, registers `waker` to be woken when it resumes.
    fn may_run(&self, waker: &Waker) -> bool {
        let mut inner = self.lock();
        match inner.state {
            State::Running => true,
            State::Dead => false,
            State::Paused => {
                if !inner.paused.iter().any(|parked| parked.will_wake(waker)) {
                    inner.paused.push(waker.clone());
                }
                false
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(|e| e.into_inner())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    /// Increments a counter every 10 ms, in a nested task.
    fn counter(process: &Process) -> Arc<AtomicU64> {
        let count = Arc::new(AtomicU64::new(0));
        let inner = count.clone();
        process.spawn("outer", async move {
            let task = super::super::spawn("inner", async move {
                loop {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                    inner.fetch_add(1, Ordering::Relaxed);
                }
            });
            let _ = task.await;
        });
        count
    }

    #[tokio::test(flavor = "current_thread", start_paused = true)]
    async fn killing_a_process_stops_only_its_own_tasks() {
        let (doomed, other) = (Process::new(), Process::new());
        let (count, others) = (counter(&doomed), counter(&other));
        tokio::time::sleep(Duration::from_millis(105)).await;
        assert_eq!(count.load(Ordering::Relaxed), 10);
        doomed.kill();
        doomed.spawn("late", async { panic!("a dead process runs nothing") });
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert_eq!((count.load(Ordering::Relaxed), others.load(Ordering::Relaxed)), (10, 20));
        assert_eq!(Arc::strong_count(&count), 1, "what its tasks held is dropped");
    }

    #[tokio::test(flavor = "current_thread", start_paused = true)]
    async fn a_paused_process_stops_until_it_is_resumed() {
        let process = Process::new();
        let count = counter(&process);
        tokio::time::sleep(Duration::from_millis(55)).await;
        process.pause();
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(count.load(Ordering::Relaxed), 5);
        process.resume();
        tokio::time::sleep(Duration::from_millis(50)).await;
        assert!(count.load(Ordering::Relaxed) >= 9, "{count:?}");
    }
}
