//! Runs jobs in the Python package, which does all work on history tables so that this binary does not link Delta Lake
//! or DuckDB.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, bail};
use serde::Serialize;
use stoa_runtime::cli::Connect;

const INSTALL: &str = "install it from a Stoa checkout with `pip install \"./python[offline]\"` or from its wheel \
    (`stoa` on PyPI is an unrelated package), or set STOA_PYTHON to an interpreter that has it";
/// Exits with status 1 unless the package has the file that its argument names. It imports nothing, to be quick.
const HAS_PACKAGE: &str = "import importlib.util as u, os, sys; s = u.find_spec('stoa'); \
    sys.exit(not (s and s.origin and os.path.exists(os.path.join(os.path.dirname(s.origin), sys.argv[1]))))";

/// The options of a command with its name, as `python/package/stoa/offline/__main__.py` expects them.
pub fn job(name: &str, options: &impl Serialize) -> anyhow::Result<serde_json::Value> {
    let mut job = serde_json::to_value(options)?;
    job["command"] = name.into();
    Ok(job)
}

/// Replaces this process with the job, so that signals reach it.
pub fn execute(connect: &Connect, job: serde_json::Value) -> anyhow::Result<u8> {
    Err(command(connect, job)?.exec()).with_context(|| format!("starting {}", python().display()))
}

/// The process that runs a job, once it is known that Python and the package are installed. The job and the connection
/// settings are passed in the environment, because they contain secrets.
pub fn command(connect: &Connect, job: serde_json::Value) -> anyhow::Result<Command> {
    check_installed("offline")?;
    let found = connect.find(Path::new(stoa_runtime::dev::DIR))?;
    let seeds = Vec::from_iter(found.seeds.iter().map(ToString::to_string)).join(",");
    let mut command = interpreter();
    command.args(["-m", "stoa.offline"]).env("STOA_OFFLINE_JOB", job.to_string());
    command.env("STOA_SEEDS", seeds).env("STOA_CERTS", found.certs).env("STOA_ZONE", found.zone);
    command.env("STOA_PRINCIPAL", &connect.principal).env("STOA_PROJECT", &connect.project);
    for (name, secret) in [("STOA_API_KEY", &connect.api_key), ("STOA_TOKEN", &connect.token)] {
        match secret {
            Some(secret) => command.env(name, secret),
            None => command.env_remove(name),
        };
    }
    Ok(command)
}

/// Like [`command`], for a job that does not connect.
pub fn without_cluster(job: &serde_json::Value) -> anyhow::Result<Command> {
    check_installed("_infer.py")?;
    let mut command = interpreter();
    command.args(["-m", "stoa.offline"]).env("STOA_OFFLINE_JOB", job.to_string());
    Ok(command)
}

/// Fails unless the Python package has this file or directory.
pub fn check_installed(part: &str) -> anyhow::Result<()> {
    let python = python();
    let probe = interpreter().args(["-c", HAS_PACKAGE, part]).stdin(Stdio::null()).output();
    let python = python.display();
    match probe {
        Ok(probe) if probe.status.success() => Ok(()),
        Ok(_) => {
            bail!("this command needs the Python package stoa, but {python} lacks it or has an older one; {INSTALL}")
        }
        Err(error) => {
            bail!("this command needs Python and its package stoa, but {python} cannot be started ({error}); {INSTALL}")
        }
    }
}

/// Python would otherwise import modules from the current directory. Version 3.10 ignores the variable.
fn interpreter() -> Command {
    let mut command = Command::new(python());
    command.env("PYTHONSAFEPATH", "1");
    command
}

fn python() -> OsString {
    std::env::var_os("STOA_PYTHON").unwrap_or_else(|| "python3".into())
}
