//! Decides whether a read uses [multi-partition](stoa_protocol::read::MULTI_PARTITION) sub-requests. All reads do until a node
//! declines one, for example because a replica is catching up or the node runs an earlier release. From then on, one
//! read per [`RETRY_INTERVAL`] probes, at the cost of a round trip if it is declined too.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use stoa_env::BootTime;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The boot time at which the next read may probe, or [`ALWAYS_ALLOWED`] while every read may use them.
#[derive(Debug, Default)]
pub(crate) struct MultiPartitionGate(AtomicU64);

const ALWAYS_ALLOWED: u64 = 0;

impl MultiPartitionGate {
    /// Whether a read that starts now may use multi-partition sub-requests.
    pub fn is_allowed(&self, now: BootTime) -> bool {
        let next = self.0.load(Ordering::Relaxed);
        next == ALWAYS_ALLOWED || (now.0 >= next && self.exchange(next, now.plus(RETRY_INTERVAL).0))
    }

    pub fn on_declined(&self, now: BootTime) {
        self.0.store(now.plus(RETRY_INTERVAL).0, Ordering::Relaxed);
    }

    /// Records that a read's multi-partition sub-requests were served. If that read was the probe, and nothing was
    /// declined since, all reads may use them again.
    pub fn on_answered(&self, began: BootTime) {
        if self.0.load(Ordering::Relaxed) != ALWAYS_ALLOWED {
            self.exchange(began.plus(RETRY_INTERVAL).0, ALWAYS_ALLOWED);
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
    fn after_a_decline_one_read_per_second_probes_until_a_probe_succeeds() {
        let (gate, at) = (MultiPartitionGate::default(), |ms| BootTime(1).plus(Duration::from_millis(ms)));
        assert!(gate.is_allowed(at(0)) && gate.is_allowed(at(1)));
        gate.on_declined(at(2));
        gate.on_answered(at(1));
        assert_eq!(
            [3, 1_002, 1_003, 2_001, 2_002].map(|ms| gate.is_allowed(at(ms))),
            [false, true, false, false, true]
        );
        gate.on_answered(at(2_002));
        assert!(gate.is_allowed(at(2_003)) && gate.is_allowed(at(2_003)));
    }
}
