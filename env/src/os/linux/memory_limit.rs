//! Reads the limits on this process's memory.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use crate::os::facts::field;

/// The lowest of the machine's memory and the limits of this process's cgroups in bytes, or 0 if it is unknown.
pub fn available_memory() -> io::Result<u64> {
    available(Path::new("/"))
}

fn available(root: &Path) -> io::Result<u64> {
    let read = |path: PathBuf| match std::fs::read_to_string(root.join(path)) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => Ok(String::new()),
        other => other,
    };
    let of_machine = field(&read("proc/meminfo".into())?, "MemTotal:");
    let groups = read("proc/self/cgroup".into())?;
    let limits = groups.lines().flat_map(|line| {
        // The format is `0::/path` in cgroup v2, and `4:memory:/path` in v1.
        let mut parts = line.splitn(3, ':');
        let (controllers, path) = (parts.nth(1).unwrap_or_default(), parts.next().unwrap_or_default());
        let (dir, files): (_, &[&str]) = match controllers {
            "" => ("sys/fs/cgroup", &["memory.max", "memory.high"]),
            of if of.split(',').any(|name| name == "memory") => ("sys/fs/cgroup/memory", &["memory.limit_in_bytes"]),
            _ => return Vec::new(),
        };
        // The limits of all ancestors apply too. In a container, these paths may not exist, and its own cgroup appears
        // as the root.
        let path = Path::new(path.trim_start_matches('/'));
        path.ancestors().flat_map(|group| files.iter().map(move |file| Path::new(dir).join(group).join(file))).collect()
    });
    let limits = limits.map(read).collect::<io::Result<Vec<_>>>()?;
    // The value `max` means no limit, and fails to parse.
    Ok(limits.iter().filter_map(|text| text.trim().parse().ok()).chain(of_machine).min().unwrap_or(0))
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
        available(dir.path()).unwrap()
    }

    #[test]
    fn the_lowest_machine_or_cgroup_limit_applies() {
        let machine = ("proc/meminfo", "MemTotal:       16 kB\nMemFree: 1 kB\n");
        assert_eq!(with(&[machine]), 16 << 10);
        let group = ("proc/self/cgroup", "0::/kube/pod/node\n");
        let limit = |path, text| (path, text);
        let above = limit("sys/fs/cgroup/kube/memory.max", "9000\n");
        assert_eq!(with(&[machine, group, above, limit("sys/fs/cgroup/kube/pod/node/memory.max", "max\n")]), 9_000);
        assert_eq!(with(&[machine, group, limit("sys/fs/cgroup/memory.max", "5000\n")]), 5_000, "in a container");
        for (high, expected) in [("8000\n", 8_000), ("9500\n", 9_000), ("max\n", 9_000)] {
            assert_eq!(with(&[machine, group, above, limit("sys/fs/cgroup/kube/pod/memory.high", high)]), expected);
        }
        let first = ("proc/self/cgroup", "5:cpu,cpuacct:/a\n4:memory:/a\n1:name=systemd:/a\n");
        let huge = limit("sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n");
        assert_eq!(with(&[machine, first, huge]), 16 << 10);
        assert_eq!(with(&[machine, first, limit("sys/fs/cgroup/memory/a/memory.limit_in_bytes", "7000")]), 7_000);
        assert_eq!(with(&[]), 0);
    }
}
