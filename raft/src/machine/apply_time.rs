//! Measures the time that a replica spends applying entries. Apply is sequential, so this shows when a partition needs
//! a second core.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::replica::Replica;
use crate::runtime::boot_time;

/// The total in nanoseconds. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct ApplyTime(Arc<AtomicU64>);

impl ApplyTime {
    pub fn measure<V>(&self, apply: impl FnOnce() -> V) -> V {
        let (start, result) = (boot_time(), apply());
        if let Some((start, end)) = start.zip(boot_time()) {
            self.0.fetch_add(end.since(start).as_nanos() as u64, Ordering::Relaxed);
        }
        result
    }
}

impl Replica {
    /// The time spent applying entries since this replica started.
    pub fn apply_time(&self) -> Duration {
        Duration::from_nanos(self.apply_time.0.load(Ordering::Relaxed))
    }
}
