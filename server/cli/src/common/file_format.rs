//! Options that override the detected format of input files.

use clap::Args;
use serde::{Serialize, Serializer};
use serde_json::{Value, json};
use stoa_files::csv::Delimiter;
use stoa_files::{DateOrder, DecimalSign};
use stoa_load::{ColumnMap, TextOptions};
use stoa_protocol::Unit;

/// The file format options. They are only needed where detection is ambiguous or wrong.
#[derive(Debug, Args)]
#[command(next_help_heading = "File format (detected by default)")]
pub struct FileFormatArgs {
    /// Map a file column to a feature group column: --map "Customer ID=customer_id". Can be repeated.
    #[arg(long, value_name = "COLUMN=NAME")]
    pub map: Vec<ColumnMap>,
    /// CSV character encoding, as any WHATWG label: --encoding windows-1250.
    #[arg(long, value_name = "NAME", value_parser = TextOptions::parse_encoding)]
    encoding: Option<String>,
    /// CSV field delimiter, as the character or its name: comma, semicolon, tab or pipe. Example: --delimiter
    /// semicolon.
    #[arg(long, value_name = "CHARACTER", value_parser = Delimiter::parse)]
    delimiter: Option<Delimiter>,
    /// Decimal separator, point or comma: --decimal comma reads 1.234,50.
    #[arg(long, value_name = "SIGN", value_parser = DecimalSign::parse)]
    decimal: Option<DecimalSign>,
    /// Field order of dates such as 03/04/2026: day-first, month-first, or year-first for two-digit years. Example:
    /// --dates day-first.
    #[arg(long, value_name = "ORDER", value_parser = DateOrder::parse)]
    dates: Option<DateOrder>,
    /// Unit of a numeric time column: s, ms, us or ns since 1970, or date for 20241231. Example: --unit "Event
    /// Time=ms". Can be repeated.
    #[arg(long, value_name = "COLUMN=UNIT", value_parser = TextOptions::parse_unit)]
    unit: Vec<(String, Unit)>,
}

/// The keyword arguments of `Group.write` in Python.
impl Serialize for FileFormatArgs {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        json!({
            "map": Value::from_iter(self.map.iter().map(|of| (of.column.as_str(), of.name.as_str()))),
            "encoding": self.encoding,
            "delimiter": self.delimiter.map(|delimiter| char::from(delimiter.byte())),
            "decimal": self.decimal.map(|sign| if sign == DecimalSign::Comma { "comma" } else { "point" }),
            "dates": self.dates.map(DateOrder::name),
            "unit": Value::from_iter(self.unit.iter().map(|(column, unit)| (column.as_str(), unit.to_string()))),
        })
        .serialize(serializer)
    }
}

impl FileFormatArgs {
    /// The options that are set, as command-line arguments.
    pub fn flags(&self) -> Vec<String> {
        let mut flags = Vec::from_iter(self.map.iter().map(|of| format!("--map={}={}", of.column, of.name)));
        flags.extend(self.encoding.iter().map(|name| format!("--encoding={name}")));
        flags.extend(self.delimiter.map(|delimiter| match delimiter {
            Delimiter::Tab => "--delimiter=tab".to_owned(),
            other => format!("--delimiter={}", char::from(other.byte())),
        }));
        flags.extend(self.decimal.map(|sign| format!("--decimal={}", sign.name())));
        flags.extend(self.dates.map(|order| format!("--dates={}", order.name())));
        flags.extend(self.unit.iter().map(|(column, unit)| format!("--unit={column}={unit}")));
        flags
    }

    /// The options for parsing strings and numbers.
    pub fn text(&self) -> TextOptions {
        let Self { map: _, encoding, delimiter, decimal, dates, unit } = self;
        TextOptions {
            encoding: encoding.clone(),
            delimiter: *delimiter,
            decimal: *decimal,
            dates: *dates,
            units: unit.clone(),
        }
    }
}
