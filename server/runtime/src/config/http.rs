//! The HTTP port of a node, and where its spans go.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Deserializer};
use ureq::http::Uri;

use super::{ConfigProblem, Listen, OidcConfig};

/// A port for the REST interface, health, metrics and the console.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HttpConfig {
    /// Its address; port 0 takes a free one.
    #[serde(deserialize_with = "address")]
    pub listen: SocketAddr,
    /// Whether it speaks TLS, with the node's certificate; unless given, wherever it is not on loopback.
    pub tls: Option<bool>,
    /// Whether those without a key, token or certificate come in, as the principal `guest`. On loopback alone.
    #[serde(default)]
    pub guests: bool,
    /// Whether metrics, which name views and groups, are told to anybody; unless given, on loopback.
    pub open_metrics: Option<bool>,
    /// Who sees the metrics of all projects, besides `admin`. Default: every certificate holder.
    pub metrics_readers: Option<Vec<String>>,
    /// For how long a node that is told to end says that it is not ready, and answers all the same.
    #[serde(default = "drain_s")]
    pub drain_s: u8,
    /// How people sign in to the console at the issuer of `oidc`.
    pub login: Option<LoginConfig>,
    /// Whether it also has the REST interface of RonDB, for clients of Hopsworks.
    #[serde(default)]
    pub rondb: bool,
}

fn address<'de, D: Deserializer<'de>>(input: D) -> Result<SocketAddr, D::Error> {
    Listen::deserialize(input).map(|listen| listen.0)
}

/// Balancers hear of a pod's end within a second or two.
fn drain_s() -> u8 {
    2
}

/// The console as a client of the issuer.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LoginConfig {
    /// Where people open the console.
    pub url: WebUrl,
    /// A file with the client's secret, if it has one.
    pub secret_file: Option<PathBuf>,
    /// What is asked for; `openid email profile` unless given.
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

/// A collector of OpenTelemetry.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TracesConfig {
    /// Where it takes OTLP over HTTP, with or without `/v1/traces`.
    pub endpoint: WebUrl,
    /// The authorities of its certificate, as PEM; the public ones unless given.
    pub ca: Option<PathBuf>,
    /// One of so many HTTP requests that come without a trace begins one; none unless given.
    #[serde(default)]
    pub one_in: u64,
    /// Headers for each request to the collector.
    #[serde(default)]
    pub headers: BTreeMap<String, String>,
}

/// An `http://` or `https://` address, without a slash at its end.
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
    /// Whether the port speaks TLS.
    pub fn has_tls(&self) -> bool {
        self.tls.unwrap_or(!self.listen.ip().is_loopback())
    }

    /// Checked, and with paths that are relative to `base`.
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
