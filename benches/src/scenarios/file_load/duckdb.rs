//! The DuckDB baseline: `benches/duckdb_reads.py` reads the same files completely, with the same number of threads.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use serde::{Deserialize, Serialize};

use super::sample::COLUMNS;

/// The result of one pass over a file.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct DuckDbPass {
    pub rows: u64,
    /// The duration of the query, excluding process startup.
    pub seconds: f64,
    /// The peak resident memory.
    pub peak_bytes: u64,
    /// The DuckDB version.
    pub version: String,
}

/// The path of a Python interpreter that has the `duckdb` package.
pub struct DuckDb(PathBuf);

impl DuckDb {
    /// Uses the interpreter in `STOA_TEST_PYTHON`, or returns the reason why it is unusable.
    pub fn find() -> Result<Self, String> {
        let python = std::env::var_os("STOA_TEST_PYTHON").ok_or("STOA_TEST_PYTHON names no Python with duckdb")?;
        let result = Command::new(&python).args(["-c", "import duckdb"]).output();
        match result {
            Ok(out) if out.status.success() => Ok(Self(python.into())),
            Ok(_) => Err(format!("{} has no package duckdb", python.display())),
            Err(error) => Err(format!("{}: {error}", python.display())),
        }
    }

    pub fn read(&self, file: &Path, threads: usize) -> anyhow::Result<DuckDbPass> {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("duckdb_reads.py");
        let columns = serde_json::to_string(&COLUMNS)?;
        let out = Command::new(&self.0).arg(script).arg(file).args([&threads.to_string(), &columns]).output()?;
        ensure!(out.status.success(), "duckdb_reads.py: {}", String::from_utf8_lossy(&out.stderr));
        serde_json::from_slice(&out.stdout).context("what duckdb_reads.py prints")
    }
}
