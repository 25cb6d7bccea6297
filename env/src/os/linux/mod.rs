//! The implementation for production.

mod mapping;
mod memory_limit;
mod scheduling;

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self as unix, UnixDatagram};
use std::path::{Path, PathBuf};

pub use mapping::{HeapMapping, lock_mapped_files};
use memmap2::{Advice, Mmap, MmapMut};
pub use memory_limit::available_memory;
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketFlags, SocketType, sockopt};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
pub(crate) use scheduling::{set_thread_nice, shorten_slice};

/// Whether this is the implementation for development.
pub const IS_PORTABLE: bool = false;

/// Nanoseconds since boot, including the time that the machine was suspended.
#[inline]
pub(crate) fn boot_time_ns() -> u64 {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}

/// The path of a file under `/proc`, for statistics that the caller can do without.
pub fn proc_path(relative: &str) -> Option<PathBuf> {
    Some(Path::new("/proc").join(relative))
}

/// Raises the soft limit on open files to the hard limit, and returns it. `None` means unlimited.
pub fn raise_open_files_limit() -> Option<u64> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let _unchanged = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    getrlimit(Resource::Nofile).current
}

/// Opens a non-blocking socket that child processes do not inherit.
pub(crate) fn socket(family: AddressFamily, kind: SocketType) -> Result<OwnedFd, Errno> {
    rustix::net::socket_with(family, kind, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK, None)
}

/// Requests socket buffers of this size, beyond the system limit if the process has the privilege.
pub(crate) fn enlarge_buffers(socket: &OwnedFd, bytes: usize) {
    // Errors only mean missing permission or too large a size.
    let _receive = sockopt::set_socket_recv_buffer_size_force(socket, bytes)
        .or_else(|_| sockopt::set_socket_recv_buffer_size(socket, bytes));
    let _send = sockopt::set_socket_send_buffer_size_force(socket, bytes)
        .or_else(|_| sockopt::set_socket_send_buffer_size(socket, bytes));
}

/// Logs a warning with the remedy if [`enlarge_buffers`] was not granted this size.
pub(crate) fn warn_of_small_buffers(socket: &UdpSocket, bytes: usize) {
    // Linux reports twice the usable size, to account for its own overhead.
    let receive = sockopt::socket_recv_buffer_size(socket).unwrap_or(0) / 2;
    let send = sockopt::socket_send_buffer_size(socket).unwrap_or(0) / 2;
    if receive < bytes || send < bytes {
        tracing::warn!(
            target: "stoa_env::transport::socket",
            asked = bytes,
            receive,
            send,
            "socket buffers are smaller than requested; raise net.core.rmem_max and net.core.wmem_max"
        );
    }
}

/// Does nothing, because binding fails if another socket accepts TCP connections to this address.
pub fn check_no_listener(_addr: SocketAddr) -> io::Result<()> {
    Ok(())
}

/// Claims a port number among Stoa's processes, without binding it, until the result is closed.
///
/// The claim is a socket with an abstract name. Like the port, the name is local to a network namespace.
pub fn claim_port(number: u16) -> io::Result<OwnedFd> {
    Ok(UnixDatagram::bind_addr(&unix::SocketAddr::from_abstract_name(format!("stoa-port-{number}"))?)?.into())
}

/// Asks for huge pages, which the kernel may not grant.
pub(crate) fn prefer_huge_pages(map: &MmapMut) {
    let _best_effort = map.advise(Advice::HugePage);
}

/// Reads these bytes of a mapped file from disk. A page that cannot be read gives an error, and no signal.
pub(crate) fn populate(map: &Mmap, range: Range<usize>) -> io::Result<()> {
    match map.advise_range(Advice::PopulateRead, range.start, range.len()) {
        // Linux before 5.14 does not support this advice.
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(()),
        result => result,
    }
}
