//! The directory of a `stoa dev` cluster, through which other commands also find the cluster.
//!
//! | Path in `stoa-data/` | Contents |
//! |---|---|
//! | `node-N.yaml` | The configuration of node N, usable with `stoa node --config` |
//! | `node-N/` | Its data directory |
//! | `certs/` | Certificates for the nodes, and for the clients `admin` and `app` |
//! | `example/` | Example definitions and rows |
//! | `made-by-stoa-dev` | The [marker](super::marker), which also allows `--fresh` to clear the directory. Written last. |
//! | `lock` | Locked by the process that runs the cluster |
//! | `stoa-history/`, `archive.*`, `ingest.log` | The files of the archiver and the Kafka worker, if they run |

use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use anyhow::{Context, bail};
use stoa_env::{Entropy, OsEntropy};
use stoa_protocol::ClusterId;

use super::DataDir;
use super::marker::{MARKER_FILE, Marker};
use crate::config::Config;
use crate::local::cluster::ZONES;
use crate::local::port::Port;

/// The default directory.
pub const DIR: &str = "stoa-data";

/// The destination of the history tables, in that directory.
pub const HISTORY_DIR: &str = "stoa-history";

/// Enough partitions that an application's keys span several, and few enough for a laptop.
const PARTITIONS: usize = 8;

/// The first node's port, which is also the default seed of commands. The other nodes use the next ports.
const FIRST_PORT: u16 = 7001;

const EXAMPLE: [(&str, &str); 2] =
    [("shop.yaml", include_str!("example/shop.yaml")), ("products.csv", include_str!("example/products.csv"))];

/// The directory and node configurations of a `stoa dev` cluster.
#[derive(Debug)]
pub struct Place {
    /// The directory.
    pub dir: PathBuf,
    /// Its nodes.
    pub nodes: Vec<Config>,
}

impl Place {
    /// Whether `stoa dev` has created a cluster in `dir`, even one that cannot be opened.
    pub fn exists(dir: &Path) -> bool {
        // Without the marker, creation was interrupted or the files are not ours.
        dir.join(MARKER_FILE).is_file()
    }

    /// The cluster in `dir`, if there is one.
    pub fn open(dir: &Path) -> anyhow::Result<Option<Self>> {
        if !Self::exists(dir) {
            return Ok(None);
        }
        let nodes = (1..=ZONES.len()).map(|node| Config::load(config_file(dir, node))).collect::<Result<_, _>>();
        let nodes = nodes.with_context(|| {
            format!("opening the cluster in {}; `stoa dev --fresh` starts from scratch", dir.display())
        })?;
        Ok(Some(Self { dir: dir.to_owned(), nodes }))
    }

    /// Creates a cluster in `dir`, which must not contain one.
    pub fn create(dir: &Path) -> anyhow::Result<Self> {
        let foreign = [config_file(dir, 1), certs(dir)].into_iter().find(|path| path.exists());
        if let Some(foreign) = foreign {
            bail!(
                "{} already exists and was not created by `stoa dev`; specify an empty directory with --dir",
                foreign.display()
            );
        }
        let addrs = addresses()?;
        let cluster = ClusterId(OsEntropy.next_u128());
        let root: String = addrs
            .iter()
            .zip(ZONES)
            .enumerate()
            .map(|(at, (addr, zone))| format!("  - {{node: {}, zone: {zone}, addr: \"{addr}\"}}\n", at + 1))
            .collect();
        // Keep an example that the user may have edited.
        if !dir.join("example").exists() {
            write(&dir.join("example"), &EXAMPLE)?;
        }
        for (at, zone) in ZONES.iter().enumerate() {
            let (node, addr) = (at + 1, addrs[at]);
            let text = format!(
                "cluster: {{name: dev, id: \"{cluster}\"}}\nnode: {node}\nzone: {zone}\nlisten: \"{addr}\"\n\
                 data_dir: node-{node}\ntls: {{dir: certs, create: true}}\nroot:\n{root}\
                 bootstrap: {{partitions: {PARTITIONS}, nodes: {}}}\n",
                ZONES.len()
            );
            write(dir, &[(&format!("node-{node}.yaml"), &text)])?;
        }
        Marker::current(dir)?.store().with_context(|| format!("writing to {}", dir.display()))?;
        Self::open(dir)?.context("cannot find the newly written node configurations")
    }

    /// Removes the cluster that `stoa dev` created in `dir`, and leaves other files alone.
    pub fn clear(dir: &Path) -> anyhow::Result<()> {
        if !Self::exists(dir) {
            return Ok(());
        }
        let nodes = 1..=ZONES.len();
        // Delete the marker last, so that an interrupted call can be repeated.
        let files = nodes.clone().map(|node| config_file(dir, node)).chain([dir.join(MARKER_FILE)]);
        let dirs = nodes.map(|node| dir.join(format!("node-{node}"))).chain([certs(dir)]);
        for removal in dirs.map(std::fs::remove_dir_all).chain(files.map(std::fs::remove_file)) {
            match removal {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                    return Err(error).with_context(|| format!("clearing {}", dir.display()));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Whether a node runs in `dir`. A response at its address does not tell, because a copy has the same addresses.
    pub fn is_running(dir: &Path) -> anyhow::Result<bool> {
        Ok(Self::open(dir)?.is_some_and(|place| place.nodes.iter().any(|node| DataDir::is_locked(&node.data_dir))))
    }

    /// The ID of its cluster.
    pub fn cluster(&self) -> ClusterId {
        self.nodes[0].cluster
    }

    /// Where its nodes listen.
    pub fn seeds(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(|node| node.listen).collect()
    }

    /// The directory with its certificates.
    pub fn certs(&self) -> PathBuf {
        certs(&self.dir)
    }

    /// The zone that commands run in.
    pub fn zone(&self) -> &str {
        &self.nodes[0].zone
    }
}

pub(super) fn config_file(dir: &Path, node: usize) -> PathBuf {
    dir.join(format!("node-{node}.yaml"))
}

fn certs(dir: &Path) -> PathBuf {
    dir.join("certs")
}

fn write(dir: &Path, files: &[(&str, &str)]) -> anyhow::Result<()> {
    let doing = || format!("writing to {}", dir.display());
    std::fs::create_dir_all(dir).with_context(doing)?;
    files.iter().try_for_each(|(name, text)| std::fs::write(dir.join(name), text)).with_context(doing)
}

/// Replaces a file atomically.
pub(super) fn replace(path: &Path, content: &[u8]) -> std::io::Result<()> {
    let partial = path.with_extension("partial");
    let mut file = std::fs::File::create(&partial)?;
    file.write_all(content)?;
    file.sync_all()?;
    std::fs::rename(partial, path)
}

/// The usual ports, or random ones if one of them is taken or `STOA_DEV_RANDOM_PORTS` is set.
fn addresses() -> anyhow::Result<Vec<SocketAddr>> {
    if std::env::var_os("STOA_DEV_RANDOM_PORTS").is_some() {
        return free_addresses();
    }
    claim(|| Ok((FIRST_PORT..).take(ZONES.len()).map(Port::claim).collect::<Result<_, _>>()?))
        .or_else(|_| free_addresses())
}

/// A random port for each node.
pub(super) fn free_addresses() -> anyhow::Result<Vec<SocketAddr>> {
    claim(|| ZONES.iter().map(|_| Port::free()).collect())
}

fn claim(choose: impl FnOnce() -> anyhow::Result<Vec<Port>>) -> anyhow::Result<Vec<SocketAddr>> {
    // The claims outlast this call, so that a process that starts at the same time chooses other ports.
    static CLAIMED: Mutex<Vec<Port>> = Mutex::new(Vec::new());
    let mut ports = CLAIMED.lock().unwrap_or_else(PoisonError::into_inner);
    ports.clear();
    *ports = choose()?;
    Ok(ports.iter().map(|port| (Ipv4Addr::LOCALHOST, port.number()).into()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dev_cluster_is_created_reopened_and_cleared_without_other_files() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join(DIR);
        assert!(Place::open(&dir).unwrap().is_none());
        let made = Place::create(&dir).unwrap();
        let found = Place::open(&dir).unwrap().unwrap();
        assert_eq!(found.nodes, made.nodes);
        assert_eq!(found.seeds().len(), 3);
        std::fs::write(dir.join("mine.csv"), "a,b\n").unwrap();
        Place::clear(&dir).unwrap();
        assert!(Place::open(&dir).unwrap().is_none());
        let mut left: Vec<_> = std::fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        left.sort();
        assert_eq!(left, ["example", "mine.csv"]);
    }

    #[test]
    fn a_foreign_directory_is_neither_used_nor_cleared() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("certs")).unwrap();
        std::fs::write(dir.path().join("certs/ca.key"), "a secret").unwrap();
        Place::clear(dir.path()).unwrap();
        let error = Place::create(dir.path()).unwrap_err().to_string();
        assert!(error.contains("was not created by `stoa dev`"), "{error}");
        assert_eq!(std::fs::read(dir.path().join("certs/ca.key")).unwrap(), b"a secret");
    }

    #[test]
    fn the_example_is_a_catalog() {
        let dir = tempfile::tempdir().unwrap();
        Place::create(dir.path()).unwrap();
        assert_eq!(stoa_definitions::load_definitions(&dir.path().join("example/shop.yaml")).unwrap().len(), 4);
    }
}
