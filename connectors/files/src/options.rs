//! What the caller of a load decides.

use std::str::FromStr;

use stoa_protocol::Unit;

use crate::columns::plain;
use crate::csv::{Delimiter, encoding_named};
use crate::spelling::{DateOrder, DecimalSign};

/// What to do with file columns that the group does not know.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum UnknownColumns {
    /// Refuse the file if it lacks a feature: a misspelled column would leave its feature as it was, unnoticed. A file that has
    /// every feature is read without them, with a note.
    #[default]
    Refuse,
    /// Read the file without them.
    Ignore,
}

/// What the caller knows of the values of a file, where the file leaves it open. Nothing is needed where it does not.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TextOptions {
    /// The encoding of a CSV file, by any name that the web has for it: `windows-1252`, `shift_jis`.
    pub encoding: Option<String>,
    /// What divides the fields of a CSV file.
    pub delimiter: Option<Delimiter>,
    /// What stands before the fractions of its numbers.
    pub decimal: Option<DecimalSign>,
    /// In which order its dates have day and month.
    pub dates: Option<DateOrder>,
    /// What the numbers of columns of times count, by the names of the columns in the file or in the group.
    pub units: Vec<(String, Unit)>,
}

impl TextOptions {
    /// What the caller says of the numbers of a column.
    pub fn unit(&self, column: &str) -> Option<Unit> {
        self.units.iter().find(|(name, _)| plain(name) == plain(column)).map(|(_, unit)| *unit)
    }

    /// Reads the name of an encoding; the result is one of its names, the same for all of them.
    ///
    /// # Errors
    /// If no encoding is called so.
    pub fn parse_encoding(text: &str) -> Result<String, String> {
        encoding_named(text).map(|encoding| encoding.name().to_ascii_lowercase())
    }

    /// Reads a column and what its numbers count, written `Event Time=ms`.
    ///
    /// # Errors
    /// What would be right.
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

/// A column of the file that has another name in the group, written `Customer ID=customer_id`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ColumnMap {
    /// The column of the file.
    pub column: String,
    /// What the group calls it: a key column, the event time column, or any name of a feature.
    pub name: String,
}

impl FromStr for ColumnMap {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // The last sign divides: names of a group have none.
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

/// What the caller of a load decides.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoadOptions {
    /// The time of the load, microseconds since 1970-01-01T00:00:00Z: the event time of rows of a group that has none,
    /// and what event times are held against. A load that is resumed must have the time of its first run.
    pub load_time_us: i64,
    /// What to do with file columns that the group does not know.
    pub unknown_columns: UnknownColumns,
    /// Columns whose names in the group do not follow from those in the file.
    pub map: Vec<ColumnMap>,
    /// How the texts and numbers of a file are to be read.
    pub text: TextOptions,
}

impl LoadOptions {
    /// Refuses unknown columns; columns are found by their own names.
    pub fn new(load_time_us: i64) -> Self {
        Self { load_time_us, unknown_columns: UnknownColumns::Refuse, map: Vec::new(), text: TextOptions::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_map_is_divided_at_its_last_sign() {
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
