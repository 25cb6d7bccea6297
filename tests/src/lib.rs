//! End to end: real processes, sockets, certificates and files. Each file under `tests/` is a scenario, and a module of
//! `tests/main.rs`; this library has what they share.
//!
//! It must never know how the product does something, only what a user sees: the command line, the client, the files.
//! Nothing here waits for a time; everything polls a condition, with a limit that a busy machine does not reach.
//!
//! | file | what |
//! |---|---|
//! | `attack.rs` | connections that mean no good |
//! | `command.rs` | the command line against a cluster |
//! | `direct.rs` | one request to one node, past the client |
//! | `federation.rs` | several clusters under one catalog |
//! | `freezing_disk.rs` | disks that hang |
//! | `items.rs` | rows that say of themselves what they are |
//! | `ledger.rs` | writers, what they were promised, and the judgement |
//! | `operator.rs` | health checks, drains and removals |
//! | `replicas.rs` | digests, leaders, files: what a cluster holds |
//! | `s3.rs` | an S3 server on loopback |
//! | `small_disk.rs` | disks that a test can fill |
//! | `stored.rs` | all rows of a feature group, for comparisons |
//! | `traffic.rs` | steady, verified reads and writes |
//! | `wait.rs` | polling |
//! | `zones.rs` | zones as network namespaces, and cuts between them |

pub mod attack;
pub mod command;
pub mod direct;
pub mod federation;
pub mod freezing_disk;
pub mod items;
pub mod ledger;
pub mod operator;
pub mod replicas;
pub mod s3;
pub mod small_disk;
pub mod source_reports;
pub mod stored;
pub mod traffic;
pub mod wait;
pub mod zones;

use std::io::Write;
use std::path::PathBuf;

use stoa::local_cluster::{LocalCluster, LocalClusterOptions};

use wait::LIMIT;

/// Three nodes in three zones, formed. Few partitions: a busy machine has to carry them all.
pub async fn start(name: &str, program: &str, partitions: u64) -> anyhow::Result<LocalCluster> {
    let options = LocalClusterOptions { partitions, ..LocalClusterOptions::new(name, program) };
    let cluster = LocalCluster::start(options, LIMIT).await?;
    // At the first cluster version, definitions reach partitions in the background and change their digests.
    replicas::raised(&cluster.client("a").await?).await?;
    Ok(cluster)
}

/// A file of the repository.
pub fn repository(path: &str) -> PathBuf {
    PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/..")).join(path)
}

/// Skips a test that lacks a tool, and prints the reason past the harness's output capture.
///
/// # Errors
/// Under `CI=true`, where every tool must be installed.
pub fn skip(why: &str) -> anyhow::Result<()> {
    anyhow::ensure!(!std::env::var("CI").is_ok_and(|ci| ci == "true"), "tests must not skip under CI=true: {why}");
    unsupported(why)
}

/// Skips a test, in CI too, because the kernel or container lacks something that cannot be installed.
///
/// # Errors
/// If standard error cannot be written to.
pub fn unsupported(why: &str) -> anyhow::Result<()> {
    let name = std::thread::current().name().unwrap_or("a test").to_owned();
    Ok(writeln!(std::io::stderr(), "skipped, {name}: {why}")?)
}

/// Skips a test whose system setup failed: as [`skip`] if one of its tools is missing, otherwise as [`unsupported`].
///
/// # Errors
/// As those two.
pub fn skip_setup(tools: &[&str], why: &str) -> anyhow::Result<()> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_installed = |tool| std::env::split_paths(&path).any(|dir| dir.join(tool).is_file());
    if tools.iter().all(is_installed) { unsupported(why) } else { skip(why) }
}

/// Skips a test that needs the first release.
///
/// # Errors
/// As [`skip_release`].
pub fn skip_upgrade() -> anyhow::Result<()> {
    skip_release("STOA_TEST_RELEASED", "4b9ec45")
}

/// Skips a test that needs an earlier release. CI builds it from Git history, which a source archive does not have.
///
/// # Errors
/// As [`skip`], if the history is available.
pub fn skip_release(variable: &str, commit: &str) -> anyhow::Result<()> {
    let mut git = std::process::Command::new("git");
    git.args(["cat-file", "-e", &format!("{commit}^{{commit}}")]).current_dir(repository("."));
    match git.output().is_ok_and(|output| output.status.success()) {
        true => skip(&format!("{variable} is not set to the binary of release {commit}")),
        false => unsupported(&format!("{variable} is not set, and this checkout has no history to build it from")),
    }
}
