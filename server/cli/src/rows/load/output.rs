//! Creates the files that a load writes.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};

/// Creates or truncates the file of an option, unless it would be read as one of the `inputs`.
pub(super) fn create(option: &str, path: &Path, inputs: &[PathBuf]) -> anyhow::Result<File> {
    let failed = || format!("cannot create {}", path.display());
    let directory = std::path::absolute(path).with_context(failed)?.parent().map(fs::canonicalize);
    let target = fs::canonicalize(path).ok().or(directory.and_then(Result::ok)).unwrap_or_default();
    let is_input =
        inputs.iter().filter_map(|input| fs::canonicalize(input).ok()).any(|input| target.starts_with(input));
    ensure!(!is_input, "{option} {} is part of the input; choose another path", path.display());
    File::create(path).with_context(failed)
}
