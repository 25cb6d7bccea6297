//! Carries quota waits over from one read of a view to the next.
//!
//! A read that exceeds its project's quota is told when to retry, which may be after its deadline. The view's next read
//! then waits for that slot instead. Otherwise, callers that retry immediately would cost a node more in rejections
//! than their quota allows in reads.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use stoa_env::BootTime;
use stoa_protocol::NodeId;

/// The most slots that are kept. Each caller that keeps reading needs one.
const SLOTS_MAX: usize = 1_024;
/// The longest wait, whatever the node has said, because the quota may have been raised.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// The time at which a node will have quota for a read.
pub(crate) type QuotaSlot = (BootTime, NodeId);

/// The slots that reads of one view were given but could not wait for.
#[derive(Debug, Default)]
pub(crate) struct QuotaSlots(Mutex<VecDeque<QuotaSlot>>);

impl QuotaSlots {
    /// The slot that a new read must wait for, if any.
    pub(crate) fn take(&self, now: BootTime) -> Option<QuotaSlot> {
        let mut quota_slots = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        std::iter::from_fn(|| quota_slots.pop_front()).find(|(at, _)| *at > now)
    }

    /// Keeps the slot of a read that ended before it was due.
    pub(crate) fn put_back(&self, (at, node): QuotaSlot, now: BootTime) {
        let mut quota_slots = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if quota_slots.len() < SLOTS_MAX {
            quota_slots.push_back((at.min(now.plus(WAIT_MAX)), node));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_slot_delays_one_read_for_a_bounded_time() {
        let at = |ms| BootTime(0).plus(Duration::from_millis(ms));
        let quota_slots = QuotaSlots::default();
        [10, 200, 9_000].into_iter().for_each(|ms| quota_slots.put_back((at(ms), NodeId(1)), at(0)));
        assert_eq!(
            [50; 3].map(|ms| quota_slots.take(at(ms)).map(|(at, _)| at)),
            [Some(at(200)), Some(at(1_000)), None]
        );
    }
}
