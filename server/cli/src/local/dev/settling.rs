//! Prepares a directory that was moved or copied. That runs its nodes once, so it takes a process of its own.

use std::path::Path;
use std::process::{ExitStatus, Stdio};

use anyhow::Context;
use stoa_protocol::escape;
use stoa_runtime::dev::{Place, settle};
use tokio::process::Command;

use super::tied_child::TiedChild;
use crate::common::terminal::print_text;

/// Starts `stoa dev --settle`, and waits for it.
pub(super) async fn run_child(dir: &Path) -> anyhow::Result<ExitStatus> {
    let mut option = std::ffi::OsString::from("--dir=");
    option.push(dir);
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["dev", "--settle"]).arg(option).stdin(Stdio::null());
    Ok(TiedChild::spawn(&mut command).context("starting `stoa dev --settle`")?.wait().await?)
}

pub(super) async fn run(dir: &Path) -> anyhow::Result<()> {
    let mut place = Place::open(dir)?.with_context(|| format!("there is no cluster in {}", dir.display()))?;
    let Some(copied) = settle(&mut place).await? else { return Ok(()) };
    let original = copied.original.to_string_lossy();
    let original = escape::line(&original);
    print_text(&format!("This cluster was copied from {original}. It is independent, and has new certificates."))?;
    for destination in &copied.forgotten {
        print_text(&format!("It does not use {}, which was not copied.", escape::line(destination)))?;
    }
    Ok(())
}
