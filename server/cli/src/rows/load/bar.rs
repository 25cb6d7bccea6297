//! Shows the progress of a load on the terminal, and passes it on to the output files.

use std::io::IsTerminal;
use std::path::Path;
use std::sync::{Mutex, Once, OnceLock, PoisonError};

use indicatif::{ProgressBar, ProgressStyle};
use stoa_client::WriteError;
use stoa_load::{BadRow, Progress};
use stoa_protocol::ErrorCode;
use stoa_protocol::checks::CheckResults;

use super::bad_rows::BadRowsFile;
use super::progress_file::{CHECKING, LOADING, ProgressFile, WAITING};
use crate::common::terminal::note;

pub(super) struct LoadProgress {
    bar: ProgressBar,
    bad_rows: Option<BadRowsFile>,
    progress: Option<Mutex<ProgressFile>>,
    write_error: OnceLock<WriteError>,
    checks: Mutex<CheckResults>,
    announced_wait: Once,
}

impl LoadProgress {
    pub fn new(bad_rows: Option<BadRowsFile>, progress: Option<ProgressFile>) -> Self {
        let bar = match std::io::stderr().is_terminal() {
            true => ProgressBar::new(0),
            false => ProgressBar::hidden(),
        };
        let style = ProgressStyle::with_template("{msg:9} {wide_bar} {human_pos}/{human_len} rows {per_sec} {eta}");
        bar.set_style(style.expect("the template is a constant that parses"));
        Self {
            bar,
            bad_rows,
            progress: progress.map(Mutex::new),
            write_error: OnceLock::new(),
            checks: Mutex::default(),
            announced_wait: Once::new(),
        }
    }

    pub fn begin(&self, file: &Path) {
        self.bad_rows.iter().for_each(|bad_rows| bad_rows.begin(file));
        self.record(|progress| progress.begin(file));
    }

    pub fn clear(&self) {
        self.bar.finish_and_clear();
    }

    /// Completes the output files.
    pub fn finish(&self) -> anyhow::Result<()> {
        self.record(ProgressFile::flush);
        self.bad_rows.iter().try_for_each(BadRowsFile::finish)
    }

    /// The code that a node returned for the first failed batch.
    pub fn error_code(&self) -> Option<ErrorCode> {
        self.write_error.get()?.code()
    }

    /// The results for all inputs so far.
    pub fn checks(&self) -> CheckResults {
        self.checks.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn show(&self, phase: &'static str, rows: u64, total: Option<u64>) {
        self.bar.set_message(phase);
        self.bar.set_length(total.unwrap_or(rows));
        self.bar.set_position(rows);
        self.record(|progress| progress.update(phase, rows, total));
    }

    fn record(&self, update: impl FnOnce(&mut ProgressFile)) {
        if let Some(progress) = &self.progress {
            update(&mut progress.lock().unwrap_or_else(PoisonError::into_inner));
        }
    }
}

impl Progress for LoadProgress {
    fn begin_input(&self, file: &Path) {
        self.begin(file);
    }
    fn checked(&self, rows: u64, total: Option<u64>) {
        self.show(CHECKING, rows, total);
    }
    fn acknowledged(&self, rows: u64, total: Option<u64>) {
        self.show(LOADING, rows, total);
    }
    fn waiting_for_history(&self) {
        self.bar.set_message(WAITING);
        self.record(ProgressFile::waiting_for_history);
    }
    fn waiting_for_load(&self, input: &str) {
        let announce = || note(&format!("waiting for the load of {input}, so that no event counts twice"));
        self.announced_wait.call_once(|| self.bar.suspend(announce));
    }
    fn bad_rows(&self, rows: &[BadRow]) {
        self.bad_rows.iter().for_each(|bad_rows| bad_rows.add(rows));
    }
    fn check_results(&self, results: &CheckResults) {
        self.checks.lock().unwrap_or_else(PoisonError::into_inner).extend(results.all.clone());
    }
    fn write_failed(&self, error: &WriteError) {
        self.write_error.get_or_init(|| error.clone());
    }
}
