//! A thread for reads goes before the others of its core. Both are wishes: without them everything works, and reads wait longer.

/// How much less nice than the others the thread is, where the process may do that: on a core that both want, it gets nine tenths.
const PRECEDENCE: i32 = 10;

/// The thread's slice of time: a few reads. From Linux 6.12 on, one that wakes takes the core at once from one with a longer slice, and
/// need not wait until that is used up, some milliseconds later.
#[cfg(target_os = "linux")]
const SLICE_NS: u64 = 300_000;

/// For the thread that calls it.
pub(super) fn take() {
    // On Linux it is a thread's own.
    let _not_allowed = rustix::process::nice(-PRECEDENCE);
    #[cfg(target_os = "linux")]
    shorten_slice();
}

#[cfg(target_os = "linux")]
#[allow(unsafe_code)] // no library offers this call
fn shorten_slice() {
    let Ok(nice) = rustix::process::getpriority_process(None) else { return };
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
    // SAFETY: the kernel reads `size` bytes of `wanted`, which has as many. It writes `size` only if it does not know so many, and these are
    // the first fields that there were.
    let _not_known = unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const wanted, 0) };
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    /// What the kernel says of this thread, if it does.
    fn told(name: &str) -> Option<u64> {
        let all = std::fs::read_to_string("/proc/thread-self/sched").ok()?;
        all.lines().find_map(|line| line.strip_prefix(name)?.trim_start().strip_prefix(':')?.trim().parse().ok())
    }

    #[test]
    fn a_thread_gets_a_short_slice_and_keeps_its_policy_and_niceness() {
        let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap();
        let version: Vec<u32> = release.split(['.', '-']).take(2).map_while(|part| part.parse().ok()).collect();
        let check = move || {
            rustix::process::nice(1).unwrap();
            let state = || (rustix::process::getpriority_process(None).unwrap(), told("policy"));
            let before = state();
            shorten_slice();
            assert_eq!(state(), before);
            let has_slices = version >= vec![6, 12] && before.1 == Some(libc::SCHED_OTHER as u64);
            assert!(!has_slices || told("se.slice") == Some(SLICE_NS), "{:?}", told("se.slice"));
        };
        std::thread::spawn(check).join().unwrap();
    }
}
