//! A set of tasks whose results the owner collects.

use std::future::Future;

use tokio::task::JoinError;

use super::Process;

/// Tokio's `JoinSet`, except that tasks belong to the [`Process`] of the task that spawns them. They and their own
/// children pause with that process. Dropping the set aborts all tasks.
#[derive(Debug, Default)]
#[allow(clippy::disallowed_types)] // this is the wrapper that replaces it
pub struct JoinSet<T>(tokio::task::JoinSet<T>);

#[allow(clippy::disallowed_types)] // as above
impl<T: Send + 'static> JoinSet<T> {
    /// An empty set.
    pub fn new() -> Self {
        Self(tokio::task::JoinSet::new())
    }

    /// Adds a task.
    pub fn spawn(&mut self, future: impl Future<Output = T> + Send + 'static) {
        match Process::current() {
            Some(process) => drop(self.0.spawn(process.wrap(future))),
            None => drop(self.0.spawn(future)),
        }
    }

    /// Waits for the next task to finish, and returns its result. Returns `None` if the set is empty.
    pub async fn join_next(&mut self) -> Option<Result<T, JoinError>> {
        self.0.join_next().await
    }

    /// As [`JoinSet::join_next`], but returns `None` instead of waiting.
    pub fn try_join_next(&mut self) -> Option<Result<T, JoinError>> {
        self.0.try_join_next()
    }

    /// The number of tasks that have not been joined.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether the set has no tasks.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::time::Duration;

    use super::*;

    #[tokio::test(flavor = "current_thread", start_paused = true)]
    async fn a_set_pauses_resumes_and_dies_with_its_process() {
        let process = Process::new();
        let count = Arc::new(AtomicU64::new(0));
        let counted = count.clone();
        process.spawn("owner", async move {
            let mut set = JoinSet::new();
            set.spawn(async move {
                loop {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                    counted.fetch_add(1, Ordering::Relaxed);
                }
            });
            let _: Option<Result<(), _>> = set.join_next().await;
        });
        tokio::time::sleep(Duration::from_millis(55)).await;
        process.pause();
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(count.load(Ordering::Relaxed), 5);
        process.resume();
        tokio::time::sleep(Duration::from_millis(50)).await;
        assert!(count.load(Ordering::Relaxed) >= 9, "{count:?}");
        process.kill();
        let before = count.load(Ordering::Relaxed);
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(count.load(Ordering::Relaxed), before, "a set ends with its process");
    }
}
