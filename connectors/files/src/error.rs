//! Errors in reading an input. The user has to fix them, so none is retried. Each message includes the operating
//! system's reason, so the errors have no `source`, which would print it twice.

use std::path::{Path, PathBuf};

use stoa_protocol::Unit;

use crate::value_format::{Problem, UnitProblem};

/// Why a file cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// The file cannot be opened or read.
    #[error("{path}: the file cannot be read: {reason}")]
    Read {
        /// The file.
        path: PathBuf,
        /// The operating system's reason.
        reason: std::io::Error,
    },
    /// The file has an unsupported format.
    #[error("{path}: expected CSV or Parquet, but this is {what}; {instead}")]
    Kind {
        /// The file.
        path: PathBuf,
        /// The detected format.
        what: String,
        /// What the user can do.
        instead: String,
    },
    /// The directory cannot be loaded as a set of part files.
    #[error("{path}: the directory {what}; {instead}")]
    Directory {
        /// The directory.
        path: PathBuf,
        /// What is wrong with it.
        what: String,
        /// What the user can do.
        instead: String,
    },
    /// The part files of a directory have different features.
    #[error(
        "{path}: the file has {columns}, unlike {other}; write both with the same columns, or load them one by one"
    )]
    Parts {
        /// The file.
        path: PathBuf,
        /// The earlier file that it differs from.
        other: PathBuf,
        /// What is different.
        columns: String,
    },
    /// The file is empty, truncated, corrupt, or not in the format that its extension indicates.
    #[error("{path}: truncated or invalid {kind} file: {why}")]
    Damaged {
        /// The file.
        path: PathBuf,
        /// Parquet or CSV.
        kind: &'static str,
        /// What is wrong.
        why: String,
    },
    /// A CSV file is malformed or ambiguous. This variant is also used for any other input that a load refuses, such as
    /// one that is unsafe to load again.
    #[error("{path}: {why}")]
    Csv {
        /// The file.
        path: PathBuf,
        /// What is wrong, and what to do.
        why: String,
    },
    /// The format of a column is ambiguous.
    #[error("{path}: column {column}: {why}")]
    Column {
        /// The file.
        path: PathBuf,
        /// The column.
        column: String,
        /// An ambiguous value, and the option that resolves it.
        why: String,
    },
    /// The unit of a numeric time column is ambiguous or implausible.
    #[error("{path}: column {column}: {problem}{}", .problem.remedy(.column))]
    Unit {
        /// The file.
        path: PathBuf,
        /// The column.
        column: String,
        /// The values that cause the problem.
        problem: UnitProblem,
    },
    /// The file was modified or replaced after it was opened.
    #[error("{path}: the file changed during the load; load it again")]
    Changed {
        /// The file.
        path: PathBuf,
    },
    /// A column that every row needs is missing.
    #[error("{path}: {what} {column} is missing; the columns of the file are {found}{hint}")]
    MissingColumn {
        /// The file.
        path: PathBuf,
        /// Key column or event time column.
        what: &'static str,
        /// The column.
        column: String,
        /// The columns of the file.
        found: String,
        /// A suggestion for how to map one of them.
        hint: String,
    },
    /// A file column matches several columns of the feature group, or the reverse.
    #[error("{path}: {what}; choose one with --map \"{column}={name}\"")]
    UnclearColumn {
        /// The file.
        path: PathBuf,
        /// A description of the ambiguity.
        what: String,
        /// One of the columns.
        column: String,
        /// One of the names that it may have in the group.
        name: String,
    },
    /// A column mapping is invalid.
    #[error("{path}: --map \"{column}={name}\": {why}")]
    Map {
        /// The file.
        path: PathBuf,
        /// The file column to map.
        column: String,
        /// Its name in the feature group.
        name: String,
        /// What is wrong.
        why: String,
    },
    /// A unit option is invalid.
    #[error("{path}: --unit \"{column}={unit}\": {why}")]
    UnitOption {
        /// The file.
        path: PathBuf,
        /// The column, as the caller names it.
        column: String,
        /// The requested unit.
        unit: Unit,
        /// What is wrong.
        why: String,
    },
    /// The file has columns that the group does not know, and lacks some of its features.
    #[error(
        "{path}: {group} has no columns {columns}; its columns are {known}. They may be misspelled, since some \
         features are missing. Map the unknown columns with --map \"COLUMN=NAME\", or ignore them with --ignore-unknown"
    )]
    UnknownColumns {
        /// The file.
        path: PathBuf,
        /// The group.
        group: String,
        /// The unknown columns.
        columns: String,
        /// The columns of the group.
        known: String,
    },
    /// The file has none of the group's features.
    #[error("{path}: the file contains no features of {group}; expected at least one of: {known}")]
    NoFeatures {
        /// The file.
        path: PathBuf,
        /// The group.
        group: String,
        /// The features of the group.
        known: String,
    },
    /// A column that the load needs appears twice in the file.
    #[error("{path}: column {column} appears twice in the file; remove the duplicate")]
    DuplicateColumn {
        /// The file.
        path: PathBuf,
        /// The column.
        column: String,
    },
    /// A column's type cannot be converted to the type of its feature or key.
    #[error("{path}: column {column} is {found}, expected {wanted}; accepted input: {allowed}")]
    ColumnType {
        /// The file.
        path: PathBuf,
        /// The column.
        column: String,
        /// Its type in the file.
        found: String,
        /// The feature's or key column's type.
        wanted: String,
        /// The file types that are accepted.
        allowed: String,
    },
    /// A thread of the load panicked: the rest of the file was not read.
    #[error("internal error: a thread panicked while trying to {what}; the input may be corrupt")]
    Stopped {
        /// What the thread was doing.
        what: &'static str,
    },
    /// The operating system could not start a thread.
    #[error("cannot start a thread to read the file: {reason}")]
    Thread {
        /// The operating system's reason.
        reason: std::io::Error,
    },
    /// Rows cannot be sent to partitions.
    #[error("{group} belongs to partition set {wanted}, but got set {given} with {partitions} partitions")]
    Partitions {
        /// The group.
        group: String,
        /// Its partition set.
        wanted: u64,
        /// The set given.
        given: u64,
        /// Partitions of the set given.
        partitions: usize,
    },
}

impl LoadError {
    /// Why the values of a column cannot be read before the caller says more.
    pub(crate) fn of_column(path: &Path, column: &str, problem: Problem) -> Self {
        let (path, column) = (path.to_owned(), column.to_owned());
        match problem {
            Problem::Unit(problem) => Self::Unit { path, column, problem },
            Problem::Other(why) => Self::Column { path, column, why },
        }
    }
}

pub(crate) fn spill_failed(error: std::io::Error) -> LoadError {
    let why = format!("cannot use a temporary file: {error}; set TMPDIR to a directory with more space");
    LoadError::Csv { path: std::env::temp_dir(), why }
}
