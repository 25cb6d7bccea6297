//! Schedules and records the requests of an overload run.

use std::time::Duration;

use hdrhistogram::Histogram;

use crate::loadgen::histogram;

/// The maximum number of requests to start before responses are processed again.
const BURST_MAX: u64 = 2_048;

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Disposition {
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
    started: u64,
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
            started: 0,
            in_time: 0,
            took,
            last_lost: Duration::ZERO,
        }
    }

    /// Returns the index and scheduled send time of each request that should start now.
    pub fn due(&mut self, now: Duration) -> impl Iterator<Item = (usize, Duration)> + use<> {
        let (end, rate) = (((now.as_secs_f64() * self.rate) as u64).min(self.started + BURST_MAX), self.rate);
        let numbers = std::mem::replace(&mut self.started, end)..end;
        numbers.map(move |n| (n as usize, Duration::from_nanos((n as f64 * 1e9 / rate) as u64)))
    }

    pub fn record(&mut self, (due, done, disposition): (Duration, Duration, Disposition)) {
        self.times[disposition as usize].saturating_record(done.saturating_sub(due).as_nanos() as u64);
        self.in_time += u64::from(disposition == Disposition::Answered && done <= self.took);
        if disposition != Disposition::Answered {
            self.last_lost = self.last_lost.max(due);
        }
    }

    pub fn rate(&self, disposition: Disposition) -> f64 {
        self.times[disposition as usize].len() as f64 / self.took.as_secs_f64()
    }

    /// Successful responses per second. As in the peak measurement, responses after the end do not count.
    pub fn goodput(&self) -> f64 {
        self.in_time as f64 / self.took.as_secs_f64()
    }

    /// Requests sent per second.
    pub fn sent(&self) -> f64 {
        [Disposition::Answered, Disposition::Refused, Disposition::Failed]
            .into_iter()
            .map(|disposition| self.rate(disposition))
            .sum()
    }

    pub fn ms(&self, disposition: Disposition, quantile: f64) -> f64 {
        self.times[disposition as usize].value_at_quantile(quantile) as f64 / 1e6
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn goodput_excludes_late_responses_and_load_excludes_unsent_requests() {
        let (mut offered, at) = (Offered::new(10.0, Duration::from_secs(1)), Duration::from_millis);
        for (done, disposition) in [
            (990, Disposition::Answered),
            (1_010, Disposition::Answered),
            (990, Disposition::Refused),
            (990, Disposition::Unsent),
        ] {
            offered.record((at(980), at(done), disposition));
        }
        assert_eq!((offered.goodput(), offered.sent()), (1.0, 3.0));
    }
}
