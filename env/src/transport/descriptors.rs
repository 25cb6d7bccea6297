//! The file descriptors that inbound connections may use. The limit applies to the process, so all of its listeners
//! share one budget.

use std::sync::{Arc, OnceLock};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Reserved for the log, snapshots and listeners. A further sixteenth of the limit is for outbound connections.
const RESERVED: usize = 512;
/// Reserved for the event loops of each core.
const RESERVED_PER_THREAD: usize = 4;
/// Used if the limit is higher than this, or unlimited.
const LIMIT_MAX: u64 = 1 << 28;

/// The budget of this process.
#[derive(Debug)]
pub struct Descriptors {
    limit: usize,
    total: usize,
    free: Arc<Semaphore>,
}

impl Descriptors {
    /// The first call raises the soft limit on open files as far as the system allows. It needs a Tokio runtime.
    pub fn of_process() -> &'static Self {
        static BUDGET: OnceLock<Descriptors> = OnceLock::new();
        BUDGET.get_or_init(|| {
            let limit = crate::os::raise_open_files_limit().unwrap_or(LIMIT_MAX).min(LIMIT_MAX);
            Self::new(limit as usize, tokio::runtime::Handle::current().metrics().num_workers())
        })
    }

    /// The budget under a given limit on open files. It is at least a quarter of the limit.
    pub fn new(limit: usize, threads: usize) -> Self {
        let total = limit.saturating_sub(RESERVED + limit / 16 + RESERVED_PER_THREAD * threads).max(limit / 4);
        Self { limit, total, free: Arc::new(Semaphore::new(total)) }
    }

    /// The limit on open files.
    pub fn limit(&self) -> usize {
        self.limit
    }

    /// The most descriptors that one listener may take, so that it cannot lock out the other listener's clients.
    pub fn listener_max(&self) -> usize {
        self.total * 3 / 4
    }

    /// Takes one descriptor until the permit is dropped.
    pub fn take(&self) -> Option<OwnedSemaphorePermit> {
        self.free.clone().try_acquire_owned().ok()
    }

    pub(super) fn is_half_free(&self) -> bool {
        self.free.available_permits() >= self.total / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_leave_a_reserve_under_any_limit() {
        for (limit, total, listener_max) in [(100, 25, 18), (1_024, 416, 312), (20_000, 18_206, 13_654)] {
            let budget = Descriptors::new(limit, 8);
            let taken = Vec::from_iter(std::iter::from_fn(|| budget.take()));
            assert_eq!((taken.len(), budget.listener_max()), (total, listener_max));
        }
    }
}
