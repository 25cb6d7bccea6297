//! A read that is over its project's quota is told when to come back, which may be after its deadline. The next read of the view then
//! waits in its place. Else callers that ask again at once would cost a node more by refusals than the quota lets them by answers.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use stoa_env::BootTime;
use stoa_protocol::NodeId;

/// Turns that are kept, one for each caller that goes on asking.
const TURNS_MAX: usize = 1_024;
/// After this a node is asked again whatever it has said: the quota may have been raised.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// When a node has quota for a read.
pub(crate) type Turn = (BootTime, NodeId);

/// The turns that reads of one view were given, and could not wait for.
#[derive(Debug, Default)]
pub(crate) struct Turns(Mutex<VecDeque<Turn>>);

impl Turns {
    /// Until when a new read is to wait, if at all.
    pub(crate) fn take(&self, now: BootTime) -> Option<Turn> {
        let mut turns = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        std::iter::from_fn(|| turns.pop_front()).find(|(at, _)| *at > now)
    }

    /// A read has ended before its turn.
    pub(crate) fn leave(&self, (at, node): Turn, now: BootTime) {
        let mut turns = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if turns.len() < TURNS_MAX {
            turns.push_back((at.min(now.plus(WAIT_MAX)), node));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_turn_holds_one_read_and_none_for_long() {
        let at = |ms| BootTime(0).plus(Duration::from_millis(ms));
        let turns = Turns::default();
        [10, 200, 9_000].into_iter().for_each(|ms| turns.leave((at(ms), NodeId(1)), at(0)));
        assert_eq!([50; 3].map(|ms| turns.take(at(ms)).map(|(at, _)| at)), [Some(at(200)), Some(at(1_000)), None]);
    }
}
