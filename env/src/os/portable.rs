//! The implementation for development, with calls that both macOS and Linux have. It gives up what only affects speed:
//! thread priorities, huge pages and locked code.

use std::io::{self, IoSlice, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::time::Duration;

use memmap2::{Mmap, MmapMut};
use rustix::io::{Errno, FdFlags};
use rustix::net::{AddressFamily, SocketType, sockopt};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::facts::BOOT_CLOCK;

/// Whether this is the implementation for development.
pub const IS_PORTABLE: bool = true;

/// The limit on open files that every version of macOS grants. Older ones reject more, and newer ones accept any
/// number but enforce `kern.maxfilesperproc`.
const OPEN_MAX: u64 = 10_240;
/// The smallest socket buffer to ask for. Below this, the default is as good.
const BUFFER_BYTES_MIN: usize = 64 << 10;
/// A connection on loopback is accepted or refused at once, unless the listener's backlog is full.
const PROBE_LIMIT: Duration = Duration::from_millis(100);
/// The bytes that every empty pipe takes without blocking, according to POSIX.
const PIPE_BYTES: usize = 512;

/// Nanoseconds since boot, including the time that the machine was suspended.
pub(crate) fn boot_time_ns() -> u64 {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the call writes one `timespec`.
    assert_eq!(unsafe { libc::clock_gettime(BOOT_CLOCK, &mut time) }, 0, "the system has this clock");
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}

/// The path of a file under `/proc`. There is none.
pub fn proc_path(_relative: &str) -> Option<PathBuf> {
    None
}

/// Does nothing. On macOS, niceness applies to the whole process, so lowering one thread would lower them all.
pub(crate) fn set_thread_nice(_nice: i32) -> Result<(), Errno> {
    Ok(())
}

/// Does nothing.
pub(crate) fn shorten_slice() {}

/// Raises the soft limit on open files, which is 256 on macOS, and returns it.
pub fn raise_open_files_limit() -> Option<u64> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let wanted = maximum.map_or(OPEN_MAX, |maximum| maximum.min(OPEN_MAX));
    match current {
        Some(low) if low < wanted => {
            let raised = setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum });
            Some(if raised.is_ok() { wanted } else { low })
        }
        _ => Some(wanted),
    }
}

/// Opens a non-blocking socket that child processes do not inherit.
pub(crate) fn socket(family: AddressFamily, kind: SocketType) -> Result<OwnedFd, Errno> {
    let socket = rustix::net::socket(family, kind, None)?;
    rustix::io::fcntl_setfd(&socket, FdFlags::CLOEXEC)?;
    rustix::io::ioctl_fionbio(&socket, true)?;
    Ok(socket)
}

/// Requests socket buffers of this size, or the largest ones below it. macOS can reject a size above
/// `kern.ipc.maxsockbuf` instead of reducing it.
pub(crate) fn enlarge_buffers(socket: &OwnedFd, bytes: usize) {
    for set in [sockopt::set_socket_recv_buffer_size, sockopt::set_socket_send_buffer_size] {
        let mut sizes = std::iter::successors(Some(bytes), |bytes| Some(bytes / 2).filter(|b| *b >= BUFFER_BYTES_MIN));
        let _granted = sizes.find(|bytes| set(socket, *bytes).is_ok());
    }
}

/// Does nothing, because small buffers are enough for development.
pub(crate) fn warn_of_small_buffers(_socket: &UdpSocket, _bytes: usize) {}

/// Fails if another socket accepts TCP connections to this loopback address. Call it before binding with
/// `SO_REUSEADDR`, with which macOS would take over the connections of a program that listens on all addresses.
pub fn check_no_listener(addr: SocketAddr) -> io::Result<()> {
    match addr.ip().is_loopback() && addr.port() != 0 && TcpStream::connect_timeout(&addr, PROBE_LIMIT).is_ok() {
        true => Err(Errno::ADDRINUSE.into()),
        false => Ok(()),
    }
}

/// Claims a port number below 32,768 among Stoa's processes, without binding it, until the result is closed.
///
/// The claim is the UDP port that is 32,768 higher. Unlike a lock file, it leaves nothing behind.
pub fn claim_port(number: u16) -> io::Result<OwnedFd> {
    Ok(UdpSocket::bind((Ipv4Addr::LOCALHOST, number | 0x8000))?.into())
}

/// The memory of this machine in bytes, or 0 if it is unknown.
pub fn available_memory() -> io::Result<u64> {
    // SAFETY: `sysconf` has no preconditions.
    let pages = unsafe { libc::sysconf(libc::_SC_PHYS_PAGES) };
    Ok(u64::try_from(pages).unwrap_or(0) * rustix::param::page_size() as u64)
}

/// Does nothing.
pub(crate) fn prefer_huge_pages(_map: &MmapMut) {}

/// Reads these bytes of a mapped file from disk. A page that cannot be read gives an error, and no signal.
pub(crate) fn populate(map: &Mmap, range: Range<usize>) -> io::Result<()> {
    // The kernel copies one byte of each page to a pipe. A lack of descriptors must not look like a damaged file.
    let Ok((mut reader, mut writer)) = io::pipe() else { return Ok(()) };
    let bytes = &map[range];
    let samples = bytes.iter().step_by(rustix::param::page_size()).chain(bytes.last());
    let samples = Vec::from_iter(samples.map(|byte| IoSlice::new(std::slice::from_ref(byte))));
    let mut remaining = &samples[..];
    while !remaining.is_empty() {
        match writer.write_vectored(&remaining[..remaining.len().min(PIPE_BYTES)]) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => {
                reader.read_exact(&mut [0; PIPE_BYTES][..written])?;
                remaining = &remaining[written..];
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// The memory mapping that holds the heap. It is never found, so the heap keeps the system's default pages.
#[derive(Debug)]
pub enum HeapMapping {}

impl HeapMapping {
    /// Finds nothing.
    pub fn find() -> Option<Self> {
        None
    }

    /// Cannot be called.
    pub fn keep_pages_small(&self) {}

    /// Cannot be called.
    pub fn make_pages_huge(&self) {}
}

/// Does nothing.
pub fn lock_mapped_files() -> io::Result<()> {
    Ok(())
}
