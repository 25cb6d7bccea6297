//! Infers column formats across all Parquet files of a load, for numbers that represent times, and for strings that
//! represent numbers, dates or times.

use std::collections::BTreeMap;
use std::path::Path;

use crate::columns::Columns;
use crate::csv::{Delimiter, Field};
use crate::error::LoadError;
use crate::options::TextOptions;
use crate::value_format::{FileSurvey, Hints, Spelling, Stated, Survey, Wanted};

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
pub(super) type Units = BTreeMap<Role, Spelling>;

/// A column that is read.
pub(super) struct ReadColumn<'a> {
    pub role: Role,
    /// Its name in the file.
    pub name: &'a str,
    /// Its position in the file.
    pub column: usize,
    pub wanted: Wanted,
    /// The declared unit of numeric dates and timestamps, if any.
    pub stated: Option<Stated>,
}

/// Lists the columns that are read. A column with two roles appears twice.
pub(super) fn read_columns(columns: &Columns) -> impl Iterator<Item = ReadColumn<'_>> {
    let keys = columns.keys.iter().enumerate().map(|(at, key)| ReadColumn {
        role: Role::Key(at),
        name: &key.name,
        column: key.column,
        wanted: Wanted::Key(key.ty),
        stated: key.unit,
    });
    let event_time = columns.event_time.iter().map(|(name, column)| ReadColumn {
        role: Role::EventTime,
        name,
        column: *column,
        wanted: Wanted::EventTime,
        stated: columns.event_time_unit,
    });
    let features = columns.features.iter().map(|one| ReadColumn {
        role: Role::Feature(one.feature),
        name: &one.name,
        column: one.column,
        wanted: Wanted::Feature(one.ty),
        stated: one.unit,
    });
    keys.chain(event_time).chain(features)
}

/// The format inference for each column. It sees all files before the first row is converted.
#[derive(Debug, Default)]
pub(super) struct UnitSurveys(BTreeMap<Role, (String, Survey)>);

impl UnitSurveys {
    /// Returns the inference state of a column, and creates it if necessary.
    pub fn of(&mut self, column: &ReadColumn<'_>) -> &mut Survey {
        let new = || (column.name.to_owned(), Survey::new(column.wanted, column.stated));
        &mut self.0.entry(column.role).or_insert_with(new).1
    }

    /// Observes the values of a file's partition columns, whose positions follow its `in_file` stored columns.
    pub fn note_folders(&mut self, columns: &Columns, in_file: usize, folders: &[Option<String>], line: u64) {
        for column in read_columns(columns).filter(|_| !folders.is_empty()) {
            let folder = column.column.checked_sub(in_file).and_then(|folder| folders[folder].as_deref());
            folder.iter().for_each(|text| self.of(&column).note(&Field::quoted(text), line));
        }
    }

    /// Returns the format of every column, including those that needed no inference.
    pub fn finish(mut self, path: &Path, columns: &Columns, text: &TextOptions) -> Result<Units, LoadError> {
        for column in read_columns(columns) {
            self.of(&column);
        }
        // Parquet has no delimiter to hint at the locale, so a comma in a number is as ambiguous as in a tab-delimited
        // file.
        let hints = Hints { delimiter: Delimiter::Tab, decimal: text.decimal, dates: text.dates };
        let file = FileSurvey::of(self.0.values().map(|(_, survey)| survey));
        let finish = |(role, (column, survey)): (Role, (String, Survey))| match survey.finish(file, &hints) {
            Ok(spelling) => Ok((role, spelling)),
            Err(problem) => Err(LoadError::of_column(path, &column, problem)),
        };
        self.0.into_iter().map(finish).collect()
    }
}

#[cfg(test)]
mod tests;
