//! Schedules and records the requests of an overload run.

use std::time::Duration;

use hdrhistogram::Histogram;

use crate::loadgen::histogram;

/// The maximum number of requests to start before responses are processed again.
const AT_ONCE_MAX: u64 = 2_048;

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Fate {
    Answered,
    Refused,
    Failed,
    /// The request was not sent, because its connection had no free call ID.
    Unsent,
}

/// Latency histograms by outcome. Latency counts from each request's scheduled send time.
pub struct Offered {
    times: [Histogram<u64>; 4],
    rate: f64,
    begun: u64,
    /// The number of successful responses that arrived before the end of the run.
    in_time: u64,
    pub took: Duration,
    /// The scheduled send time of the last request that did not succeed.
    pub last_lost: Duration,
}

impl Offered {
    pub fn new(rate: f64, took: Duration) -> Self {
        Self {
            times: std::array::from_fn(|_| histogram()),
            rate,
            begun: 0,
            in_time: 0,
            took,
            last_lost: Duration::ZERO,
        }
    }

    /// Returns the index and scheduled send time of each request that should start now.
    pub fn due(&mut self, now: Duration) -> impl Iterator<Item = (usize, Duration)> + use<> {
        let (end, rate) = (((now.as_secs_f64() * self.rate) as u64).min(self.begun + AT_ONCE_MAX), self.rate);
        let numbers = std::mem::replace(&mut self.begun, end)..end;
        numbers.map(move |n| (n as usize, Duration::from_nanos((n as f64 * 1e9 / rate) as u64)))
    }

    pub fn note(&mut self, (due, done, fate): (Duration, Duration, Fate)) {
        self.times[fate as usize].saturating_record(done.saturating_sub(due).as_nanos() as u64);
        self.in_time += u64::from(fate == Fate::Answered && done <= self.took);
        if fate != Fate::Answered {
            self.last_lost = self.last_lost.max(due);
        }
    }

    pub fn rate(&self, fate: Fate) -> f64 {
        self.times[fate as usize].len() as f64 / self.took.as_secs_f64()
    }

    /// Successful responses per second. As in the peak measurement, responses after the end do not count.
    pub fn goodput(&self) -> f64 {
        self.in_time as f64 / self.took.as_secs_f64()
    }

    /// Requests sent per second.
    pub fn made(&self) -> f64 {
        [Fate::Answered, Fate::Refused, Fate::Failed].into_iter().map(|fate| self.rate(fate)).sum()
    }

    pub fn ms(&self, fate: Fate, quantile: f64) -> f64 {
        self.times[fate as usize].value_at_quantile(quantile) as f64 / 1e6
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_after_the_end_is_no_goodput_and_what_never_left_is_no_load() {
        let (mut offered, at) = (Offered::new(10.0, Duration::from_secs(1)), Duration::from_millis);
        for (done, fate) in [(990, Fate::Answered), (1_010, Fate::Answered), (990, Fate::Refused), (990, Fate::Unsent)]
        {
            offered.note((at(980), at(done), fate));
        }
        assert_eq!((offered.goodput(), offered.made()), (1.0, 3.0));
    }
}
