//! `stoa-bench report`: prints a run's results and renders its HTML report, from its JSON file.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;

use super::{Report, charts, html, targets_table, write_file};

/// Print a run's results against the performance targets and generate reports.
#[derive(Debug, Args)]
pub struct ReportCommand {
    /// The JSON file of a run.
    file: PathBuf,
    /// Write a self-contained HTML report to this file.
    #[arg(long, value_name = "OUT")]
    html: Option<PathBuf>,
}

impl ReportCommand {
    /// Missed targets do not affect the exit status.
    pub fn run(&self) -> anyhow::Result<ExitCode> {
        let report = Report::load(&self.file)?;
        if let Some(out) = &self.html {
            write_file(out, html(&report, &charts(&report)?).as_bytes())?;
        }
        println!("{}", targets_table(&report).terminal());
        Ok(ExitCode::SUCCESS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documents_are_made_from_the_file_alone() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("run.json");
        Report { day: "2026-11-27".into(), ..Report::default() }.save(&file).unwrap();
        let out = dir.path().join("out.html");
        let command = ReportCommand { file, html: Some(out.clone()) };
        assert_eq!(command.run().unwrap(), ExitCode::SUCCESS);
        assert!(std::fs::read_to_string(out).unwrap().contains("Figures of 2026-11-27"));
        let missing = ReportCommand { file: dir.path().join("none.json"), ..command };
        assert!(format!("{:#}", missing.run().unwrap_err()).contains("none.json"));
    }
}
