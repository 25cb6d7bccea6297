//! Interrupts [links](super::link) (a replica's connections to the other members) that are backing off from an
//! unresponsive node. Openraft waits for a link's current call to return before it purges the log and before it stops
//! the link's task.

use std::sync::Arc;

use tokio::sync::Semaphore;

/// The interrupt signal for all links of one group. Clones share it.
#[derive(Clone)]
pub(crate) struct BackoffInterrupt(Arc<Semaphore>);

impl BackoffInterrupt {
    pub fn new() -> Self {
        Self(Arc::new(Semaphore::new(0)))
    }

    /// Interrupts the oldest backoff, or the next one if no link is backing off.
    pub fn interrupt_one(&self) {
        self.0.add_permits(usize::from(self.0.available_permits() == 0));
    }

    /// Interrupts all current and future backoffs.
    pub fn interrupt_all(&self) {
        self.0.close();
    }

    /// Waits until the caller's backoff is interrupted.
    pub async fn interrupted(&self) {
        if let Ok(permit) = self.0.acquire().await {
            permit.forget();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn one_interrupt_is_kept_for_the_next_backoff_and_interrupt_all_is_permanent() {
        let backoff = BackoffInterrupt::new();
        let two = || [(); 2].map(|()| backoff.interrupted().now_or_never().is_some());
        (0..3).for_each(|_| backoff.interrupt_one());
        assert_eq!(two(), [true, false]);
        backoff.interrupt_all();
        assert_eq!(two(), [true, true]);
    }
}
