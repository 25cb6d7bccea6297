//! The `http` and `traces` sections.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Deserializer};
use ureq::http::Uri;

use super::{ConfigProblem, Listen, OidcConfig};

/// The HTTP server, which provides the REST API, health checks, metrics and the console.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HttpConfig {
    /// The listen address. Port 0 selects a free port.
    #[serde(deserialize_with = "address")]
    pub listen: SocketAddr,
    /// Whether to use TLS, with the node's certificate. Default: yes, except on loopback.
    pub tls: Option<bool>,
    /// Whether to admit callers without a key, token or certificate, as the principal `guest`. Only allowed on
    /// loopback.
    #[serde(default)]
    pub guests: bool,
    /// Whether metrics, which name views and feature groups, need no authentication. Default: only on loopback.
    pub open_metrics: Option<bool>,
    /// Who sees the metrics of all projects, besides `admin`. Default: every certificate holder.
    pub metrics_readers: Option<Vec<String>>,
    /// How long a stopping node keeps serving requests while it reports that it is not ready.
    #[serde(default = "drain_s")]
    pub drain_s: u8,
    /// Single sign-on for the console, through the issuer in `oidc`.
    pub login: Option<LoginConfig>,
    /// Whether to also serve RonDB's REST API, for Hopsworks clients.
    #[serde(default)]
    pub rondb: bool,
}

fn address<'de, D: Deserializer<'de>>(input: D) -> Result<SocketAddr, D::Error> {
    Listen::deserialize(input).map(|listen| listen.0)
}

/// Load balancers notice within a second or two that a pod is terminating.
fn drain_s() -> u8 {
    2
}

/// The console's registration as an OpenID Connect client.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LoginConfig {
    /// The console's public URL.
    pub url: WebUrl,
    /// A file with the client's secret, if it has one.
    pub secret_file: Option<PathBuf>,
    /// The scopes to request. Default: `openid email profile`.
    pub scope: Option<String>,
    /// The client ID, which is also an accepted audience. Default: `oidc.audience`.
    pub client_id: Option<String>,
    /// How to send the secret. Default: as the issuer's discovery document says.
    pub auth_method: Option<ClientAuthMethod>,
}

/// How the console authenticates to the issuer's token endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ClientAuthMethod {
    /// In the `Authorization` header.
    ClientSecretBasic,
    /// In the request body.
    ClientSecretPost,
}

/// An OpenTelemetry collector.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TracesConfig {
    /// Its OTLP/HTTP URL, with or without `/v1/traces`.
    pub endpoint: WebUrl,
    /// A PEM file with the CAs that verify its certificate. Default: the public CAs.
    pub ca: Option<PathBuf>,
    /// Starts a trace for one in this many HTTP requests that have none. Default: 0, which starts none.
    #[serde(default)]
    pub one_in: u64,
    /// Headers for each request to the collector.
    #[serde(default)]
    pub headers: BTreeMap<String, String>,
}

/// An `http://` or `https://` URL without a trailing slash.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct WebUrl(pub String);

impl TryFrom<String> for WebUrl {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        match text.parse::<Uri>().is_ok_and(|url| matches!(url.scheme_str(), Some("http" | "https"))) {
            true => Ok(Self(text.trim_end_matches('/').to_owned())),
            false => Err(format!("invalid URL {text:?}; it must start with http:// or https://")),
        }
    }
}

impl HttpConfig {
    /// Whether the server uses TLS.
    pub fn has_tls(&self) -> bool {
        self.tls.unwrap_or(!self.listen.ip().is_loopback())
    }

    /// Validates the section and resolves its paths against `base`.
    pub(super) fn resolve(mut self, base: &Path, oidc: Option<&OidcConfig>) -> Result<Self, ConfigProblem> {
        if self.guests && !self.listen.ip().is_loopback() {
            return Err(ConfigProblem::Guests { listen: self.listen });
        }
        if let Some(login) = &mut self.login {
            oidc.ok_or(ConfigProblem::Login)?;
            login.secret_file = login.secret_file.as_ref().map(|file| base.join(file));
        }
        Ok(self)
    }
}
