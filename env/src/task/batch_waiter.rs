//! Lets a batch grow before a task flushes it with one log sync, message or socket write.
//!
//! A flush costs about the same for any batch size, and on a busy core the tasks that will add the next items are often
//! already runnable. The flushing task therefore yields to them first. It never waits for a timer: if no other task is
//! runnable, it continues immediately.

/// The most yields before one flush. An append passes through this many tasks between the socket and the log.
const TURNS_MAX: usize = 4;
/// A batch of this size is flushed without yielding. The cost per item is already low, and each yield would take long.
const ENOUGH: usize = 64;

/// Decides how long to yield before a flush. It remembers whether the previous batch had more than one item.
#[derive(Debug, Default)]
pub struct Gatherer {
    is_busy: bool,
}

impl Gatherer {
    /// Yields to other tasks and to socket polling for as long as the batch grows. `count` returns its current size. A
    /// yield costs a system call, so there is none if the previous batch had only one item.
    pub async fn gather(&mut self, mut count: impl FnMut() -> usize) {
        let mut pieces = count();
        if pieces == 0 {
            return;
        }
        for _ in 0..TURNS_MAX {
            if !self.is_busy || pieces >= ENOUGH {
                break;
            }
            tokio::task::yield_now().await;
            let before = std::mem::replace(&mut pieces, count());
            if pieces <= before {
                break;
            }
        }
        self.is_busy = pieces > 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of yields, if successive calls of `count` return `sizes`.
    async fn turns(gatherer: &mut Gatherer, pieces: &[usize]) -> usize {
        let mut left = pieces.iter();
        gatherer.gather(|| *left.next().expect("it looks too often")).await;
        pieces.len() - left.len() - 1
    }

    #[tokio::test]
    async fn others_get_a_few_turns_while_they_bring_more_and_none_after_a_lone_piece() {
        let gatherer = &mut Gatherer::default();
        assert_eq!(turns(gatherer, &[2, 3]).await, 0);
        assert_eq!(turns(gatherer, &[0, 1]).await, 0);
        assert_eq!(turns(gatherer, &[1, 2, 2, 3]).await, 2);
        assert_eq!(turns(gatherer, &[1, 2, 3, 4, 5, 6]).await, 4);
        assert_eq!(turns(gatherer, &[1, 64, 65]).await, 1);
        assert_eq!(turns(gatherer, &[1, 1, 2]).await, 1);
        assert_eq!(turns(gatherer, &[1, 2]).await, 0);
    }
}
