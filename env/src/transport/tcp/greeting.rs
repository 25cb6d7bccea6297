//! How a node describes its read threads to a new connection, and how a client requests a particular thread.

use crate::Channel;
use crate::transport::tls::alpn;

/// The body of a node's second keepalive, which shares a TLS record with the first. Older nodes send none.
#[derive(Debug, Clone, Copy)]
pub(super) struct Greeting {
    /// The thread that serves this connection.
    pub thread: u16,
    pub threads: u16,
}

impl Greeting {
    /// Leaves room for later fields.
    pub const BYTES_MAX: u32 = 64;

    pub fn encode(self) -> [u8; 4] {
        (u32::from(self.thread) | u32::from(self.threads) << 16).to_le_bytes()
    }

    pub fn decode(body: &[u8]) -> Option<Self> {
        let word = u32::from_le_bytes(*body.first_chunk()?);
        Some(Self { thread: word as u16, threads: (word >> 16) as u16 })
    }
}

/// The ALPN name of an additional connection to this thread.
pub(super) fn thread_alpn(thread: usize) -> Vec<u8> {
    [alpn(Channel::Client), format!("/{thread}").as_bytes()].concat()
}

pub(super) fn thread_of(protocol: &[u8]) -> Option<usize> {
    str::from_utf8(protocol.strip_prefix(alpn(Channel::Client))?).ok()?.strip_prefix('/')?.parse().ok()
}
