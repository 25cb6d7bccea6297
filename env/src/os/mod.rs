//! The calls that differ between operating systems. Only Stoa's own crates may use this module.
//!
//! There are two implementations with the same items:
//!
//! - `linux/` is for production. It tunes scheduling, paging and sockets.
//! - `portable.rs` is for development on macOS. The feature `portable` selects it on Linux too, so that it can be
//!   tested there.
//!
//! A few facts have no common interface. They come from `procfs.rs` on Linux, with either implementation, and from
//! `darwin.rs` on macOS. That file is the only one that no test on Linux runs, so keep it small.
//!
//! Durable writes need nothing here: on macOS, `File::sync_all` and `File::sync_data` use `F_FULLFSYNC`.

#![allow(unsafe_code)] // for the system calls that no library offers

#[cfg_attr(all(target_os = "linux", not(feature = "portable")), path = "linux/mod.rs")]
#[cfg_attr(any(not(target_os = "linux"), feature = "portable"), path = "portable.rs")]
mod calls;
#[cfg_attr(target_os = "linux", path = "procfs.rs")]
#[cfg_attr(target_os = "macos", path = "darwin.rs")]
mod facts;

pub use calls::*;
pub use facts::{boot_id, memory_usage};

/// The resident memory of this process.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct MemoryUsage {
    /// The bytes that the process has allocated.
    pub own: u64,
    /// The bytes of mapped files, which the kernel can reclaim.
    pub mapped: u64,
}

/// The name of this machine, or an empty string if it is unknown.
pub fn host_name() -> String {
    // POSIX limits the name to 255 bytes.
    let mut name = [0_u8; 256];
    // SAFETY: the call writes at most the given number of bytes, which the buffer has.
    let _unknown = unsafe { libc::gethostname(name.as_mut_ptr().cast(), name.len() - 1) };
    std::ffi::CStr::from_bytes_until_nul(&name).map(|name| name.to_string_lossy().into_owned()).unwrap_or_default()
}

#[cfg(test)]
mod tests;
