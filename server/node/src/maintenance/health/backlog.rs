//! Measures lag in time: how long ago a peer was seen at a position that this node has not reached.

use std::collections::VecDeque;
use std::time::Duration;

use stoa_env::BootTime;

/// The most observations that are kept. Further ones are merged into the last, which can only overstate a lag that is
/// already long.
const OBSERVATIONS_MAX: usize = 64;

/// The peer positions that this node has not reached, oldest first, each with the time it was first seen.
#[derive(Debug, Default)]
pub(crate) struct Backlog(VecDeque<(u64, BootTime)>);

impl Backlog {
    /// Records this node's position and the peer's, and returns the lag.
    pub fn observe(&mut self, own_position: u64, peer_position: u64, now: BootTime) -> Duration {
        self.0.retain(|(position, _)| *position > own_position);
        if peer_position > self.0.back().map_or(own_position, |(position, _)| *position) {
            let merged = if self.0.len() == OBSERVATIONS_MAX { self.0.pop_back() } else { None };
            self.0.push_back((peer_position, merged.map_or(now, |(_, seen)| seen)));
        }
        self.0.front().map_or(Duration::ZERO, |(_, seen)| now.since(*seen))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lags(positions: impl Iterator<Item = (u64, u64)>) -> Vec<u64> {
        let mut backlog = Backlog::default();
        let at = |second| BootTime(0).plus(Duration::from_secs(second));
        positions
            .zip(0..)
            .map(|((own_position, peer_position), second)| {
                backlog.observe(own_position, peer_position, at(second)).as_secs()
            })
            .collect()
    }

    #[test]
    fn a_busy_replica_that_keeps_up_has_no_lag() {
        assert_eq!(lags((0..4).map(|second| (second * 1_000, second * 1_000 + 900))), [0; 4]);
    }

    #[test]
    fn a_replica_that_advances_too_slowly_falls_behind() {
        assert_eq!(lags((0..9).map(|second| (second, second * 2 + 1))), [0, 0, 1, 1, 2, 2, 3, 3, 4]);
    }

    #[test]
    fn lag_outlasts_the_peer_and_ends_with_catching_up() {
        assert_eq!(lags([(5, 6), (5, 0), (5, 0), (6, 0)].into_iter()), [0, 1, 2, 0]);
        assert_eq!(lags((1..=200).map(|peer_position| (0, peer_position)).chain([(200, 200)]))[199..], [199, 0]);
    }
}
