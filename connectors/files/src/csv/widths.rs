//! Rows that have fewer fields than the header, or an empty one more.
//!
//! Both are ordinary: spreadsheets leave out the last fields if they are empty, and some programs end each row with a separator. So nothing is
//! said of rows that all have the same empty field more. If some have it and others have not, a value in those may have a separator in it.

use super::dialect::Delimiter;
use super::records::Record;
use super::shape::Shape;
use crate::spelling::FileSurvey;

/// Notes how many fields rows have.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Widths {
    /// Whether a row has no more fields than the header.
    has_even: bool,
    /// The first row with fewer than the header has names, and how many it has.
    short: Option<(u64, usize)>,
    /// The first row with an empty field more.
    wide: Option<u64>,
    /// The first of these that seems to have a number in two fields, and that number.
    torn: Option<(u64, String)>,
}

impl Widths {
    /// Notes a row.
    pub fn note(&mut self, record: &Record<'_, '_>, shape: &Shape) {
        let (fields, line) = (record.fields.len(), record.line);
        if fields > shape.width {
            if self.torn.is_none() && shape.check(record).is_ok() {
                self.wide = self.wide.or(Some(line));
                self.torn = shape.torn_number(record).map(|number| (line, number));
            }
            return;
        }
        // The last row of a file may lack the separator that stands between all others.
        self.has_even |= !record.is_open;
        if fields < shape.names.len() && self.short.is_none() && shape.check(record).is_ok() {
            self.short = Some((line, fields));
        }
    }

    /// Adds those of a later part of the file.
    pub fn merge(&mut self, later: &Self) {
        self.has_even |= later.has_even;
        self.short = self.short.or(later.short);
        self.wide = self.wide.or(later.wide);
        self.torn = self.torn.take().or_else(|| later.torn.clone());
    }

    /// Whether numbers are torn by their decimal commas: other rows have no field more, and no number of the file has a point.
    pub fn has_torn_numbers(&self, delimiter: Delimiter, file: FileSurvey) -> bool {
        self.has_even && self.may_be_torn(delimiter, file)
    }

    fn may_be_torn(&self, delimiter: Delimiter, file: FileSurvey) -> bool {
        self.torn.is_some() && delimiter == Delimiter::Comma && !file.has_points()
    }

    /// What is to be said of rows that are read all the same.
    pub fn notes(&self, shape: &Shape, delimiter: Delimiter, file: FileSurvey) -> Vec<String> {
        let names = shape.names.len();
        let short = self.short.map(|(line, fields)| {
            format!("line {line} has {fields} fields where the header has {names}; missing fields are treated as empty")
        });
        let more = "an extra empty field compared to the header";
        let wide = match (&self.torn, self.wide) {
            _ if self.has_torn_numbers(delimiter, file) => None,
            (Some((line, number)), _) if self.may_be_torn(delimiter, file) => {
                Some(format!("line {line} has {more}; if {number} is a single number, it must be quoted"))
            }
            (_, Some(line)) if self.has_even => Some(format!(
                "line {line} has {more}, unlike other lines; a value that contains the delimiter must be quoted"
            )),
            _ => None,
        };
        short.into_iter().chain(wide).collect()
    }
}
