//! Tests the transport over loopback sockets: echo, identities, limits and failing peers. Tests poll for conditions
//! with a deadline, and do not measure speed.

// Clippy exempts only `#[test]` functions, but the helpers here are test code too.
#![allow(clippy::unwrap_used)]

mod bulk;
mod certificates;
mod connections;
mod quic;
mod revocation;
mod tcp;

use std::future::Future;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
};
use stoa_env::transport::credentials::{ANY_NODE_NAME, CLIENT_NAME, node_name};
use stoa_env::{
    BindError, Channel, ClientProtocol, Clock, Credentials, CredentialsError, FRAME_BYTES_MAX, Handler, Peer,
    PeerIdentity, QuicOptions, QuicTransport, RealClock, Transport, TransportError, Urgency, WallTime,
};
use tokio::sync::Notify;

/// Longer than any operation here should take, even on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(30);

// ---- certificates ----

struct Ca {
    pem: String,
    issuer: Issuer<'static, KeyPair>,
}

#[derive(Clone)]
struct Leaf {
    names: Vec<String>,
    common_name: String,
    usages: Vec<ExtendedKeyUsagePurpose>,
    days: (i64, i64),
}

impl Leaf {
    fn node(id: u64) -> Self {
        let usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        Self {
            names: vec![node_name(id), ANY_NODE_NAME.into()],
            common_name: format!("node {id}"),
            usages,
            days: (-1, 9),
        }
    }

    fn client(principal: &str) -> Self {
        let usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        Self { names: vec![CLIENT_NAME.into()], common_name: principal.into(), usages, days: (-1, 9) }
    }
}

impl Ca {
    fn new(name: &str) -> Self {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let pem = params.self_signed(&key).unwrap().pem();
        Self { pem, issuer: Issuer::new(params, key) }
    }

    fn issue(&self, leaf: &Leaf) -> (String, String) {
        let mut params = CertificateParams::new(leaf.names.clone()).unwrap();
        params.distinguished_name.push(DnType::CommonName, leaf.common_name.as_str());
        params.extended_key_usages = leaf.usages.clone();
        let day = |days: i64| {
            let seconds = RealClock.wall().0 / 1_000_000 + days * 86_400;
            rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(seconds as u64)
        };
        (params.not_before, params.not_after) = (day(leaf.days.0), day(leaf.days.1));
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        (params.signed_by(&key, &self.issuer).unwrap().pem(), key.serialize_pem())
    }

    fn load(&self, leaf: &Leaf) -> Result<Credentials, CredentialsError> {
        let (cert, key) = self.issue(leaf);
        Credentials::from_pem(&self.pem, &cert, &key, RealClock.wall())
    }

    fn node(&self, id: u64) -> Credentials {
        self.load(&Leaf::node(id)).unwrap()
    }

    fn client(&self, principal: &str) -> Credentials {
        self.load(&Leaf::client(principal)).unwrap()
    }
}

// ---- processes ----

/// A handler whose behavior is selected by the first byte of the request.
#[derive(Default)]
struct Scripted {
    handled: AtomicUsize,
    released: Notify,
    /// Has one more reference for each handler that hangs.
    hanging: Arc<()>,
    background: stoa_env::Background,
    /// The numbers of cache windows that have begun and ended.
    cache_windows: [AtomicUsize; 2],
}

impl Handler for Scripted {
    async fn handle(self: Arc<Self>, from: Arc<PeerIdentity>, channel: Channel, request: Bytes) -> Bytes {
        self.handled.fetch_add(1, Ordering::SeqCst);
        match request.first() {
            Some(b'e') => request,
            Some(b'q') => Bytes::from("later"),
            Some(b'w') => Bytes::from(format!("{from:?} on {channel:?}")),
            Some(b't') => Bytes::from(tokio::task::id().to_string()),
            Some(b'p') => panic!("the handler was asked to panic"),
            Some(b'0') => Bytes::new(),
            Some(b'L') => Bytes::from(vec![7; FRAME_BYTES_MAX + 1]),
            Some(b'b') => Bytes::from(vec![7; 20_000]),
            Some(b'h') => {
                let _running = self.hanging.clone();
                std::future::pending().await
            }
            Some(b'n') => {
                self.released.notified().await;
                request
            }
            other => panic!("no script for {other:?}"),
        }
    }

    fn haste(&self, request: &[u8]) -> Option<Urgency> {
        request
            .starts_with(b"q")
            .then(|| if request.ends_with(b"!") { Urgency::Patient } else { Urgency::Urgent(TIMEOUT) })
    }

    fn shares_task(&self, request: &[u8]) -> bool {
        request.ends_with(b"&")
    }

    fn ends_with_caller(&self, request: &[u8]) -> bool {
        request.ends_with(b" cancellable")
    }

    fn is_bulk(&self, request: &[u8]) -> bool {
        request.ends_with(b" bulk")
    }

    fn background(&self) -> Option<&stoa_env::Background> {
        Some(&self.background)
    }

    fn answer_now(&self, _: &PeerIdentity, request: &Bytes, _: Duration) -> Option<Bytes> {
        assert_ne!(request, "qp", "the handler was asked to panic");
        if request == "qt!" {
            return Some(format!("{:?}", std::thread::current().id()).into());
        }
        if request.starts_with(b"qs") {
            // A millisecond of work.
            let end = RealClock.boot().plus(Duration::from_millis(1));
            while RealClock.boot() < end {}
        }
        Some("at once".into())
    }

    fn during_stay(&self, stay: impl FnOnce(&mut stoa_env::FastPath<'_>)) {
        self.cache_windows[0].fetch_add(1, Ordering::SeqCst);
        stay(&mut |from, request, waited| self.answer_now(from, request, waited));
        self.cache_windows[1].fetch_add(1, Ordering::SeqCst);
    }

    fn refuse(&self, request: &[u8], refusal: &mut Vec<u8>) {
        *refusal = [b"refused ", request].concat();
    }
}

struct Node {
    transport: QuicTransport,
    handler: Arc<Scripted>,
    peer: Peer,
}

fn node_with(ca: &Ca, id: u64, listen: SocketAddr, options: QuicOptions) -> Result<Node, BindError> {
    let transport = QuicTransport::bind(listen, ca.node(id), options)?;
    let handler = Arc::new(Scripted::default());
    transport.serve(handler.clone());
    let peer = Peer { addr: transport.local_addr().unwrap(), node: Some(id) };
    Ok(Node { transport, handler, peer })
}

fn any_port() -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, 0))
}

fn node(ca: &Ca, id: u64) -> Node {
    node_with(ca, id, any_port(), QuicOptions::default()).unwrap()
}

fn client(credentials: Credentials) -> QuicTransport {
    QuicTransport::client_only(credentials, quic_only()).unwrap()
}

fn quic_only() -> QuicOptions {
    QuicOptions { over: ClientProtocol::Quic, ..QuicOptions::default() }
}

async fn send_request(from: &QuicTransport, to: Peer, request: impl Into<Bytes>) -> Result<Bytes, TransportError> {
    from.call(to, Channel::Client, request.into(), TIMEOUT).await
}

/// Polls until `condition` returns a value.
async fn eventually<T, F: Future<Output = Option<T>>>(what: &str, mut condition: impl FnMut() -> F) -> T {
    let deadline = RealClock.boot().plus(TIMEOUT);
    loop {
        if let Some(found) = condition().await {
            return found;
        }
        assert!(RealClock.boot() < deadline, "never came: {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

fn assert_untrusted(outcome: Result<Bytes, TransportError>, words: &str) {
    match outcome {
        Err(TransportError::Untrusted { reason, .. }) if reason.starts_with(words) => {}
        other => panic!("expected Untrusted because {words:?}, got {other:?}"),
    }
}

// ---- peers that use quinn or rustls directly ----

fn der(pem: &str) -> Vec<rustls::pki_types::CertificateDer<'static>> {
    use rustls::pki_types::pem::PemObject;
    rustls::pki_types::CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<_, _>>().unwrap()
}

fn private(pem: &str) -> rustls::pki_types::PrivateKeyDer<'static> {
    use rustls::pki_types::pem::PemObject;
    rustls::pki_types::PrivateKeyDer::from_pem_slice(pem.as_bytes()).unwrap()
}

/// Accepts QUIC connections with the given server certificate, and never responds.
fn raw_server(_ca: &Ca, cert: &str, key: &str) -> SocketAddr {
    let provider = Arc::new(stoa_env::transport::quic::web_provider());
    let mut tls = rustls::ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(der(cert), private(key))
        .unwrap();
    tls.alpn_protocols = vec![b"stoa/1/client".to_vec()];
    let tls = quinn::crypto::rustls::QuicServerConfig::try_from(tls).unwrap();
    let config = quinn::ServerConfig::with_crypto(Arc::new(tls));
    let endpoint = quinn::Endpoint::server(config, any_port()).unwrap();
    let addr = endpoint.local_addr().unwrap();
    stoa_env::spawn("foreign server", async move {
        while let Some(incoming) = endpoint.accept().await {
            let _outcome = incoming.await;
        }
    });
    addr
}

/// A plain quinn client, for misbehavior that our transport cannot produce.
async fn raw_connection(ca: &Ca, cert: &str, key: &str, addr: SocketAddr) -> (quinn::Endpoint, quinn::Connection) {
    let tls = quinn::crypto::rustls::QuicClientConfig::try_from(raw_tls(ca, cert, key)).unwrap();
    let endpoint = quinn::Endpoint::client(any_port()).unwrap();
    let connecting = endpoint.connect_with(quinn::ClientConfig::new(Arc::new(tls)), addr, ANY_NODE_NAME).unwrap();
    let connection = connecting.await.unwrap();
    (endpoint, connection)
}

fn raw_tls(ca: &Ca, cert: &str, key: &str) -> rustls::ClientConfig {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(der(&ca.pem).remove(0)).unwrap();
    let provider = Arc::new(stoa_env::transport::quic::web_provider());
    let mut tls = rustls::ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_root_certificates(roots)
        .with_client_auth_cert(der(cert), private(key))
        .unwrap();
    tls.alpn_protocols = vec![b"stoa/1/client".to_vec()];
    tls
}
