//! `stoa-bench micro`: benchmarks the individual steps of a read and a write, in process.
//!
//! - `micro time` measures wall time with criterion. It needs a quiet machine.
//! - `micro count` counts instructions with callgrind and compares them with a committed baseline. It is unaffected by
//!   noise.
//!
//! Start at [`case`], which lists the cases for both commands. The file of each case says what it includes.

mod access;
mod apply;
mod baseline;
mod callgrind;
mod case;
mod codec;
mod count;
mod events;
mod log;
mod reads;
mod snapshot;
mod table;
mod time;
mod toolchain;
mod unsynced;
mod view;

use std::process::ExitCode;

use clap::{Args, Subcommand};

/// Run read and write microbenchmarks.
#[derive(Debug, Args)]
pub struct MicroBench {
    #[command(subcommand)]
    command: Subcommands,
}

#[derive(Debug, Subcommand)]
enum Subcommands {
    /// Time each benchmark with criterion and compare with the previous run.
    Time(time::Time),
    /// Count instructions on the hot paths with callgrind and compare with the baseline.
    Count(count::Count),
    /// Run one benchmark once, as `count` does under callgrind.
    #[command(hide = true)]
    Once(callgrind::Once),
}

impl MicroBench {
    pub fn run(&self) -> anyhow::Result<ExitCode> {
        match &self.command {
            Subcommands::Time(time) => time.run().map(|()| ExitCode::SUCCESS),
            Subcommands::Count(count) => Ok(count.run()),
            Subcommands::Once(once) => once.run().map(|()| ExitCode::SUCCESS),
        }
    }
}
