//! `stoa-bench sales-day`: runs the rehearsal in `benches/python/sales_day`, which starts [`Ranker`].

mod digests;
mod ranker;

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use clap::Args;

use crate::host::machine::{self, Cores};
pub use digests::print_digests;
pub use ranker::Ranker;

const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// Options of `stoa-bench sales-day`.
#[derive(Debug, Args)]
pub struct SalesDay {
    /// Run `stoa-bench sales-day --help` to list them.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    options: Vec<OsString>,
}

impl SalesDay {
    /// Replaces this process, so that signals reach the script and it can stop its servers.
    pub fn run(&self) -> anyhow::Result<ExitCode> {
        let python = std::env::var_os("STOA_PYTHON").unwrap_or_else(|| "python3".into());
        let error = Command::new(python)
            .args(["-m", "sales_day"])
            .args(&self.options)
            .env("PYTHONPATH", format!("{REPOSITORY}/benches/python:{REPOSITORY}/tests/harness"))
            .env("STOA_BENCH_PROGRAM", std::env::current_exe()?)
            .env("STOA_BENCH_MACHINE", machine::describe(&Cores::of_this_process()?).to_string())
            .exec();
        Err(anyhow::Error::new(error).context("starting Python; set STOA_PYTHON to version 3.14 or later"))
    }
}
