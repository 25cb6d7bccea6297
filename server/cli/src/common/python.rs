//! Runs jobs in the Python package, which does all work on history tables so that this binary does not link Delta Lake
//! or DuckDB.

use std::ffi::OsString;
use std::io::{Seek, Write};
use std::os::fd::IntoRawFd;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, bail, ensure};
use rustix::io::FdFlags;
use serde::Serialize;
use stoa_runtime::cli::Connect;

/// Linux limits an environment variable to 128 KiB, including its name.
const VARIABLE_BYTES_MAX: usize = (128 << 10) - "STOA_OFFLINE_JOB=\0".len();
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
    let mut command = job_process(&job)?;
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
    job_process(job)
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

/// Fails unless the Python package is installed with its `offline` extra.
pub fn check_offline_extra() -> anyhow::Result<()> {
    check_installed("offline")?;
    // With this variable, the package reports what is missing without a traceback.
    let mut probe = interpreter();
    probe.args(["-c", "import stoa.offline"]).env("STOA_OFFLINE_JOB", "{}").stdin(Stdio::null());
    let probe = probe.output().with_context(|| format!("starting {}", python().display()))?;
    let message = String::from_utf8_lossy(&probe.stderr);
    ensure!(probe.status.success(), "{}", message.trim().trim_start_matches("stoa: "));
    Ok(())
}

/// A job that is too large for the environment is passed in a file without a name, which the process inherits.
fn job_process(job: &serde_json::Value) -> anyhow::Result<Command> {
    let mut job = job.to_string();
    if job.len() > VARIABLE_BYTES_MAX {
        let mut file = tempfile::tempfile().context("creating a temporary file")?;
        file.write_all(job.as_bytes()).and_then(|()| file.rewind()).context("writing a temporary file")?;
        rustix::io::fcntl_setfd(&file, FdFlags::empty())?;
        job = serde_json::json!({"descriptor": file.into_raw_fd()}).to_string();
    }
    let mut command = interpreter();
    command.args(["-m", "stoa.offline"]).env("STOA_OFFLINE_JOB", job);
    Ok(command)
}

/// Python would otherwise import modules from the current directory.
fn interpreter() -> Command {
    let mut command = Command::new(python());
    command.env("PYTHONSAFEPATH", "1");
    command
}

fn python() -> OsString {
    std::env::var_os("STOA_PYTHON").unwrap_or_else(|| "python3".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_of_any_size_reaches_the_child_process() {
        for bytes in [VARIABLE_BYTES_MAX, VARIABLE_BYTES_MAX + 1, 8 << 20] {
            let job = serde_json::Value::from("x".repeat(bytes - 2));
            let process = job_process(&job).unwrap();
            let variables = process.get_envs().map(|(name, value)| (name, value.unwrap()));
            let variable = Command::new("printenv").arg("STOA_OFFLINE_JOB").envs(variables).output().unwrap();
            let passed: serde_json::Value = serde_json::from_slice(&variable.stdout).unwrap();
            let received = match passed.get("descriptor") {
                Some(descriptor) => {
                    let file = Command::new("cat").arg(format!("/dev/fd/{descriptor}")).output().unwrap();
                    serde_json::from_slice(&file.stdout).unwrap()
                }
                None => passed,
            };
            assert!(received == job, "a job of {bytes} bytes");
        }
    }
}
