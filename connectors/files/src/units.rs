//! How columns of Parquet files are read whose values leave it open, over all files of a load: numbers that stand for times, and texts
//! that stand for numbers, dates or times.

use std::collections::BTreeMap;
use std::path::Path;

use crate::columns::Columns;
use crate::csv::{Delimiter, Field};
use crate::error::LoadError;
use crate::options::TextOptions;
use crate::spelling::{FileSurvey, Hints, Spelling, Stated, Survey, Wanted};

/// What a column is to its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// A key column, by its place in the key.
    Key(usize),
    /// The event time.
    EventTime,
    /// A feature, by its place in the group.
    Feature(u16),
}

/// How each column that is read is spelled, in the order of [`read_columns`].
pub(super) type Units = BTreeMap<Role, Spelling>;

/// A column that is read.
pub(super) struct ReadColumn<'a> {
    pub role: Role,
    /// Its name in the file.
    pub name: &'a str,
    /// Its place in the file.
    pub column: usize,
    pub wanted: Wanted,
    /// What its numbers count if they are times and anybody has said so.
    pub stated: Option<Stated>,
}

/// All columns that are read; one that serves twice comes twice.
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

/// Looks at the values of such columns, file after file, before the first row is read.
#[derive(Debug, Default)]
pub(super) struct UnitSurveys(BTreeMap<Role, (String, Survey)>);

impl UnitSurveys {
    /// The survey of a column.
    pub fn of(&mut self, column: &ReadColumn<'_>) -> &mut Survey {
        let new = || (column.name.to_owned(), Survey::new(column.wanted, column.stated));
        &mut self.0.entry(column.role).or_insert_with(new).1
    }

    /// Notes the values that stand in the names of a file's folders; their columns follow the `in_file` ones of the file itself.
    pub fn note_folders(&mut self, columns: &Columns, in_file: usize, folders: &[Option<String>], line: u64) {
        for column in read_columns(columns).filter(|_| !folders.is_empty()) {
            let folder = column.column.checked_sub(in_file).and_then(|folder| folders[folder].as_deref());
            folder.iter().for_each(|text| self.of(&column).note(&Field::quoted(text), line));
        }
    }

    /// How all columns are read, those of which there was nothing to note as well.
    pub fn finish(mut self, path: &Path, columns: &Columns, text: &TextOptions) -> Result<Units, LoadError> {
        for column in read_columns(columns) {
            self.of(&column);
        }
        // No comma divides fields here, so that one in a number is asked about as in a file that is divided by tabs.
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
