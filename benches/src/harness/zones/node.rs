//! `stoa-bench node`: runs the same node as `stoa node`, with emulated latency between zones.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use stoa_runtime::cli::NodeCommand;

use super::{DelayedTransport, ZonePlan};

/// Runs a node whose messages to other zones are delayed.
#[derive(Debug, Args)]
pub struct BenchNode {
    #[command(flatten)]
    node: NodeCommand,
    /// Zone layout file written by the benchmark harness.
    #[arg(long)]
    zones: PathBuf,
}

impl BenchNode {
    pub fn run(self) -> ExitCode {
        stoa_runtime::cli::logged(|| {
            let plan = ZonePlan::load(&self.zones)?;
            self.node.run_with_transport(|config, transport| Ok(DelayedTransport::new(transport, plan, &config.zone)?))
        })
    }
}
