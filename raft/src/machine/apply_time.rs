//! Measures the time that a replica spends applying entries. Apply is sequential, so this shows when a partition needs
//! a second core.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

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

    pub fn total(&self) -> Duration {
        Duration::from_nanos(self.0.load(Ordering::Relaxed))
    }
}
