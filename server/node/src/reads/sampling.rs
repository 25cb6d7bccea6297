//! Estimates the keys read from each replica, for load balancing. Counting every key would make all reading threads
//! contend for the same counters.

use std::sync::atomic::{AtomicU64, Ordering};

use stoa_env::BootTime;
use stoa_protocol::key::partition_hash;

/// One key in this many is sampled.
const STRIDE: usize = 256;

/// Picks every [`STRIDE`]th key of a request, from a pseudorandom offset.
pub(crate) struct KeySampler {
    /// Keys before the next sample.
    skip: usize,
}

impl KeySampler {
    /// Seeding by the clock needs no shared state and is deterministic in the simulator.
    pub fn new(now: BootTime) -> Self {
        Self { skip: partition_hash(&now.0.to_le_bytes()) as usize % STRIDE }
    }

    /// Advances by `keys` keys and returns the indices of those that are sampled.
    #[inline]
    pub fn advance(&mut self, keys: usize) -> impl Iterator<Item = usize> + use<> {
        let first = self.skip;
        self.skip = (first + STRIDE - keys % STRIDE) % STRIDE;
        (first..keys).step_by(STRIDE)
    }

    /// Adds one sample to an estimate.
    pub fn record(keys_read: &AtomicU64) {
        keys_read.fetch_add(STRIDE as u64, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn estimates_are_unbiased_for_any_sub_request_size_on_a_coarse_clock() {
        let (sizes, reads) = ([1, 0, 100, 256, 3, 1_000], 200_000);
        let estimates = sizes.map(|_| AtomicU64::new(0));
        for read in 0..reads {
            let mut sampler = KeySampler::new(BootTime(read * 4_000_000));
            for (keys, estimate) in sizes.iter().zip(&estimates) {
                sampler.advance(*keys).for_each(|_| KeySampler::record(estimate));
            }
        }
        for (keys, estimate) in sizes.into_iter().zip(estimates) {
            let (actual, estimate) = (keys as u64 * reads, estimate.into_inner());
            assert!(estimate.abs_diff(actual) <= actual / 8, "{estimate} for {actual}");
        }
    }
}
