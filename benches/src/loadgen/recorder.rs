//! Records the outcome and latency of requests. It reads no clock: callers pass in all times.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use hdrhistogram::Histogram;

use super::slots::Slots;
use crate::report::model::Slot;

/// Longer latencies are recorded as this value.
const LATENCY_MAX: Duration = Duration::from_secs(60);
/// The latency that is recorded for a request that could not be sent.
pub const DROPPED_LATENCY: Duration = LATENCY_MAX;
/// The precision of the histograms, in significant digits.
const DIGITS: u8 = 3;

/// The outcome of one request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// A complete response.
    Answered {
        /// Whether its values were verified.
        checked: bool,
    },
    /// A missing or incomplete response. Its latency is recorded like any other.
    Failed(String),
    /// A value that differs from what was written. It voids the run.
    Wrong(String),
}

/// The number of wrong values in all runs of this process.
static WRONG: AtomicU64 = AtomicU64::new(0);
static FIRST_WRONG: OnceLock<String> = OnceLock::new();

/// Returns the number of wrong values in this process and the first of them, if there were any. This includes runs
/// whose results were discarded, because any wrong value must fail the command.
pub fn wrong_values() -> Option<(u64, &'static str)> {
    FIRST_WRONG.get().map(|first| (WRONG.load(Ordering::Relaxed), first.as_str()))
}

/// A histogram of nanoseconds up to [`LATENCY_MAX`]. Use `saturating_record` to clamp longer latencies.
pub fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LATENCY_MAX.as_nanos() as u64, DIGITS)
        .expect("bounds and digits are within what a histogram allows")
}

/// Accumulates the latencies and counts of one run.
pub struct Recorder {
    latencies: Histogram<u64>,
    lateness: Histogram<u64>,
    answered: u64,
    checked: u64,
    failed: u64,
    dropped: u64,
    wrong: u64,
    first_failure: Option<String>,
    first_wrong: Option<String>,
    slots: Slots,
}

/// The length of a timeline slot.
const SLOT: Duration = Duration::from_millis(250);

impl Recorder {
    pub fn new() -> Self {
        Self {
            latencies: histogram(),
            lateness: histogram(),
            answered: 0,
            checked: 0,
            failed: 0,
            dropped: 0,
            wrong: 0,
            first_failure: None,
            first_wrong: None,
            slots: Slots::new(SLOT),
        }
    }

    /// Records a request that was scheduled for `due` and finished at `done`, both relative to the start of the run.
    /// Latency counts from `due` and not from the actual send, which avoids coordinated omission.
    pub fn record(&mut self, due: Duration, done: Duration, outcome: Outcome) {
        let latency = done.saturating_sub(due);
        self.latencies.saturating_record(latency.as_nanos() as u64);
        self.slots.record(due, latency, matches!(outcome, Outcome::Answered { .. }));
        match outcome {
            Outcome::Answered { checked } => {
                self.answered += 1;
                self.checked += u64::from(checked);
            }
            Outcome::Failed(why) => {
                self.failed += 1;
                self.first_failure.get_or_insert(why);
            }
            Outcome::Wrong(what) => self.record_wrong(what),
        }
    }

    /// Records how late a request was sent, which is the generator's own contribution to its latency.
    pub fn record_sent(&mut self, late: Duration) {
        self.lateness.saturating_record(late.as_nanos() as u64);
    }

    /// Records a request that was not sent because too many were in flight. It counts with the maximum latency:
    /// omitting it would make a service look faster the more it stalls.
    pub fn record_dropped(&mut self, due: Duration) {
        self.slots.record(due, LATENCY_MAX, false);
        self.latencies.saturating_record(LATENCY_MAX.as_nanos() as u64);
        self.dropped += 1;
    }

    /// Records a wrong value, without a latency.
    pub fn record_wrong(&mut self, what: String) {
        WRONG.fetch_add(1, Ordering::Relaxed);
        FIRST_WRONG.get_or_init(|| what.clone());
        self.wrong += 1;
        self.first_wrong.get_or_insert(what);
    }

    /// Summarizes a run whose measured interval lasted `measured`.
    pub fn finish(self, measured: Duration) -> Summary {
        let at = |quantile: f64| Duration::from_nanos(self.latencies.value_at_quantile(quantile));
        let void = match (&self.first_wrong, self.answered) {
            (Some(what), _) => Some(format!("{} wrong values, the first: {what}", self.wrong)),
            (None, 0) => Some(match &self.first_failure {
                Some(why) => format!("nothing was answered; the first failure: {why}"),
                None => "nothing was answered".to_owned(),
            }),
            (None, _) if self.checked == 0 => Some("no answer was checked".to_owned()),
            (None, _) => None,
        };
        Summary {
            rate: self.answered as f64 / measured.as_secs_f64(),
            p50: at(0.5),
            p99: at(0.99),
            p999: at(0.999),
            max: Duration::from_nanos(self.latencies.max()),
            sent_late_p99: Duration::from_nanos(self.lateness.value_at_quantile(0.99)),
            answered: self.answered,
            checked: self.checked,
            failed: self.failed,
            dropped: self.dropped,
            wrong: self.wrong,
            first_failure: self.first_failure,
            void,
            slots: self.slots.finish(),
        }
    }
}

/// The results of one run.
#[derive(Debug, Clone, PartialEq)]
pub struct Summary {
    /// Complete responses per second.
    pub rate: f64,
    /// All latencies count from each request's scheduled send time.
    pub p50: Duration,
    pub p99: Duration,
    pub p999: Duration,
    pub max: Duration,
    /// The p99 of how late an open loop sent its requests. This delay is included in the latencies.
    pub sent_late_p99: Duration,
    /// Requests with a complete response.
    pub answered: u64,
    /// Responses whose values were verified.
    pub checked: u64,
    /// Requests without a complete response.
    pub failed: u64,
    /// Requests that were never sent.
    pub dropped: u64,
    /// Requests with a wrong value, including those of the warm-up.
    pub wrong: u64,
    /// The error of the first failed request.
    pub first_failure: Option<String>,
    /// The reason why the results are invalid, if they are.
    pub void: Option<String>,
    /// The requests after the warm-up, grouped by scheduled send time, or by actual send time in a closed loop.
    pub slots: Vec<Slot>,
}

impl Summary {
    /// Returns the number of requests scheduled in `from..to`, and how many of them failed or took more than 10 ms.
    /// Only slots that start in that range count.
    pub fn late_between(&self, from: Duration, to: Duration) -> (u64, u64) {
        let inside = self.slots.iter().filter(|slot| (from.as_secs_f64()..to.as_secs_f64()).contains(&slot.at_s));
        inside.fold((0, 0), |(all, late), slot| (all + slot.answered + slot.failed, late + slot.late))
    }
}

/// Returns the median and the spread, which is (maximum - minimum) / median.
pub fn median_and_spread(figures: &[f64]) -> (f64, f64) {
    assert!(!figures.is_empty(), "there is no median of nothing");
    let mut sorted = figures.to_vec();
    sorted.sort_by(f64::total_cmp);
    let middle = sorted.len() / 2;
    let median = match sorted.len() % 2 {
        1 => sorted[middle],
        _ => (sorted[middle - 1] + sorted[middle]) / 2.0,
    };
    let width = sorted[sorted.len() - 1] - sorted[0];
    (median, if median == 0.0 { 0.0 } else { width / median })
}

#[cfg(test)]
mod tests {
    use super::*;

    const RIGHT: Outcome = Outcome::Answered { checked: true };

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn a_dropped_request_is_the_slowest_of_all() {
        let mut recorder = Recorder::new();
        (0..98).for_each(|n| recorder.record(ms(n), ms(n + 1), RIGHT));
        (0..2).for_each(|_| recorder.record_dropped(ms(99)));
        let summary = recorder.finish(Duration::from_secs(1));
        assert!(summary.p99 >= LATENCY_MAX, "{summary:?}");
        assert_eq!((summary.answered, summary.dropped), (98, 2));
        assert_eq!(summary.void, None);
    }

    #[test]
    fn a_run_without_a_checked_answer_is_void() {
        let mut recorder = Recorder::new();
        recorder.record(ms(0), ms(1), Outcome::Answered { checked: false });
        assert_eq!(recorder.finish(ms(1)).void.as_deref(), Some("no answer was checked"));
        let mut recorder = Recorder::new();
        recorder.record(ms(0), ms(1), Outcome::Failed("gone".into()));
        assert!(recorder.finish(ms(1)).void.is_some_and(|why| why.contains("gone")));
    }

    #[test]
    fn the_median_of_even_and_odd_counts_and_its_spread() {
        assert_eq!(median_and_spread(&[3.0, 1.0, 2.0]), (2.0, 1.0));
        assert_eq!(median_and_spread(&[4.0, 1.0, 2.0, 2.0]), (2.0, 1.5));
    }
}
