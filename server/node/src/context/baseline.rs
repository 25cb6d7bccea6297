//! Learns a baseline for the share of a view's requested rows that are missing or expired, and detects a rise above it.

const HOUR_US: i64 = 3_600_000_000;
/// The baseline is a moving average over this much time with reads.
const MEMORY_US: i64 = 24 * HOUR_US;
/// A rise becomes the new baseline once it has lasted as long as the old one was observed, and at least this long.
const HOLD_US_MIN: i64 = 2 * HOUR_US;
/// A baseline is used once it has been observed for this long: three windows.
const OBSERVED_US_MIN: i64 = 30_000_000;
/// The most time that one window counts for, so that a window after an idle period does not outweigh the others.
const WINDOW_US_MAX: i64 = HOUR_US / 6;
/// A rise must exceed the threshold by this many standard errors.
const STANDARD_ERRORS: f64 = 3.0;

#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct Baseline {
    share: f64,
    observed_us: i64,
    /// How long the current rise has lasted, or 0. The baseline does not change meanwhile.
    risen_us: i64,
}

stoa_protocol::wire_struct!(Baseline { share, observed_us, risen_us });

impl Baseline {
    /// Adds a window in which `share` of `rows` were missing or expired.
    pub fn observe(&mut self, share: f64, rows: u64, window_us: i64) {
        let window_us = window_us.clamp(1, WINDOW_US_MAX);
        // Reads before the first load say nothing about what is usual.
        if self.observed_us == 0 && share >= 1.0 {
            return;
        }
        let noise = STANDARD_ERRORS * (self.share * (1.0 - self.share) / rows as f64).sqrt();
        let margin = if self.has_risen() { threshold(self.share) / 2.0 } else { threshold(self.share) + noise };
        if self.usual().is_some_and(|usual| share > usual + margin) {
            self.risen_us += window_us;
            if self.risen_us < self.observed_us.max(HOLD_US_MIN) {
                return;
            }
            self.observed_us = 0;
        }
        (self.risen_us, self.observed_us) = (0, (self.observed_us + window_us).min(MEMORY_US));
        self.share += (share - self.share) * window_us as f64 / self.observed_us as f64;
    }

    pub fn usual(&self) -> Option<f64> {
        (self.observed_us >= OBSERVED_US_MIN).then_some(self.share.clamp(0.0, 1.0))
    }

    /// How long the rise or, without one, the usual share has been observed.
    pub fn observed_us(&self) -> i64 {
        if self.has_risen() { self.risen_us } else { self.observed_us }
    }

    pub fn has_risen(&self) -> bool {
        self.risen_us > 0
    }
}

/// The increase over the usual share that counts as a rise. It equals the usual share, clamped to between 5 and 10
/// percentage points, and is at most half of the share of rows that are usually found.
pub(crate) fn threshold(usual: f64) -> f64 {
    usual.clamp(0.05, 0.1).min((1.0 - usual) / 2.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the minutes in which there was a rise.
    fn run(baseline: &mut Baseline, minutes: usize, share: impl Fn(usize) -> f64) -> usize {
        let has_risen = |minute: &usize| {
            baseline.observe(share(*minute), 1_000, HOUR_US / 60);
            baseline.has_risen()
        };
        (0..minutes).filter(has_risen).count()
    }

    #[test]
    fn a_steady_share_is_healthy_and_the_loss_of_most_rows_is_not() {
        for usual in [0.02, 0.3, 0.9] {
            let mut baseline = Baseline::default();
            assert_eq!(run(&mut baseline, 60, |_| 1.0), 0, "before the first load");
            assert_eq!(run(&mut baseline, 60, |minute| usual + [-0.02, 0.02][minute % 2]), 0);
            assert_eq!(run(&mut baseline, 60, |_| 1.0 - (1.0 - usual) * 0.17), 60);
            assert_eq!(run(&mut baseline, 60, |_| usual), 0);
        }
    }

    #[test]
    fn a_rise_becomes_the_baseline_after_two_hours_to_a_day() {
        for (observed, held) in [(1, 119), (3_000, 1_439)] {
            let mut baseline = Baseline::default();
            run(&mut baseline, observed, |_| 0.3);
            assert_eq!(run(&mut baseline, 3_000, |_| 0.6), held);
        }
    }

    #[test]
    fn rows_that_expire_over_a_day_are_noticed() {
        let mut baseline = Baseline::default();
        run(&mut baseline, 1_440, |_| 0.0);
        assert!(run(&mut baseline, 1_440, |minute| minute as f64 / 1_440.0) > 1_300);
    }
}
