//! Models many small clients that shed no load, by writing prepared frames directly to TLS connections.
//!
//! Real clients would each have their own core. Requests here therefore have no task, timer or queue: with those, the
//! generator's core would saturate before the node does.
#![allow(clippy::disallowed_methods)] // benchmarks use the real clock

use std::io::{BufRead, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use bytes::Bytes;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, ClientConnection, RootCertStore};
use stoa_env::transport::credentials::ANY_NODE_NAME;
use stoa_env::transport::quic::provider;
use stoa_env::transport::tcp::messages::{FRAME, Header, MessageDecoder, PING, RESET};
use stoa_protocol::frame::peek_header;
use stoa_protocol::message::KIND_ERROR;

use super::offered::{Disposition, Offered};

const CONNECTIONS: usize = 4;
/// The maximum in-flight calls that a node allows per connection.
const CALLS: u16 = 256;
/// The maximum bytes read from one connection per iteration.
const READ_BYTES: usize = 256 << 10;
/// The timeout for the handshake, and for the last responses of a run.
const LIMIT: Duration = Duration::from_secs(10);

/// The requests to send, and the criteria for their responses.
pub struct RawRequests {
    /// Encoded requests, sent round-robin.
    pub frames: Vec<Bytes>,
    /// The size of the values alone. A complete response is larger.
    pub values_bytes: usize,
    /// A response that takes longer has failed.
    pub deadline: Duration,
}

impl RawRequests {
    fn disposition(&self, answer: &[u8], took: Duration) -> Disposition {
        match peek_header(answer) {
            _ if took > self.deadline => Disposition::Failed,
            Some(header) if header.kind == KIND_ERROR => Disposition::Refused,
            Some(_) if answer.len() > self.values_bytes => Disposition::Answered,
            _ => Disposition::Failed,
        }
    }
}

pub struct RawClients {
    requests: RawRequests,
    connections: Vec<Connection>,
}

impl RawClients {
    /// Connects with the certificates of a local cluster.
    pub fn connect(node: SocketAddr, certs: &Path, requests: RawRequests) -> anyhow::Result<Self> {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(certs.join("ca.pem"))?)?;
        let chain = vec![CertificateDer::from_pem_file(certs.join("client-app.pem"))?];
        let mut tls = ClientConfig::builder_with_provider(Arc::new(provider()))
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_root_certificates(roots)
            .with_client_auth_cert(chain, PrivateKeyDer::from_pem_file(certs.join("client-app.key"))?)?;
        tls.alpn_protocols = vec![b"stoa/1/client".to_vec()];
        let tls = Arc::new(tls);
        let connections = (0..CONNECTIONS).map(|_| Connection::open(node, tls.clone()));
        Ok(Self { requests, connections: connections.collect::<anyhow::Result<_>>()? })
    }

    /// Runs an open loop, and blocks the thread until the last call has finished.
    pub fn offer(&mut self, rate: f64, time: Duration) -> anyhow::Result<Offered> {
        let Self { requests, connections } = self;
        let (mut result, mut buffer, start) = (Offered::new(rate, time), vec![0; READ_BYTES], Instant::now());
        while let now = start.elapsed()
            && (now < time || connections.iter().any(Connection::has_calls_in_flight))
        {
            ensure!(now < time + LIMIT, "the node has left calls open for {LIMIT:?}");
            for (n, due) in (now < time).then(|| result.due(now)).into_iter().flatten() {
                if !connections[n % CONNECTIONS].enqueue(&requests.frames[n % requests.frames.len()], due) {
                    result.record((due, now, Disposition::Unsent));
                }
            }
            for connection in connections.iter_mut() {
                connection.send()?;
                connection.receive(&mut buffer, |due, answer| {
                    let done = start.elapsed();
                    result.record((due, done, requests.disposition(answer, done.saturating_sub(due))));
                })?;
            }
        }
        Ok(result)
    }
}

struct Connection {
    socket: TcpStream,
    tls: ClientConnection,
    unsent: Vec<u8>,
    messages: MessageDecoder,
    /// The scheduled send time of each call, indexed by call ID.
    due: Vec<Duration>,
    free: Vec<u16>,
}

impl Connection {
    fn open(node: SocketAddr, config: Arc<ClientConfig>) -> anyhow::Result<Self> {
        let (mut socket, mut tls) =
            (TcpStream::connect(node)?, ClientConnection::new(config, ANY_NODE_NAME.try_into()?)?);
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(LIMIT))?;
        tls.set_buffer_limit(None);
        // The node's first ping confirms that it has accepted the connection.
        rustls::Stream::new(&mut tls, &mut socket)
            .read_exact(&mut Header { bytes: 0, call: 0, kind: PING }.encode())?;
        socket.set_nonblocking(true)?;
        let (due, free) = (vec![Duration::ZERO; CALLS.into()], (0..CALLS).collect());
        Ok(Self { socket, tls, unsent: Vec::new(), messages: MessageDecoder::default(), due, free })
    }

    fn has_calls_in_flight(&self) -> bool {
        self.free.len() < self.due.len()
    }

    /// Queues a request. Returns false if all call IDs are in use.
    fn enqueue(&mut self, frame: &[u8], due: Duration) -> bool {
        let Some(call) = self.free.pop() else { return false };
        self.due[usize::from(call)] = due;
        self.unsent.extend_from_slice(&Header { bytes: frame.len() as u32, call, kind: FRAME }.encode());
        self.unsent.extend_from_slice(frame);
        true
    }

    fn send(&mut self) -> anyhow::Result<()> {
        self.tls.writer().write_all(&self.unsent)?;
        self.unsent.clear();
        while self.tls.wants_write() {
            match self.tls.write_tls(&mut self.socket) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                written => drop(written?),
            }
        }
        Ok(())
    }

    /// Reads the available responses, and passes each to the callback with its request's scheduled send time.
    fn receive(&mut self, buffer: &mut [u8], mut ended: impl FnMut(Duration, &[u8])) -> anyhow::Result<()> {
        let count = match self.socket.read(buffer) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
            read => read?,
        };
        ensure!(count > 0, "the node has closed a connection");
        let mut bytes = &buffer[..count];
        while !bytes.is_empty() {
            ensure!(self.tls.read_tls(&mut bytes)? > 0, "the node has closed a connection");
            self.tls.process_new_packets()?;
            let mut reader = self.tls.reader();
            while let Ok(mut piece @ [_, ..]) = reader.fill_buf() {
                let taken = piece.len();
                while let Some((head, body)) = self.messages.take(&mut piece, |head| matches!(head.kind, FRAME | RESET))
                {
                    ended(*self.due.get(usize::from(head.call)).context("an answer to no call")?, &body);
                    self.free.push(head.call);
                }
                reader.consume(taken);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use stoa_protocol::frame::{FrameHeader, encode_frame};
    use stoa_protocol::message::Kind;

    use super::*;

    #[test]
    fn only_a_complete_response_within_the_deadline_succeeds() {
        let requests = RawRequests { frames: Vec::new(), values_bytes: 1_000, deadline: Duration::from_millis(50) };
        let disposition = |kind, bytes, ms| {
            let header = FrameHeader {
                kind,
                request_id: 1,
                cluster: stoa_protocol::ClusterId(1),
                map_version: stoa_protocol::MapVersion(1),
                remaining_us: 0,
            };
            requests.disposition(&encode_frame(&header, &vec![0; bytes]), Duration::from_millis(ms))
        };
        let read = Kind::Read as u16;
        assert_eq!(
            [disposition(read, 1_000, 50), disposition(KIND_ERROR, 10, 50)],
            [Disposition::Answered, Disposition::Refused]
        );
        assert_eq!(
            [disposition(read, 1_000, 51), disposition(KIND_ERROR, 10, 51), disposition(read, 10, 1)],
            [Disposition::Failed; 3]
        );
        assert_eq!(requests.disposition(&[0; 8], Duration::ZERO), Disposition::Failed, "the code of a reset");
    }
}
