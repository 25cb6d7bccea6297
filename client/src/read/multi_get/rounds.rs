//! How long a read pauses when all replicas of a section have failed.

use std::time::Duration;

use crate::cluster::retry::jittered;

/// The pause after all replicas of a section have failed once; doubled each time, up to [`ROUND_PAUSE_MAX`].
pub const ROUND_PAUSE: Duration = Duration::from_millis(2);

/// The longest pause between two rounds: a partition that is down costs each of its readers three requests a second, and up
/// to nine more in its last one.
pub const ROUND_PAUSE_MAX: Duration = Duration::from_secs(1);

/// With less time than this before the deadline no pause is cut short: so little may be slept through, and short reads of a
/// busy cluster must not make it busier.
const LAST_ROUNDS: Duration = Duration::from_millis(32);

/// The pause after so many earlier ones. It leaves an eighth of the time that is `left`, so that a partition that has a leader again is asked
/// once more, and can answer.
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
