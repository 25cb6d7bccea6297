//! The sockets under the transport.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use rustix::fd::OwnedFd;
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, listen, socket_with, sockopt};
use tokio::net::TcpListener;

/// Why a transport could not take its address.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// Another process (or another transport of this one) has the port.
    #[error("{addr} is in use; stop the process that listens there or choose another port")]
    InUse {
        /// The address that was asked for.
        addr: SocketAddr,
    },
    /// No interface of this machine has the address.
    #[error("{addr} is not an address of this machine; listen on one of its own addresses, or on 0.0.0.0 or [::]")]
    NotLocal {
        /// The address that was asked for.
        addr: SocketAddr,
    },
    /// The process may not bind there (ports below 1024).
    #[error("permission denied to bind {addr}; choose a port of 1024 or above")]
    Denied {
        /// The address that was asked for.
        addr: SocketAddr,
    },
    /// The credentials are a client's; only a node accepts connections.
    #[error("{addr}: the credentials belong to client {principal:?}; listening requires a node certificate")]
    NotANode {
        /// The address that was asked for.
        addr: SocketAddr,
        /// Whom the credentials name.
        principal: String,
    },
    /// The system refused for another reason.
    #[error("{addr}: cannot open a socket ({source})")]
    System {
        /// The address that was asked for.
        addr: SocketAddr,
        /// The system's answer.
        source: io::Error,
    },
}

/// Ports that the system is asked for, until one is free for both.
const PORTS_TRIED: usize = 16;
/// Connections that wait to be accepted: all clients of a node that has started anew.
const BACKLOG: i32 = 4_096;

/// Binds `addr` for UDP and for TCP. A node can do without the second.
pub(super) fn bind_both(addr: SocketAddr, buffer_bytes: usize) -> Result<(UdpSocket, Option<TcpListener>), BindError> {
    let mut left = if addr.port() == 0 { PORTS_TRIED } else { 0 };
    loop {
        let socket = bind_udp(addr, buffer_bytes)?;
        match socket.local_addr().and_then(bind_tcp) {
            Ok(listener) => return Ok((socket, Some(listener))),
            Err(_) if left > 0 => left -= 1,
            Err(error) => {
                tracing::warn!(
                    %addr, %error,
                    "cannot bind the TCP port; clients fall back to QUIC, which is less efficient"
                );
                return Ok((socket, None));
            }
        }
    }
}

fn bind_tcp(addr: SocketAddr) -> io::Result<TcpListener> {
    let socket = open(addr, SocketType::STREAM)?;
    listen(&socket, BACKLOG)?;
    TcpListener::from_std(socket.into())
}

/// Binds `addr`. An IPv6 socket takes IPv4 peers as well.
fn bind_udp(addr: SocketAddr, buffer_bytes: usize) -> Result<UdpSocket, BindError> {
    let socket = open(addr, SocketType::DGRAM).map_err(|errno| match errno {
        Errno::ADDRINUSE => BindError::InUse { addr },
        Errno::ADDRNOTAVAIL => BindError::NotLocal { addr },
        Errno::ACCESS | Errno::PERM => BindError::Denied { addr },
        other => BindError::System { addr, source: other.into() },
    })?;
    enlarge_buffers(&socket, buffer_bytes);
    Ok(UdpSocket::from(socket))
}

/// Binds any free port, for IPv6 and IPv4 peers if the machine speaks both.
pub(super) fn bind_any(buffer_bytes: usize) -> Result<UdpSocket, BindError> {
    bind_udp(SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)), buffer_bytes)
        .or_else(|_no_ipv6| bind_udp(SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)), buffer_bytes))
}

fn open(addr: SocketAddr, kind: SocketType) -> Result<OwnedFd, Errno> {
    let family = if addr.is_ipv6() { AddressFamily::INET6 } else { AddressFamily::INET };
    let socket = socket_with(family, kind, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK, None)?;
    // Connections of the process before must not keep the port.
    sockopt::set_socket_reuseaddr(&socket, kind == SocketType::STREAM)?;
    if addr.is_ipv6() {
        sockopt::set_ipv6_v6only(&socket, false)?;
    }
    bind(&socket, &addr)?;
    Ok(socket)
}

/// Asks for large buffers: past the system's limit if the process may, else up to it. A small buffer loses packets when
/// many answers come at once, and QUIC takes that for congestion.
fn enlarge_buffers(socket: &OwnedFd, bytes: usize) {
    // Both fail only for want of permission or of size; what was granted is read below.
    let _receive = sockopt::set_socket_recv_buffer_size_force(socket, bytes)
        .or_else(|_| sockopt::set_socket_recv_buffer_size(socket, bytes));
    let _send = sockopt::set_socket_send_buffer_size_force(socket, bytes)
        .or_else(|_| sockopt::set_socket_send_buffer_size(socket, bytes));
    // Linux reports twice what it grants, for its own bookkeeping.
    let receive = sockopt::socket_recv_buffer_size(socket).unwrap_or(0) / 2;
    let send = sockopt::socket_send_buffer_size(socket).unwrap_or(0) / 2;
    if receive < bytes || send < bytes {
        tracing::warn!(
            asked = bytes,
            receive,
            send,
            "socket buffers are smaller than requested; raise net.core.rmem_max and net.core.wmem_max"
        );
    }
}
