//! The options of `stoa-sim bugs`, and the launch of the binary that contains the bugs.

use std::path::Path;
use std::process::{Child, Command, Stdio};

use clap::Args;

/// Injects bugs one at a time and verifies that the expected invariant checker reports each.
#[derive(Debug, Clone, Args)]
pub struct BugsOptions {
    /// Prints one JSON object instead of a table.
    #[arg(long)]
    pub json: bool,
    /// Stops at the first seed that detects each bug, without measuring the detection rate.
    #[arg(long)]
    pub quick: bool,
    /// Runs only this bug.
    #[arg(long, value_name = "NAME")]
    pub only: Option<String>,
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    pub from: u64,
    /// Number of seeds within which each bug must be detected.
    #[arg(long, default_value_t = 200)]
    pub seeds: u64,
    /// Number of seeds used to measure the detection rate.
    #[arg(long, default_value_t = 20)]
    pub rate: u64,
}

/// Builds the binary with the injected bugs in release mode and starts it. It prints one line per bug. It has its own
/// name, so the normal release binary stays free of bugs.
///
/// # Errors
/// If cargo cannot be started.
pub fn build_and_start(options: &BugsOptions) -> std::io::Result<Child> {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let manifest = Path::new(env!("CARGO_MANIFEST_DIR")).join("Cargo.toml");
    let mut command = Command::new(cargo);
    // `cargo run` sets these. The build script of ring watches them, so all its dependents would be compiled again.
    for (name, _) in std::env::vars_os() {
        if name.to_str().is_some_and(|name| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_")) {
            command.env_remove(name);
        }
    }
    command.args(["run", "--quiet", "--release", "--features", "planted", "--bin", "stoa-sim-bugs", "--manifest-path"]);
    command.arg(manifest).arg("--").args(options.args()).stdout(Stdio::piped());
    command.spawn()
}

impl BugsOptions {
    /// The command-line arguments that pass these options to `stoa-sim-bugs`.
    fn args(&self) -> Vec<String> {
        let Self { json: _, quick, only, from, seeds, rate } = self;
        let mut args: Vec<String> = Vec::new();
        args.extend(quick.then(|| "--quick".into()));
        args.extend(only.iter().flat_map(|name| ["--only".into(), name.clone()]));
        for (name, value) in [("--from", from), ("--seeds", seeds), ("--rate", rate)] {
            args.extend([name.into(), value.to_string()]);
        }
        args
    }
}
