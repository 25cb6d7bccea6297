//! Reads the CPU time, disk I/O and peak memory of processes from the kernel.

use std::time::Duration;

use anyhow::Context;
use rustix::time::{ClockId, clock_gettime};

/// The user and system time of a process, including its exited threads. Fails if the process does not exist.
///
/// The resolution is one tick of 10 ms, which is negligible over several seconds.
pub fn cpu_time(id: u32) -> anyhow::Result<Duration> {
    let text =
        std::fs::read_to_string(format!("/proc/{id}/stat")).with_context(|| format!("process {id} has ended"))?;
    let ticks = ticks_of(&text).with_context(|| format!("/proc/{id}/stat is not as it should be: {text}"))?;
    Ok(Duration::from_secs(ticks) / rustix::param::clock_ticks_per_second() as u32)
}

/// The total bytes that these processes have written to disk. Fails if one of them has exited.
pub fn bytes_written(processes: &[u32]) -> anyhow::Result<u64> {
    processes.iter().map(|id| io_counter(*id, "write_bytes: ")).sum()
}

/// The bytes that a process has read from disk, excluding page cache hits. Fails if it has exited.
pub fn bytes_read(process: u32) -> anyhow::Result<u64> {
    io_counter(process, "read_bytes: ")
}

/// The peak resident memory of a running process.
pub fn peak_bytes(process: u32) -> anyhow::Result<u64> {
    let text = std::fs::read_to_string(format!("/proc/{process}/status"))?;
    let line = text.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let kib = line.and_then(|line| line.split_ascii_whitespace().next()).context("the process status has no VmHWM")?;
    Ok(kib.parse::<u64>()? << 10)
}

fn io_counter(id: u32, name: &str) -> anyhow::Result<u64> {
    let text = std::fs::read_to_string(format!("/proc/{id}/io")).with_context(|| format!("/proc/{id}/io"))?;
    let bytes = text.lines().find_map(|line| line.strip_prefix(name)?.parse::<u64>().ok());
    bytes.context("the kernel does not count what processes read and write")
}

/// The user and system time of this process.
pub fn own_cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Sums utime and stime, fields 14 and 15 of `/proc/PID/stat`. Field 2 is the process name in parentheses, which can
/// contain any character.
fn ticks_of(stat: &str) -> Option<u64> {
    const UTIME_INDEX_AFTER_NAME: usize = 11;
    let fields = stat[stat.rfind(')')? + 1..].split_ascii_whitespace();
    let times: Vec<u64> =
        fields.skip(UTIME_INDEX_AFTER_NAME).take(2).map(|field| field.parse().ok()).collect::<Option<_>>()?;
    (times.len() == 2).then(|| times.iter().sum())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_ticks_are_parsed_after_a_name_with_parentheses_and_spaces() {
        let stat = "7 (a ) (b) S 1 7 7 0 -1 4194560 1 2 3 4 150 25 6 7 20 0 1 0 5 6 7";
        assert_eq!(ticks_of(stat), Some(175));
        assert_eq!(ticks_of("7 (a"), None);
        assert_eq!(ticks_of("7 (a) S 1 2"), None);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn proc_stat_and_the_process_clock_agree() {
        let (before, mine) = (own_cpu_time(), cpu_time(std::process::id()).unwrap());
        let mut sum = 0_u64;
        // Concurrent tests add CPU time to both measurements.
        while own_cpu_time() - before < Duration::from_millis(300) {
            sum = std::hint::black_box(sum + 1);
        }
        let (cost, counted) = (own_cpu_time() - before, cpu_time(std::process::id()).unwrap() - mine);
        assert!(cost.abs_diff(counted) < Duration::from_millis(100), "{cost:?} and {counted:?}");
    }
}
