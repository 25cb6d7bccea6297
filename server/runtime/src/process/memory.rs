//! Measures this process's memory usage and determines its limit.
//!
//! The kernel kills a process that exceeds the machine's memory or its cgroup's `memory.max`, and throttles one that
//! exceeds `memory.high`. Unless configured, the budget is [`BUDGET_PERCENT`] of the lowest of these, which are reread
//! periodically.

use std::io;
use std::sync::Weak;
use std::time::Duration;

use stoa_env::{Clock, RealClock, RealDisk, os};
use stoa_node::{Node, ProcessMemory};

use super::heap::HeapTuner;

/// The budget as a percentage of available memory. The rest covers growth between two samples, and mapped files.
const BUDGET_PERCENT: u64 = 80;

/// The sampling interval, unless the node is quiescent. At disk speed, the process can grow by about 100 MiB in this
/// time.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);

/// How often the limits are read: a container can be resized while it runs.
const LIMITS_INTERVAL: Duration = Duration::from_secs(5);

/// The budget in bytes, or 0 if the available memory is unknown.
fn budget(max_mib: Option<u64>) -> io::Result<u64> {
    max_mib.map_or_else(|| Ok(os::available_memory()? / 100 * BUDGET_PERCENT), |mib| Ok(mib << 20))
}

/// The limit on the large requests that are being received, and on the responses that clients have not read: an eighth
/// of the budget, but room for a few of the largest frames.
pub(super) fn transport_bytes_max(max_mib: Option<u64>) -> usize {
    let budget = budget(max_mib).ok().filter(|bytes| *bytes > 0).unwrap_or(u64::MAX);
    (budget / 8).clamp(64 << 20, 1 << 30) as usize
}

/// Reports the process's memory usage and budget to the node until the node is dropped.
pub(super) async fn watch(node: Weak<Node<RealDisk>>, max_mib: Option<u64>) {
    let (mut max, mut read_at, mut has_warned) = (0, None, false);
    let mut heap = HeapTuner::new();
    loop {
        let Some(strong) = node.upgrade() else { return };
        // A transient failure, such as running out of file descriptors, keeps the previous budget.
        if read_at.is_none_or(|at| RealClock.boot().since(at) >= LIMITS_INTERVAL)
            && let Ok(new) = budget(max_mib)
        {
            if read_at.is_some() && new != max {
                tracing::info!(target: "stoa::machine::memory", old_mib = max >> 20, new_mib = new >> 20, "the memory limit has changed");
            }
            (max, read_at) = (new, Some(RealClock.boot()));
        }
        match os::memory_usage() {
            Ok(usage) => strong.note_memory(ProcessMemory { max, own: usage.own, mapped: usage.mapped }).await,
            Err(error) if !has_warned => {
                tracing::warn!(target: "stoa::machine::memory", %error, "cannot determine memory usage; the memory limit is not enforced meanwhile");
                has_warned = true;
            }
            Err(_) => {}
        }
        heap.tune(strong.memory_usage(), strong.all_hosted().len(), RealClock.boot());
        // Rejected writes do not wake a quiescent group, so there is no idle backoff while memory is tight.
        let (is_full, backoff) = (strong.is_any_node_full(), strong.idle_sleep(SAMPLE_INTERVAL));
        drop(strong);
        if is_full { tokio::time::sleep(SAMPLE_INTERVAL).await } else { backoff.await }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_real_usage_and_budget_can_be_read() {
        let (usage, max) = (os::memory_usage().unwrap(), budget(None).unwrap());
        assert!(usage.own > 0 && max > usage.own, "{usage:?} of {max}");
        assert_eq!(budget(Some(3)).unwrap(), 3 << 20);
    }
}
