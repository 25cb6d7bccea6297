//! How files are read, where they leave it open.

use clap::Args;
use stoa_files::csv::Delimiter;
use stoa_files::{DateOrder, DecimalSign};
use stoa_protocol::Unit;

use stoa_load::{ColumnMap, TextOptions};

/// What the user says of the files. Nothing is needed where they tell it themselves.
#[derive(Debug, Args)]
#[command(next_help_heading = "How files are read, where they do not tell")]
pub(super) struct ReadingArgs {
    /// What a column is in the group, once for each such column: --map "Customer ID=customer_id".
    #[arg(long, value_name = "COLUMN=NAME")]
    pub map: Vec<ColumnMap>,
    /// The encoding of CSV files, by any name that the web has for it: --encoding windows-1250.
    #[arg(long, value_name = "NAME", value_parser = TextOptions::parse_encoding)]
    encoding: Option<String>,
    /// What divides the fields of CSV files, the character or its name: --delimiter semicolon. It may be comma, semicolon, tab or
    /// pipe.
    #[arg(long, value_name = "CHARACTER", value_parser = Delimiter::parse)]
    delimiter: Option<Delimiter>,
    /// What stands before the fractions of numbers, point or comma: --decimal comma reads 1.234,50.
    #[arg(long, value_name = "SIGN", value_parser = DecimalSign::parse)]
    decimal: Option<DecimalSign>,
    /// The order of dates such as 03/04/2026, day-first or month-first: --dates day-first. Years of two digits may be year-first.
    #[arg(long, value_name = "ORDER", value_parser = DateOrder::parse)]
    dates: Option<DateOrder>,
    /// What the numbers of a column of times count, once for each such column: --unit "Event Time=ms". It may be s, ms, us or ns since
    /// 1970, or date for 20241231.
    #[arg(long, value_name = "COLUMN=UNIT", value_parser = TextOptions::parse_unit)]
    unit: Vec<(String, Unit)>,
}

impl ReadingArgs {
    /// What is said of texts and numbers.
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
