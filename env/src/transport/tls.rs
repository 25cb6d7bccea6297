//! The transport's TLS configuration: only version 1.3, with both sides verified against the cluster's CA. Session
//! resumption is disabled because it would skip the expiry check, and early data because it can be replayed.
//!
//! A connection's channel is its ALPN protocol, `stoa/1/<channel>`. The handshake negotiates it, so the channel is
//! known before any request arrives.

use std::fmt;
use std::sync::Arc;

use quinn::crypto::HmacKey;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::ring::cipher_suite;
use rustls::crypto::tls13::OkmBlock;
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::time_provider::TimeProvider;
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme,
    SupportedCipherSuite, client::WebPkiServerVerifier,
};

use super::credentials::{ANY_NODE_NAME, Credentials, identity_of, node_name, unix};
use super::federation::Authorities;
use super::revocation::{PeerCertificate, RevocationList, THEIRS_REVOKED, authority_id};
use super::{Channel, ClientCertificates, PeerIdentity};
use crate::{Clock, Entropy};

const KEY_CHECKED: &str = "the key was checked against the certificate when the credentials were loaded";

/// All channels, in the order of their numbers.
pub(super) const CHANNELS: [Channel; 4] = [Channel::Liveness, Channel::Append, Channel::Snapshot, Channel::Client];

/// The ALPN protocol of a channel.
pub(super) fn alpn(channel: Channel) -> &'static [u8] {
    match channel {
        Channel::Liveness => b"stoa/1/liveness",
        Channel::Append => b"stoa/1/append",
        Channel::Snapshot => b"stoa/1/snapshot",
        Channel::Client => b"stoa/1/client",
    }
}

/// The channel of an ALPN protocol.
pub(super) fn channel_of(protocol: &[u8]) -> Option<Channel> {
    CHANNELS.into_iter().find(|channel| alpn(*channel) == protocol)
}

/// The server name that a dialer asks for and verifies.
pub(super) fn server_name(node: Option<u64>) -> String {
    node.map_or_else(|| ANY_NODE_NAME.to_owned(), node_name)
}

/// ring's TLS 1.3 cipher suites. AES-128 comes first, because it is the fastest on processors with AES instructions.
pub fn provider() -> CryptoProvider {
    CryptoProvider {
        cipher_suites: vec![
            cipher_suite::TLS13_AES_128_GCM_SHA256,
            cipher_suite::TLS13_AES_256_GCM_SHA384,
            cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
        ],
        ..web_provider()
    }
}

/// All of ring's algorithms, for connections to servers outside the cluster.
#[allow(deprecated, reason = "rustls deprecates ring for its lack of post-quantum key exchange")]
pub fn web_provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// Verifies certificates against the cluster's CA, in both directions.
pub(super) struct Trust {
    servers: Arc<WebPkiServerVerifier>,
    clients: Arc<dyn ClientCertVerifier>,
    /// In DER.
    pub(super) authorities: Vec<Vec<u8>>,
    pub(super) authority_ids: Arc<[u128]>,
}

impl Trust {
    pub(super) fn new(authorities: Vec<CertificateDer<'static>>) -> Result<Self, String> {
        let provider = Arc::new(provider());
        let mut roots = RootCertStore::empty();
        for authority in &authorities {
            roots.add(authority.clone()).map_err(|error| format!("is not a CA certificate ({error})"))?;
        }
        let roots = Arc::new(roots);
        let servers = WebPkiServerVerifier::builder_with_provider(roots.clone(), provider.clone())
            .build()
            .map_err(|error| error.to_string())?;
        let clients =
            WebPkiClientVerifier::builder_with_provider(roots, provider).build().map_err(|error| error.to_string())?;
        let authority_ids = authorities.iter().filter_map(|der| authority_id(der)).collect();
        Ok(Self { servers, clients, authority_ids, authorities: authorities.iter().map(|der| der.to_vec()).collect() })
    }

    /// Whether a chain is valid for a TLS client.
    pub(super) fn has_signed(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> bool {
        self.clients.verify_client_cert(leaf, intermediates, now).is_ok()
    }

    /// Verifies this process's own certificate for each TLS role that its identity needs.
    pub(super) fn check_own(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        identity: &PeerIdentity,
        now: UnixTime,
    ) -> Result<(), Error> {
        self.clients.verify_client_cert(leaf, intermediates, now)?;
        if let PeerIdentity::Node(id) = identity {
            let name = ServerName::try_from(node_name(*id)).expect("a node's name is a DNS name");
            self.servers.verify_server_cert(leaf, intermediates, &name, &[], now)?;
        }
        Ok(())
    }
}

impl fmt::Debug for Trust {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Trust")
    }
}

/// The TLS configuration for a node's inbound connections.
pub(super) fn server_config(
    credentials: &Credentials,
    clock: &Arc<dyn Clock>,
    clients: ClientCertificates,
) -> rustls::ServerConfig {
    let is_required = clients == ClientCertificates::Required;
    server_config_with(
        credentials,
        clock,
        Arc::new(DialerVerifier {
            trust: credentials.trust.clone(),
            is_required,
            accepted: credentials.accepted.clone(),
            revoked: credentials.revoked.clone(),
        }),
    )
}

/// A node's TLS configuration for HTTPS. Client certificates are optional, because callers can authenticate in other
/// ways.
pub fn https_config(credentials: &Credentials, clock: &Arc<dyn Clock>) -> rustls::ServerConfig {
    let mut config = server_config_with(
        credentials,
        clock,
        Arc::new(DialerVerifier {
            trust: credentials.trust.clone(),
            is_required: false,
            accepted: None,
            revoked: credentials.revoked.clone(),
        }),
    );
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    config
}

/// The identity in the client's certificate, once the handshake is complete.
pub fn client_identity(tls: &rustls::ServerConnection) -> Option<PeerIdentity> {
    identity_of(tls.peer_certificates()?.first()?).ok()
}

fn server_config_with(
    credentials: &Credentials,
    clock: &Arc<dyn Clock>,
    verifier: Arc<DialerVerifier>,
) -> rustls::ServerConfig {
    let builder = rustls::ServerConfig::builder_with_details(Arc::new(provider()), time_provider(clock))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("the provider has suites of TLS 1.3")
        .with_client_cert_verifier(verifier);
    let mut config = match &credentials.key {
        Some(key) => builder.with_single_cert(credentials.chain.clone(), key.clone_key()).expect(KEY_CHECKED),
        // An empty resolver fails every handshake.
        None => builder.with_cert_resolver(Arc::new(rustls::server::ResolvesServerCertUsingSni::new())),
    };
    config.alpn_protocols = CHANNELS.iter().map(|channel| alpn(*channel).to_vec()).collect();
    config.send_tls13_tickets = 0;
    config.max_early_data_size = 0;
    config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
    config
}

/// The TLS configuration for outbound connections on one channel.
pub(super) fn client_config(
    credentials: &Credentials,
    clock: &Arc<dyn Clock>,
    channel: Channel,
) -> rustls::ClientConfig {
    let verifier = Arc::new(NodeVerifier { trust: credentials.trust.clone(), revoked: credentials.revoked.clone() });
    let builder = rustls::ClientConfig::builder_with_details(Arc::new(provider()), time_provider(clock))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("the provider has suites of TLS 1.3")
        .dangerous() // stricter than the default, not laxer: see `NodeVerifier`
        .with_custom_certificate_verifier(verifier);
    let mut config = match &credentials.key {
        Some(key) => builder.with_client_auth_cert(credentials.chain.clone(), key.clone_key()).expect(KEY_CHECKED),
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![alpn(channel).to_vec()];
    config.resumption = rustls::client::Resumption::disabled();
    config.enable_early_data = false;
    config
}

/// The key for QUIC stateless resets. It is derived from the private key, so it survives a restart. A restarted node
/// can therefore reset an old connection at its first packet, and the peer need not wait for the idle timeout.
pub(super) fn reset_key(credentials: &Credentials, entropy: &dyn Entropy) -> Arc<dyn HmacKey> {
    let Some(key) = &credentials.key else {
        return Arc::new(Sha256Key(OkmBlock::new(&entropy.next_u128().to_le_bytes())));
    };
    let secret = Sha256Key(OkmBlock::new(b"stoa: key of stateless resets, 1"));
    Arc::new(Sha256Key(OkmBlock::new(secret.tag(key.secret_der()).as_ref())))
}

/// HMAC-SHA256 with the provider's implementation.
struct Sha256Key(OkmBlock);

impl Sha256Key {
    fn tag(&self, data: &[u8]) -> rustls::crypto::hmac::Tag {
        sha256_suite().hkdf_provider.hmac_sign(&self.0, data)
    }
}

pub(super) fn sha256(data: &[u8]) -> rustls::crypto::hash::Output {
    sha256_suite().common.hash_provider.hash(data)
}

fn sha256_suite() -> &'static rustls::Tls13CipherSuite {
    // The pattern is irrefutable unless another crate in the build enables TLS 1.2 in rustls.
    #[allow(irrefutable_let_patterns)]
    let SupportedCipherSuite::Tls13(suite) = cipher_suite::TLS13_AES_128_GCM_SHA256 else {
        unreachable!("the suite's name says TLS 1.3")
    };
    suite
}

impl HmacKey for Sha256Key {
    fn sign(&self, data: &[u8], signature_out: &mut [u8]) {
        signature_out.copy_from_slice(self.tag(data).as_ref());
    }

    fn signature_len(&self) -> usize {
        32
    }

    /// The comparison need not take constant time, because nothing that this key signs is ever verified with it.
    fn verify(&self, data: &[u8], signature: &[u8]) -> Result<(), quinn::crypto::CryptoError> {
        if self.tag(data).as_ref() == signature { Ok(()) } else { Err(quinn::crypto::CryptoError) }
    }
}

/// Gives rustls the wall time of `clock`.
fn time_provider(clock: &Arc<dyn Clock>) -> Arc<dyn TimeProvider> {
    Arc::new(WallClock(clock.clone()))
}

struct WallClock(Arc<dyn Clock>);

impl TimeProvider for WallClock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(unix(self.0.wall()))
    }
}

impl fmt::Debug for WallClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WallClock")
    }
}

/// Verifies a server's certificate. It must be signed by the CA, permit server authentication, have the expected name,
/// and identify exactly one node and no client.
#[derive(Debug)]
struct NodeVerifier {
    trust: Arc<Trust>,
    revoked: Option<RevocationList>,
}

impl ServerCertVerifier for NodeVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.trust
            .servers
            .verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
            .map_err(reword_error)?;
        if let Some(revoked) = &self.revoked
            && PeerCertificate::parse(end_entity, &self.trust).is_some_and(|peer| revoked.contains(&peer))
        {
            return Err(Error::General(THEIRS_REVOKED.to_owned()));
        }
        match identity_of(end_entity) {
            // Check the name against the identity too, because a wildcard name would pass the check above for every
            // node.
            Ok(PeerIdentity::Node(id)) if [ANY_NODE_NAME, &node_name(id)].contains(&&*server_name.to_str()) => {
                Ok(ServerCertVerified::assertion())
            }
            Ok(PeerIdentity::Node(id)) => {
                Err(Error::General(format!("the certificate belongs to node {id}, not {}", server_name.to_str())))
            }
            Ok(PeerIdentity::Client(principal)) => {
                Err(Error::General(format!("the certificate belongs to client {principal:?}, not a node")))
            }
            Err(reason) => Err(Error::General(format!("the certificate has no valid identity: {reason}"))),
        }
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("TLS 1.2 is not supported".to_owned()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, &algorithms())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        algorithms().supported_schemes()
    }
}

/// Verifies a dialer's certificate. It must be signed by the CA, permit client authentication, and contain an identity.
#[derive(Debug)]
struct DialerVerifier {
    trust: Arc<Trust>,
    is_required: bool,
    /// Also accepts the CAs of other clusters. If this is set, the peer must be identified with
    /// [`Authorities::identify`].
    accepted: Option<Arc<Authorities>>,
    revoked: Option<RevocationList>,
}

impl ClientCertVerifier for DialerVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.trust.clients.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let certificate = match self.trust.clients.verify_client_cert(end_entity, intermediates, now) {
            Ok(_) => PeerCertificate::parse(end_entity, &self.trust),
            Err(error) => {
                let foreign = self
                    .accepted
                    .as_ref()
                    .and_then(|authorities| authorities.identify_foreign(end_entity, intermediates, now));
                Some(foreign.ok_or_else(|| reword_error(error))?.1)
            }
        };
        if self.revoked.as_ref().zip(certificate).is_some_and(|(revoked, peer)| revoked.contains(&peer)) {
            // This error has its own TLS alert, so the dialer learns the reason over TCP too.
            return Err(CertificateError::Revoked.into());
        }
        identity_of(end_entity)
            .map_err(|reason| Error::General(format!("the certificate has no valid identity: {reason}")))?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("TLS 1.2 is not supported".to_owned()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, &algorithms())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        algorithms().supported_schemes()
    }
}

fn algorithms() -> WebPkiSupportedAlgorithms {
    web_provider().signature_verification_algorithms
}

/// Rewords a certificate error so that an operator can act on it. Over QUIC, the close frame carries the text to the
/// peer too.
fn reword_error(error: Error) -> Error {
    let Error::InvalidCertificate(reason) = error else { return error };
    use CertificateError as C;
    Error::General(match reason {
        C::UnknownIssuer | C::BadSignature => "the certificate is not signed by this cluster's CA".to_owned(),
        C::Expired | C::ExpiredContext { .. } => "the certificate has expired".to_owned(),
        C::NotValidYet | C::NotValidYetContext { .. } => "the certificate is not valid yet".to_owned(),
        C::InvalidPurpose | C::InvalidPurposeContext { .. } => {
            "the certificate may not be used in this role (a client certificate for a node, or vice versa)".to_owned()
        }
        C::NotValidForNameContext { expected, presented } => {
            let presented = presented.join(", ").replace("DnsName(\"", "").replace("\")", "");
            format!("the certificate names {presented}, not {}", expected.to_str())
        }
        C::UnsupportedSignatureAlgorithmContext { .. } | C::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "the certificate chain uses an unsupported signature algorithm".to_owned()
        }
        other => format!("the certificate was rejected: {other}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_channel_has_a_protocol_of_its_own() {
        for channel in CHANNELS {
            assert_eq!(channel_of(alpn(channel)), Some(channel));
        }
        assert_eq!(channel_of(b"stoa/1"), None);
        assert_eq!(channel_of(b"h3"), None);
    }
}
