//! Tracks rows that have fewer fields than the header, or an extra empty one.
//!
//! Both are common: spreadsheets omit trailing empty fields, and some programs end each row with a delimiter. So there
//! is no note if all rows have the extra field. If only some do, they may have an unquoted delimiter in a value.

use super::dialect::Delimiter;
use super::layout::RecordLayout;
use super::records::Record;
use crate::value_format::FileEvidence;

/// Statistics on the number of fields per row.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Widths {
    /// Whether any row has at most as many fields as the header.
    has_regular: bool,
    /// The line and field count of the first row with fewer fields than there are named columns.
    short: Option<(u64, usize)>,
    /// The line of the first row with an extra empty field.
    wide: Option<u64>,
    /// The first such row that seems to have a number split into two fields, and that number.
    split: Option<(u64, String)>,
}

impl Widths {
    /// Records the width of a row.
    pub fn observe(&mut self, record: &Record<'_, '_>, layout: &RecordLayout) {
        let (fields, line) = (record.fields.len(), record.line);
        if fields > layout.width {
            if self.split.is_none() && layout.check(record).is_ok() {
                self.wide = self.wide.or(Some(line));
                self.split = layout.split_number(record).map(|number| (line, number));
            }
            return;
        }
        // An unterminated last row may lack the trailing delimiter that all other rows have.
        self.has_regular |= !record.is_unterminated;
        if fields < layout.names.len() && self.short.is_none() && layout.check(record).is_ok() {
            self.short = Some((line, fields));
        }
    }

    /// Adds the statistics of a later part of the file.
    pub fn merge(&mut self, later: &Self) {
        self.has_regular |= later.has_regular;
        self.short = self.short.or(later.short);
        self.wide = self.wide.or(later.wide);
        self.split = self.split.take().or_else(|| later.split.clone());
    }

    /// Whether numbers were split at their decimal commas: other rows have no extra field, and no number in the file
    /// has a decimal point.
    pub fn has_split_numbers(&self, delimiter: Delimiter, file: FileEvidence) -> bool {
        self.has_regular && self.may_be_split(delimiter, file)
    }

    fn may_be_split(&self, delimiter: Delimiter, file: FileEvidence) -> bool {
        self.split.is_some() && delimiter == Delimiter::Comma && !file.has_points()
    }

    /// Notes on irregular rows that are loaded anyway.
    pub fn notes(&self, layout: &RecordLayout, delimiter: Delimiter, file: FileEvidence) -> Vec<String> {
        let names = layout.names.len();
        let short = self.short.map(|(line, fields)| {
            format!("line {line} has {fields} fields where the header has {names}; missing fields are treated as empty")
        });
        let more = "an extra empty field compared to the header";
        let wide = match (&self.split, self.wide) {
            _ if self.has_split_numbers(delimiter, file) => None,
            (Some((line, number)), _) if self.may_be_split(delimiter, file) => {
                Some(format!("line {line} has {more}; if {number} is a single number, it must be quoted"))
            }
            (_, Some(line)) if self.has_regular => Some(format!(
                "line {line} has {more}, unlike other lines; a value that contains the delimiter must be quoted"
            )),
            _ => None,
        };
        short.into_iter().chain(wide).collect()
    }
}
