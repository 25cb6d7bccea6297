//! Errors in definition files.

use std::fmt;

/// The maximum number of errors per file. More would not help, since users fix the first ones first.
pub(super) const ERRORS_MAX: usize = 100;

/// An error in a definition, with its location.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DefinitionError {
    /// The file, as the caller named it.
    pub file: String,
    /// The number of the document, starting at 1, or 0 if the error concerns the whole file.
    pub document: usize,
    /// The line in the file, starting at 1, or 0 if the error concerns the whole file.
    pub line: usize,
    /// The column in that line, starting at 1.
    pub column: usize,
    /// The path of the field, such as `features[2].type`. It is empty if the error concerns the whole document.
    pub field: String,
    /// What is wrong.
    pub problem: String,
    /// What was expected, or how to fix the error. It may be empty.
    pub right: String,
}

impl fmt::Display for DefinitionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.file)?;
        if self.line > 0 {
            write!(f, ":{}:{}", self.line, self.column)?;
        }
        if self.document > 0 {
            write!(f, ": document {}", self.document)?;
        }
        if !self.field.is_empty() {
            write!(f, ", {}", self.field)?;
        }
        write!(f, ": {}", self.problem)?;
        if !self.right.is_empty() {
            write!(f, "; {}", self.right)?;
        }
        Ok(())
    }
}

impl std::error::Error for DefinitionError {}

/// The errors of a file, in file order. There are between 1 and 100.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DefinitionErrors {
    /// The errors.
    pub errors: Vec<DefinitionError>,
}

impl fmt::Display for DefinitionErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, error) in self.errors.iter().enumerate() {
            if at > 0 {
                f.write_str("\n")?;
            }
            error.fmt(f)?;
        }
        Ok(())
    }
}

impl std::error::Error for DefinitionErrors {}
