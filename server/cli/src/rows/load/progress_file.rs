//! `--progress-file`: the progress of a load, as JSON Lines.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Serialize;
use stoa_env::{BootTime, Clock, RealClock};

pub(super) const CHECKING: &str = "checking";
pub(super) const LOADING: &str = "loading";
pub(super) const WAITING: &str = "waiting for history";

/// The minimum time between lines within a phase. The first and last line of a phase are always written.
const INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct ProgressFile {
    out: File,
    line: Line,
    is_pending: bool,
    written_at: BootTime,
}

#[derive(Default, Serialize)]
struct Line {
    file: String,
    phase: &'static str,
    rows: u64,
    total: Option<u64>,
}

impl ProgressFile {
    pub fn create(path: &Path, inputs: &[PathBuf]) -> anyhow::Result<Self> {
        let out = super::output::create("--progress-file", path, inputs)?;
        Ok(Self { out, line: Line::default(), is_pending: false, written_at: RealClock.boot() })
    }

    /// Starts a pass over an input file.
    pub fn begin(&mut self, input: &Path) {
        self.flush();
        let file = input.display().to_string();
        let total = self.line.total.filter(|_| file == self.line.file);
        self.line = Line { file, total, ..Line::default() };
    }

    pub fn update(&mut self, phase: &'static str, rows: u64, total: Option<u64>) {
        let is_new_phase = phase != self.line.phase;
        if is_new_phase {
            self.flush();
        }
        self.is_pending |= is_new_phase || rows != self.line.rows;
        (self.line.phase, self.line.rows, self.line.total) = (phase, rows, total);
        if is_new_phase || RealClock.boot().since(self.written_at) >= INTERVAL {
            self.flush();
        }
    }

    pub fn waiting_for_history(&mut self) {
        self.update(WAITING, self.line.rows, self.line.total);
    }

    /// Writes the latest state. A failed write does not fail the load.
    pub fn flush(&mut self) {
        if std::mem::take(&mut self.is_pending) {
            _ = self.out.write_all(format!("{}\n", serde_json::json!(self.line)).as_bytes());
            self.written_at = RealClock.boot();
        }
    }
}
