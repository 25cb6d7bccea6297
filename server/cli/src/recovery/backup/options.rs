//! The options and progress display that `stoa backup` and `stoa restore` share.

use std::io::IsTerminal;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Context;
use clap::builder::NonEmptyStringValueParser;
use clap::{Arg, Args};
use indicatif::{ProgressBar, ProgressStyle};
use stoa_backup::{Key, Phase, Progress, Repository};
use stoa_runtime::cli::Connect;
use stoa_storage::Storage;

use crate::common::terminal::note;

/// The value of `--only` that selects every project.
const ALL: &str = "*";

/// How often progress is logged when standard error is not a terminal.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Args)]
pub struct Access {
    /// File with the encryption key, for example from `openssl rand -hex 32`.
    #[arg(long, env = "STOA_BACKUP_KEY_FILE", value_name = "FILE")]
    pub key_file: Option<PathBuf>,
    /// Print JSON.
    #[arg(long)]
    pub json: bool,
}

impl Access {
    /// The progress bar is cleared when the repository is dropped.
    pub fn open(&self, location: &str) -> anyhow::Result<Repository> {
        let read = |path: &PathBuf| std::fs::read(path).with_context(|| format!("reading {}", path.display()));
        let secret = self.key_file.as_ref().map(read).transpose()?;
        let key = secret.as_deref().map(Key::derive).transpose()?;
        let bar = if std::io::stderr().is_terminal() { ProgressBar::no_length() } else { ProgressBar::hidden() };
        Ok(Repository::new(Storage::open(location)?, key, Arc::new(Display { bar, logged: Mutex::default() })))
    }
}

/// Turns `--project` into `--only`, which selects what is copied. `STOA_PROJECT` is ignored, so that it cannot silently
/// narrow a backup. An empty value is rejected, so that an unset shell variable cannot widen a restore.
pub fn select_project(help: &'static str) -> impl FnOnce(Arg) -> Arg {
    move |arg| {
        let arg = arg.long("only").alias("project").help(help);
        arg.env(None).default_value(ALL).value_parser(NonEmptyStringValueParser::new())
    }
}

/// Takes the selected project out of the connection options.
pub fn take_project(connect: &mut Connect) -> Option<String> {
    Some(std::mem::take(&mut connect.project)).filter(|name| name != ALL)
}

struct Display {
    bar: ProgressBar,
    /// When the last line was logged, since the start of the phase.
    logged: Mutex<Duration>,
}

impl Progress for Display {
    fn start(&self, phase: Phase, total: Option<u64>) {
        let (what, unit) = match phase {
            Phase::Scanning => ("scanning", "rows"),
            Phase::Verifying => ("verifying", "files"),
            Phase::Restoring => ("restoring", "rows"),
        };
        let template = match total {
            Some(_) => "{msg:9} {wide_bar} {human_pos}/{human_len} {prefix} {eta}",
            None => "{msg:9} {human_pos} {prefix} {elapsed}",
        };
        self.bar.set_style(ProgressStyle::with_template(template).expect("the template is a constant that parses"));
        self.bar.set_message(what);
        self.bar.set_prefix(unit);
        total.map_or_else(|| self.bar.unset_length(), |total| self.bar.set_length(total));
        self.bar.reset();
        *self.logged.lock().expect("nothing panics under this lock") = Duration::ZERO;
    }

    fn advance(&self, count: u64) {
        let (bar, mut logged) = (&self.bar, self.logged.lock().expect("nothing panics under this lock"));
        bar.inc(count);
        if bar.is_hidden() && bar.elapsed() >= *logged + LOG_INTERVAL {
            *logged = bar.elapsed();
            let total = bar.length().filter(|total| *total >= bar.position());
            let total = total.map(|total| format!(" of {total}")).unwrap_or_default();
            note(&format!("{}: {}{total} {}", bar.message(), bar.position(), bar.prefix()));
        }
    }

    fn pause(&self) {
        self.bar.finish_and_clear();
    }

    fn warn(&self, message: &str) {
        self.bar.suspend(|| note(&format!("warning: {message}")));
    }
}

impl Drop for Display {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}
