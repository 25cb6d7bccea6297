//! The TLS session of one connection. It does not own the socket, so both async tasks and connection threads can use
//! it.

use std::io::{self, BufRead, ErrorKind, IoSlice, Read, Write};
use std::time::Duration;

use rustls::Connection;
use tokio::net::TcpStream;

use super::messages::{Header, PING};
use crate::QuicOptions;

/// The largest payload of a TLS record, and the bytes that each record adds.
const RECORD_BYTES: usize = 16 << 10;
const RECORD_OVERHEAD_BYTES: usize = 22;

/// Messages up to this size are buffered to share a TLS record, because copying them is cheaper than a separate record.
const COALESCE_BYTES_MAX: usize = 4 << 10;

/// The time between the keepalives of an idle connection: well below the timeouts of NAT gateways and load balancers.
pub(super) const IDLE_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct TlsSession {
    pub tls: Connection,
    /// Plaintext that has not been encrypted yet.
    staged: Vec<u8>,
    /// Encrypted bytes that have not been written to the socket.
    encrypted: usize,
    has_sent: bool,
    /// Ticks since data last arrived. Counting ticks instead of time means that a pause of this process is not blamed
    /// on the peer.
    silent_ticks: u32,
}

impl TlsSession {
    /// Performs the TLS handshake.
    pub async fn open(mut tls: Connection, socket: &TcpStream) -> io::Result<Self> {
        socket.set_nodelay(true)?;
        tls.set_buffer_limit(None);
        let mut session = Self { tls, staged: Vec::new(), encrypted: 0, has_sent: false, silent_ticks: 0 };
        while session.tls.is_handshaking() {
            session.exchange(socket).await?;
        }
        Ok(session)
    }

    /// Writes all pending output, and then reads once. Returns the number of plaintext bytes that are available.
    pub async fn exchange(&mut self, socket: &TcpStream) -> io::Result<usize> {
        while self.tls.wants_write() {
            socket.writable().await?;
            self.flush(&mut NonBlocking(socket))?;
        }
        socket.readable().await?;
        match self.tls.read_tls(&mut NonBlocking(socket)) {
            Ok(0) => return Err(closed()),
            Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error),
            _ => {}
        }
        let state = self.tls.process_new_packets().map_err(|error| {
            let _alert_may_be_lost = self.flush(&mut NonBlocking(socket));
            io::Error::other(error)
        })?;
        Ok(state.plaintext_bytes_to_read())
    }

    /// Decrypts `bytes` from the socket, and passes the plaintext to `plain` in pieces.
    pub fn receive(&mut self, mut bytes: &[u8], mut plain: impl FnMut(&[u8])) -> io::Result<()> {
        self.silent_ticks = 0;
        loop {
            let mut reader = self.tls.reader();
            while let Ok(piece @ [_, ..]) = reader.fill_buf() {
                plain(piece);
                let taken = piece.len();
                reader.consume(taken);
            }
            if bytes.is_empty() {
                return Ok(());
            }
            if self.tls.read_tls(&mut bytes)? == 0 {
                return Err(closed());
            }
            self.tls.process_new_packets().map_err(io::Error::other)?;
        }
    }

    /// Queues a message for the next [`flush`](Self::flush).
    pub fn send(&mut self, kind: u16, call: u16, body: &[u8]) {
        self.has_sent = true;
        let bytes = u32::try_from(body.len()).expect("a frame is 16 MiB at the most");
        self.staged.extend_from_slice(&Header { bytes, call, kind }.encode());
        match body.len() <= COALESCE_BYTES_MAX && self.staged.len() < RECORD_BYTES {
            true => self.staged.extend_from_slice(body),
            false => self.encrypt(body),
        }
    }

    /// Writes as much as the socket accepts, and returns the number of bytes.
    pub fn flush(&mut self, socket: &mut dyn Write) -> io::Result<usize> {
        if !self.staged.is_empty() {
            self.encrypt(&[]);
        }
        let mut written = 0;
        while self.tls.wants_write() {
            match self.tls.write_tls(socket) {
                Ok(0) => return Err(closed()),
                Ok(bytes) => written += bytes,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        self.encrypted = if self.tls.wants_write() { self.encrypted.saturating_sub(written).max(1) } else { 0 };
        Ok(written)
    }

    /// Bytes that have not been written to the socket.
    pub fn unsent(&self) -> usize {
        self.staged.len() + self.encrypted
    }

    /// Call once per [`QuicOptions::keep_alive`]. Queues a ping if nothing else was sent, and fails if nothing has
    /// arrived for [`QuicOptions::idle_max`].
    pub fn tick(&mut self, options: &QuicOptions) -> io::Result<()> {
        if options.keep_alive * self.silent_ticks >= options.idle_max {
            return Err(io::Error::other("the peer stopped responding"));
        }
        if !self.has_sent {
            self.send(PING, 0, &[]);
        }
        (self.has_sent, self.silent_ticks) = (false, self.silent_ticks + 1);
        Ok(())
    }

    /// Whether anything has arrived since the last tick.
    pub fn has_received(&self) -> bool {
        self.silent_ticks == 0
    }

    /// Frees the unused capacity of the send buffer.
    pub fn shrink(&mut self) {
        self.staged.shrink_to_fit();
    }

    fn encrypt(&mut self, more: &[u8]) {
        let written = self.tls.writer().write_vectored(&[IoSlice::new(&self.staged), IoSlice::new(more)]);
        let written = written.expect("it goes into memory, without a limit");
        self.encrypted += written + written.div_ceil(RECORD_BYTES) * RECORD_OVERHEAD_BYTES;
        self.staged.clear();
    }
}

pub(super) fn closed() -> io::Error {
    io::Error::new(ErrorKind::UnexpectedEof, "closed by the peer")
}

/// Adapts a Tokio socket to non-blocking [`Read`] and [`Write`].
pub(super) struct NonBlocking<'a>(pub &'a TcpStream);

impl Read for NonBlocking<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.0.try_read(into)
    }
}

impl Write for NonBlocking<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.try_write_vectored(pieces)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
