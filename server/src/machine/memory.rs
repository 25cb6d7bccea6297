//! What memory this process has, and how much it may have.
//!
//! The kernel ends a process that goes beyond the limit of its control group, or beyond what the machine has. Both are read at the start;
//! the budget is [`SHARE`] of the smaller one, unless the configuration says it.

use std::path::{Path, PathBuf};
use std::sync::Weak;
use std::time::Duration;

use stoa_env::{Disk, Transport};

use crate::node::{Node, ProcessMemory};

/// The budget's part of what there is, in percent. The rest is for what grows between two looks, and for the files that are mapped.
const SHARE: u64 = 80;

/// How often the process is looked at, unless all groups rest. At the speed of a disk it grows by some 100 MiB meanwhile.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// The budget in bytes; 0 if nothing says how much there is.
pub(super) fn budget(max_mib: Option<u64>) -> u64 {
    max_mib.map_or_else(|| available(Path::new("/")) / 100 * SHARE, |mib| mib << 20)
}

/// Tells a node what its process has, as long as there is one.
pub(super) async fn watch<D: Disk, T: Transport>(node: Weak<Node<D, T>>, max: u64) {
    loop {
        let Some(strong) = node.upgrade() else { return };
        match std::fs::read_to_string("/proc/self/status") {
            Ok(status) => strong.note_memory(of_process(&status, max)).await,
            Err(error) => {
                return tracing::warn!(%error, "cannot determine memory usage; no memory limit is enforced");
            }
        }
        super::heap::fit(strong.room().own, max);
        // Rows that are refused wake no group.
        let (is_tight, lull) = (strong.is_tight(), strong.lull(LOOK_EVERY));
        drop(strong);
        if is_tight { tokio::time::sleep(LOOK_EVERY).await } else { lull.await }
    }
}

fn of_process(status: &str, max: u64) -> ProcessMemory {
    let bytes = |name| field(status, name).unwrap_or(0);
    ProcessMemory { max, own: bytes("RssAnon:") + bytes("RssShmem:"), mapped: bytes("RssFile:") }
}

/// A line of a file of /proc such as `RssAnon:  1234 kB`, in bytes.
fn field(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_ascii_whitespace().next()?.parse::<u64>().ok()?.checked_mul(1_024)
}

/// What the machine has, or the control groups that this process is in allow it.
fn available(root: &Path) -> u64 {
    let read = |path: PathBuf| std::fs::read_to_string(root.join(path)).ok();
    let of_machine = read("proc/meminfo".into()).and_then(|text| field(&text, "MemTotal:"));
    let groups = read("proc/self/cgroup".into()).unwrap_or_default();
    let limits = groups.lines().flat_map(|line| {
        // `0::/path` of the second version, `4:memory:/path` of the first.
        let mut parts = line.splitn(3, ':');
        let (controllers, path) = (parts.nth(1).unwrap_or_default(), parts.next().unwrap_or_default());
        let (dir, file) = match controllers {
            "" => ("sys/fs/cgroup", "memory.max"),
            of if of.split(',').any(|name| name == "memory") => ("sys/fs/cgroup/memory", "memory.limit_in_bytes"),
            _ => return Vec::new(),
        };
        // Each group above counts as well. In a container these paths may not be there, and its own group is the root of what it sees.
        let path = Path::new(path.trim_start_matches('/'));
        path.ancestors().map(|group| Path::new(dir).join(group).join(file)).collect()
    });
    // `max` is no number, and no limit.
    let limits = limits.filter_map(|path| read(path)?.trim().parse().ok());
    limits.chain(of_machine).min().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(files: &[(&str, &str)]) -> u64 {
        let dir = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = dir.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        available(dir.path())
    }

    #[test]
    fn the_least_of_machine_and_control_groups_counts() {
        let machine = ("proc/meminfo", "MemTotal:       16 kB\nMemFree: 1 kB\n");
        assert_eq!(with(&[machine]), 16 << 10);
        let group = ("proc/self/cgroup", "0::/kube/pod/node\n");
        let limit = |path, text| (path, text);
        let above = limit("sys/fs/cgroup/kube/memory.max", "9000\n");
        assert_eq!(with(&[machine, group, above, limit("sys/fs/cgroup/kube/pod/node/memory.max", "max\n")]), 9_000);
        assert_eq!(with(&[machine, group, limit("sys/fs/cgroup/memory.max", "5000\n")]), 5_000, "in a container");
        let first = ("proc/self/cgroup", "5:cpu,cpuacct:/a\n4:memory:/a\n1:name=systemd:/a\n");
        let huge = limit("sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n");
        assert_eq!(with(&[machine, first, huge]), 16 << 10);
        assert_eq!(with(&[machine, first, limit("sys/fs/cgroup/memory/a/memory.limit_in_bytes", "7000")]), 7_000);
        assert_eq!(with(&[]), 0);
    }

    #[test]
    fn this_machine_and_this_process_say_what_they_have() {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let now = of_process(&status, budget(None));
        assert!(now.own > 0 && now.mapped > 0 && now.max > now.own, "{now:?}");
        assert_eq!(budget(Some(3)), 3 << 20);
    }
}
