//! A node takes connections. Hands are shaken on the runtime, where no read waits for that; then the connection goes to the thread that
//! has the fewest, and stays there.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use rustix::process::{Resource, getrlimit};
use rustls::{ServerConfig, ServerConnection};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

use super::guest::Arrival;
use super::pipe::Pipe;
use super::server::Server;
use crate::transport::accept::{Acceptor, report};
use crate::transport::anonymous::{TCP_SLOTS, TOO_MANY, Unauthenticated};
use crate::transport::limits::HANDSHAKES_UNPROVEN_MAX;
use crate::{Handler, JoinSet, PeerIdentity};

/// The pause after the system has given no connection: it has no file descriptor left, as a rule.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Open files that connections leave to log and snapshots, or three quarters of all if there are few.
const FILES_KEPT: u64 = 512;

/// Starts the connection threads. They inherit the caller's priority, so this does not belong in a task.
pub(in crate::transport) fn start_servers<H: Handler>(node: &Arc<Acceptor<H>>) -> io::Result<Arc<[Server]>> {
    (0..tokio::runtime::Handle::current().metrics().num_workers()).map(|_| Server::start(node.clone())).collect()
}

/// Accepts connections. Dropping the future ends all that came from it.
pub(in crate::transport) async fn listen<H: Handler>(
    listener: TcpListener,
    servers: io::Result<Arc<[Server]>>,
    node: Arc<Acceptor<H>>,
    config: watch::Receiver<Arc<ServerConfig>>,
) {
    let servers = match servers {
        Ok(servers) => servers,
        Err(error) => return tracing::error!(%error, "cannot start TCP connection threads; clients fall back to QUIC"),
    };
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let files = files.saturating_sub(FILES_KEPT + 4 * servers.len() as u64).max(files / 4);
    let files = Arc::new(Semaphore::new(files.min(node.options.inbound_connections_max as u64) as usize));
    let mut handshakes = JoinSet::new();
    loop {
        tokio::select! {
            biased;
            Some(ended) = handshakes.join_next(), if !handshakes.is_empty() => report("handshake", ended),
            // More wait in the system's queue, and leave places to the handshakes of nodes.
            accepted = listener.accept(), if handshakes.len() < 2 * HANDSHAKES_UNPROVEN_MAX => match (accepted, files.clone().try_acquire_owned()) {
                (Ok((socket, addr)), Ok(file)) => {
                    let (node, servers, config) = (node.clone(), servers.clone(), config.borrow().clone());
                    handshakes.spawn(async move {
                        match shake_hands(&node, socket, config, file).await {
                            Ok(arrival) => servers.iter().min_by_key(|server| server.guests()).expect("a runtime has a thread").take(arrival),
                            // A probe of the port.
                            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {}
                            Err(error) => node.complain(addr, &error.to_string()),
                        }
                    });
                }
                (Ok((_, addr)), Err(_)) => node.complain(addr, "too many TCP connections for the open file limit"),
                (Err(error), _) => {
                    tracing::debug!(%error, "failed to accept a connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            },
        }
    }
}

async fn shake_hands<H: Handler>(
    node: &Acceptor<H>,
    socket: TcpStream,
    config: Arc<ServerConfig>,
    file: OwnedSemaphorePermit,
) -> io::Result<Arrival> {
    let (connection, _handshake) = node.enter().ok_or_else(|| io::Error::other("too many connections are open"))?;
    let tls = ServerConnection::new(config).map_err(io::Error::other)?;
    let pipe = tokio::time::timeout(node.options.handshake_within, Pipe::open(tls.into(), &socket)).await??;
    pipe.tls.alpn_protocol().ok_or_else(|| io::Error::other("no channel"))?;
    let (from, unauthenticated) = match pipe.tls.peer_certificates().filter(|chain| !chain.is_empty()) {
        Some(chain) => (node.identify(chain).ok_or_else(|| io::Error::other("no identity"))?, None),
        None => {
            let slots = node.enter_unauthenticated(TCP_SLOTS).ok_or_else(|| io::Error::other(TOO_MANY))?;
            let since = node.options.clock.boot();
            (PeerIdentity::ANONYMOUS, Some(Unauthenticated { since, attempts: 0, _slots: slots }))
        }
    };
    let client = node.enter_client().ok_or_else(|| io::Error::other("too many client connections are open"))?;
    let socket = mio::net::TcpStream::from_std(socket.into_std()?);
    Ok(Arrival {
        socket,
        pipe,
        from: Arc::new(from),
        unauthenticated,
        place: Arc::new([connection, client]),
        _file: file,
    })
}
