//! Whether a read asks in [mixed](stoa_protocol::read::MIXED) sections. All do, until a node declines: it has a replica that catches up, say,
//! or is of an earlier version. From then on one read in each [`PAUSE`] tries, and pays a round trip if it is declined.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use stoa_env::BootTime;

const PAUSE: Duration = Duration::from_secs(1);

/// When the next read may try, in boot time; [`ALL`] while all may.
#[derive(Debug, Default)]
pub(crate) struct Mixing(AtomicU64);

const ALL: u64 = 0;

impl Mixing {
    /// Of a read that begins.
    pub fn may_mix(&self, now: BootTime) -> bool {
        let next = self.0.load(Ordering::Relaxed);
        next == ALL || (now.0 >= next && self.exchange(next, now.plus(PAUSE).0))
    }

    pub fn on_declined(&self, now: BootTime) {
        self.0.store(now.plus(PAUSE).0, Ordering::Relaxed);
    }

    /// Mixed sections of a read were answered. If it is the one that tried, and nothing was declined since, all may mix again.
    pub fn on_answered(&self, began: BootTime) {
        if self.0.load(Ordering::Relaxed) != ALL {
            self.exchange(began.plus(PAUSE).0, ALL);
        }
    }

    fn exchange(&self, from: u64, to: u64) -> bool {
        self.0.compare_exchange(from, to, Ordering::Relaxed, Ordering::Relaxed).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_a_decline_one_read_in_a_second_tries_until_one_of_these_is_answered() {
        let (mixing, at) = (Mixing::default(), |ms| BootTime(1).plus(Duration::from_millis(ms)));
        assert!(mixing.may_mix(at(0)) && mixing.may_mix(at(1)));
        mixing.on_declined(at(2));
        mixing.on_answered(at(1));
        assert_eq!([3, 1_002, 1_003, 2_001, 2_002].map(|ms| mixing.may_mix(at(ms))), [false, true, false, false, true]);
        mixing.on_answered(at(2_002));
        assert!(mixing.may_mix(at(2_003)) && mixing.may_mix(at(2_003)));
    }
}
