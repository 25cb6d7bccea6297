//! Lists the part files of a directory, as Spark, DuckDB, Polars and others write them. Subdirectory names can be
//! Hive-style partition columns (`day=2026-12-01`). Marker and checksum files are skipped.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use crate::error::LoadError;
use crate::kind::Kind;
use crate::origin::{Entry, Origin};
use crate::plain_name::position;

/// The maximum number of part files, ten times what a large cluster job writes. All of them are inspected before the
/// first row is read.
const PARTS_MAX: usize = 100_000;
/// The maximum directory depth, which also stops symbolic link loops.
const DEPTH_MAX: usize = 32;
/// The partition value that represents null.
const NULL_FOLDER: &str = "__HIVE_DEFAULT_PARTITION__";
/// The folders that hold the logs of table formats.
const TABLE_LOGS: [(&str, &str); 2] = [(DELTA_LOG, "Delta"), (".hoodie", "Hudi")];
pub(super) const DELTA_LOG: &str = "_delta_log";
const ICEBERG_LOG: &str = "metadata";

/// A data file.
#[derive(Debug, Clone)]
pub(super) struct PartFile {
    pub origin: Origin,
    pub path: PathBuf,
    /// The partition columns in its directory names, with `None` for null.
    pub folders: Vec<(String, Option<String>)>,
}

impl PartFile {
    /// Describes one file. Any directory in its path can be a partition column.
    pub fn single(origin: &Origin, path: &Path) -> Self {
        Self { origin: origin.clone(), path: path.to_owned(), folders: folders_of(path) }
    }

    /// The columns in directory names below `root`, and the `wanted` ones above it.
    pub fn folders_below(&self, root: &Path, wanted: &[String]) -> Vec<(String, Option<String>)> {
        let below = folders_of(self.path.strip_prefix(root).unwrap_or(&self.path));
        self.folders.iter().filter(|one| below.contains(one) || position(wanted, &one.0).is_some()).cloned().collect()
    }
}

/// The file at a path, or the parts of the directory there.
pub(super) fn files_at(origin: &Origin, path: &Path) -> Result<Vec<PartFile>, LoadError> {
    let is_directory = origin.is_dir(path).map_err(|reason| LoadError::Read { path: path.to_owned(), reason })?;
    if is_directory || Kind::of(origin, path)? == Kind::Parquet {
        check_outside_tables(origin, path)?;
    }
    if is_directory { parts_of(origin, path) } else { Ok(vec![PartFile::single(origin, path)]) }
}

/// Lists the data files of a directory, depth first and sorted by name.
pub(super) fn parts_of(origin: &Origin, directory: &Path) -> Result<Vec<PartFile>, LoadError> {
    let mut parts = Vec::new();
    collect(origin, directory, 0, &mut parts)?;
    if parts.is_empty() {
        return Err(refused(directory, "contains no data files", "specify the directory that contains the part files"));
    }
    Ok(parts)
}

/// Rejects a path inside a Delta, Hudi or Iceberg table, where only the table's log determines which files are current.
pub(super) fn check_outside_tables(origin: &Origin, path: &Path) -> Result<(), LoadError> {
    let ancestors = origin.ancestors(path);
    let folders = ancestors.iter().zip(ancestors.iter().skip(1));
    for (inside, directory) in folders {
        match table_format(origin, directory) {
            // An Iceberg table keeps its files in `data`, so other siblings of `metadata` are not part of it.
            Some("Iceberg") if inside.file_name() != Some("data".as_ref()) => {}
            Some(table) => return Err(of_table(directory, table)),
            None => {}
        }
    }
    Ok(())
}

fn of_table(directory: &Path, table: &str) -> LoadError {
    let what = format!("is a table in {table} format, whose log determines which files are current");
    let instead = match table {
        "Delta" => "give `stoa load` exactly this path, not one inside or above it",
        _ => "read it with Spark or as Arrow and pass that to `Group.write` in Python, or export it as plain Parquet",
    };
    refused(directory, &what, instead)
}

fn collect(origin: &Origin, directory: &Path, depth: usize, parts: &mut Vec<PartFile>) -> Result<(), LoadError> {
    if depth > DEPTH_MAX {
        return Err(refused(directory, "is nested too deeply", "check for a symbolic link loop"));
    }
    let fail = |reason| LoadError::Read { path: directory.to_owned(), reason };
    let mut entries = origin.list(directory).map_err(fail)?;
    entries.sort_by_cached_key(Entry::name);
    // Checking the names first saves three requests per folder in object storage.
    let is_log = |name: OsString| name == ICEBERG_LOG || TABLE_LOGS.iter().any(|(log, _)| name == *log);
    if entries.iter().map(Entry::name).any(is_log)
        && let Some(table) = table_format(origin, directory)
    {
        return Err(of_table(directory, table));
    }
    for entry in entries {
        let name = entry.name();
        let (path, text) = (directory.join(&name), name.to_string_lossy());
        // The name of a partition column may start with an underscore.
        if text.starts_with('.') || (text.starts_with('_') && !text.contains('=')) || text.ends_with(".crc") {
            continue;
        }
        if path.is_symlink() {
            check_outside_tables(origin, &path)?;
        }
        match entry.bytes().map_err(|reason| LoadError::Read { path: path.clone(), reason })? {
            None => collect(origin, &path, depth + 1, parts)?,
            // Spark writes an empty file for a part without rows.
            Some(0) => {}
            Some(_) => parts.push(PartFile::single(origin, &path)),
        }
        if parts.len() > PARTS_MAX {
            return Err(refused(
                directory,
                &format!("has more than {PARTS_MAX} files"),
                "load its subdirectories separately",
            ));
        }
    }
    Ok(())
}

/// The name of the table format, if the directory is the root of a table.
fn table_format(origin: &Origin, directory: &Path) -> Option<&'static str> {
    let mut logs = origin.list(&directory.join(ICEBERG_LOG)).into_iter().flatten();
    if logs.any(|entry| entry.name().to_string_lossy().ends_with(".metadata.json")) {
        return Some("Iceberg");
    }
    TABLE_LOGS.into_iter().find(|(log, _)| origin.exists(&directory.join(log))).map(|(_, format)| format)
}

fn refused(path: &Path, what: &str, instead: &str) -> LoadError {
    LoadError::Directory { path: path.to_owned(), what: what.to_owned(), instead: instead.to_owned() }
}

/// Parses the partition columns in a file's directory names.
fn folders_of(path: &Path) -> Vec<(String, Option<String>)> {
    let folders = path.parent().into_iter().flat_map(Path::components);
    let pairs = folders.filter_map(|folder| {
        let folder = folder.as_os_str().to_str()?;
        let (name, value) = folder.split_once('=').filter(|(name, _)| !name.is_empty())?;
        Some((decoded(name), (value != NULL_FOLDER).then(|| decoded(value))))
    });
    pairs.collect()
}

/// Decodes percent escapes, such as %3A for a colon. Malformed escapes are kept, and so is the whole text if the result
/// would not be UTF-8.
fn decoded(text: &str) -> String {
    let bytes = text.as_bytes();
    let mut out = Vec::with_capacity(bytes.len());
    let mut at = 0;
    while at < bytes.len() {
        let digit = |after: usize| char::from(*bytes.get(at + after)?).to_digit(16);
        let escape = if bytes[at] == b'%' { digit(1).zip(digit(2)) } else { None };
        let escape = escape.map(|(high, low)| (high << 4 | low) as u8);
        out.push(escape.unwrap_or(bytes[at]));
        at += if escape.is_some() { 3 } else { 1 };
    }
    String::from_utf8(out).unwrap_or_else(|_| text.to_owned())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn names(directory: &Path) -> Vec<String> {
        let parts = parts_of(&Origin::Local, directory).unwrap();
        parts.iter().map(|part| part.path.strip_prefix(directory).unwrap().display().to_string()).collect()
    }

    fn write(directory: &Path, names: &[&str]) {
        for name in names {
            let path = directory.join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "x").unwrap();
        }
    }

    #[test]
    fn part_files_are_sorted_by_name_and_markers_are_skipped() {
        let dir = tempfile::tempdir().unwrap();
        write(
            dir.path(),
            &[
                "part-1.parquet",
                "part-0.parquet",
                "b/x",
                ".part-0.parquet.crc",
                "x.crc",
                "_SUCCESS",
                "_metadata",
                "_temporary/0",
                "a.csv",
            ],
        );
        fs::write(dir.path().join("part-2.parquet"), "").unwrap();
        assert_eq!(names(dir.path()), ["a.csv", "b/x", "part-0.parquet", "part-1.parquet"]);
    }

    #[test]
    fn folders_are_columns_whose_values_are_decoded() {
        let dir = tempfile::tempdir().unwrap();
        write(
            dir.path(),
            &["_day=2026-12-01 10%3A00/city=S%C3%A3o%20Paulo/0", "_day=__HIVE_DEFAULT_PARTITION__/city=50%/0"],
        );
        let parts = parts_of(&Origin::Local, dir.path()).unwrap();
        let text = |name: &str, value: Option<&str>| (name.to_owned(), value.map(str::to_owned));
        assert_eq!(parts[0].folders, [text("_day", Some("2026-12-01 10:00")), text("city", Some("São Paulo"))]);
        assert_eq!(parts[1].folders, [text("_day", None), text("city", Some("50%"))]);
        assert_eq!(decoded("%zz%C3%ff%"), "%zz%C3%ff%", "no text comes of it");
    }

    #[test]
    fn paths_inside_a_table_are_rejected() {
        for (log, inside, is_refused) in [
            ("t/_delta_log/0.json", "t/day=2026-12-01/part-0", true),
            ("t/metadata/v1.metadata.json", "t/data/0f/part-0", true),
            ("t/metadata/v1.metadata.json", "t/exports/part-0", false),
            ("t/_delta_log/0.json", "u/part-0", false),
        ] {
            let dir = tempfile::tempdir().unwrap();
            write(dir.path(), &[log, inside]);
            let part = dir.path().join(inside);
            for path in [part.as_path(), part.parent().unwrap()] {
                assert_eq!(check_outside_tables(&Origin::Local, path).is_err(), is_refused, "{}", path.display());
            }
        }
    }

    #[test]
    fn empty_directories_and_tables_are_rejected_with_the_reason() {
        for (inside, wanted) in [
            ("_SUCCESS", "contains no data files"),
            ("_delta_log/0.json", "is a table in Delta format"),
            ("t/metadata/v1.metadata.json", "is a table in Iceberg format"),
        ] {
            let dir = tempfile::tempdir().unwrap();
            write(dir.path(), &[inside]);
            let message = parts_of(&Origin::Local, dir.path()).unwrap_err().to_string();
            assert!(message.contains(wanted), "{message}");
        }
    }
}
