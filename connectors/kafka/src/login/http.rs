//! Requests to token issuers and credential services.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use ureq::Agent;
use ureq::http::{Request, Response};
use ureq::tls::{PemItem, RootCerts, TlsConfig, parse_pem};

const TIMEOUT: Duration = Duration::from_secs(10);
/// Tokens have a few kilobytes.
const RESPONSE_BYTES_MAX: u64 = 1 << 20;
/// All that is shown of an error response, in which a server may echo credentials.
const ERROR_CODES: &[&str] = &[
    "invalid_client",
    "invalid_grant",
    "invalid_request",
    "invalid_scope",
    "unauthorized_client",
    "unsupported_grant_type",
    "AccessDenied",
    "ExpiredToken",
    "InvalidClientTokenId",
    "InvalidIdentityToken",
    "SignatureDoesNotMatch",
    "Throttling",
];

/// Contains no secret.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct HttpError(String);

#[derive(Debug, Clone)]
pub struct Http(Agent);

impl Http {
    /// Trusts the certificates in a PEM file: by default `SSL_CERT_FILE`, or else Mozilla's roots.
    pub fn new(ca_file: Option<String>) -> anyhow::Result<Self> {
        #[allow(deprecated, reason = "rustls deprecates ring for its lack of post-quantum key exchange")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let mut tls = TlsConfig::builder().unversioned_rustls_crypto_provider(provider);
        if let Some(path) = ca_file.or_else(|| std::env::var("SSL_CERT_FILE").ok().filter(|path| !path.is_empty())) {
            let pem = std::fs::read(&path).with_context(|| format!("reading {path}"))?;
            let roots = Vec::from_iter(parse_pem(&pem).map_while(Result::ok).filter_map(|item| match item {
                PemItem::Certificate(certificate) => Some(certificate),
                _ => None,
            }));
            ensure!(!roots.is_empty(), "{path} has no certificates in PEM format");
            tls = tls.root_certs(RootCerts::new_with_certs(&roots));
        }
        let config = Agent::config_builder().timeout_global(Some(TIMEOUT)).http_status_as_error(false).max_redirects(0);
        Ok(Self(config.tls_config(tls.build()).build().new_agent()))
    }

    /// Any status but 200 is an error.
    pub fn send(&self, mut request: Request<Vec<u8>>) -> Result<Response<Vec<u8>>, HttpError> {
        let host = request.uri().host().unwrap_or_default().to_owned();
        let failed = |error| match error {
            ureq::Error::BadUri(_) => HttpError("invalid URL".into()),
            error => HttpError(format!("{host}: {error}")),
        };
        // Such services are local, and a proxy would see the credentials.
        if request.uri().scheme_str() == Some("http") {
            request = self.0.configure_request(request).proxy(None).build();
        }
        let response = if request.method() == "GET" { self.0.run(request.map(drop)) } else { self.0.run(request) };
        let (head, mut body) = response.map_err(failed)?.into_parts();
        let body = body.with_config().limit(RESPONSE_BYTES_MAX).read_to_vec().map_err(failed)?;
        if head.status != 200 {
            let text = String::from_utf8_lossy(&body);
            let code = ERROR_CODES.iter().find(|code| text.contains(**code)).map(|code| format!(" ({code})"));
            return Err(HttpError(format!("{host}: HTTP {}{}", head.status.as_u16(), code.unwrap_or_default())));
        }
        Ok(Response::from_parts(head, body))
    }
}
