//! Infers column formats across all Parquet files of a load, for numbers that represent times, and for strings that
//! represent numbers, dates or times.

use std::collections::BTreeMap;
use std::path::Path;

use crate::columns::Columns;
use crate::csv::{Delimiter, Field};
use crate::error::LoadError;
use crate::options::TextOptions;
use crate::value_format::{DeclaredUnit, FileEvidence, FormatInference, Hints, Target, ValueFormat};

/// The role of a column in its feature group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// A key column, with its position in the key.
    Key(usize),
    /// The event time.
    EventTime,
    /// A feature, with its position in the feature group.
    Feature(u16),
}

/// The format of each column that is read, in the order of [`read_columns`].
pub(super) type ColumnFormats = BTreeMap<Role, ValueFormat>;

/// A column that is read.
pub(super) struct ReadColumn<'a> {
    pub role: Role,
    /// Its name in the file.
    pub name: &'a str,
    /// Its position in the file.
    pub column: usize,
    pub wanted: Target,
    /// The declared unit of numeric dates and timestamps, if any.
    pub declared_unit: Option<DeclaredUnit>,
}

/// Lists the columns that are read. A column with two roles appears twice.
pub(super) fn read_columns(columns: &Columns) -> impl Iterator<Item = ReadColumn<'_>> {
    let keys = columns.keys.iter().enumerate().map(|(at, key)| ReadColumn {
        role: Role::Key(at),
        name: &key.name,
        column: key.column,
        wanted: Target::Key(key.ty),
        declared_unit: key.unit,
    });
    let event_time = columns.event_time.iter().map(|(name, column)| ReadColumn {
        role: Role::EventTime,
        name,
        column: *column,
        wanted: Target::EventTime,
        declared_unit: columns.event_time_unit,
    });
    let features = columns.features.iter().map(|one| ReadColumn {
        role: Role::Feature(one.feature),
        name: &one.name,
        column: one.column,
        wanted: Target::Feature(one.ty),
        declared_unit: one.unit,
    });
    keys.chain(event_time).chain(features)
}

/// The format inference for each column. It sees all files before the first row is converted.
#[derive(Debug, Default)]
pub(super) struct FormatInferences(BTreeMap<Role, (String, FormatInference)>);

impl FormatInferences {
    /// Returns the inference state of a column, and creates it if necessary.
    pub fn of(&mut self, column: &ReadColumn<'_>) -> &mut FormatInference {
        let new = || (column.name.to_owned(), FormatInference::new(column.wanted, column.declared_unit));
        &mut self.0.entry(column.role).or_insert_with(new).1
    }

    /// Observes the values of a file's partition columns, whose positions follow its `in_file` stored columns.
    pub fn observe_folders(&mut self, columns: &Columns, in_file: usize, folders: &[Option<String>], line: u64) {
        for column in read_columns(columns).filter(|_| !folders.is_empty()) {
            let folder = column.column.checked_sub(in_file).and_then(|folder| folders[folder].as_deref());
            folder.iter().for_each(|text| self.of(&column).observe(&Field::quoted(text), line));
        }
    }

    /// Returns the format of every column, including those that needed no inference.
    pub fn finish(mut self, path: &Path, columns: &Columns, text: &TextOptions) -> Result<ColumnFormats, LoadError> {
        for column in read_columns(columns) {
            self.of(&column);
        }
        // Parquet has no delimiter to hint at the locale, so a comma in a number is as ambiguous as in a tab-delimited
        // file.
        let hints = Hints { delimiter: Delimiter::Tab, decimal: text.decimal, dates: text.dates };
        let file = FileEvidence::of(self.0.values().map(|(_, inference)| inference));
        let finish =
            |(role, (column, inference)): (Role, (String, FormatInference))| match inference.finish(file, &hints) {
                Ok(value_format) => Ok((role, value_format)),
                Err(problem) => Err(LoadError::of_column(path, &column, problem)),
            };
        self.0.into_iter().map(finish).collect()
    }
}

#[cfg(test)]
mod tests;
