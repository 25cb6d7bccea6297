//! Ends the pauses of a group's links to nodes that answer nothing. Raft waits for a link to return: before it lets entries go, and before
//! the link's task ends.

use std::sync::Arc;

use tokio::sync::Semaphore;

/// The pauses of one group's links; clones share them.
#[derive(Clone)]
pub(crate) struct Pauses(Arc<Semaphore>);

impl Pauses {
    pub fn new() -> Self {
        Self(Arc::new(Semaphore::new(0)))
    }

    /// Ends the oldest pause, or else the next one.
    pub fn end_one(&self) {
        self.0.add_permits(usize::from(self.0.available_permits() == 0));
    }

    /// Ends all, those to come too.
    pub fn end_all(&self) {
        self.0.close();
    }

    /// Waits until the caller's pause is ended.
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
