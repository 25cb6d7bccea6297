//! HTTP requests to the servers of a registry.

use std::net::IpAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use serde_json::Value as Json;
use ureq::Agent;
use ureq::http::Uri;

use super::settings::{Settings, basic};
use crate::Failure;

/// For a request and its response.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Confluent Cloud limits a schema to 1 MB.
const RESPONSE_BYTES_MAX: u64 = 4 << 20;
/// The registry's codes for a subject, version or schema that does not exist. A wrong URL has another one.
const NOT_FOUND: [i64; 3] = [40401, 40402, 40403];

pub struct Client {
    servers: Vec<Server>,
    /// The server that answered last, which is asked first.
    preferred: AtomicUsize,
}

struct Server {
    /// Without credentials or a trailing slash.
    url: String,
    headers: Vec<(&'static str, String)>,
    agent: Agent,
}

impl Client {
    pub fn new(urls: &str, properties: &[(String, String)]) -> Result<Self, String> {
        let settings = Settings::new(properties)?;
        let servers = urls.split(',').map(|url| Server::new(url.trim(), &settings)).collect::<Option<_>>();
        // The URL is not repeated, since it may contain a password.
        let servers =
            servers.ok_or("invalid schema registry URL; expected http[s]://[USER:PASSWORD@]HOST[:PORT][/PATH]")?;
        Ok(Self { servers, preferred: AtomicUsize::new(0) })
    }

    pub fn urls(&self) -> impl Iterator<Item = &str> {
        self.servers.iter().map(|server| server.url.as_str())
    }

    /// `None` if the registry does not have it. All servers are asked before that is believed, since one may lag.
    pub fn get<T>(&self, path: &str, parse: impl Fn(&Json) -> Option<T>) -> Result<Option<T>, Failure> {
        let (first, mut problems) = (self.preferred.load(Ordering::Relaxed), Vec::new());
        for at in (first..self.servers.len()).chain(0..first) {
            let server = &self.servers[at];
            match server.get(path, &parse) {
                Ok(Some(found)) => {
                    self.preferred.store(at, Ordering::Relaxed);
                    return Ok(Some(found));
                }
                Ok(None) => {}
                Err(why) => problems.push(format!("{}: {why}", server.url)),
            }
        }
        if problems.is_empty() {
            return Ok(None);
        }
        Err(Failure::Unavailable(format!("the schema registry is unavailable: {}", problems.join("; "))))
    }
}

impl Server {
    fn new(url: &str, settings: &Settings) -> Option<Self> {
        let (scheme, rest) = url.split_once("://").filter(|(scheme, _)| matches!(*scheme, "http" | "https"))?;
        let (user_info, rest) = rest.rsplit_once('@').map_or((None, rest), |(user, rest)| (Some(user), rest));
        let url = format!("{scheme}://{}", rest.trim_end_matches('/'));
        let uri: Uri = url.parse().ok().filter(|_| !rest.contains(['?', '#']))?;
        let host = uri.host().filter(|host| !host.is_empty())?;
        if uri.authority()?.as_str() != host && uri.port().is_none() {
            return None;
        }
        let mut headers = settings.headers.clone();
        let authorization = user_info.map(|info| basic(&unescape(info))).or_else(|| settings.authorization.clone());
        headers.extend(authorization.map(|value| ("Authorization", value)));
        let mut config = Agent::config_builder()
            .timeout_global(Some(TIMEOUT))
            .http_status_as_error(false)
            .max_redirects(0)
            .tls_config(settings.tls.clone());
        if host == "localhost" || host.trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.is_loopback()) {
            config = config.proxy(None);
        }
        Some(Self { url, headers, agent: config.build().new_agent() })
    }

    /// Errors do not quote the response, in which a proxy may echo credentials.
    fn get<T>(&self, path: &str, parse: impl Fn(&Json) -> Option<T>) -> Result<Option<T>, String> {
        let mut request = self.agent.get(format!("{}{path}", self.url));
        request = request.header("Accept", "application/vnd.schemaregistry.v1+json, application/json");
        for (name, value) in &self.headers {
            request = request.header(*name, value);
        }
        let mut response = request.call().map_err(|error| error.to_string())?;
        let body = response.body_mut().with_config().limit(RESPONSE_BYTES_MAX).read_to_vec();
        let json: Json = serde_json::from_slice(&body.map_err(|error| error.to_string())?).unwrap_or_default();
        match response.status().as_u16() {
            200 => {
                parse(&json).map(Some).ok_or_else(|| "the response is not from a schema registry; check the URL".into())
            }
            404 if json["error_code"].as_i64().is_some_and(|code| NOT_FOUND.contains(&code)) => Ok(None),
            status @ (300..=399 | 404) => Err(format!("HTTP {status}; check the URL, including its path")),
            status @ (401 | 403) => Err(format!("HTTP {status}; check basic.auth.user.info or bearer.auth.token")),
            status => Err(format!("HTTP {status}")),
        }
    }
}

/// Percent-encodes a path segment.
pub fn escape(text: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
    text.bytes()
        .map(|byte| if is_plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") })
        .collect()
}

fn unescape(text: &str) -> Vec<u8> {
    let mut parts = text.split('%');
    let mut bytes = Vec::from(parts.next().unwrap_or_default());
    for part in parts {
        match part.get(..2).and_then(|digits| u8::from_str_radix(digits, 16).ok()) {
            Some(byte) => bytes.extend([byte].into_iter().chain(part.bytes().skip(2))),
            None => bytes.extend("%".bytes().chain(part.bytes())),
        }
    }
    bytes
}
