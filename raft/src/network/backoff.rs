//! Interrupts links that are backing off from an unresponsive node. Openraft waits for a link's current call to return
//! before it purges the log and before it stops the link's task.

use std::sync::Arc;

use tokio::sync::Semaphore;

/// The interrupt signal for all links of one group. Clones share it.
#[derive(Clone)]
pub(crate) struct Pauses(Arc<Semaphore>);

impl Pauses {
    pub fn new() -> Self {
        Self(Arc::new(Semaphore::new(0)))
    }

    /// Interrupts the oldest backoff, or the next one if no link is backing off.
    pub fn end_one(&self) {
        self.0.add_permits(usize::from(self.0.available_permits() == 0));
    }

    /// Interrupts all current and future backoffs.
    pub fn end_all(&self) {
        self.0.close();
    }

    /// Waits until the caller's backoff is interrupted.
    pub async fn ended(&self) {
        if let Ok(turn) = self.0.acquire().await {
            turn.forget();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn one_end_is_kept_for_the_next_pause_and_the_last_for_all() {
        let pauses = Pauses::new();
        let two = || [(); 2].map(|()| pauses.ended().now_or_never().is_some());
        (0..3).for_each(|_| pauses.end_one());
        assert_eq!(two(), [true, false]);
        pauses.end_all();
        assert_eq!(two(), [true, true]);
    }
}
