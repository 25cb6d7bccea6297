//! Tracks rows that have fewer fields than the header, or an extra empty one.
//!
//! Both are common: spreadsheets omit trailing empty fields, and some programs end each row with a delimiter. So there
//! is no note if most rows have the extra field. Otherwise those rows are invalid: an unquoted delimiter may have shifted
//! their values.

use super::dialect::Delimiter;
use super::layout::RecordLayout;
use super::records::Record;
use crate::value_format::FileEvidence;

/// Statistics on the number of fields per row.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Widths {
    /// The number of rows with at most as many fields as the header.
    regular: u64,
    /// The number of rows with more.
    wide: u64,
    /// The line and field count of the first row with fewer fields than there are named columns.
    short: Option<(u64, usize)>,
    /// The first row with an extra empty field that seems to have a number split into two fields, and that number.
    split: Option<(u64, String)>,
}

impl Widths {
    /// Records the width of a row.
    pub fn observe(&mut self, record: &Record<'_, '_>, layout: &RecordLayout) {
        let (fields, line) = (record.fields.len(), record.line);
        if fields > layout.width {
            self.wide += 1;
            if self.split.is_none() && layout.check(record).is_ok() {
                self.split = layout.split_number(record).map(|number| (line, number));
            }
            return;
        }
        // An unterminated last row may lack the trailing delimiter that all other rows have.
        self.regular += u64::from(!record.is_unterminated);
        if fields < layout.names.len() && self.short.is_none() && layout.check(record).is_ok() {
            self.short = Some((line, fields));
        }
    }

    /// Adds the statistics of a later part of the file.
    pub fn merge(&mut self, later: &Self) {
        self.regular += later.regular;
        self.wide += later.wide;
        self.short = self.short.or(later.short);
        self.split = self.split.take().or_else(|| later.split.clone());
    }

    /// Whether at least half of the rows have no extra field, so that a trailing delimiter does not explain the others.
    pub fn is_regular(&self) -> bool {
        self.regular >= self.wide.max(1)
    }

    /// Notes on irregular rows that are loaded anyway.
    pub fn notes(&self, layout: &RecordLayout, delimiter: Delimiter, file: FileEvidence) -> Vec<String> {
        let names = layout.names.len();
        let short = self.short.map(|(line, fields)| {
            format!("line {line} has {fields} fields where the header has {names}; missing fields are treated as empty")
        });
        let may_be_split = !self.is_regular() && delimiter == Delimiter::Comma && !file.has_points();
        let wide = self.split.as_ref().filter(|_| may_be_split).map(|(line, number)| {
            format!(
                "line {line} has an extra empty field compared to the header; if {number} is a single number, it must \
                 be quoted"
            )
        });
        short.into_iter().chain(wide).collect()
    }
}
