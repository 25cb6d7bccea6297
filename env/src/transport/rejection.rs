//! Rejects connections when a node has too many.

use std::io::{Read, Write};

use tokio::net::TcpStream;

/// The limit that caused a connection to be rejected. The values are TLS alerts from the range for private use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum RejectReason {
    Limit = 224,
    /// The client can still use QUIC, which needs no descriptor.
    OpenFiles = 225,
}

impl RejectReason {
    pub fn from_alert(alert: u8) -> Option<Self> {
        [Self::Limit, Self::OpenFiles].into_iter().find(|rejection| *rejection as u8 == alert)
    }

    pub fn message(self) -> &'static str {
        match self {
            Self::Limit => {
                "the node has too many client connections; raise `connections.native_max` and restart the node"
            }
            Self::OpenFiles => {
                "the node has too many TCP connections; raise its open file limit (LimitNOFILE, ulimit -n) and \
                 restart the node"
            }
        }
    }

    /// Sends a fatal alert and closes the connection, without a handshake and without waiting.
    pub fn send(self, socket: TcpStream) {
        const FATAL_ALERT: [u8; 6] = [21, 3, 3, 0, 2, 2];
        let Ok(mut socket) = socket.into_std() else { return };
        // Unread data would turn the close into a reset.
        let _client_hello = socket.read(&mut [0; 4 << 10]);
        let _client_has_gone = socket.write_all(&[&FATAL_ALERT[..], &[self as u8]].concat());
    }
}

/// A node's client connections, over TCP and QUIC.
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct ConnectionStats {
    /// Open connections.
    pub open: u64,
    /// The configured limit.
    pub max: u64,
    /// Connections refused at that limit.
    pub refused_at_limit: u64,
    /// TCP connections refused for lack of file descriptors.
    pub refused_for_files: u64,
}
