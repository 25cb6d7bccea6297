//! What the columns of a file were taken for.

use super::SourceFile;
use crate::units::{Role, read_columns};

/// A column of a file, and what it was taken for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceColumn {
    /// Its name in the file.
    pub name: String,
    /// What it is to the group.
    pub role: Role,
    /// How its values are spelled, where that was found out or said: `day first`, `decimal comma`. Empty if they leave nothing open.
    pub spelling: String,
}

impl SourceFile {
    /// The columns that are read, those of the key first, features in the order of the values of rows. One that serves as event time
    /// and as a feature comes twice.
    pub fn columns(&self) -> Vec<SourceColumn> {
        let first = &self.parts[0];
        let spelled = read_columns(&first.columns).zip(first.spellings(&self.units));
        let column = spelled.map(|(column, spelling)| SourceColumn {
            name: column.name.to_owned(),
            role: column.role,
            spelling: spelling.found().to_owned(),
        });
        column.collect()
    }
}
