//! Task spawning. A panic in a task from `tokio::spawn` goes unnoticed, whereas [`spawn`] logs it with the task's name.
//! A [`TaskGroup`] aborts its tasks when it is dropped, and a [`Process`] can be paused or killed as a whole.

mod batch_waiter;
mod process;
mod set;

use std::future::Future;
use std::pin::Pin;
use std::sync::Mutex;

pub use batch_waiter::BatchWaiter;
pub use process::Process;
pub use set::JoinSet;

use tokio::task::{AbortHandle, JoinHandle};

#[doc(hidden)]
pub use crate::compat::task::*;

/// Spawns `future` in the caller's [`Process`]. A panic is logged as an error with `name`, and the task then returns
/// `None`.
pub fn spawn<F>(name: &'static str, future: F) -> JoinHandle<Option<F::Output>>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    spawn_watched(name, future, |_logged_already| {})
}

/// Spawns `future` in the caller's [`Process`], without logging a panic. The caller must check the result.
#[allow(clippy::disallowed_methods)] // the wrapper that all other code must use
pub fn spawn_unwatched<F>(future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    // Boxing erases the type, so Tokio's task code is compiled once per output type instead of once for each of
    // hundreds of futures.
    let future: Pin<Box<dyn Future<Output = F::Output> + Send>> = Box::pin(future);
    match Process::current() {
        Some(process) => process.adopt(future),
        None => tokio::spawn(future),
    }
}

/// Moves this task to the back of the run queue, so that other tasks can add to its batch. Unlike Tokio's `yield_now`,
/// it does not wait for sockets and timers to be polled, which costs a system call.
pub async fn yield_to_ready_tasks() {
    let mut has_waited = false;
    std::future::poll_fn(|context| {
        if std::mem::replace(&mut has_waited, true) {
            return std::task::Poll::Ready(());
        }
        context.waker().wake_by_ref();
        std::task::Poll::Pending
    })
    .await;
}

fn spawn_watched<F>(
    name: &'static str,
    future: F,
    on_panic: impl FnOnce(String) + Send + 'static,
) -> JoinHandle<Option<F::Output>>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    let inner = spawn_unwatched(future);
    let abort = AbortOnDrop(inner.abort_handle());
    spawn_unwatched(async move {
        let _abort = abort; // aborting the watcher also aborts the task
        match inner.await {
            Ok(output) => Some(output),
            Err(error) if error.is_panic() => {
                tracing::error!(task = name, %error, "a task panicked");
                on_panic(format!("the task \"{name}\" panicked: {error}"));
                None
            }
            Err(_cancelled) => None,
        }
    })
}

struct AbortOnDrop(AbortHandle);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Tasks that live as long as their owner: dropping the group aborts them.
#[derive(Debug, Default)]
pub struct TaskGroup {
    handles: Mutex<Vec<AbortHandle>>,
}

impl TaskGroup {
    /// An empty group.
    pub fn new() -> Self {
        Self::default()
    }

    /// Spawns `future` in the group, and drops the handles of finished tasks.
    pub fn spawn<F>(&self, name: &'static str, future: F)
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        self.register(spawn(name, future).abort_handle());
    }

    /// As [`spawn`](Self::spawn), for a task that its owner cannot work without. If it panics, `on_panic` receives a
    /// message that names the task, so that the owner can stop instead of running in a partly working state.
    pub fn spawn_critical<F>(&self, name: &'static str, future: F, on_panic: impl FnOnce(String) + Send + 'static)
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        self.register(spawn_watched(name, future, on_panic).abort_handle());
    }

    fn register(&self, handle: AbortHandle) {
        let mut handles = self.handles.lock().unwrap_or_else(|e| e.into_inner());
        handles.retain(|h| !h.is_finished());
        handles.push(handle);
    }

    /// Aborts all tasks. The group can still be used afterwards.
    pub fn abort_all(&self) {
        for handle in self.handles.lock().unwrap_or_else(|e| e.into_inner()).drain(..) {
            handle.abort();
        }
    }
}

impl Drop for TaskGroup {
    fn drop(&mut self) {
        self.abort_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_panic_in_a_critical_task_reaches_its_owner_with_the_tasks_name() {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let group = TaskGroup::new();
        let owner = move |message| drop(sender.send(message));
        group.spawn_critical("count sheep", async { panic!("the wolf") }, owner);
        let message = receiver.await.expect("the owner is told");
        assert!(message.contains("count sheep") && message.contains("the wolf"), "{message}");
    }

    #[tokio::test]
    async fn a_critical_task_that_returns_is_not_reported_as_a_panic() {
        let (sender, receiver) = tokio::sync::oneshot::channel::<String>();
        let group = TaskGroup::new();
        group.spawn_critical("end", async {}, move |message| drop(sender.send(message)));
        assert!(receiver.await.is_err(), "the owner was told of a panic");
    }
}
