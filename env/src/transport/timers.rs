//! Timers for quinn that minimize wakeups. On an idle node, waking up costs more than the work that follows.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};
use tokio::time::{Sleep, sleep_until};

use crate::{Clock, WallTime};

/// Timers of at least this length are aligned. They are keepalives, idle timeouts, and retransmissions after repeated
/// loss.
const ALIGN_FROM: Duration = Duration::from_millis(800);
/// Long timers are rounded up to a multiple of this in wall time. They then fire together with each other, and with the
/// default coalesced heartbeats of all nodes.
const ALIGNMENT: Duration = Duration::from_millis(200);

/// quinn's Tokio runtime, with aligned timers.
pub(super) struct AlignedRuntime(pub Arc<dyn Clock>);

pin_project_lite::pin_project! {
    struct Timer {
        #[pin]
        sleep: Sleep,
        clock: Arc<dyn Clock>,
    }
}

/// How much to postpone a timer that has `left` to run.
fn delay(left: Duration, wall: impl FnOnce() -> WallTime) -> Duration {
    if left < ALIGN_FROM { Duration::ZERO } else { wall().until_aligned(ALIGNMENT, left) - left }
}

fn sleep(end: Instant, clock: &dyn Clock) -> Sleep {
    let left = end.saturating_duration_since(TokioRuntime.now());
    sleep_until((end + delay(left, || clock.wall())).into())
}

impl Runtime for AlignedRuntime {
    fn new_timer(&self, end: Instant) -> Pin<Box<dyn AsyncTimer>> {
        Box::pin(Timer { sleep: sleep(end, &*self.0), clock: self.0.clone() })
    }

    fn spawn(&self, future: Pin<Box<dyn Future<Output = ()> + Send>>) {
        TokioRuntime.spawn(future);
    }

    fn wrap_udp_socket(&self, socket: std::net::UdpSocket) -> std::io::Result<Arc<dyn AsyncUdpSocket>> {
        TokioRuntime.wrap_udp_socket(socket)
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}

impl AsyncTimer for Timer {
    /// Creates a new sleep instead of resetting the old one. A postponed Tokio timer still wakes the runtime at its old
    /// deadline, which would happen after every acknowledged packet.
    fn reset(self: Pin<&mut Self>, end: Instant) {
        let mut this = self.project();
        this.sleep.set(sleep(end, &**this.clock));
    }

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        Future::poll(self.project().sleep, context)
    }
}

impl fmt::Debug for AlignedRuntime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AlignedRuntime")
    }
}

impl fmt::Debug for Timer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.sleep.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::QuicOptions;

    #[test]
    fn long_timers_end_together_and_two_pings_still_fit_into_the_idle_time() {
        let (ms, now) = (Duration::from_millis, || WallTime(7_000_030_000));
        assert_eq!([2, 799, 800, 970, 971].map(|left| delay(ms(left), now)), [0, 0, 170, 0, 199].map(ms));
        let options = QuicOptions::default();
        assert!((options.keep_alive + ALIGNMENT) * 2 < options.idle_max);
    }
}
