//! Describes how the columns of an input were interpreted.

use super::SourceFile;
use crate::column_formats::{Role, read_columns};

/// A file column and its interpretation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceColumn {
    /// Its name in the file.
    pub name: String,
    /// Its role in the feature group.
    pub role: Role,
    /// A description of the inferred or specified value format, such as `day first` or `decimal comma`. It is empty if
    /// the values are unambiguous.
    pub spelling: String,
}

impl SourceFile {
    /// The columns that are read: the keys, the event time, and then the features in value order. A column that is both
    /// the event time and a feature appears twice.
    pub fn columns(&self) -> Vec<SourceColumn> {
        let first = &self.parts[0];
        let formats = read_columns(&first.columns).zip(first.value_formats(&self.formats));
        let column = formats.map(|(column, value_format)| SourceColumn {
            name: column.name.to_owned(),
            role: column.role,
            spelling: value_format.description().to_owned(),
        });
        column.collect()
    }
}
