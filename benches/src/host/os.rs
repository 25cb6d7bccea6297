//! The calls that only Linux has. Measurements need them. On macOS they do nothing, so that the tests run there.

pub use calls::*;

#[cfg(target_os = "linux")]
mod calls {
    use std::io;
    use std::num::NonZeroU64;
    use std::path::Path;

    use rustix::thread::{CapabilitySet, CpuSet, Pid};

    /// The cores that the calling thread may use.
    pub fn allowed_cores() -> io::Result<Vec<usize>> {
        let allowed = rustix::thread::sched_getaffinity(None)?;
        Ok((0..CpuSet::MAX_CPU).filter(|core| allowed.is_set(*core)).collect())
    }

    /// Pins a thread to these cores. Thread 0 is the caller.
    pub fn pin(thread: i32, cores: &[usize]) -> io::Result<()> {
        let mut set = CpuSet::new();
        cores.iter().for_each(|core| set.set(*core));
        Ok(rustix::thread::sched_setaffinity(Pid::from_raw(thread), &set)?)
    }

    /// Whether a process has `CAP_SYS_NICE`, which lets a node raise the priority of its read threads.
    pub fn has_sys_nice(process: u32) -> bool {
        let capabilities = rustix::thread::capabilities(Pid::from_raw(process as i32));
        capabilities.is_ok_and(|of| of.effective.contains(CapabilitySet::SYS_NICE))
    }

    /// Whether a directory is on a tmpfs.
    pub fn is_in_memory(dir: &Path) -> bool {
        const TMPFS_MAGIC: i64 = 0x0102_1994;
        rustix::fs::statfs(dir).is_ok_and(|found| found.f_type == TMPFS_MAGIC)
    }

    /// Sets how late the calling thread's timers may fire.
    pub fn set_timer_slack(ns: NonZeroU64) -> io::Result<()> {
        Ok(rustix::thread::set_current_timer_slack(Some(ns))?)
    }

    /// Disables transparent huge pages for this process.
    pub fn disable_huge_pages() -> io::Result<()> {
        Ok(rustix::thread::disable_transparent_huge_pages(true)?)
    }
}

#[cfg(not(target_os = "linux"))]
#[allow(missing_docs)] // as above
mod calls {
    use std::io;
    use std::num::NonZeroU64;
    use std::path::Path;

    /// One core, so that nothing is pinned, and reports say so.
    pub fn allowed_cores() -> io::Result<Vec<usize>> {
        Ok(vec![0])
    }

    pub fn pin(_thread: i32, _cores: &[usize]) -> io::Result<()> {
        Ok(())
    }

    pub fn has_sys_nice(_process: u32) -> bool {
        false
    }

    pub fn is_in_memory(_dir: &Path) -> bool {
        false
    }

    pub fn set_timer_slack(_ns: NonZeroU64) -> io::Result<()> {
        Ok(())
    }

    pub fn disable_huge_pages() -> io::Result<()> {
        Ok(())
    }
}
