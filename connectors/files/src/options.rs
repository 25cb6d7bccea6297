//! Options for reading an input.

use std::str::FromStr;

use stoa_protocol::Unit;

use crate::columns::plain;
use crate::csv::{Delimiter, encoding_named};
use crate::value_format::{DateOrder, DecimalSign};

/// What to do with file columns that the group does not know.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum UnknownColumns {
    /// Reject the file if it also lacks a feature, because a misspelled column would silently leave that feature
    /// unchanged. If the file has every feature, ignore the unknown columns with a note.
    #[default]
    Refuse,
    /// Ignore the unknown columns.
    Ignore,
}

/// Overrides for format detection. They are needed only if a file is ambiguous.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TextOptions {
    /// The encoding of a CSV file, as a WHATWG label such as `windows-1252` or `shift_jis`.
    pub encoding: Option<String>,
    /// The field delimiter of a CSV file.
    pub delimiter: Option<Delimiter>,
    /// The decimal separator.
    pub decimal: Option<DecimalSign>,
    /// The order of day, month and year in dates.
    pub dates: Option<DateOrder>,
    /// The units of numeric time columns, by their names in the file or in the feature group.
    pub units: Vec<(String, Unit)>,
}

impl TextOptions {
    /// The unit that was specified for a column, if any.
    pub fn unit(&self, column: &str) -> Option<Unit> {
        self.units.iter().find(|(name, _)| plain(name) == plain(column)).map(|(_, unit)| *unit)
    }

    /// Parses an encoding label, and returns the encoding's canonical name in lowercase.
    ///
    /// # Errors
    /// If the label is unknown.
    pub fn parse_encoding(text: &str) -> Result<String, String> {
        encoding_named(text).map(|encoding| encoding.name().to_ascii_lowercase())
    }

    /// Parses a column and its unit, such as `Event Time=ms`.
    ///
    /// # Errors
    /// If the text is malformed or the unit is unknown. The message shows the expected form.
    pub fn parse_unit(text: &str) -> Result<(String, Unit), String> {
        let (column, unit) =
            text.rsplit_once('=').filter(|(column, _)| !column.trim().is_empty()).ok_or_else(|| {
                format!(
                    "invalid value {text:?}; expected COLUMN=UNIT for a date or timestamp column, such as \"Event \
                     Time=ms\""
                )
            })?;
        let unit =
            Unit::parse(unit.trim()).map_err(|_| format!("invalid unit {unit:?}; expected s, ms, us, ns or date"))?;
        Ok((column.to_owned(), unit))
    }
}

/// Maps a file column to a name in the feature group. Its text form is `Customer ID=customer_id`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ColumnMap {
    /// The column of the file.
    pub column: String,
    /// The name of a key column, the event time column or a feature. Aliases are accepted.
    pub name: String,
}

impl FromStr for ColumnMap {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // Split at the last `=`, because names in a feature group cannot contain one.
        match text.rsplit_once('=') {
            Some((column, name)) if !column.trim().is_empty() && !name.trim().is_empty() => {
                Ok(Self { column: column.to_owned(), name: name.trim().to_owned() })
            }
            _ => Err(format!(
                "invalid mapping {text:?}; expected COLUMN=NAME (a file column and its name in the feature group), \
                 such as \"Customer ID=customer_id\""
            )),
        }
    }
}

/// Options for reading an input.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoadOptions {
    /// The load time, in microseconds since the Unix epoch. It is the event time if the feature group has no event time
    /// column, and the reference for rejecting future events. A resumed load must use the time of its first run.
    pub load_time_us: i64,
    /// What to do with file columns that the group does not know.
    pub unknown_columns: UnknownColumns,
    /// Explicit mappings for columns that do not match by name.
    pub map: Vec<ColumnMap>,
    /// Overrides for format detection.
    pub text: TextOptions,
}

impl LoadOptions {
    /// The default options, which match columns by name and use [`UnknownColumns::Refuse`].
    pub fn new(load_time_us: i64) -> Self {
        Self { load_time_us, unknown_columns: UnknownColumns::Refuse, map: Vec::new(), text: TextOptions::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mapping_is_split_at_its_last_equals_sign() {
        let map = |text: &str| text.parse::<ColumnMap>().map(|map| (map.column, map.name));
        assert_eq!(map("Customer ID=customer_id"), Ok(("Customer ID".into(), "customer_id".into())));
        assert_eq!(map("a=b = c"), Ok(("a=b ".into(), "c".into())));
        for text in ["customer_id", "=a", "a=", "", "="] {
            assert!(map(text).unwrap_err().contains("Customer ID=customer_id"), "{text}");
        }
    }

    #[test]
    fn a_unit_is_that_of_its_column_however_that_is_spelled() {
        let units = ["Event Time=ms", "a=b= date"].map(|text| TextOptions::parse_unit(text).unwrap());
        let text = TextOptions { units: units.to_vec(), ..TextOptions::default() };
        let units = ["event_time", "a=b", "a"].map(|column| text.unit(column));
        assert_eq!(units, [Some(Unit::Millis), Some(Unit::Date), None]);
        for (text, wanted) in [
            ("at", "such as \"Event Time=ms\""),
            ("=ms", "such as"),
            ("at=min", "invalid unit \"min\"; expected s, ms"),
        ] {
            assert!(TextOptions::parse_unit(text).unwrap_err().contains(wanted), "{text}");
        }
        assert_eq!(TextOptions::parse_encoding("latin1"), TextOptions::parse_encoding("CP1252"));
    }
}
