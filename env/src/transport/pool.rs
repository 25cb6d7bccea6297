//! Outbound QUIC connections: one per address, expected node and channel. Each is opened by the first call, and then
//! shared.
//!
//! ```text
//!            call                   handshake done
//!   (none) ───────► Connecting ───────────────────► Up ──── closed ──► (none)
//!      ▲                │ failed                     │ refused by the peer
//!      └── back-off ── Down ◄────────────────────────┘
//!          over
//! ```
//! `forget` leads from any state to (none). Each attempt has its own task and timeout, so that a caller that cancels
//! does not abort it for the other callers.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, RwLock};

use quinn::crypto::rustls::QuicClientConfig;
use quinn::{ClientConfig, Connection, Endpoint};
use tokio::sync::watch;

use super::errors::{CloseCode, not_connected, not_tried, refusal};
use super::limits::QuicOptions;
use super::tls::{CHANNELS, client_config, server_name};
use super::{Channel, Peer, TransportError};
use crate::transport::credentials::Credentials;
use crate::{BootTime, Gauge, TaskGroup};

type Outcome = Result<Connection, TransportError>;

/// All outbound connections of a transport.
pub(super) struct Pool {
    endpoint: Endpoint,
    configs: RwLock<BTreeMap<Channel, ClientConfig>>,
    options: QuicOptions,
    links: Mutex<Links>,
    counted: Gauge,
}

#[derive(Default)]
struct Links {
    by_key: BTreeMap<LinkKey, Link>,
    attempts: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct LinkKey {
    addr: SocketAddr,
    channel: Channel,
    node: Option<u64>,
}

enum Link {
    Connecting { attempt: u64, outcome: watch::Receiver<Option<Outcome>> },
    Up { connection: Connection, since: BootTime, used: BootTime },
    Down { error: TransportError, since: BootTime },
}

impl Pool {
    pub(super) fn new(endpoint: Endpoint, credentials: &Credentials, options: QuicOptions) -> Self {
        let configs = RwLock::new(configs(credentials, &options));
        let counted =
            options.bounds.node_gauge("transport: outbound connections", options.outbound_connections_max as u64);
        Self { endpoint, configs, options, links: Mutex::default(), counted }
    }

    /// Uses `credentials` for all new connections.
    pub(super) fn renew(&self, credentials: &Credentials) {
        *self.configs.write().unwrap_or_else(|e| e.into_inner()) = configs(credentials, &self.options);
    }

    /// Returns the connection to `to` on `channel`, and opens it if necessary. This waits for at most `connect_within`.
    /// The caller applies its own timeout.
    pub(super) async fn connection(self: &Arc<Self>, tasks: &TaskGroup, to: Peer, channel: Channel) -> Outcome {
        let key = LinkKey { addr: to.addr, channel, node: to.node };
        let mut outcome = match self.lookup(tasks, key) {
            Lookup::Ready(outcome) => return outcome,
            Lookup::Wait(outcome) => outcome,
        };
        let ended = || TransportError::NotSent { addr: to.addr, reason: "the transport was closed".to_owned() };
        let outcome = outcome.wait_for(Option::is_some).await.map_err(|_| ended())?;
        outcome.clone().unwrap_or_else(|| Err(ended()))
    }

    /// When the connection was established, if it is open.
    pub(super) fn up_since(&self, to: Peer, channel: Channel) -> Option<BootTime> {
        let key = LinkKey { addr: to.addr, channel, node: to.node };
        match self.lock().by_key.get(&key)? {
            Link::Up { connection, since, .. } if connection.close_reason().is_none() => Some(*since),
            _ => None,
        }
    }

    /// Removes a connection from the pool. quinn closes it after its last call.
    pub(super) fn release(&self, to: Peer, channel: Channel) {
        self.lock().by_key.remove(&LinkKey { addr: to.addr, channel, node: to.node });
    }

    /// Closes all connections to `addr`, and discards pending attempts and backoff. Calls in progress fail.
    pub(super) fn forget(&self, addr: SocketAddr) {
        let mut links = self.lock();
        links.by_key.retain(|key, link| {
            if let Link::Up { connection, .. } = link
                && key.addr == addr
            {
                connection.close(CloseCode::Forgotten.code(), b"the peer was removed from the connection pool");
            }
            key.addr != addr
        });
    }

    fn lookup(self: &Arc<Self>, tasks: &TaskGroup, key: LinkKey) -> Lookup {
        let now = self.options.clock.boot();
        let mut links = self.lock();
        match links.by_key.get_mut(&key) {
            Some(Link::Up { connection, used, .. }) => match connection.close_reason() {
                None => {
                    *used = now;
                    return Lookup::Ready(Ok(connection.clone()));
                }
                Some(reason) => {
                    // A rejection arrives after the handshake. Treat it as a failed attempt, so that the backoff
                    // applies.
                    if let Some(error) = refusal(key.addr, &reason) {
                        links.by_key.insert(key, Link::Down { error: error.clone(), since: now });
                        return Lookup::Ready(Err(error));
                    }
                }
            },
            Some(Link::Connecting { outcome, .. }) => return Lookup::Wait(outcome.clone()),
            Some(Link::Down { error, since }) if now.since(*since) < self.options.reconnect_backoff => {
                return Lookup::Ready(Err(error.clone()));
            }
            Some(Link::Down { .. }) | None => {}
        }
        Lookup::Wait(self.start_attempt(&mut links, tasks, key, now))
    }

    fn start_attempt(
        self: &Arc<Self>,
        links: &mut Links,
        tasks: &TaskGroup,
        key: LinkKey,
        now: BootTime,
    ) -> watch::Receiver<Option<Outcome>> {
        self.make_room(links, now);
        // A connection to a seed is only needed until its node ID is known. quinn closes it after its last call.
        let seed = LinkKey { node: None, ..key };
        if matches!(links.by_key.get(&seed), Some(Link::Up { .. })) {
            links.by_key.remove(&seed);
        }
        links.attempts += 1;
        let attempt = links.attempts;
        let (publish, outcome) = watch::channel(None);
        links.by_key.insert(key, Link::Connecting { attempt, outcome: outcome.clone() });
        self.counted.note_len(links.by_key.len());
        let pool = self.clone();
        tasks.spawn("connect", async move {
            let outcome = pool.connect(key).await;
            let outcome = pool.settle(key, attempt, outcome);
            publish.send_replace(Some(outcome));
        });
        outcome
    }

    async fn connect(&self, key: LinkKey) -> Outcome {
        let within = self.options.connect_within;
        let config = self.configs.read().unwrap_or_else(|e| e.into_inner())[&key.channel].clone();
        let connecting = self
            .endpoint
            .connect_with(config, key.addr, &server_name(key.node))
            .map_err(|error| not_tried(key.addr, &error))?;
        match tokio::time::timeout(within, connecting).await {
            Ok(Ok(connection)) => Ok(connection),
            Ok(Err(error)) => Err(not_connected(key.addr, &error)),
            Err(_) => {
                Err(TransportError::NotSent { addr: key.addr, reason: format!("handshake timed out after {within:?}") })
            }
        }
    }

    /// Records the result of an attempt, unless the peer was forgotten in the meantime.
    fn settle(&self, key: LinkKey, attempt: u64, outcome: Outcome) -> Outcome {
        let now = self.options.clock.boot();
        let mut links = self.lock();
        let current = matches!(links.by_key.get(&key), Some(Link::Connecting { attempt: a, .. }) if *a == attempt);
        if !current {
            if let Ok(connection) = &outcome {
                connection.close(CloseCode::Forgotten.code(), b"the peer was removed from the connection pool");
            }
            let reason = "the peer was removed from the connection pool while connecting".to_owned();
            return Err(TransportError::NotSent { addr: key.addr, reason });
        }
        let link = match &outcome {
            Ok(connection) => Link::Up { connection: connection.clone(), since: now, used: now },
            Err(error) => Link::Down { error: error.clone(), since: now },
        };
        links.by_key.insert(key, link);
        outcome
    }

    /// If the pool is full, evicts closed connections and expired backoffs, and then the least recently used entries.
    fn make_room(&self, links: &mut Links, now: BootTime) {
        if links.by_key.len() < self.options.outbound_connections_max {
            return;
        }
        links.by_key.retain(|_, link| match link {
            Link::Connecting { .. } => true,
            Link::Up { connection, .. } => connection.close_reason().is_none(),
            Link::Down { since, .. } => now.since(*since) < self.options.reconnect_backoff,
        });
        while links.by_key.len() >= self.options.outbound_connections_max {
            let used = |link: &Link| match link {
                Link::Up { used, .. } => *used,
                Link::Down { since, .. } => *since,
                Link::Connecting { .. } => now,
            };
            let Some(oldest) = links.by_key.iter().min_by_key(|(_, link)| used(link)).map(|(key, _)| *key) else {
                return;
            };
            if let Some(Link::Up { connection, .. }) = links.by_key.remove(&oldest) {
                connection.close(CloseCode::Forgotten.code(), b"idle timeout");
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Links> {
        self.links.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }
}

fn configs(credentials: &Credentials, options: &QuicOptions) -> BTreeMap<Channel, ClientConfig> {
    let config = |channel| {
        let tls = QuicClientConfig::try_from(client_config(credentials, &options.clock, channel));
        let mut config = ClientConfig::new(Arc::new(tls.expect("the provider has QUIC's initial suite, AES-128-GCM")));
        config.transport_config(options.dialer(channel));
        (channel, config)
    };
    CHANNELS.into_iter().map(config).collect()
}

enum Lookup {
    Ready(Outcome),
    Wait(watch::Receiver<Option<Outcome>>),
}
