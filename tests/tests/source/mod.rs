//! Conventions of the source code that neither the compiler nor Clippy checks.

mod consequences;
mod layers;
mod output;
mod vocabulary;

use std::path::{Path, PathBuf};

fn rust_files(dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    source_files(dir, ".rs")
}

/// The files with this suffix in `dir` and below it, without build output.
fn source_files(dir: &Path, suffix: &str) -> anyhow::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if path.is_dir() && !name.starts_with('.') && !["target", "node_modules"].contains(&&*name) {
            files.extend(source_files(&path, suffix)?);
        } else if name.ends_with(suffix) {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}

/// The identifiers and other words of a text.
fn identifiers(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| !word.is_empty())
}
