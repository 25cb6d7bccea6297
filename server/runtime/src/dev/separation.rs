//! Cuts a copied directory off from the nodes of its original.
//!
//! The copy keeps the cluster ID, and its metadata has the original's addresses until its nodes have reported theirs.
//! So only a new CA keeps the two clusters apart, and it must come before new ports let both run at once.

use std::net::{SocketAddr, UdpSocket};
use std::path::Path;

use anyhow::{Context, ensure};
use stoa_env::{Clock, RealClock};

use super::directory::{HISTORY_DIR, Place, config_file, free_addresses, replace};
use crate::certs::ensure_local;
use crate::config::TlsConfig;

impl Place {
    /// Whether the nodes cannot listen as they are configured, also because [`Self::change_ports`] was interrupted.
    pub(super) fn needs_other_ports(&self) -> bool {
        self.nodes.iter().any(|node| node.root != self.nodes[0].root || UdpSocket::bind(node.listen).is_err())
    }

    /// Replaces the CA and all certificates. It can be repeated after an interruption.
    pub(super) fn replace_certificates(&self) -> anyhow::Result<()> {
        self.check_self_contained()?;
        let (certs, mut principals) = (self.certs(), Vec::new());
        if !certs.exists() {
            return Ok(());
        }
        // A key without a certificate gets a new one, but a certificate without its key is an error.
        for entry in certs.read_dir()? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            principals
                .extend(name.strip_prefix("client-").and_then(|rest| rest.strip_suffix(".key")).map(str::to_owned));
            if Path::new(&name).extension().is_some_and(|extension| extension == "pem") {
                std::fs::remove_file(certs.join(name))?;
            }
        }
        if certs.join("ca.key").exists() {
            std::fs::remove_file(certs.join("ca.key"))?;
        }
        ensure_local(&certs, None, &Vec::from_iter(principals.iter().map(String::as_str)), RealClock.wall())?;
        Ok(())
    }

    /// Gives the nodes free ports, and keeps the rest of their configurations.
    pub(super) fn change_ports(&self) -> anyhow::Result<Self> {
        let addrs = free_addresses()?;
        for (at, config) in self.nodes.iter().enumerate() {
            let members = config.root.iter().zip(&addrs).filter_map(|(old, new)| Some((old.addr.socket()?, *new)));
            let changes = Vec::from_iter(members.chain([(config.listen, addrs[at])]));
            let file = config_file(&self.dir, at + 1);
            replace(&file, replace_addresses(&std::fs::read_to_string(&file)?, &changes).as_bytes())?;
        }
        Self::open(&self.dir)?.context("cannot find the changed node configurations")
    }

    /// A link or a setting that leads out of the directory leads to the same files in the original.
    fn check_self_contained(&self) -> anyhow::Result<()> {
        let dir = self.dir.canonicalize()?;
        let node_dirs = self.nodes.iter().map(|node| node.data_dir.clone());
        for path in node_dirs.chain([self.certs(), self.dir.join(HISTORY_DIR)]) {
            let Ok(target) = path.canonicalize() else { continue };
            ensure!(
                target.starts_with(&dir),
                "it would share {} with the original; copy those files into {}, in place of the link or setting",
                target.display(),
                self.dir.display()
            );
        }
        for node in &self.nodes {
            let is_own = matches!(&node.tls, TlsConfig::Dir { dir, create: true }
                if dir.canonicalize().ok() == self.certs().canonicalize().ok());
            ensure!(
                is_own,
                "it needs its own certificates; set `tls: {{dir: certs, create: true}}` for node {}",
                node.node
            );
        }
        Ok(())
    }
}

/// Replaces whole addresses only: one can be a prefix of another.
fn replace_addresses(text: &str, changes: &[(SocketAddr, SocketAddr)]) -> String {
    let is_separator = |character: char| !(character.is_ascii_digit() || ".:[]".contains(character));
    let replace = |piece: &str| {
        let word = piece.trim_end_matches(is_separator);
        let change = changes.iter().find(|(old, _)| word.parse() == Ok(*old));
        change.map_or_else(|| piece.to_owned(), |(_, new)| piece.replacen(word, &new.to_string(), 1))
    };
    text.split_inclusive(is_separator).map(replace).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_addresses_are_replaced_and_each_once() {
        let addr = |port: u16| SocketAddr::from(([127, 0, 0, 1], port));
        let changes = [(addr(1000), addr(2000)), (addr(2000), addr(3000))];
        let text = "listen: 127.0.0.1:1000\nroot: [{addr: \"127.0.0.1:2000\"}, {addr: 127.0.0.1:10001}]";
        let expected = "listen: 127.0.0.1:2000\nroot: [{addr: \"127.0.0.1:3000\"}, {addr: 127.0.0.1:10001}]";
        assert_eq!(replace_addresses(text, &changes), expected);
    }
}
