//! The registry client's properties. Messages never contain the value of a credential.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use ureq::tls::{Certificate, ClientCert, PrivateKey, RootCerts, TlsConfig};

/// Optional on the `basic.auth.` and `bearer.auth.` properties, as in Confluent's clients.
const PREFIX: &str = "schema.registry.";
const SUPPORTED: &str = "basic.auth.user.info, bearer.auth.token, bearer.auth.logical.cluster, \
                         bearer.auth.identity.pool.id and schema.registry.ssl.{ca,certificate,key}.location";

pub struct Settings {
    pub authorization: Option<String>,
    pub headers: Vec<(&'static str, String)>,
    pub tls: TlsConfig,
}

impl Settings {
    pub fn new(properties: &[(String, String)]) -> Result<Self, String> {
        let mut left: BTreeMap<&str, &str> =
            properties.iter().map(|(name, value)| (name.strip_prefix(PREFIX).unwrap_or(name), value.trim())).collect();
        let mut take = |name| left.remove(name).filter(|value| !value.is_empty());
        // The caller has chosen the URLs.
        take("url");
        for name in ["basic.auth.credentials.source", "bearer.auth.credentials.source"] {
            if take(name).is_some_and(|source| !matches!(source, "URL" | "USER_INFO" | "STATIC_TOKEN")) {
                return Err(format!("unsupported {name}; expected URL, USER_INFO or STATIC_TOKEN"));
            }
        }
        let authorization = match (take("basic.auth.user.info"), take("bearer.auth.token")) {
            (Some(_), Some(_)) => return Err("set only one of basic.auth.user.info and bearer.auth.token".to_owned()),
            (Some(info), _) if !info.contains(':') => {
                return Err("basic.auth.user.info must be USER:PASSWORD".to_owned());
            }
            (info, token) => info.map(|info| basic(info.as_bytes())).or(token.map(|token| format!("Bearer {token}"))),
        };
        let headers = [
            ("target-sr-cluster", "bearer.auth.logical.cluster"),
            ("Confluent-Identity-Pool-Id", "bearer.auth.identity.pool.id"),
        ];
        let headers = headers.into_iter().filter_map(|(header, name)| Some((header, take(name)?.to_owned()))).collect();
        #[allow(deprecated, reason = "rustls deprecates ring for its lack of post-quantum key exchange")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let mut tls = TlsConfig::builder().unversioned_rustls_crypto_provider(provider.clone());
        if let Some(path) = take("ssl.ca.location") {
            tls = tls.root_certs(RootCerts::new_with_certs(&for_ureq(&certificates(path)?)));
        }
        let identity = match (take("ssl.certificate.location"), take("ssl.key.location")) {
            (Some(chain), key) => Some(identity(chain, key.unwrap_or(chain), &provider)?),
            (None, Some(_)) => {
                return Err(format!("{PREFIX}ssl.key.location requires {PREFIX}ssl.certificate.location"));
            }
            (None, None) => None,
        };
        if let Some((name, _)) =
            properties.iter().find(|(name, _)| left.contains_key(name.strip_prefix(PREFIX).unwrap_or(name)))
        {
            return Err(format!("unsupported schema registry property {name}; the supported ones are {SUPPORTED}"));
        }
        Ok(Self { authorization, headers, tls: tls.client_cert(identity).build() })
    }
}

/// The `Authorization` header for `USER:PASSWORD`.
pub fn basic(user_info: &[u8]) -> String {
    format!("Basic {}", BASE64.encode(user_info))
}

fn identity(chain_path: &str, key_path: &str, provider: &CryptoProvider) -> Result<ClientCert, String> {
    let (chain, pem) = (certificates(chain_path)?, read(key_path)?);
    let no_key = || format!("{key_path} has no unencrypted private key in PEM format");
    // ureq would panic on the first request if they do not belong together.
    CertifiedKey::from_der(chain.clone(), PrivateKeyDer::from_pem_slice(&pem).map_err(|_| no_key())?, provider)
        .map_err(|error| {
            format!("the key in {key_path} cannot be used with the certificate in {chain_path}: {error}")
        })?;
    Ok(ClientCert::new_with_certs(&for_ureq(&chain), PrivateKey::from_pem(&pem).map_err(|_| no_key())?))
}

fn certificates(path: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    let certificates: Option<Vec<_>> = CertificateDer::pem_slice_iter(&read(path)?).map(Result::ok).collect();
    certificates.filter(|all| !all.is_empty()).ok_or_else(|| format!("{path} has no certificates in PEM format"))
}

fn for_ureq(certificates: &[CertificateDer<'_>]) -> Vec<Certificate<'static>> {
    certificates.iter().map(|der| Certificate::from_der(der).to_owned()).collect()
}

fn read(path: &str) -> Result<Vec<u8>, String> {
    std::fs::read(path).map_err(|error| format!("cannot read {path}: {error}"))
}
