//! Resolves the host names of nodes, at startup and then periodically, because restarted pods get new addresses.

use std::io;
use std::net::SocketAddr;
use std::sync::Weak;
use std::time::Duration;

use anyhow::Context;
use futures_util::future::join_all;
use stoa_env::{Address, Clock, RealClock, RealDisk};
use stoa_node::{Node, RootMember};
use stoa_protocol::NodeId;

use crate::config::Config;

/// How long startup waits for this node's own name to resolve. A pod's DNS record appears several seconds after it
/// starts.
const NAME_LIMIT: Duration = Duration::from_secs(60);

/// The interval between lookups.
const RESOLVE_INTERVAL: Duration = Duration::from_secs(5);

/// Resolves this node's advertised address, retrying for up to [`NAME_LIMIT`].
pub(super) async fn resolve_own(config: &Config) -> anyhow::Result<SocketAddr> {
    let start = RealClock.boot();
    let mut has_warned = false;
    loop {
        let found = config.advertise.resolve().await;
        match found.and_then(|found| reachable(&found, config)) {
            Ok(found) => return Ok(found),
            Err(error) if RealClock.boot().since(start) > NAME_LIMIT => {
                return Err(error).with_context(|| {
                    format!("resolving {}, this node's advertised address (advertise)", config.advertise)
                });
            }
            Err(error) if !has_warned => {
                tracing::warn!(target: "stoa::machine::names", name = %config.advertise, %error, "cannot resolve this node's host name yet");
                has_warned = true;
            }
            Err(_) => {}
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// Resolves the advertised name periodically and passes changes to the node, which registers them with the cluster.
pub(super) async fn watch_own(node: Weak<Node<RealDisk>>, config: Config) {
    loop {
        tokio::time::sleep(RESOLVE_INTERVAL).await;
        // During a DNS outage the last address stays in use.
        let Ok(mut found) = config.advertise.resolve().await else { continue };
        let Some(node) = node.upgrade() else { return };
        let old = node.current_info().addr;
        // DNS servers rotate their records; a different order is not a change.
        found.sort_by_key(|addr| *addr != old);
        if let Some(new) = reachable(&found, &config).ok().filter(|new| *new != old) {
            tracing::info!(target: "stoa::machine::names", name = %config.advertise, %old, %new, "this node's advertised address has changed");
            node.set_resolved_addr(new);
        }
    }
}

/// Picks an address of this node that others can reach. Many systems resolve their own host name to a loopback address.
fn reachable(found: &[SocketAddr], config: &Config) -> io::Result<SocketAddr> {
    let is_local = config.listen.ip().is_loopback() || config.advertise.socket().is_some();
    let others: Vec<SocketAddr> = found.iter().copied().filter(|addr| is_local || !addr.ip().is_loopback()).collect();
    if others.is_empty() {
        let why = format!(
            "the name resolves to {} on this host, which other machines cannot reach; check /etc/hosts",
            found[0].ip()
        );
        return Err(io::Error::new(io::ErrorKind::AddrNotAvailable, why));
    }
    Ok(if others.contains(&config.listen) { config.listen } else { preferred(&others, config) })
}

/// The initial members of the metadata group, with the addresses of those whose names resolve.
pub(super) async fn resolve_members(config: &Config) -> Vec<RootMember> {
    let members = config.root.iter().map(|member| async {
        let found = member.addr.resolve().await.inspect_err(|error| {
            tracing::warn!(target: "stoa::machine::names", node = member.node.0, name = %member.addr, %error, "cannot resolve a node's host name yet");
        });
        let addr = found.ok().map(|found| preferred(&found, config));
        RootMember { node: member.node, zone: member.zone.clone(), addr }
    });
    join_all(members).await
}

/// Prefers an address in the IP family that this node listens on.
fn preferred(found: &[SocketAddr], config: &Config) -> SocketAddr {
    let same = found.iter().find(|addr| addr.is_ipv4() == config.listen.is_ipv4());
    *same.unwrap_or(&found[0])
}

/// Periodically resolves the names of the initial members and passes their addresses to the node, until it is dropped.
pub(super) async fn watch(node: Weak<Node<RealDisk>>, config: Config) {
    let named: Vec<(NodeId, &Address)> = config
        .root
        .iter()
        .filter(|member| member.addr.socket().is_none())
        .map(|member| (member.node, &member.addr))
        .collect();
    while !named.is_empty() {
        tokio::time::sleep(RESOLVE_INTERVAL).await;
        for (member, name) in &named {
            // A name that does not resolve belongs to a node that is down for now.
            let Ok(found) = name.resolve().await else { continue };
            let Some(node) = node.upgrade() else { return };
            node.set_configured_addr(*member, preferred(&found, &config));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loopback_address_is_not_advertised_to_other_machines() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.yaml");
        let config = |listen: &str, advertise: &str| {
            let root = (1..=3).map(|node| format!("  - {{node: {node}, zone: z{node}, addr: \"n{node}:7001\"}}\n"));
            let text = format!(
                "cluster: {{name: demo, id: {:032x}}}\nnode: 1\nzone: z1\nlisten: {listen}\nadvertise: {advertise}\ndata_dir: d\ntls: {{dir: c}}\n\
                 root:\n{}",
                7,
                root.collect::<String>()
            );
            std::fs::write(&path, text).unwrap();
            Config::load(&path).unwrap()
        };
        let addr = |text: &str| text.parse::<SocketAddr>().unwrap();
        let (own, real) = (addr("127.0.1.1:7001"), addr("10.1.2.3:7001"));
        let named = config("0.0.0.0:7001", "n1:7001");
        assert_eq!(reachable(&[own, real], &named).unwrap(), real);
        let stale = addr("10.9.9.9:7001");
        assert_eq!(reachable(&[stale, real], &config("10.1.2.3:7001", "n1:7001")).unwrap(), real);
        let error = reachable(&[own], &named).unwrap_err().to_string();
        assert!(error.contains("127.0.1.1") && error.contains("/etc/hosts"), "{error}");
        assert_eq!(reachable(&[own], &config("127.0.0.1:7001", "n1:7001")).unwrap(), own);
    }
}
