//! `--bad-rows`: every invalid row of a load, as JSON Lines.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use anyhow::{Context, ensure};
use serde_json::json;
use stoa_load::BadRow;

pub(super) struct BadRowsFile {
    path: PathBuf,
    state: Mutex<State>,
}

struct State {
    /// The input that is being read.
    input: String,
    /// How many more rows are wanted.
    room: usize,
    /// The first error replaces the writer.
    writer: io::Result<BufWriter<File>>,
}

impl BadRowsFile {
    /// Creates or truncates the file, unless it would be read as one of the `inputs`.
    pub fn create(path: &Path, rows_max: Option<usize>, inputs: &[PathBuf]) -> anyhow::Result<Self> {
        let failed = || format!("cannot create {}", path.display());
        let directory = std::path::absolute(path).with_context(failed)?.parent().map(fs::canonicalize);
        let target = fs::canonicalize(path).ok().or(directory.and_then(Result::ok)).unwrap_or_default();
        let is_input =
            inputs.iter().filter_map(|input| fs::canonicalize(input).ok()).any(|input| target.starts_with(input));
        ensure!(!is_input, "--bad-rows {} is part of the input; choose another path", path.display());
        let writer = Ok(BufWriter::new(File::create(path).with_context(failed)?));
        Ok(Self {
            path: path.to_owned(),
            state: Mutex::new(State { input: String::new(), room: rows_max.unwrap_or(usize::MAX), writer }),
        })
    }

    /// The following rows belong to this input.
    pub fn begin(&self, input: &Path) {
        self.state().input = input.display().to_string();
    }

    pub fn add(&self, rows: &[BadRow]) {
        let State { input, room, writer } = &mut *self.state();
        let rows = &rows[..rows.len().min(*room)];
        *room -= rows.len();
        let Ok(out) = writer else { return };
        let line = |bad: &BadRow| json!({"file": input, "line": bad.line, "reason": bad.reason});
        if let Err(error) = rows.iter().try_for_each(|bad| writeln!(out, "{}", line(bad))).and_then(|()| out.flush()) {
            *writer = Err(error);
        }
    }

    /// Fails if any row could not be written to the file.
    pub fn finish(&self) -> anyhow::Result<()> {
        match &self.state().writer {
            Ok(_) => Ok(()),
            Err(error) => anyhow::bail!("the list of invalid rows in {} is incomplete: {error}", self.path.display()),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
