//! How long a read pauses when all replicas of a sub-request have failed.

use std::time::Duration;

use crate::cluster::retry::jittered;

/// The pause after all replicas of a sub-request have failed once. It doubles each round, up to [`ROUND_PAUSE_MAX`].
pub const ROUND_PAUSE: Duration = Duration::from_millis(2);

/// The longest pause between two rounds. A partition that is down costs each read three requests per second, and up to
/// nine more in the read's last second.
pub const ROUND_PAUSE_MAX: Duration = Duration::from_secs(1);

/// With less time than this before the deadline, pauses are not shortened. Little is lost by sleeping until the
/// deadline, and short reads must not add to the load of a busy cluster.
const LAST_ROUNDS: Duration = Duration::from_millis(32);

/// The pause after `rounds` earlier ones. It ends while an eighth of the time `left` remains, so that a partition that
/// has regained a leader is asked once more and has time to respond.
pub(super) fn round_pause(rounds: u8, left: Duration, random: u64) -> Duration {
    let pause = jittered(ROUND_PAUSE.saturating_mul(1 << rounds.min(16)).min(ROUND_PAUSE_MAX), random);
    if left < LAST_ROUNDS { pause } else { pause.min(left / 4 * 3 + jittered(left / 8, random)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_pause_ends_so_near_the_deadline_that_an_answer_could_not_come() {
        for left in (32..2_000).map(Duration::from_millis) {
            for (rounds, random) in (0..12).flat_map(|rounds| [0, 1 << 63, u64::MAX].map(|random| (rounds, random))) {
                assert!(round_pause(rounds, left, random) <= left / 8 * 7, "{rounds} rounds, {left:?} left");
            }
        }
    }
}
