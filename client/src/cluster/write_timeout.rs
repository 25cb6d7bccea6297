//! The adaptive timeout after which a write is resent.
//!
//! A busy leader still commits the first copy, so a timeout that is too short doubles every write and slows the leader
//! further. The timeout therefore follows the latency of recent writes and the number of writes in flight.

use std::sync::Mutex;
use std::time::Duration;

use stoa_env::BootTime;

use crate::cluster::client::NODE_LIMIT;
use crate::cluster::write_queues::locked;

/// The remembered latency of a slow write halves in this time.
const HALF_LIFE: Duration = Duration::from_secs(4);

/// What each write in flight adds to the timeout. A burst fills the queues before any response can show the delay.
const PER_WRITE: Duration = Duration::from_millis(2);
/// The most writes in flight that are counted.
const OTHERS_MAX: u32 = 1_000;

/// The latency of the slowest recent write, and when it completed.
#[derive(Debug, Default)]
pub(crate) struct WriteTimeout(Mutex<(Duration, BootTime)>);

impl WriteTimeout {
    /// The timeout for a write that is sent now, while `others` are in flight.
    pub fn limit(&self, others: u32, now: BootTime) -> Duration {
        (NODE_LIMIT + PER_WRITE * others.min(OTHERS_MAX)).max(decayed(*locked(&self.0), now) * 2)
    }

    /// Records the latency of a successful attempt. Failures are not recorded, because they can take any time.
    pub fn on_answer(&self, took: Duration, now: BootTime) {
        let mut slowest = locked(&self.0);
        if took > decayed(*slowest, now) {
            *slowest = (took, now);
        }
    }
}

fn decayed((took, then): (Duration, BootTime), now: BootTime) -> Duration {
    took / (1 << (now.since(then).as_secs() / HALF_LIFE.as_secs()).min(31))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_timeout_is_twice_the_slowest_write_and_decays() {
        let (write_timeout, ms) = (WriteTimeout::default(), Duration::from_millis);
        let at = |seconds| BootTime(1).plus(Duration::from_secs(seconds));
        assert_eq!(write_timeout.limit(0, at(0)), NODE_LIMIT);
        assert_eq!([500, 8_000].map(|others| write_timeout.limit(others, at(0)) - NODE_LIMIT), [ms(1_000), ms(2_000)]);
        write_timeout.on_answer(ms(800), at(0));
        write_timeout.on_answer(ms(5), at(1));
        let limits = [3, 4, 8, 12, 1_000_000].map(|seconds| write_timeout.limit(0, at(seconds)));
        assert_eq!(limits, [ms(1_600), ms(800), ms(400), NODE_LIMIT, NODE_LIMIT]);
        write_timeout.on_answer(ms(500), at(4));
        assert_eq!(write_timeout.limit(0, at(7)), ms(1_000));
    }
}
