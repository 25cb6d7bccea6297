//! A value that is split by thread, so that cores do not compete for one cache line.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Further threads share the shards. An unused shard takes 16 bytes.
const SHARDS: usize = 32;

static THREADS: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static SHARD: usize = THREADS.fetch_add(1, Ordering::Relaxed);
}

/// Up to 32 values, each created when a thread first uses it. Threads may share one, so `T` synchronizes itself.
#[derive(Debug)]
pub struct Sharded<T>([OnceLock<Box<Aligned<T>>>; SHARDS]);

#[derive(Debug)]
#[repr(align(64))]
struct Aligned<T>(T);

impl<T> Default for Sharded<T> {
    fn default() -> Self {
        Self([const { OnceLock::new() }; SHARDS])
    }
}

impl<T> Sharded<T> {
    /// This thread's value.
    #[inline]
    pub fn local(&self) -> &T
    where
        T: Default,
    {
        self.local_or(T::default)
    }

    /// This thread's value, which `create` supplies on first use.
    #[inline]
    pub fn local_or(&self, create: impl FnOnce() -> T) -> &T {
        &self.0[SHARD.with(|shard| *shard) % SHARDS].get_or_init(|| Box::new(Aligned(create()))).0
    }

    /// The values of all threads.
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.0.iter().filter_map(|shard| Some(&shard.get()?.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_are_spread_evenly_over_the_shards() {
        let counts = Sharded::<AtomicUsize>::default();
        std::thread::scope(|scope| {
            for _ in 0..2 * SHARDS {
                scope.spawn(|| counts.local().fetch_add(1, Ordering::Relaxed));
            }
        });
        assert_eq!(Vec::from_iter(counts.iter().map(|count| count.load(Ordering::Relaxed))), [2; SHARDS]);
    }
}
