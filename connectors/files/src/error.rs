//! Why a file cannot be loaded. All of these are for the user to mend; none is worth a retry. Each message is whole, with the
//! operating system's reason in it, so no error names a source beside it: it would be told twice.

use std::path::{Path, PathBuf};

use stoa_protocol::Unit;

use crate::spelling::{Problem, UnitProblem};

/// Why a file cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// The operating system refuses the file.
    #[error("{path}: the file cannot be read: {reason}")]
    Read {
        /// The file.
        path: PathBuf,
        /// The operating system's reason.
        reason: std::io::Error,
    },
    /// The file is of no kind that can be loaded.
    #[error("{path}: expected CSV or Parquet, but this is {what}; {instead}")]
    Kind {
        /// The file.
        path: PathBuf,
        /// What it is.
        what: String,
        /// The way out.
        instead: String,
    },
    /// The directory has no part files that could be loaded as one.
    #[error("{path}: the directory {what}; {instead}")]
    Directory {
        /// The directory.
        path: PathBuf,
        /// What is wrong with it.
        what: String,
        /// The way out.
        instead: String,
    },
    /// Part files of one directory have features of their own.
    #[error(
        "{path}: the file has {columns}, unlike {other}; write both with the same columns, or load them one by one"
    )]
    Parts {
        /// The file.
        path: PathBuf,
        /// The file before it.
        other: PathBuf,
        /// What is different.
        columns: String,
    },
    /// The file is empty, cut off, damaged, or not what its extension says.
    #[error("{path}: truncated or invalid {kind} file: {why}")]
    Damaged {
        /// The file.
        path: PathBuf,
        /// Parquet or CSV.
        kind: &'static str,
        /// What is wrong.
        why: String,
    },
    /// The text of a CSV file makes no table, or leaves open which. Also any input that is unsafe to load again.
    #[error("{path}: {why}")]
    Csv {
        /// The file.
        path: PathBuf,
        /// What is wrong, and what to do.
        why: String,
    },
    /// The values of a column can be read in more than one way.
    #[error("{path}: column {column}: {why}")]
    Column {
        /// The file.
        path: PathBuf,
        /// The column.
        column: String,
        /// Which value can, and the option that says how.
        why: String,
    },
    /// The numbers of a column are times, and leave open in which unit.
    #[error("{path}: column {column}: {problem}{}", .problem.way_out(.column))]
    Unit {
        /// The file.
        path: PathBuf,
        /// The column.
        column: String,
        /// Which numbers do.
        problem: UnitProblem,
    },
    /// The file is not the one that was opened.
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
        /// Which of them may be meant, and how to say so.
        hint: String,
    },
    /// A column may be several things of the group, or a thing of the group several columns.
    #[error("{path}: {what}; choose one with --map \"{column}={name}\"")]
    UnclearColumn {
        /// The file.
        path: PathBuf,
        /// What leaves it open.
        what: String,
        /// One of the columns.
        column: String,
        /// One of the names that it may have in the group.
        name: String,
    },
    /// What the caller says of a column cannot be.
    #[error("{path}: --map \"{column}={name}\": {why}")]
    Map {
        /// The file.
        path: PathBuf,
        /// The column that is to have another name in the group.
        column: String,
        /// That name.
        name: String,
        /// What is wrong.
        why: String,
    },
    /// What the caller says of the numbers of a column cannot be.
    #[error("{path}: --unit \"{column}={unit}\": {why}")]
    UnitOption {
        /// The file.
        path: PathBuf,
        /// The column, as the caller names it.
        column: String,
        /// What its numbers are said to count.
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
    /// A column that the load needs stands in the file twice.
    #[error("{path}: column {column} appears twice in the file; remove the duplicate")]
    DuplicateColumn {
        /// The file.
        path: PathBuf,
        /// The column.
        column: String,
    },
    /// A column's type does not hold the values of its feature.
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
        /// The file types that would do.
        allowed: String,
    },
    /// A thread of the load panicked: the rest of the file was not read.
    #[error("internal error: a thread panicked while trying to {what}; the input may be corrupt")]
    Stopped {
        /// What it did.
        what: &'static str,
    },
    /// The operating system gives no thread.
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
