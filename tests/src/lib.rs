//! The harness of the end-to-end tests, which use real processes, sockets, certificates and files. The scenarios are in
//! `tests/tests`.
//!
//! The harness sees only what a user sees: the CLI, the client and the files. It must not depend on the product's
//! internals. Tests poll for conditions instead of sleeping, with time limits that a busy machine does not reach.
//!
//! Start with [`start`], [`items`] for test data and [`command`] for the CLI. [`write_tracker`] and [`traffic`] generate
//! verified load. [`small_disk`], [`freezing_disk`], [`zones`] and [`attack`] inject faults.

pub mod attack;
pub mod command;
pub mod direct;
pub mod federation;
pub mod freezing_disk;
pub mod items;
pub mod operator;
pub mod replicas;
pub mod s3;
pub mod small_disk;
pub mod source_reports;
pub mod stored;
pub mod traffic;
pub mod wait;
pub mod write_tracker;
pub mod zones;

use std::io::Write;
use std::path::PathBuf;

use stoa::local_cluster::{LocalCluster, LocalClusterOptions};

use wait::LIMIT;

/// The environment variable that names the `stoa` binary of the previous release.
pub const RELEASED_VARIABLE: &str = "STOA_TEST_RELEASED";

/// Starts three nodes in three zones, and waits for the latest cluster version. Use few partitions, because several
/// clusters share the machine.
pub async fn start(name: &str, program: &str, partitions: u64) -> anyhow::Result<LocalCluster> {
    let options = LocalClusterOptions { partitions, ..LocalClusterOptions::new(name, program) };
    let cluster = LocalCluster::start(options, LIMIT).await?;
    // At the first cluster version, definitions reach partitions in the background and change their digests.
    replicas::at_latest_version(&cluster.client("a").await?).await?;
    Ok(cluster)
}

/// The absolute form of a path relative to the repository's root.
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

/// Skips a test whose system setup failed: as [`skip`] if one of its Linux tools is missing, otherwise as
/// [`unsupported`].
///
/// # Errors
/// As those two.
pub fn skip_setup(tools: &[&str], why: &str) -> anyhow::Result<()> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_installed = |tool| std::env::split_paths(&path).any(|dir| dir.join(tool).is_file());
    if !cfg!(target_os = "linux") || tools.iter().all(is_installed) { unsupported(why) } else { skip(why) }
}

/// Skips a test that needs the previous release. CI builds it from Git history, which a source archive does not have.
///
/// # Errors
/// As [`skip`], if the history is available.
pub fn skip_release() -> anyhow::Result<()> {
    let commit = include_str!("../previous-release").trim();
    let mut git = std::process::Command::new("git");
    git.args(["cat-file", "-e", &format!("{commit}^{{commit}}")]).current_dir(repository("."));
    match git.output().is_ok_and(|output| output.status.success()) {
        true => skip(&format!("{RELEASED_VARIABLE} is not set to the binary of release {commit}")),
        false => unsupported(&format!("{RELEASED_VARIABLE} is not set, and this checkout has no history to build it")),
    }
}
