//! Sleeps and timeouts on the monotonic clock of the calling process. On a real node, these are plain Tokio timers. A
//! simulated [`Process`] can be suspended, which stops its monotonic clock as a kernel would. Its timers then expire
//! later by the duration of the suspension.

use std::future::Future;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use pin_project_lite::pin_project;
use tokio::task::coop;

use crate::task::Process;

pin_project! {
    /// The future that [`sleep`] returns.
    #[derive(Debug)]
    #[must_use = "a future does nothing until it is awaited"]
    pub struct Sleep {
        #[pin]
        inner: tokio::time::Sleep,
        process: Option<Process>,
        // The process's total suspended time when the deadline was last set.
        suspended_time: Duration,
    }
}

pin_project! {
    /// The future that [`timeout`] returns.
    #[derive(Debug)]
    #[must_use = "a future does nothing until it is awaited"]
    pub struct Timeout<F> {
        #[pin]
        future: F,
        #[pin]
        limit: Sleep,
    }
}

/// The timeout expired before the future completed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("timed out")]
pub struct Elapsed;

/// Sleeps for `duration`, with a resolution of one millisecond. It may take longer. Measured by another clock, it can
/// end early by the drift between the two clocks.
pub fn sleep(duration: Duration) -> Sleep {
    let process = Process::current();
    let suspended_time = process.as_ref().map_or(Duration::ZERO, Process::suspended_time);
    Sleep { inner: tokio::time::sleep(duration), process, suspended_time }
}

/// Runs `future` for at most `limit`, and then returns [`Elapsed`]. The future is polled first, so a result that is
/// ready takes precedence over an expired timeout.
pub fn timeout<F: Future>(limit: Duration, future: F) -> Timeout<F> {
    Timeout { future, limit: sleep(limit) }
}

impl Future for Sleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let mut this = self.project();
        loop {
            ready!(this.inner.as_mut().poll(context));
            let suspended_time = this.process.as_ref().map_or(*this.suspended_time, Process::suspended_time);
            let extension = suspended_time.saturating_sub(*this.suspended_time);
            if extension.is_zero() {
                return Poll::Ready(());
            }
            *this.suspended_time = suspended_time;
            let deadline = this.inner.deadline() + extension;
            this.inner.as_mut().reset(deadline);
        }
    }
}

impl<F: Future> Future for Timeout<F> {
    type Output = Result<F::Output, Elapsed>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        let before = coop::has_budget_remaining();
        if let Poll::Ready(output) = this.future.poll(context) {
            return Poll::Ready(Ok(output));
        }
        // A future that exhausts Tokio's cooperative budget on every poll would otherwise keep the timer from firing.
        let limit = match before && !coop::has_budget_remaining() {
            true => pin!(coop::unconstrained(this.limit)).poll(context),
            false => this.limit.poll(context),
        };
        limit.map(|()| Err(Elapsed))
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)] // the tests measure Tokio's paused clock
mod tests {
    use tokio::time::Instant;

    use super::*;

    /// How long a 1 s sleep and a 2 s timeout take in a process to which `disturb` is applied.
    async fn slept(disturb: impl AsyncFnOnce(&Process)) -> (Duration, Duration) {
        let process = Process::new();
        let start = Instant::now();
        let sleeper = process.spawn("sleeper", async move {
            sleep(Duration::from_secs(1)).await;
            start.elapsed()
        });
        let waiter = process.spawn("waiter", async move {
            let limited = timeout(Duration::from_secs(2), std::future::pending::<()>()).await;
            assert_eq!(limited, Err(Elapsed));
            start.elapsed()
        });
        disturb(&process).await;
        let took = (sleeper.await.unwrap().unwrap(), waiter.await.unwrap().unwrap());
        (Duration::from_millis(took.0.as_millis() as u64), Duration::from_millis(took.1.as_millis() as u64))
    }

    #[tokio::test(start_paused = true)]
    async fn a_suspension_extends_timers_and_a_pause_does_not() {
        let ms = Duration::from_millis;
        let nothing = slept(async |_| {}).await;
        let paused = slept(async |process| {
            tokio::time::sleep(ms(500)).await;
            process.pause();
            tokio::time::sleep(ms(300)).await;
            process.resume();
        });
        let suspended = slept(async |process| {
            for _ in 0..2 {
                tokio::time::sleep(ms(400)).await;
                process.suspend();
                tokio::time::sleep(ms(5_000)).await;
                process.resume();
            }
        });
        // Tokio's timers fire up to a millisecond late.
        let near = |took: (Duration, Duration), wanted: (u64, u64)| {
            let fits = |took: Duration, wanted| took >= ms(wanted) && took <= ms(wanted + 3);
            assert!(fits(took.0, wanted.0) && fits(took.1, wanted.1), "{took:?}, {wanted:?} is wanted");
        };
        near(nothing, (1_000, 2_000));
        near(paused.await, (1_000, 2_000));
        near(suspended.await, (11_000, 12_000));
    }

    #[tokio::test]
    async fn a_future_that_exhausts_the_cooperative_budget_still_times_out() {
        let greedy = async {
            loop {
                coop::consume_budget().await;
            }
        };
        assert_eq!(timeout(Duration::from_millis(5), greedy).await, Err::<(), _>(Elapsed));
    }

    #[tokio::test(start_paused = true)]
    async fn a_future_that_ends_in_time_gives_its_output() {
        assert_eq!(timeout(Duration::from_secs(1), async { 7 }).await, Ok(7));
        assert_eq!(timeout(Duration::ZERO, async { 7 }).await, Ok(7), "it has ended when it is asked first");
    }
}
