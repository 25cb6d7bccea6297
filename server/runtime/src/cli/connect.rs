//! Connection options: how a command finds the cluster and authenticates.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use clap::Args;
use stoa_client::Client;
use stoa_env::{Address, Clock, QuicTransport, RealClock};
use stoa_protocol::access::KEY_MARK;

use crate::dev;

/// The default seed node.
const SEED_DEFAULT: &str = "127.0.0.1:7001";
/// The default certificate directory.
const CERTS_DEFAULT: &str = "certs";
/// How long a command waits for `stoa dev` to start a node.
const DEV_START_LIMIT: Duration = Duration::from_secs(2);
const DEV_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How to find the cluster, and as whom.
#[derive(Debug, Clone, Args)]
pub struct Connect {
    /// Seed nodes, as IP:PORT or NAME:PORT; one reachable node is enough. [default: from `stoa dev` in this directory,
    /// otherwise 127.0.0.1:7001]
    #[arg(long, env = "STOA_SEEDS", value_delimiter = ',')]
    pub seeds: Vec<Address>,
    /// Zone that this command runs in. Reads prefer replicas in this zone.
    #[arg(long, env = "STOA_ZONE", default_value = "")]
    pub zone: String,
    /// Directory with ca.pem, client-PRINCIPAL.pem and client-PRINCIPAL.key. With an API key or token, ca.pem is enough
    /// if the cluster allows it. [default: from `stoa dev` in this directory, otherwise certs]
    #[arg(long, env = "STOA_CERTS")]
    pub certs: Option<PathBuf>,
    /// The principal whose certificate is used.
    #[arg(long, env = "STOA_PRINCIPAL", default_value = "admin")]
    pub principal: String,
    /// Project to make requests on behalf of.
    #[arg(long, env = "STOA_PROJECT", default_value = "")]
    pub project: String,
    /// API key from `stoa key create`. The command has only this key's permissions.
    #[arg(long, env = "STOA_API_KEY", hide_env_values = true, value_name = "KEY")]
    pub api_key: Option<String>,
    /// OpenID Connect token. The command has only the permissions of the token's user and groups.
    #[arg(long, env = "STOA_TOKEN", hide_env_values = true, conflicts_with = "api_key")]
    pub token: Option<String>,
}

impl Connect {
    /// Connects to the cluster.
    pub async fn client(&self) -> anyhow::Result<Client<QuicTransport>> {
        let found = self.find(Path::new(dev::DIR))?;
        let has_secret = self.api_key.is_some() || self.token.is_some();
        let load = if has_secret { stoa_client::credentials_or_ca } else { stoa_client::credentials };
        let credentials = load(&found.certs, &self.principal).with_context(|| match found.certs.exists() {
            true => "reading the certificates (--certs, --principal)",
            false => {
                "reading the certificates (--certs, --principal); `stoa dev` starts a local cluster that needs \
             neither option"
            }
        })?;
        let (seeds, zone, project) = (found.seeds.clone(), &found.zone, &self.project);
        let client = match (&self.api_key, &self.token) {
            (Some(key), _) if !key.starts_with(KEY_MARK) => {
                bail!("invalid API key (--api-key): it must start with {KEY_MARK}")
            }
            (Some(key), _) => Client::connect_with_key(seeds, zone, project, credentials, key).await,
            (None, Some(token)) if credentials.identity().is_anonymous() => {
                Client::connect_with_token(seeds, zone, project, credentials, token).await
            }
            (None, _) => Client::connect_to(seeds, zone, project, credentials).await,
        };
        if let (Ok(client), Some(token)) = (&client, &self.token) {
            client.set_token(token);
        }
        client.with_context(|| match found.is_dev {
            true => format!("connecting to the cluster in {}; start it with `stoa dev`", dev::DIR),
            false => {
                let seeds: Vec<String> = found.seeds.iter().map(ToString::to_string).collect();
                format!("connecting to {} (--seeds)", seeds.join(", "))
            }
        })
    }

    /// Resolves the defaults. They come from the `stoa dev` cluster in the directory `dev`, if there is one and
    /// `--certs` is not given. Its addresses are used only while it runs.
    pub fn find(&self, dev: &Path) -> anyhow::Result<Found> {
        if self.certs.is_none() && self.seeds.is_empty() && dev::Place::exists(dev) {
            wait_for_dev(dev)?;
        }
        let place = if self.certs.is_none() { dev::Place::open(dev)? } else { None };
        let certs = self.certs.clone().or_else(|| place.as_ref().map(dev::Place::certs));
        let (mut seeds, mut zone) = (self.seeds.clone(), self.zone.clone());
        if seeds.is_empty() {
            match &place {
                Some(place) => seeds = place.seeds().into_iter().map(Address::from).collect(),
                None => seeds.push(SEED_DEFAULT.parse().context("parsing the default seed address")?),
            }
        }
        if let (Some(place), true) = (&place, zone.is_empty()) {
            place.zone().clone_into(&mut zone);
        }
        Ok(Found { seeds, zone, certs: certs.unwrap_or_else(|| CERTS_DEFAULT.into()), is_dev: place.is_some() })
    }
}

/// Waits for a node in `dir`, because `stoa dev` may have just been started.
fn wait_for_dev(dir: &Path) -> anyhow::Result<()> {
    let start = RealClock.boot();
    while !dev::Place::is_running(dir)? {
        if RealClock.boot().since(start) > DEV_START_LIMIT {
            bail!("the cluster in {} is not running; start it with `stoa dev` in another terminal", dir.display());
        }
        std::thread::sleep(DEV_POLL_INTERVAL);
    }
    Ok(())
}

/// The connection settings, with defaults resolved.
#[derive(Debug, PartialEq)]
pub struct Found {
    /// The seed nodes.
    pub seeds: Vec<Address>,
    /// The zone that the command runs in; may be empty.
    pub zone: String,
    /// The directory with the certificates.
    pub certs: PathBuf,
    /// Whether the defaults came from a `stoa dev` cluster.
    pub is_dev: bool,
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        connect: Connect,
    }

    fn found(options: &[&str], dev: &Path) -> Found {
        Line::parse_from(["stoa"].iter().chain(options)).connect.find(dev).unwrap()
    }

    #[test]
    fn the_cluster_of_this_directory_is_found_unless_another_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let usual = |certs: &str| Found {
            seeds: vec![SEED_DEFAULT.parse().unwrap()],
            zone: String::new(),
            certs: certs.into(),
            is_dev: false,
        };
        assert_eq!(found(&[], dir.path()), usual("certs"));
        let place = dev::Place::create(dir.path()).unwrap();
        let _running = dev::DataDir::lock(&place.nodes[1].data_dir).unwrap();
        let here = found(&[], dir.path());
        let seeds: Vec<Address> = place.seeds().into_iter().map(Address::from).collect();
        assert_eq!((&here.seeds, here.zone.as_str(), &here.certs), (&seeds, "a", &place.certs()));
        assert_eq!(found(&["--zone", "c"], dir.path()).zone, "c");
        assert_eq!(found(&["--certs", "other"], dir.path()), usual("other"));
        let other = found(&["--seeds", "127.0.0.1:9"], dir.path());
        assert_eq!((other.seeds, other.certs), (vec!["127.0.0.1:9".parse().unwrap()], place.certs()));
    }

    #[test]
    fn a_stopped_dev_cluster_is_reported_although_its_ports_are_open() {
        let dir = tempfile::tempdir().unwrap();
        let place = dev::Place::create(dir.path()).unwrap();
        let _others = Vec::from_iter(place.seeds().into_iter().map(std::net::UdpSocket::bind));
        drop(dev::DataDir::lock(&place.nodes[0].data_dir).unwrap());
        let error = Line::parse_from(["stoa"]).connect.find(dir.path()).unwrap_err().to_string();
        assert!(error.contains("start it with `stoa dev`"), "{error}");
    }
}
