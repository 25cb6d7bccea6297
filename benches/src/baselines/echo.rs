//! Echo servers, which respond with as many bytes as Stoa would and do nothing else. They measure the cost of the
//! transport alone.
//!
//! The QUIC server uses Stoa's transport settings. With TLS, each caller has its own connection, and messages have a
//! four-byte length prefix. A response starts with the first eight bytes of its request, so that callers can verify it.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{ExitCode, Stdio};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use clap::{Args, ValueEnum};
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::{ClientConfig, Connection, Endpoint, EndpointConfig, ServerConfig, TokioRuntime, TransportConfig, VarInt};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::version::TLS13;
use stoa_env::transport::quic::{STREAM_WINDOW, provider};
use stoa_env::{JoinSet, QuicOptions};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::{Child, Command};
use tokio::sync::Mutex;
use tokio_rustls::client::TlsStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::loadgen::{Outcome, Service};

/// The host name in the certificate.
const NAME: &str = "localhost";
/// The maximum message size.
const BYTES_MAX: usize = 16 << 20;
/// The number of request bytes that a response repeats.
const HEAD: usize = 8;
/// The maximum concurrent streams per connection, as for Stoa's clients.
const STREAMS_MAX: u32 = 256;
/// The timeout for the server to start, and for a response.
const LIMIT: Duration = Duration::from_secs(10);

/// Transport protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Over {
    /// QUIC, using quinn.
    Quic,
    /// TLS 1.3 over TCP.
    Tls,
}

/// Runs an echo server until its standard input ends; its address is its first line of output.
#[derive(Debug, Args)]
pub struct EchoServer {
    /// Transport protocol.
    #[arg(long, value_enum)]
    over: Over,
    /// Response size in bytes.
    #[arg(long, value_parser = clap::value_parser!(u64).range(HEAD as u64..=BYTES_MAX as u64))]
    down: u64,
    /// The directory with `cert.pem` and `key.pem`.
    #[arg(long)]
    certs: PathBuf,
}

impl EchoServer {
    pub fn run(self) -> anyhow::Result<ExitCode> {
        std::thread::spawn(|| {
            // Discard the input. A read error also means that the parent is gone.
            let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
            std::process::exit(0);
        });
        // One worker thread, like a benchmark node.
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        runtime.block_on(self.serve())?;
        Ok(ExitCode::SUCCESS)
    }

    async fn serve(self) -> anyhow::Result<()> {
        let chain = vec![certificate(&self.certs)?];
        let key = PrivateKeyDer::from_pem_file(self.certs.join("key.pem"))?;
        let provider = Arc::new(provider());
        let tls = rustls::ServerConfig::builder_with_provider(provider).with_protocol_versions(&[&TLS13])?;
        let tls = tls.with_no_client_auth().with_single_cert(chain, key)?;
        let tail = Bytes::from(vec![7_u8; self.down as usize - HEAD]);
        match self.over {
            Over::Quic => serve_quic(tls, tail).await,
            Over::Tls => serve_tls(tls, tail).await,
        }
    }
}

fn print_address(addr: SocketAddr) {
    use std::io::Write;
    let _closed_pipe = writeln!(std::io::stdout(), "{addr}").and_then(|()| std::io::stdout().flush());
}

fn certificate(dir: &Path) -> anyhow::Result<CertificateDer<'static>> {
    CertificateDer::from_pem_file(dir.join("cert.pem")).with_context(|| format!("cert.pem in {}", dir.display()))
}

async fn serve_quic(tls: rustls::ServerConfig, tail: Bytes) -> anyhow::Result<()> {
    let mut config = ServerConfig::with_crypto(Arc::new(QuicServerConfig::try_from(tls)?));
    config.transport_config(transport());
    let endpoint = endpoint(Some(config))?;
    print_address(endpoint.local_addr()?);
    let mut connections = JoinSet::new();
    while let Some(incoming) = endpoint.accept().await {
        let tail = tail.clone();
        connections.spawn(async move {
            let Ok(connection) = incoming.await else { return };
            let mut streams = JoinSet::new();
            while let Ok((mut send, mut recv)) = connection.accept_bi().await {
                let tail = tail.clone();
                streams.spawn(async move {
                    let request = recv.read_to_end(BYTES_MAX).await?;
                    let head = Bytes::copy_from_slice(request.get(..HEAD).context("a request is too short")?);
                    send.write_all_chunks(&mut [head, tail]).await?;
                    send.finish()?;
                    anyhow::Ok(())
                });
                while streams.try_join_next().is_some() {}
            }
        });
    }
    Ok(())
}

async fn serve_tls(tls: rustls::ServerConfig, tail: Bytes) -> anyhow::Result<()> {
    let acceptor = TlsAcceptor::from(Arc::new(tls));
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    print_address(listener.local_addr()?);
    let mut connections = JoinSet::new();
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        let (acceptor, tail) = (acceptor.clone(), tail.clone());
        connections.spawn(async move {
            let mut stream = acceptor.accept(stream).await?;
            let (mut request, mut answer) = (Vec::new(), Vec::new());
            loop {
                read_message(&mut stream, &mut request).await?;
                answer.clear();
                answer.extend_from_slice(&((HEAD + tail.len()) as u32).to_le_bytes());
                answer.extend_from_slice(request.get(..HEAD).context("a request is too short")?);
                answer.extend_from_slice(&tail);
                stream.write_all(&answer).await?;
                stream.flush().await?;
            }
            #[allow(unreachable_code)] // determines the result type
            anyhow::Ok(())
        });
        while connections.try_join_next().is_some() {}
    }
}

async fn read_message(from: &mut (impl AsyncReadExt + Unpin), into: &mut Vec<u8>) -> anyhow::Result<()> {
    let mut length = [0; 4];
    from.read_exact(&mut length).await?;
    let length = u32::from_le_bytes(length) as usize;
    ensure!(length <= BYTES_MAX, "a message of {length} bytes is over {BYTES_MAX}");
    into.resize(length, 0);
    from.read_exact(into).await?;
    Ok(())
}

/// Stoa's transport settings, with the stream limit of its clients.
fn transport() -> Arc<TransportConfig> {
    let options = QuicOptions::default();
    let mut config = options.common();
    config
        .max_concurrent_bidi_streams(VarInt::from_u32(STREAMS_MAX))
        .receive_window(VarInt::from_u32(STREAMS_MAX * STREAM_WINDOW))
        .keep_alive_interval(Some(options.keep_alive));
    Arc::new(config)
}

fn endpoint(config: Option<ServerConfig>) -> anyhow::Result<Endpoint> {
    let (options, socket) = (QuicOptions::default(), std::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?);
    for set in [rustix::net::sockopt::set_socket_recv_buffer_size, rustix::net::sockopt::set_socket_send_buffer_size] {
        // The kernel may grant a smaller buffer, as it may for a node.
        let _best_effort = set(&socket, options.socket_buffer_bytes);
    }
    let mut endpoint = EndpointConfig::default();
    endpoint.max_udp_payload_size(options.udp_payload_bytes_max)?;
    Ok(Endpoint::new(endpoint, config, socket, Arc::new(TokioRuntime))?)
}

/// An echo server in a child process, which is killed on drop.
pub struct Echo {
    process: Child,
    addr: SocketAddr,
    over: Over,
    down: usize,
    certs: tempfile::TempDir,
}

impl Echo {
    /// Starts a server on this thread's core that responds with `down` bytes.
    pub async fn start(over: Over, down: usize) -> anyhow::Result<Self> {
        let certs = tempfile::Builder::new().prefix("stoa-bench-echo-").tempdir()?;
        let generated = rcgen::generate_simple_self_signed([NAME.to_owned()])?;
        std::fs::write(certs.path().join("cert.pem"), generated.cert.pem())?;
        std::fs::write(certs.path().join("key.pem"), generated.signing_key.serialize_pem())?;
        let name = over.to_possible_value().context("every kind has a name")?;
        let mut process = Command::new(std::env::current_exe()?)
            .args(["echo", "--over", name.get_name(), "--down", &down.max(HEAD).to_string(), "--certs"])
            .arg(certs.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let out = process.stdout.take().context("its output is a pipe")?;
        let line = tokio::time::timeout(LIMIT, BufReader::new(out).lines().next_line()).await;
        let line = line.context("the echo server does not start")??.context("the echo server has ended")?;
        Ok(Self { process, addr: line.parse()?, over, down: down.max(HEAD), certs })
    }

    pub fn process_id(&self) -> anyhow::Result<u32> {
        self.process.id().context("the echo server has ended")
    }

    /// Connects a client that sends requests of `up` bytes. With TLS, it opens one connection per caller.
    pub async fn calls(&self, up: usize, callers: usize) -> anyhow::Result<EchoCalls> {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(certificate(self.certs.path())?)?;
        let provider = Arc::new(provider());
        let tls = rustls::ClientConfig::builder_with_provider(provider).with_protocol_versions(&[&TLS13])?;
        let tls = tls.with_root_certificates(roots).with_no_client_auth();
        let connection = match self.over {
            Over::Quic => {
                let mut config = ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls)?));
                config.transport_config(transport());
                let endpoint = endpoint(None)?;
                let connection = endpoint.connect_with(config, self.addr, NAME)?.await?;
                EchoConnection::Quic(endpoint, connection)
            }
            Over::Tls => {
                let connector = TlsConnector::from(Arc::new(tls));
                let mut streams = Vec::new();
                for _ in 0..callers {
                    let stream = TcpStream::connect(self.addr).await?;
                    stream.set_nodelay(true)?;
                    let stream = connector.connect(ServerName::try_from(NAME)?, stream).await?;
                    streams.push(Mutex::new(SerialConnection { stream, has_pending_call: false }));
                }
                EchoConnection::Tls(streams)
            }
        };
        Ok(EchoCalls { connection, up: up.max(HEAD), down: self.down })
    }
}

enum EchoConnection {
    /// The endpoint is kept for as long as its connection.
    Quic(#[allow(dead_code)] Endpoint, Connection),
    Tls(Vec<Mutex<SerialConnection<TlsStream<TcpStream>>>>),
}

/// A connection that carries one call at a time.
struct SerialConnection<S> {
    stream: S,
    /// Whether a response is outstanding. It stays set if a call is canceled, which makes the connection unusable.
    has_pending_call: bool,
}

impl<S: AsyncReadExt + AsyncWriteExt + Unpin> SerialConnection<S> {
    async fn call(&mut self, request: &[u8]) -> anyhow::Result<Vec<u8>> {
        ensure!(
            !std::mem::replace(&mut self.has_pending_call, true),
            "an earlier call on this connection was given up"
        );
        self.stream.write_all(&[&(request.len() as u32).to_le_bytes()[..], request].concat()).await?;
        self.stream.flush().await?;
        let mut answer = Vec::new();
        read_message(&mut self.stream, &mut answer).await?;
        self.has_pending_call = false;
        Ok(answer)
    }
}

/// A client of an echo server.
pub struct EchoCalls {
    connection: EchoConnection,
    up: usize,
    down: usize,
}

impl EchoCalls {
    async fn exchange(&self, n: u64) -> anyhow::Result<Outcome> {
        let mut request = vec![3_u8; self.up];
        request[..HEAD].copy_from_slice(&n.to_le_bytes());
        let answer = match &self.connection {
            EchoConnection::Quic(_, connection) => {
                let (mut send, mut recv) = connection.open_bi().await?;
                send.write_chunk(request.into()).await?;
                send.finish()?;
                recv.read_to_end(BYTES_MAX).await?
            }
            EchoConnection::Tls(streams) => {
                let free = streams.iter().find_map(|stream| stream.try_lock().ok());
                let mut stream = match free {
                    Some(stream) => stream,
                    // There are more callers than connections.
                    None => {
                        // Leave half of the timeout for the call, because canceling it would make the connection
                        // unusable.
                        let turn = tokio::time::timeout(LIMIT / 2, streams[n as usize % streams.len()].lock());
                        turn.await.context("no connection to the echo came free")?
                    }
                };
                stream.call(&request).await?
            }
        };
        if answer.len() != self.down || answer[..HEAD] != n.to_le_bytes() {
            return Ok(Outcome::Wrong(format!("call {n}: an answer of {} bytes, or another's", answer.len())));
        }
        Ok(Outcome::Answered { checked: true })
    }
}

impl Service for EchoCalls {
    async fn call(&self, n: u64) -> Outcome {
        let ended = tokio::time::timeout(LIMIT, self.exchange(n)).await;
        let ended = ended.unwrap_or_else(|_| bail_late());
        ended.unwrap_or_else(|error| Outcome::Failed(format!("{error:#}")))
    }
}

fn bail_late() -> anyhow::Result<Outcome> {
    bail!("no answer from the echo within {LIMIT:?}")
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn the_response_to_a_canceled_call_is_not_returned_to_the_next_call() {
        let (stream, mut echo) = tokio::io::duplex(64);
        let mut calls = SerialConnection { stream, has_pending_call: false };
        echo.write_all(b"\x01\0\0\0a").await.unwrap();
        assert_eq!(calls.call(b"a").await.unwrap(), b"a");
        assert!(calls.call(b"b").now_or_never().is_none());
        echo.write_all(b"\x01\0\0\0b").await.unwrap();
        assert!(calls.call(b"c").await.is_err());
    }
}
