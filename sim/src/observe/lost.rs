//! For how long what was on a lost disk still counts toward a quorum.
//!
//! Between the moment at which a quorum has an entry and the answer to the client a disk may be lost. Those moments are near each other for
//! the node that answers, but its machine may stand still between them.

use std::ops::Range;
use std::time::Duration;

use tokio::time::Instant;

/// Of the time in which the node that answers has run.
const LOST_COUNTS: Duration = Duration::from_secs(1);

/// Whether a disk that was lost at a moment counts for the answer of a node, which stood `still` at these times.
pub(super) fn counts(lost: Instant, answered: Instant, still: &[Range<Instant>]) -> bool {
    let stood: Duration = still.iter().map(|time| time.end.saturating_duration_since(time.start.max(lost))).sum();
    answered - lost < LOST_COUNTS + stood
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_disk_counts_for_a_second_in_which_the_node_that_answers_runs() {
        let start = crate::world::now();
        let at = |ms| start + Duration::from_millis(ms);
        let ends_at =
            |end, still: &[Range<Instant>]| [end - 1, end].map(|ms| counts(at(5_000), at(ms), still)) == [true, false];
        assert!(ends_at(6_000, &[]));
        assert!(ends_at(6_000, &[at(0)..at(1_000), at(2_000)..at(5_000)]), "it stood still before the loss");
        assert!(ends_at(10_000, &[at(0)..at(1_000), at(2_000)..at(9_000)]), "and during it");
        assert!(ends_at(9_000, &[at(5_200)..at(6_200), at(6_500)..at(8_500)]), "and twice after it");
    }
}
