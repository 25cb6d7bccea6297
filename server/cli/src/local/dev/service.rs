//! A process that runs beside the development cluster, and is restarted whenever it exits.

use std::convert::Infallible;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use anyhow::Context;
use stoa_env::{Clock, RealClock};
use tokio::process::Command;

use super::tied_child::TiedChild;
use crate::common::terminal::note;

/// The delay before a restart doubles, so that a process that cannot start does not fill the terminal.
const RESTART_DELAY_MIN: Duration = Duration::from_secs(1);
const RESTART_DELAY_MAX: Duration = Duration::from_secs(60);
/// How long a process may take to finish its work. Killing it is safe, because it resumes from its last commit.
const STOP_LIMIT: Duration = Duration::from_secs(5);
/// How much of the log is searched for its last line.
const LOG_TAIL_BYTES: u64 = 4096;

pub(super) struct Service {
    /// A noun phrase for messages, such as "the archiver".
    name: &'static str,
    command: Command,
    log: PathBuf,
    running: Option<TiedChild>,
}

impl Service {
    /// Empties `log`, which gets the output of every run. Nothing runs until [`Self::supervise`].
    pub(super) fn new(name: &'static str, mut command: std::process::Command, log: PathBuf) -> anyhow::Result<Self> {
        let open = || {
            let file = File::options().create(true).append(true).open(&log)?;
            file.set_len(0)?;
            io::Result::Ok((file.try_clone()?, file))
        };
        let (stdout, stderr) = open().with_context(|| format!("opening {}", log.display()))?;
        command.stdout(stdout).stderr(stderr);
        Ok(Self { name, command: command.into(), log, running: None })
    }

    /// Keeps the process running, and reports each exit on standard error.
    pub(super) async fn supervise(&mut self) -> Infallible {
        let mut delay = RESTART_DELAY_MIN;
        loop {
            let start = RealClock.boot();
            let problem = match self.run_once().await {
                // After a signal, the last line is unrelated.
                Ok(status) if status.code().is_some_and(|code| code != 0) => {
                    format!("exited ({status}): {}", last_line(&self.log).unwrap_or_default())
                }
                Ok(status) => format!("exited ({status})"),
                Err(error) => format!("cannot be started: {error}"),
            };
            self.running = None;
            if RealClock.boot().since(start) > RESTART_DELAY_MAX {
                delay = RESTART_DELAY_MIN;
            }
            let (name, seconds, log) = (self.name, delay.as_secs(), self.log.display());
            note(&format!("warning: {name} {problem}\nIt restarts in {seconds} s. Its log is {log}."));
            tokio::time::sleep(delay).await;
            delay = (delay * 2).min(RESTART_DELAY_MAX);
        }
    }

    pub(super) async fn stop(self) {
        if let Some(child) = self.running {
            child.stop(STOP_LIMIT).await;
        }
    }

    async fn run_once(&mut self) -> io::Result<ExitStatus> {
        self.running.insert(TiedChild::spawn(&mut self.command)?).wait().await
    }
}

fn last_line(log: &Path) -> io::Result<String> {
    let (mut file, mut tail) = (File::open(log)?, Vec::new());
    let start = file.metadata()?.len().saturating_sub(LOG_TAIL_BYTES);
    file.seek(SeekFrom::Start(start))?;
    file.read_to_end(&mut tail)?;
    Ok(String::from_utf8_lossy(&tail).trim_end().lines().next_back().unwrap_or_default().trim().to_owned())
}
