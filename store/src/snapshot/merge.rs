//! The merge policy: decides which runs of the previous snapshot to reuse. The rows of the others are rewritten from
//! memory, together with the new changes.

use stoa_protocol::LogIndex;

use crate::format::trailer::{RUNS_MAX, Run};

/// Small feature groups get fewer runs, because every snapshot lists every file: one per this many logical bytes, but
/// at least [`RUNS_MIN`].
const BYTES_PER_RUN: u64 = 256 << 10;
const RUNS_MIN: usize = 4;

/// The inputs of the decision. All sizes are logical bytes.
#[derive(Debug, Clone, Copy)]
pub(super) struct MergePolicy {
    /// The current size of the feature group.
    pub live_bytes: u64,
    /// The size of the changes since the last run.
    pub changed_bytes: u64,
    /// Changes are tracked only after this log index, so no delta can start before it.
    pub known_after: LogIndex,
    /// Whether rows are still being hydrated from these runs. If so, their size alone triggers no new base.
    pub is_hydrating: bool,
    /// Differs between partitions, so that those with similar write loads do not all merge at once.
    pub seed: u64,
}

impl MergePolicy {
    /// Returns how many of the oldest runs to reuse.
    pub fn runs_kept(self, runs: &[Run]) -> usize {
        let bytes_from =
            |first: usize| runs[first..].iter().fold(self.changed_bytes, |sum, run| sum.saturating_add(run.bytes));
        // Write a new base once the deltas reach 1 to 1.5 times the live size. That costs at most one byte per byte of
        // delta.
        let stored_max = self.live_bytes * (32 + self.seed % 9) / 16;
        if self.changed_bytes >= self.live_bytes || (bytes_from(0) > stored_max && !self.is_hydrating) {
            return 0;
        }
        if runs.len() < ((self.live_bytes / BYTES_PER_RUN) as usize).clamp(RUNS_MIN, RUNS_MAX) {
            return runs.len();
        }
        // Minimize the bytes rewritten per future delta. The number of deltas that the freed runs can absorb, merging
        // each once, grows with the square of their count.
        let price = |kept: &usize| (bytes_from(*kept).min(self.live_bytes) << 10) / ((runs.len() - kept) as u64).pow(2);
        let is_possible = |kept: &usize| *kept == 0 || runs[kept - 1].applied >= self.known_after;
        (0..runs.len()).filter(is_possible).min_by_key(price).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the bytes written per byte changed, if no two deltas have a row in common.
    fn amplification(mut live_bytes: u64, growth: u64, deltas: u64) -> f64 {
        let changed_bytes = 4 << 20;
        let run = |bytes| Run { applied: LogIndex(0), bytes, chunks: 1 };
        let (mut runs, mut written) = (vec![run(live_bytes)], 0);
        for _ in 0..deltas {
            live_bytes += growth;
            let merge =
                MergePolicy { live_bytes, changed_bytes, known_after: LogIndex(0), is_hydrating: false, seed: 0 };
            let merged: u64 = runs.drain(merge.runs_kept(&runs)..).map(|run| run.bytes).sum();
            let bytes = (merged + changed_bytes).min(live_bytes);
            runs.push(run(bytes));
            written += bytes;
            assert!(runs.len() <= RUNS_MAX && runs.iter().map(|run| run.bytes).sum::<u64>() <= 2 * live_bytes);
        }
        written as f64 / (deltas * changed_bytes) as f64
    }

    #[test]
    fn write_amplification_is_bounded_for_any_group_size() {
        for (mib, times_max) in [(4, 1.0), (40, 2.0), (120, 2.0), (400, 3.0), (1_600, 3.0), (16_000, 4.5)] {
            let times = amplification(mib << 20, 0, 10_000);
            assert!(times <= times_max, "{times} times at {mib} MiB");
        }
        assert!(amplification(0, 4 << 20, 30) <= 1.0 && amplification(0, 4 << 20, 400) <= 2.0, "new keys");
    }
}
