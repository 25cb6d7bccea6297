//! Loads this node's certificates, reloads them when they change, and warns before they expire.
//!
//! To renew a certificate, replace its files. They are reread every [`RELOAD_INTERVAL`]. New connections use the new
//! certificate, and existing ones stay open. While the files are unreadable or unusable, such as a partial update or
//! another node's certificate, the current certificate stays in use. If that lasts, it is a fault of the node.

use std::path::PathBuf;
use std::sync::Weak;
use std::time::Duration;

use anyhow::Context;
use stoa_env::transport::revocation::RevocationList;
use stoa_env::{BootTime, Clock, Credentials, PeerIdentity, QuicTransport, RealClock, RealDisk};
use stoa_node::Node;
use stoa_protocol::NodeId;
use tokio::sync::watch;

use crate::blocking::run_on_thread;
use crate::certs::ensure_local;
use crate::config::{Config, TlsConfig};

/// The clients that get certificates in a local cluster.
const LOCAL_PRINCIPALS: [&str; 2] = ["admin", "app"];

/// How often the files are reread. An operator who has just replaced them soon sees the result in the log.
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);

/// How long before expiry the warnings start.
const WARN_BEFORE: Duration = Duration::from_hours(30 * 24);

/// How often the warning is repeated.
const WARN_EVERY: Duration = Duration::from_hours(24);

/// A node's certificates.
pub(super) struct Certificates {
    node: NodeId,
    files: Files,
    credentials: watch::Sender<Credentials>,
    /// Shared by all transports of the node, across renewals.
    revoked: RevocationList,
    /// The file contents that the current credentials came from.
    contents: Vec<Vec<u8>>,
}

#[derive(Clone)]
struct Files {
    ca: PathBuf,
    cert: PathBuf,
    key: PathBuf,
}

impl Files {
    fn of(config: &Config) -> anyhow::Result<Self> {
        Ok(match &config.tls {
            TlsConfig::Dir { dir, create: true } => {
                let local = ensure_local(dir, Some(config.node.0), &LOCAL_PRINCIPALS, RealClock.wall())?;
                let files = local.node.context("no node certificate was issued")?;
                Self { ca: local.ca, cert: files.cert, key: files.key }
            }
            TlsConfig::Dir { dir, create: false } => {
                let file = |end: &str| dir.join(format!("node-{}.{end}", config.node));
                Self { ca: dir.join("ca.pem"), cert: file("pem"), key: file("key") }
            }
            TlsConfig::Files { ca, cert, key } => Self { ca: ca.clone(), cert: cert.clone(), key: key.clone() },
        })
    }

    fn contents(&self) -> anyhow::Result<Vec<Vec<u8>>> {
        let read = |path: &PathBuf| std::fs::read(path).with_context(|| format!("cannot read {}", path.display()));
        [&self.ca, &self.cert, &self.key].into_iter().map(read).collect()
    }

    async fn read_in_background(self) -> anyhow::Result<Vec<Vec<u8>>> {
        run_on_thread("certificates", move || self.contents()).await?
    }

    /// Loads the credentials, and checks that they belong to `node`.
    fn credentials(&self, node: NodeId) -> anyhow::Result<Credentials> {
        let credentials =
            Credentials::from_pem_files(&self.ca, &self.cert, &self.key, RealClock.wall()).context("tls")?;
        anyhow::ensure!(
            *credentials.identity() == PeerIdentity::Node(node.0),
            "tls: {} is the certificate of {}, but this node is configured as node {node}; use this node's own \
             certificate",
            self.cert.display(),
            match credentials.identity() {
                PeerIdentity::Node(other) => format!("node {other}"),
                PeerIdentity::Client(principal) => format!("client {principal}"),
            },
        );
        Ok(credentials)
    }
}

impl Certificates {
    /// Loads the configured certificates, which must belong to the configured node.
    pub(super) fn of(config: &Config) -> anyhow::Result<Self> {
        let files = Files::of(config)?;
        // Read the contents before loading, so that a replacement in between is detected at the next reload.
        let contents = files.contents().unwrap_or_default();
        let revoked = RevocationList::default();
        let credentials = watch::Sender::new(files.credentials(config.node)?.with_revocation_list(revoked.clone()));
        Ok(Self { node: config.node, files, credentials, revoked, contents })
    }

    pub(super) fn credentials(&self) -> Credentials {
        self.credentials.borrow().clone()
    }

    /// Subscribes to the current credentials and their renewals.
    pub(super) fn watch(&self) -> watch::Receiver<Credentials> {
        self.credentials.subscribe()
    }

    /// Reloads the certificates of `transport`, tells the node of problems, and warns about expiry. Never returns.
    pub(super) async fn renew(mut self, node: Weak<Node<RealDisk>>, transport: QuicTransport) {
        let mut warned: Option<BootTime> = None;
        let mut last_problem = None;
        loop {
            let now = RealClock.boot();
            let (from, until) = self.credentials.borrow().validity();
            let (left_us, lifetime_us) = (until.0 - RealClock.wall().0, until.0 - from.0);
            // For a short-lived certificate, warn only in the last third of its lifetime.
            if left_us < (WARN_BEFORE.as_micros() as i64).min(lifetime_us / 3)
                && warned.is_none_or(|at| now.since(at) >= WARN_EVERY)
            {
                warned = Some(now);
                let (cert, days) = (self.files.cert.display(), left_us / 86_400_000_000);
                tracing::warn!(target: "stoa::machine::certificates", %cert, days, "the node certificate or a CA in its chain expires soon; replace it");
            }
            tokio::time::sleep(RELOAD_INTERVAL).await;
            let contents = self.files.clone().read_in_background().await;
            let reloaded = contents.and_then(|contents| self.reload(contents, &transport));
            if matches!(reloaded, Ok(true)) {
                warned = None;
            }
            let problem = reloaded.err().map(|error| format!("{error:#}"));
            if let Some(why) = problem.as_ref().filter(|_| problem != last_problem) {
                tracing::warn!(target: "stoa::machine::certificates", why, "the new certificates cannot be used; keeping the current ones");
            }
            // One failure is no fault, because the files may be in the middle of their replacement.
            if let Some(node) = node.upgrade() {
                node.note_certificate_problem(last_problem.as_ref().and(problem.as_deref()));
            }
            last_problem = problem;
        }
    }

    /// Switches to the files' credentials if they have changed. Returns whether it did.
    ///
    /// # Errors
    /// If they are not valid. The next call tries them again, because a certificate may not be valid yet.
    fn reload(&mut self, contents: Vec<Vec<u8>>, transport: &QuicTransport) -> anyhow::Result<bool> {
        if contents == self.contents {
            return Ok(false);
        }
        let credentials = self.files.credentials(self.node)?.with_revocation_list(self.revoked.clone());
        transport.renew(credentials.clone());
        self.credentials.send_replace(credentials);
        self.contents = contents;
        tracing::info!(target: "stoa::machine::certificates", cert = %self.files.cert.display(), "the certificates were renewed");
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use stoa_env::QuicOptions;

    use super::*;

    fn config(dir: &std::path::Path, tls: &str) -> Config {
        let path = dir.join("node.yaml");
        let text = format!(
            "cluster: {{name: demo, id: 00000000000000000000000000000017}}\nnode: 1\nzone: a\nlisten: 127.0.0.1:7001\n\
             data_dir: data\ntls: {tls}\nroot:\n- {{node: 1, zone: a, addr: 127.0.0.1:7001}}\n- {{node: 2, zone: b, addr: \
             127.0.0.1:7002}}\n- {{node: 3, zone: c, addr: 127.0.0.1:7003}}\n"
        );
        std::fs::write(&path, text).unwrap();
        Config::load(&path).unwrap()
    }

    #[test]
    fn errors_name_a_missing_certificate_or_one_with_the_wrong_identity() {
        let dir = tempfile::tempdir().unwrap();
        let fault = |tls: &str| format!("{:#}", Certificates::of(&config(dir.path(), tls)).err().unwrap());
        let missing = fault("{dir: certs}");
        assert!(missing.starts_with("tls: ") && missing.contains("certs/ca.pem: cannot be read"), "{missing}");
        assert!(!dir.path().join("certs").exists(), "nothing is made that was not asked for");
        assert!(Certificates::of(&config(dir.path(), "{dir: certs, create: true}")).is_ok());
        ensure_local(&dir.path().join("certs"), Some(2), &[], RealClock.wall()).unwrap();
        let others = fault("{ca: certs/ca.pem, cert: certs/node-2.pem, key: certs/node-2.key}");
        assert!(
            others.contains("node-2.pem is the certificate of node 2, but this node is configured as node 1"),
            "{others}"
        );
        let clients = fault("{ca: certs/ca.pem, cert: certs/client-app.pem, key: certs/client-app.key}");
        assert!(clients.contains("of client app, but this node is configured as node 1"), "{clients}");
    }
    #[tokio::test]
    async fn valid_replacements_are_loaded_and_invalid_ones_are_not() {
        let dir = tempfile::tempdir().unwrap();
        let mut config = config(dir.path(), "{dir: certs, create: true}");
        config.listen = "127.0.0.1:0".parse().unwrap();
        let mut certificates = Certificates::of(&config).unwrap();
        let transport = QuicTransport::bind(config.listen, certificates.credentials(), QuicOptions::default()).unwrap();
        let mut reload = || certificates.reload(certificates.files.contents()?, &transport);
        assert!(!reload().unwrap(), "nothing has changed");
        let certs = dir.path().join("certs");
        let cert = certs.join("node-1.pem");
        let valid = std::fs::read(&cert).unwrap();
        std::fs::write(&cert, &valid[..100]).unwrap();
        assert!(reload().is_err(), "half a file is not used");
        std::fs::remove_file(&cert).unwrap();
        assert!(reload().unwrap_err().to_string().contains("node-1.pem"));
        ensure_local(&certs, Some(1), &[], RealClock.wall()).unwrap();
        assert!(reload().unwrap());
        assert!(!reload().unwrap());
    }
}
