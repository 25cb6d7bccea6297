//! Gets the commit ID from Git. Packagers who build from an archive can set `STOA_COMMIT` instead.

use std::process::Command;

fn main() {
    println!("cargo::rerun-if-env-changed=STOA_COMMIT");
    // Git appends to this log at each commit, checkout and merge. In a linked worktree, it is outside the source tree.
    if let Some(log) = git(&["rev-parse", "--path-format=absolute", "--git-path", "logs/HEAD"]) {
        println!("cargo::rerun-if-changed={log}");
    }
    let given = std::env::var("STOA_COMMIT").ok();
    let commit = given.or_else(|| git(&["rev-parse", "--short=9", "HEAD"])).unwrap_or_default();
    println!("cargo::rustc-env=STOA_COMMIT={commit}");
}

fn git(args: &[&str]) -> Option<String> {
    let output = Command::new("git").args(args).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
