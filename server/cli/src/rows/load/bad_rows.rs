//! `--bad-rows`: every invalid row of a load, as JSON Lines.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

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
    remaining: usize,
    /// The first error replaces the writer.
    writer: io::Result<BufWriter<File>>,
}

impl BadRowsFile {
    /// Creates or truncates the file, unless it would be read as one of the `inputs`.
    pub fn create(path: &Path, rows_max: Option<usize>, inputs: &[PathBuf]) -> anyhow::Result<Self> {
        let writer = Ok(BufWriter::new(super::output::create("--bad-rows", path, inputs)?));
        Ok(Self {
            path: path.to_owned(),
            state: Mutex::new(State { input: String::new(), remaining: rows_max.unwrap_or(usize::MAX), writer }),
        })
    }

    /// The following rows belong to this input.
    pub fn begin(&self, input: &Path) {
        self.state().input = input.display().to_string();
    }

    pub fn add(&self, rows: &[BadRow]) {
        let State { input, remaining, writer } = &mut *self.state();
        let rows = &rows[..rows.len().min(*remaining)];
        *remaining -= rows.len();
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
