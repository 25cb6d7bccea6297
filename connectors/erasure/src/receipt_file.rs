//! Stores a receipt atomically and durably.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use tempfile::NamedTempFile;

use crate::Receipt;

/// The file for a receipt. Create it before the erasure, so that a wrong path is noticed while nothing has changed.
#[derive(Debug)]
pub struct ReceiptFile {
    path: Option<PathBuf>,
    directory: PathBuf,
    draft: NamedTempFile,
}

impl ReceiptFile {
    /// The default path is `erasure-TIME.json` in the current directory.
    pub fn create(path: Option<&Path>) -> anyhow::Result<Self> {
        let directory = path.and_then(Path::parent).filter(|path| !path.as_os_str().is_empty()).unwrap_or(".".as_ref());
        let draft = NamedTempFile::new_in(directory);
        let draft = draft.with_context(|| format!("cannot write a receipt in {}", directory.display()))?;
        ensure!(!path.is_some_and(Path::is_dir), "--receipt must name a file");
        Ok(Self { path: path.map(Path::to_owned), directory: directory.to_owned(), draft })
    }

    /// Writes the receipt as JSON, and returns its path.
    pub fn save(mut self, receipt: &Receipt) -> anyhow::Result<PathBuf> {
        let default = || format!("erasure-{}.json", receipt.erased_at.replace(['-', ':'], "")).into();
        let path = self.path.take().unwrap_or_else(default);
        self.write(receipt, &path).with_context(|| format!("writing the receipt to {}", path.display()))?;
        Ok(path)
    }

    fn write(mut self, receipt: &Receipt, path: &Path) -> io::Result<()> {
        self.draft.write_all((serde_json::to_string_pretty(receipt)? + "\n").as_bytes())?;
        self.draft.as_file().sync_all()?;
        self.draft.persist(path)?;
        File::open(self.directory)?.sync_all()
    }
}
