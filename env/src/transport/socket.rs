//! Opens and configures the transport's sockets.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use rustix::fd::OwnedFd;
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketType, bind, listen, sockopt};
use tokio::net::TcpListener;

use crate::os;

/// Why a transport could not bind its address.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// The port is in use, by another process or by another transport in this one.
    #[error("{addr} is in use; stop the process that listens there or choose another port")]
    InUse {
        /// The requested address.
        addr: SocketAddr,
    },
    /// No interface of this machine has the address.
    #[error("{addr} is not an address of this machine; listen on one of its own addresses, or on 0.0.0.0 or [::]")]
    NotLocal {
        /// The requested address.
        addr: SocketAddr,
    },
    /// The process is not permitted to bind the port, usually because it is below 1024.
    #[error("permission denied to bind {addr}; choose a port of 1024 or above")]
    Denied {
        /// The requested address.
        addr: SocketAddr,
    },
    /// The credentials belong to a client, but only a node can accept connections.
    #[error("{addr}: the credentials belong to client {principal:?}; listening requires a node certificate")]
    NotANode {
        /// The requested address.
        addr: SocketAddr,
        /// The principal in the credentials.
        principal: String,
    },
    /// Any other operating system error.
    #[error("{addr}: cannot open a socket ({source})")]
    System {
        /// The requested address.
        addr: SocketAddr,
        /// The operating system's error.
        source: io::Error,
    },
}

/// For port 0, how often to retry in order to find a port that is free for both UDP and TCP.
const PORT_RETRIES_MAX: usize = 16;
/// The listen backlog. It must hold all clients that reconnect after a restart.
const BACKLOG: i32 = 4_096;

/// Binds `addr` for UDP and TCP. A TCP failure is only logged, because clients can fall back to QUIC.
pub(super) fn bind_both(addr: SocketAddr, buffer_bytes: usize) -> Result<(UdpSocket, Option<TcpListener>), BindError> {
    let mut retries = if addr.port() == 0 { PORT_RETRIES_MAX } else { 0 };
    let (socket, listener) = loop {
        let socket = bind_udp(addr, buffer_bytes)?;
        match socket.local_addr().and_then(bind_tcp) {
            Ok(listener) => break (socket, Some(listener)),
            Err(_) if retries > 0 => retries -= 1,
            Err(error) => {
                tracing::warn!(
                    %addr, %error,
                    "cannot bind the TCP port; clients fall back to QUIC, which is less efficient"
                );
                break (socket, None);
            }
        }
    };
    // Clients prefer TCP, and with the usual limits of Linux, every command would print this.
    os::warn_of_small_buffers(&socket, buffer_bytes);
    Ok((socket, listener))
}

fn bind_tcp(addr: SocketAddr) -> io::Result<TcpListener> {
    let socket = open(addr, SocketType::STREAM)?;
    listen(&socket, BACKLOG)?;
    TcpListener::from_std(socket.into())
}

/// Binds `addr`. An IPv6 socket also accepts IPv4 peers.
fn bind_udp(addr: SocketAddr, buffer_bytes: usize) -> Result<UdpSocket, BindError> {
    let socket = open(addr, SocketType::DGRAM).map_err(|errno| match errno {
        Errno::ADDRINUSE => BindError::InUse { addr },
        Errno::ADDRNOTAVAIL => BindError::NotLocal { addr },
        Errno::ACCESS | Errno::PERM => BindError::Denied { addr },
        other => BindError::System { addr, source: other.into() },
    })?;
    // A small buffer drops packets during a burst of responses, which QUIC interprets as congestion.
    os::enlarge_buffers(&socket, buffer_bytes);
    Ok(UdpSocket::from(socket))
}

/// Binds any free port, as a dual-stack socket if the machine supports IPv6.
pub(super) fn bind_any(buffer_bytes: usize) -> Result<UdpSocket, BindError> {
    bind_udp(SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)), buffer_bytes)
        .or_else(|_no_ipv6| bind_udp(SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)), buffer_bytes))
}

fn open(addr: SocketAddr, kind: SocketType) -> Result<OwnedFd, Errno> {
    let family = if addr.is_ipv6() { AddressFamily::INET6 } else { AddressFamily::INET };
    let socket = os::socket(family, kind)?;
    // The previous process's connections in TIME_WAIT must not block the port.
    sockopt::set_socket_reuseaddr(&socket, kind == SocketType::STREAM)?;
    if addr.is_ipv6() {
        sockopt::set_ipv6_v6only(&socket, false)?;
    }
    bind(&socket, &addr)?;
    Ok(socket)
}

#[cfg(all(test, target_os = "linux", not(feature = "portable")))]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tracing::span::{Attributes, Id, Record};
    use tracing::{Event, Level, Metadata, Subscriber};

    use super::*;

    #[derive(Default)]
    struct Warnings(AtomicUsize);

    impl Subscriber for Warnings {
        fn enabled(&self, metadata: &Metadata<'_>) -> bool {
            *metadata.level() == Level::WARN
        }
        fn event(&self, _: &Event<'_>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
        fn new_span(&self, _: &Attributes<'_>) -> Id {
            Id::from_u64(1)
        }
        fn record(&self, _: &Id, _: &Record<'_>) {}
        fn record_follows_from(&self, _: &Id, _: &Id) {}
        fn enter(&self, _: &Id) {}
        fn exit(&self, _: &Id) {}
    }

    #[tokio::test]
    async fn only_a_node_warns_of_small_buffers() {
        // Linux grants at most half of this, even to root.
        let too_large = i32::MAX as usize;
        let (warnings, loopback) = (Arc::<Warnings>::default(), SocketAddr::from((Ipv4Addr::LOCALHOST, 0)));
        let _installed = tracing::subscriber::set_default(warnings.clone());
        bind_both(loopback, too_large).unwrap();
        assert_eq!(warnings.0.load(Ordering::Relaxed), 1);
        bind_both(loopback, 1 << 16).unwrap();
        bind_any(too_large).unwrap();
        assert_eq!(warnings.0.load(Ordering::Relaxed), 1);
    }
}
