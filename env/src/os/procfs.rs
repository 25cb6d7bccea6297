//! What Linux reports about this machine and this process.

use std::io;

use super::MemoryUsage;

/// The clock that continues during suspend.
#[cfg(feature = "portable")]
pub(super) const BOOT_CLOCK: libc::clockid_t = libc::CLOCK_BOOTTIME;

/// The kernel's random boot ID, as a UUID. All containers on a machine share it. Copies of a disk image do not.
pub fn boot_id() -> Option<String> {
    std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()
}

/// Measures the resident memory of this process.
pub fn memory_usage() -> io::Result<MemoryUsage> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let bytes = |name| field(&status, name).unwrap_or(0);
    Ok(MemoryUsage { own: bytes("RssAnon:") + bytes("RssShmem:"), mapped: bytes("RssFile:") })
}

/// Parses a `/proc` line such as `RssAnon:  1234 kB` into bytes.
pub(super) fn field(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_ascii_whitespace().next()?.parse::<u64>().ok()?.checked_mul(1_024)
}
