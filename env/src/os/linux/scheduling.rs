//! Sets the niceness and the time slice of a thread.

use rustix::io::Errno;
use rustix::process::{getpriority_process, setpriority_process};

/// The time slice of threads that serve reads. From Linux 6.12, a waking thread preempts one with a longer slice.
const SLICE_NS: u64 = 300_000;

/// Sets the niceness of the calling thread.
pub(crate) fn set_thread_nice(nice: i32) -> Result<(), Errno> {
    setpriority_process(None, nice)
}

/// Gives the calling thread a time slice of [`SLICE_NS`], if the kernel supports that.
pub(crate) fn shorten_slice() {
    let Ok(nice) = getpriority_process(None) else { return };
    let wanted = libc::sched_attr {
        size: size_of::<libc::sched_attr>() as u32,
        sched_policy: 0,
        sched_flags: libc::SCHED_FLAG_KEEP_POLICY as u64,
        sched_nice: nice,
        sched_priority: 0,
        sched_runtime: SLICE_NS,
        sched_deadline: 0,
        sched_period: 0,
    };
    // SAFETY: the kernel reads `size` bytes from `wanted`, which is that large. It writes to the `size` field only if
    // it does not support that size, and this is the first version of the struct, which every kernel supports.
    let _unsupported = unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const wanted, 0) };
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A scheduler statistic of this thread, if the kernel reports it.
    fn sched_stat(name: &str) -> Option<u64> {
        let all = std::fs::read_to_string("/proc/thread-self/sched").ok()?;
        all.lines().find_map(|line| line.strip_prefix(name)?.trim_start().strip_prefix(':')?.trim().parse().ok())
    }

    #[test]
    fn a_thread_gets_a_short_slice_and_keeps_its_policy_and_niceness() {
        let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap();
        let version: Vec<u32> = release.split(['.', '-']).take(2).map_while(|part| part.parse().ok()).collect();
        let check = move || {
            rustix::process::nice(1).unwrap();
            let state = || (rustix::process::getpriority_process(None).unwrap(), sched_stat("policy"));
            let before = state();
            shorten_slice();
            assert_eq!(state(), before);
            let has_slices = version >= vec![6, 12] && before.1 == Some(libc::SCHED_OTHER as u64);
            assert!(!has_slices || sched_stat("se.slice") == Some(SLICE_NS), "{:?}", sched_stat("se.slice"));
        };
        std::thread::spawn(check).join().unwrap();
    }
}
