//! What macOS reports about this machine and this process.

use std::ffi::CStr;
use std::{io, ptr};

use super::MemoryUsage;

/// The clock that continues during sleep (`mach_continuous_time`). `CLOCK_MONOTONIC` does too, but it is computed from
/// the wall clock, in microseconds.
pub(super) const BOOT_CLOCK: libc::clockid_t = libc::CLOCK_MONOTONIC_RAW;

/// The kernel's random boot ID, as a UUID.
pub fn boot_id() -> Option<String> {
    let mut id = [0_u8; 64];
    let (name, mut len) = (c"kern.bootsessionuuid", id.len());
    // SAFETY: the name ends with a zero byte, and the call writes at most `len` bytes, which the buffer has.
    let status = unsafe { libc::sysctlbyname(name.as_ptr(), id.as_mut_ptr().cast(), &mut len, ptr::null_mut(), 0) };
    let id = CStr::from_bytes_until_nul(&id).ok().filter(|_| status == 0)?;
    Some(id.to_string_lossy().into_owned())
}

/// Measures the memory of this process. Its own memory is its footprint, which includes compressed pages.
pub fn memory_usage() -> io::Result<MemoryUsage> {
    // SAFETY: the struct consists of integers, for which zero is valid.
    let mut usage: libc::rusage_info_v0 = unsafe { std::mem::zeroed() };
    // SAFETY: for this version, the call writes one such struct. Despite its declared type, the last argument points to
    // the struct, and not to a pointer.
    match unsafe { libc::proc_pid_rusage(libc::getpid(), libc::RUSAGE_INFO_V0, (&raw mut usage).cast()) } {
        0 => {
            let own = usage.ri_phys_footprint;
            Ok(MemoryUsage { own, mapped: usage.ri_resident_size.saturating_sub(own) })
        }
        _ => Err(io::Error::last_os_error()),
    }
}
