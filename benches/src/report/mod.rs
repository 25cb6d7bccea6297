//! The results of a run, and their rendering as terminal tables and as an HTML report.
//!
//! Start at [`model`], which defines the JSON file, and then read [`document`], which lays out the report. This module
//! measures nothing. Rendering uses neither a clock nor randomness, so the same JSON file always produces the same
//! bytes.

pub mod axis;
pub mod canvas;
pub mod chart;
pub mod command;
pub mod curves;
pub mod document;
pub mod html;
pub mod model;
pub mod panel;
pub mod status;
pub mod table;
pub mod tables;
pub mod targets;
pub mod text;
pub mod timeline;

use std::fs::Permissions;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::Context;

pub use chart::charts;
pub use command::ReportCommand;
pub use html::html;
pub use model::Report;
pub use tables::targets_table;

impl Report {
    /// Reads a run's JSON file.
    pub fn load(path: &Path) -> anyhow::Result<Self> {
        let bytes = std::fs::read(path).with_context(|| format!("reading {}", path.display()))?;
        serde_json::from_slice(&bytes).with_context(|| format!("{} is no report of a run", path.display()))
    }

    /// Writes the run's JSON file, atomically replacing any existing one.
    ///
    /// JSON cannot represent NaN or infinity, so they are written as `null`. If that makes the file unreadable by
    /// [`Self::load`], the file is kept and an error is returned.
    pub fn save(&self, path: &Path) -> anyhow::Result<()> {
        let mut bytes = serde_json::to_vec_pretty(self).with_context(|| format!("making {}", path.display()))?;
        bytes.push(b'\n');
        write_file(path, &bytes)?;
        serde_json::from_slice::<Self>(&bytes).map(|_| ()).with_context(|| {
            format!("{} is written, but has a figure that is no finite number where one must be", path.display())
        })
    }
}

/// Replaces a file atomically: writes and syncs a temporary file in the same directory, and then renames it.
fn write_file(path: &Path, bytes: &[u8]) -> anyhow::Result<()> {
    let dir = match path.parent() {
        Some(dir) if dir != Path::new("") => dir,
        _ => Path::new("."),
    };
    let write = || -> anyhow::Result<()> {
        // Temporary files default to mode 0600. Use the mode of an ordinary file, subject to the umask.
        let mut file = tempfile::Builder::new().permissions(Permissions::from_mode(0o666)).tempfile_in(dir)?;
        file.write_all(bytes)?;
        file.as_file().sync_all()?;
        file.persist(path)?;
        Ok(())
    };
    write().with_context(|| format!("writing {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::model::{Curve, CurvePoint, Row};
    use super::*;

    #[test]
    fn a_saved_report_is_loaded_as_it_was() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("run.json");
        let row = Row { id: "P1".into(), value: Some(1.25), holds: Some(true), ..Row::default() };
        let report = Report { run: "bars".into(), took_s: 12.5, rows: vec![row], ..Report::default() };
        report.save(&path).unwrap();
        report.save(&path).unwrap();
        assert_eq!(Report::load(&path).unwrap(), report);
        let files = std::fs::read_dir(dir.path()).unwrap().count();
        assert_eq!(files, 1, "no temporary file is left");
    }

    #[test]
    fn an_error_names_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let missing = dir.path().join("missing.json");
        assert!(format!("{:#}", Report::load(&missing).unwrap_err()).contains("missing.json"));
        let broken = dir.path().join("broken.json");
        std::fs::write(&broken, "{}").unwrap();
        assert!(format!("{:#}", Report::load(&broken).unwrap_err()).contains("broken.json"));
        let nowhere = dir.path().join("no/such/dir.json");
        assert!(format!("{:#}", Report::default().save(&nowhere).unwrap_err()).contains("dir.json"));
    }

    #[test]
    fn saving_nan_fails_but_keeps_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("run.json");
        let points = vec![CurvePoint { p50_us: f64::NAN, ..CurvePoint::default() }];
        let report = Report { curves: vec![Curve { name: "Stoa".into(), points }], ..Report::default() };
        assert!(format!("{:#}", report.save(&path).unwrap_err()).contains("no finite number"));
        assert!(std::fs::read_to_string(&path).unwrap().contains("Stoa"));
    }
}
