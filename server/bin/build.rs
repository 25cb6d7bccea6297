//! Asks git for the commit. Packagers who build from an archive may set `STOA_COMMIT`.

use std::process::Command;

fn main() {
    println!("cargo::rerun-if-env-changed=STOA_COMMIT");
    // Written at each commit, checkout and merge; in a linked worktree it is not below the sources.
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
