//! The HTTP client for external servers that the configuration names: the token issuer and the trace collector.

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use stoa_env::transport::quic::web_provider;
use ureq::Agent;
use ureq::http::Uri;
use ureq::tls::{PemItem, RootCerts, TlsConfig, parse_pem};

/// The timeout of a request, including its response.
const LIMIT: Duration = Duration::from_secs(10);

/// Whether the host of a URL is this machine.
pub fn is_local(url: &Uri) -> bool {
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    host.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// A blocking client for the server of `url`. It follows no redirects, and trusts the CAs in `ca`, or else the public
/// ones.
pub fn agent(url: &Uri, ca: Option<&Path>) -> anyhow::Result<Agent> {
    let mut agent = Agent::config_builder().timeout_global(Some(LIMIT)).max_redirects(0);
    if is_local(url) {
        agent = agent.proxy(None);
    }
    let mut tls = TlsConfig::builder().unversioned_rustls_crypto_provider(Arc::new(web_provider()));
    if let Some(ca) = ca {
        let (reading, mut authorities) = (|| format!("reading {}", ca.display()), Vec::new());
        for item in parse_pem(&std::fs::read(ca).with_context(reading)?) {
            if let PemItem::Certificate(authority) = item.with_context(reading)? {
                authorities.push(authority);
            }
        }
        tls = tls.root_certs(RootCerts::new_with_certs(&authorities));
    }
    Ok(agent.tls_config(tls.build()).build().new_agent())
}
