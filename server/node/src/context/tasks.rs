//! Helpers for locks and tasks.

use std::sync::{Mutex, MutexGuard, PoisonError};

use stoa_env::JoinSet;
use stoa_protocol::{ErrorBody, ErrorCode};

pub(crate) fn lock<V>(mutex: &Mutex<V>) -> MutexGuard<'_, V> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs CPU-heavy work, such as that on a large catalog, on a thread that serves no reads.
pub(crate) async fn run_blocking<V: Send + 'static>(
    work: impl FnOnce() -> Result<V, ErrorBody> + Send + 'static,
) -> Result<V, ErrorBody> {
    // Only a simulated node runs in a `Process`, and a second thread would make its run irreproducible.
    if stoa_env::Process::current().is_some() {
        return work();
    }
    #[expect(clippy::disallowed_methods, reason = "not simulated, and reads would wait for it")]
    let done = tokio::task::spawn_blocking(work);
    done.await.unwrap_or_else(|_| Err(ErrorBody::new(ErrorCode::NotReady, "the request handler panicked")))
}

/// Waits for all tasks of a set, and passes each result to `done`. Propagates panics.
pub(crate) async fn join_each<V: Send + 'static>(mut tasks: JoinSet<V>, mut done: impl FnMut(V)) {
    while let Some(ended) = tasks.join_next().await {
        match ended {
            Ok(value) => done(value),
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Err(_) => {}
        }
    }
}
