//! Lets a batch grow before a task flushes it with one log sync, message or socket write.
//!
//! A flush costs about the same for any batch size, and on a busy core the tasks that will add the next items are often
//! already runnable. The flushing task therefore yields to them first. It never waits for a timer: if no other task is
//! runnable, it continues immediately.

/// The most yields before one flush. An append passes through this many tasks between the socket and the log.
const YIELDS_MAX: usize = 4;
/// A batch of this size is flushed without yielding. The cost per item is already low, and each yield would take long.
const FULL_BATCH: usize = 64;

/// Decides how long to yield before a flush. It remembers whether the previous batch had more than one item.
#[derive(Debug, Default)]
pub struct BatchWaiter {
    was_batched: bool,
}

impl BatchWaiter {
    /// Yields to other tasks and to socket polling for as long as the batch grows. `count` returns its current size. A
    /// yield costs a system call, so there is none if the previous batch had only one item.
    pub async fn wait_for_batch(&mut self, mut count: impl FnMut() -> usize) {
        let mut size = count();
        if size == 0 {
            return;
        }
        for _ in 0..YIELDS_MAX {
            if !self.was_batched || size >= FULL_BATCH {
                break;
            }
            tokio::task::yield_now().await;
            let before = std::mem::replace(&mut size, count());
            if size <= before {
                break;
            }
        }
        self.was_batched = size > 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of yields, if successive calls of `count` return `sizes`.
    async fn yields(batch_waiter: &mut BatchWaiter, sizes: &[usize]) -> usize {
        let mut left = sizes.iter();
        batch_waiter.wait_for_batch(|| *left.next().expect("it looks too often")).await;
        sizes.len() - left.len() - 1
    }

    #[tokio::test]
    async fn yields_while_the_batch_grows_and_not_after_a_single_item() {
        let batch_waiter = &mut BatchWaiter::default();
        assert_eq!(yields(batch_waiter, &[2, 3]).await, 0);
        assert_eq!(yields(batch_waiter, &[0, 1]).await, 0);
        assert_eq!(yields(batch_waiter, &[1, 2, 2, 3]).await, 2);
        assert_eq!(yields(batch_waiter, &[1, 2, 3, 4, 5, 6]).await, 4);
        assert_eq!(yields(batch_waiter, &[1, 64, 65]).await, 1);
        assert_eq!(yields(batch_waiter, &[1, 1, 2]).await, 1);
        assert_eq!(yields(batch_waiter, &[1, 2]).await, 0);
    }
}
