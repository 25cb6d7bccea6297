//! How long a read thread waits for a core. Its queue does not show this: reads wait in their sockets meanwhile.

use std::time::Duration;

use crate::{BootTime, os};

/// Twice per period of the background budget.
const SAMPLE_EVERY: Duration = Duration::from_millis(50);
/// A wakeup that preempts another thread takes far less than this.
const MEAN_DELAY_MIN_NS: u64 = 100_000;

#[derive(Default)]
pub(super) struct RunDelay {
    sampled_at: BootTime,
    /// Nanoseconds on a run queue, and the number of times that the thread got a core.
    totals: (u64, u64),
}

impl RunDelay {
    /// The calling thread's delay since the last sample, if a sample is due and the delay is significant.
    pub fn sample(&mut self, now: BootTime) -> Option<Duration> {
        if now.since(self.sampled_at) < SAMPLE_EVERY {
            return None;
        }
        self.sampled_at = now;
        self.update(&std::fs::read_to_string(os::proc_path("thread-self/schedstat")?).ok()?)
    }

    fn update(&mut self, schedstat: &str) -> Option<Duration> {
        let mut fields = schedstat.split_ascii_whitespace().skip(1).map_while(|field| field.parse().ok());
        let before = std::mem::replace(&mut self.totals, (fields.next()?, fields.next()?));
        let (delay_ns, runs) = (self.totals.0.saturating_sub(before.0), self.totals.1.saturating_sub(before.1));
        (delay_ns > runs * MEAN_DELAY_MIN_NS).then(|| Duration::from_nanos(delay_ns))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_prompt_wakeups_are_no_delay_but_a_missed_tick_is() {
        let mut delay = RunDelay::default();
        let samples = ["9 5000000 1000\n", "9 9000000 1010\n", "9 9000000 1010\n", ""].map(|text| delay.update(text));
        assert_eq!(samples, [None, Some(Duration::from_millis(4)), None, None]);
    }
}
