//! Accepts connections, with or without TLS, and passes each to hyper once its first byte arrives.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use stoa_env::transport::{client_identity, https_config};
use stoa_env::{Clock, Credentials, PeerIdentity, RealClock};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio_rustls::TlsAcceptor;

use super::ServerState;
use super::body::BODY_BYTES_MAX;
use super::connections::{Connection, Phase, TrackedStream};
use super::middleware::Middleware;

/// The size limit of a request line and its headers: twice the longest token.
const HEAD_BYTES_MAX: usize = 64 << 10;
/// The length of the accept queue.
const BACKLOG: u32 = 4_096;
/// The pause after `accept` fails.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// How long the rest of a rejected request is discarded. Closing at once would reset the connection, and a client that
/// sends everything before reading would lose the error.
const LINGER: Duration = Duration::from_secs(2);
/// The shortest time between two warnings about the connection limit.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
const NO_TLS: &str = "HTTP/1.1 400 Bad Request\r\nconnection: close\r\n\r\nThis port requires TLS: use https://\n";

pub(super) fn bind(addr: SocketAddr) -> io::Result<TcpListener> {
    stoa_env::os::check_no_listener(addr)?;
    let socket = if addr.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(addr)?;
    socket.listen(BACKLOG)
}

pub(super) async fn listen(listener: TcpListener, server: Arc<ServerState>) {
    let (middleware, clock): (_, Arc<dyn Clock>) = (Arc::new(Middleware::new(server.clone())), Arc::new(RealClock));
    let accepting =
        |of: &Credentials| server.http.has_tls().then(|| TlsAcceptor::from(Arc::new(https_config(of, &clock))));
    let mut credentials = server.credentials.clone();
    let mut tls = accepting(&credentials.borrow_and_update());
    let mut seconds = tokio::time::interval(Duration::from_secs(1));
    seconds.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut warned_at = None;
    loop {
        tokio::select! {
            biased;
            () = server.connections.closed.notified() => return,
            _ = seconds.tick() => server.connections.tick(),
            Ok(()) = credentials.changed() => tls = accepting(&credentials.borrow_and_update()),
            accepted = listener.accept() => match accepted {
                Ok((socket, _)) => {
                    let (connection, is_full) = server.connections.add().await;
                    if is_full && warned_at.is_none_or(|at| clock.boot().since(at) >= WARNING_INTERVAL) {
                        warned_at = Some(clock.boot());
                        tracing::warn!(target: "stoa::http::listen", "{}", server.connections.limit_message());
                    }
                    stoa_env::task::spawn_unwatched(serve(socket, tls.clone(), connection, middleware.clone()));
                }
                Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
            },
        }
    }
}

async fn serve(socket: TcpStream, tls: Option<TlsAcceptor>, connection: Arc<Connection>, middleware: Arc<Middleware>) {
    let work = async {
        socket.readable().await?;
        Box::pin(handshake(socket, tls, &connection, &middleware)).await
    };
    tokio::select! {
        biased;
        () = connection.end.notified() => {}
        _ended_or_logged = AssertUnwindSafe(work).catch_unwind() => {}
    }
    middleware.server.connections.remove(&connection);
}

async fn handshake(
    mut socket: TcpStream,
    tls: Option<TlsAcceptor>,
    connection: &Arc<Connection>,
    middleware: &Middleware,
) -> io::Result<()> {
    socket.set_nodelay(true)?;
    let Some(tls) = tls else { return serve_http(socket, None, connection, middleware).await };
    connection.enter(Phase::Head);
    let mut first = [0];
    socket.peek(&mut first).await?;
    if first[0].is_ascii_uppercase() {
        socket.write_all(NO_TLS.as_bytes()).await?;
        return linger(socket).await;
    }
    let stream = tls.accept(socket).await?;
    connection.enter(Phase::Idle);
    let principal = match client_identity(stream.get_ref().1) {
        Some(PeerIdentity::Client(principal)) => Some(principal.into()),
        Some(PeerIdentity::Node(_)) | None => None,
    };
    let (chain, revoked) = (stream.get_ref().1.peer_certificates().unwrap_or_default(), connection.clone());
    let _certificate = middleware.server.credentials.borrow().watch_peer(chain, move || revoked.end.notify_one());
    serve_http(stream, principal, connection, middleware).await
}

async fn serve_http(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    principal: Option<Arc<str>>,
    connection: &Arc<Connection>,
    middleware: &Middleware,
) -> io::Result<()> {
    let service = hyper::service::service_fn(|request| {
        connection.enter(Phase::Responding);
        middleware.handle(request, connection.clone(), principal.clone()).map(|response| {
            connection.enter(Phase::Idle);
            Ok::<_, Infallible>(response)
        })
    });
    let watched = TokioIo::new(TrackedStream(&mut stream, connection));
    let _client_error = http1::Builder::new()
        .max_buf_size(HEAD_BYTES_MAX)
        .header_read_timeout(None)
        .serve_connection(watched, service)
        .await;
    linger(stream).await
}

async fn linger(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<()> {
    let rest = async {
        stream.shutdown().await?;
        tokio::io::copy(&mut stream.take(8 * BODY_BYTES_MAX as u64), &mut tokio::io::sink()).await
    };
    tokio::time::timeout(LINGER, rest).await?.map(drop)
}
