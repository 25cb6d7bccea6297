//! Tracks rows that have fewer fields than the header, or an extra empty one.
//!
//! Both are common: spreadsheets omit trailing empty fields, and some programs end each row with a delimiter. So there
//! is no note if all rows have the extra field. If only some do, they may have an unquoted delimiter in a value.

use super::dialect::Delimiter;
use super::layout::Shape;
use super::records::Record;
use crate::value_format::FileSurvey;

/// Statistics on the number of fields per row.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Widths {
    /// Whether any row has at most as many fields as the header.
    has_even: bool,
    /// The line and field count of the first row with fewer fields than there are named columns.
    short: Option<(u64, usize)>,
    /// The line of the first row with an extra empty field.
    wide: Option<u64>,
    /// The first such row that seems to have a number split into two fields, and that number.
    torn: Option<(u64, String)>,
}

impl Widths {
    /// Records the width of a row.
    pub fn note(&mut self, record: &Record<'_, '_>, shape: &Shape) {
        let (fields, line) = (record.fields.len(), record.line);
        if fields > shape.width {
            if self.torn.is_none() && shape.check(record).is_ok() {
                self.wide = self.wide.or(Some(line));
                self.torn = shape.torn_number(record).map(|number| (line, number));
            }
            return;
        }
        // An unterminated last row may lack the trailing delimiter that all other rows have.
        self.has_even |= !record.is_open;
        if fields < shape.names.len() && self.short.is_none() && shape.check(record).is_ok() {
            self.short = Some((line, fields));
        }
    }

    /// Adds the statistics of a later part of the file.
    pub fn merge(&mut self, later: &Self) {
        self.has_even |= later.has_even;
        self.short = self.short.or(later.short);
        self.wide = self.wide.or(later.wide);
        self.torn = self.torn.take().or_else(|| later.torn.clone());
    }

    /// Whether numbers were split at their decimal commas: other rows have no extra field, and no number in the file
    /// has a decimal point.
    pub fn has_torn_numbers(&self, delimiter: Delimiter, file: FileSurvey) -> bool {
        self.has_even && self.may_be_torn(delimiter, file)
    }

    fn may_be_torn(&self, delimiter: Delimiter, file: FileSurvey) -> bool {
        self.torn.is_some() && delimiter == Delimiter::Comma && !file.has_points()
    }

    /// Notes on irregular rows that are loaded anyway.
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
