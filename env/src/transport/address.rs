//! Network addresses that may contain a host name.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::str::FromStr;
use std::time::Duration;

/// The longest name that DNS allows.
const NAME_BYTES_MAX: usize = 253;

/// The timeout for name resolution. The system resolver usually waits 5 s for a dead name server before it tries the
/// next.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(15);

/// `IP:PORT` or `NAME:PORT`. Use a name for a process whose IP address changes on restart, as in a Kubernetes pod.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Address {
    /// An IP address and port.
    Socket(SocketAddr),
    /// A host name, which must be resolved, and a port.
    Named {
        /// The host name.
        host: String,
        /// The port.
        port: u16,
    },
}

impl Address {
    /// The socket address, unless this is a host name.
    pub fn socket(&self) -> Option<SocketAddr> {
        match self {
            Self::Socket(addr) => Some(*addr),
            Self::Named { .. } => None,
        }
    }

    /// Resolves the address. The result has at least one entry.
    ///
    /// # Errors
    /// If the name is unknown, or the resolver does not respond within 15 s.
    pub async fn resolve(&self) -> io::Result<Vec<SocketAddr>> {
        let (host, port) = match self {
            Self::Socket(addr) => return Ok(vec![*addr]),
            Self::Named { host, port } => (host.as_str(), *port),
        };
        let found = crate::timeout(RESOLVE_TIMEOUT, tokio::net::lookup_host((host, port))).await;
        let timed_out = |_| io::Error::new(io::ErrorKind::TimedOut, format!("no response within {RESOLVE_TIMEOUT:?}"));
        let found: Vec<_> = found.map_err(timed_out)??.collect();
        if found.is_empty() {
            return Err(io::Error::new(io::ErrorKind::NotFound, format!("{host} has no address")));
        }
        Ok(found)
    }
}

impl From<SocketAddr> for Address {
    fn from(addr: SocketAddr) -> Self {
        Self::Socket(addr)
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Socket(addr) => addr.fmt(f),
            Self::Named { host, port } => write!(f, "{host}:{port}"),
        }
    }
}

/// The string is not a valid [`Address`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a valid address; use IP:PORT or NAME:PORT, such as 10.0.0.1:7001 or stoa-1.example.com:7001")]
pub struct InvalidAddress(String);

impl FromStr for Address {
    type Err = InvalidAddress;

    fn from_str(text: &str) -> Result<Self, InvalidAddress> {
        if let Ok(addr) = text.parse() {
            return Ok(Self::Socket(addr));
        }
        let named = || {
            let (host, port) = text.rsplit_once(':')?;
            let is_name = |label: &str| {
                !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
            };
            // The last label must contain a letter. Otherwise the host is a mistyped IP address.
            let last = host.trim_end_matches('.').rsplit('.').next()?;
            let is_valid = host.len() <= NAME_BYTES_MAX
                && host.strip_suffix('.').unwrap_or(host).split('.').all(is_name)
                && last.bytes().any(|byte| byte.is_ascii_alphabetic());
            is_valid.then_some(Self::Named { host: host.to_owned(), port: port.parse().ok()? })
        };
        named().ok_or_else(|| InvalidAddress(text.to_owned()))
    }
}

impl TryFrom<String> for Address {
    type Error = InvalidAddress;

    fn try_from(text: String) -> Result<Self, InvalidAddress> {
        text.parse()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_and_host_names_parse_and_round_trip() {
        for text in ["10.0.0.1:7001", "[::1]:7001"] {
            assert!(text.parse::<Address>().unwrap().socket().is_some(), "{text}");
        }
        for text in ["localhost:7001", "stoa-1.stoa.shop.svc.cluster.local:7001", "a_b.example.:1"] {
            let address: Address = text.parse().unwrap();
            assert_eq!((address.to_string().as_str(), address.socket()), (text, None));
        }
        for text in
            ["localhost", "10.0.0.300:7001", ":7001", "a..b:1", "a b:1", "host:70000", "::1:7001", "https://a:1", ""]
        {
            assert!(text.parse::<Address>().is_err(), "{text}");
        }
    }

    #[tokio::test]
    async fn a_known_name_resolves_and_an_unknown_one_fails() {
        let found = "localhost:7001".parse::<Address>().unwrap().resolve().await.unwrap();
        assert!(found.iter().all(|addr| addr.ip().is_loopback() && addr.port() == 7_001), "{found:?}");
        assert!("no-such-host.invalid:1".parse::<Address>().unwrap().resolve().await.is_err());
    }
}
