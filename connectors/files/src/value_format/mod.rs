//! Infers the format of a column's values, and parses them.
//!
//! `03/04/2026`, `1.234` and `1709337600` are ambiguous alone, but usually not within their columns. So a
//! [`FormatInference`] first observes every value of a column, possibly in parallel parts that are then merged. The
//! result is a [`ValueFormat`], which parses each value, or a [`Problem`] that the caller must resolve with an option.
//! An ambiguity is never resolved for a single cell.
//!
//! - [`numbers`], [`date_time`], [`digits`] and [`lists`] parse single values.
//! - [`number_inference`], [`date_inference`], [`unit_inference`] and [`text_inference`] examine whole columns.
//! - [`words`] has the words for nulls and booleans.
//! - [`plain`] has the unambiguous format that definitions use.

mod date_inference;
mod date_time;
mod digits;
mod list_inference;
mod lists;
mod number_inference;
mod numbers;
mod parser;
mod plain;
mod single;
mod text_inference;
mod type_inference;
mod unit_inference;
mod words;

use std::fmt;

use stoa_protocol::Unit;
use stoa_protocol::key::KeyType;
use stoa_protocol::types::FeatureType;

use self::date_inference::DateSurvey;
use self::date_time::{Day, Moment};
use self::number_inference::{NumberKind, NumberSurvey, Signs};
use self::text_inference::TextSurvey;
use crate::csv::{Delimiter, Field};

pub use self::date_time::DateOrder;
pub use self::digits::digits_us;
pub(crate) use self::digits::us_of;
pub(crate) use self::list_inference::Lengths;
pub use self::numbers::DecimalSign;
pub use self::parser::Spelling;
pub(crate) use self::parser::may_be_value;
pub use self::plain::{parse_key, parse_value};
pub use self::single::{SingleError, exact_number, single_time, single_value};
pub(crate) use self::type_inference::{Guess, Purpose, TypeSurvey, untyped};
pub use self::unit_inference::{Noted, Number, TimesOf, UnitProblem, UnitSurvey};
pub(crate) use self::words::{NULL_MARK, is_null, is_sum};

/// The role and type that a column is parsed for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wanted {
    /// A key column.
    Key(KeyType),
    /// The time of the event.
    EventTime,
    /// A feature.
    Feature(FeatureType),
}

/// Hints for format inference that do not come from the values.
#[derive(Debug, Clone, Copy)]
pub struct Hints {
    /// The field delimiter. Semicolons suggest a locale with a decimal comma.
    pub delimiter: Delimiter,
    /// The decimal separator that the caller has specified.
    pub decimal: Option<DecimalSign>,
    /// The date order that the caller has specified.
    pub dates: Option<DateOrder>,
}

impl Default for Hints {
    fn default() -> Self {
        Self { delimiter: Delimiter::Comma, decimal: None, dates: None }
    }
}

/// The declared unit of a numeric time column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stated {
    /// From the load options. It always applies, whatever the values are.
    ByCaller(Unit),
    /// From the feature group's definition, which may have been written for other files, so the values are checked
    /// against it.
    ByDefinition(Unit),
}

/// The evidence from all columns of a file, which resolves ambiguities in a single column.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct FileSurvey {
    pub signs: Signs,
    /// Whether `""` is null rather than an empty string.
    pub missing_in_quotes: bool,
    /// Whether non-string columns use words such as `NULL` for null, which then applies to string columns too.
    pub null_words: bool,
}

impl FileSurvey {
    /// Combines the evidence from these columns.
    pub fn of<'a>(columns: impl Iterator<Item = &'a Survey>) -> Self {
        let mut file = Self::default();
        for column in columns {
            file.signs.add(&column.numbers);
            file.missing_in_quotes |= column.missing_in_quotes;
            file.null_words |= column.null_words;
        }
        file
    }

    /// Whether any column has an unambiguous decimal point.
    pub fn has_points(&self) -> bool {
        self.signs.has_points()
    }
}

/// Why the format of a column cannot be inferred.
#[derive(Debug, Clone, PartialEq)]
pub enum Problem {
    /// The time unit is ambiguous or implausible.
    Unit(UnitProblem),
    /// Any other problem, as a message that names the option that resolves it.
    Other(String),
}

/// Why a string cannot be parsed.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Unfit {
    /// It does not resemble a value of the type.
    No,
    /// It resembles one, but is invalid for this reason.
    Because(String),
}

impl Unfit {
    fn because(why: &str) -> Self {
        Self::Because(why.to_owned())
    }
}

impl fmt::Display for Unfit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::No => f.write_str("invalid value"),
            Self::Because(why) => f.write_str(why),
        }
    }
}

/// A value and its line, kept as evidence for messages.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Example {
    text: String,
    line: u64,
}

impl Example {
    fn new(text: &str, line: u64) -> Self {
        Self { text: text.to_owned(), line }
    }
}

/// The kind of inference that a column needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Number(NumberKind),
    Time,
    /// Booleans, bytes and arrays, which are unambiguous.
    Plain,
    /// Strings, in which `NA` is an ordinary value.
    Text,
    /// JSON, which has its own syntax for nulls and numbers.
    Json,
}

impl Wanted {
    /// The type of its values.
    pub(crate) fn ty(self) -> FeatureType {
        match self {
            Self::Key(ty) => FeatureType::parse(&ty.to_string()).expect("every key type is a feature type"),
            Self::EventTime => FeatureType::Timestamp,
            Self::Feature(ty) => ty,
        }
    }

    /// Whether the values are dates or timestamps, so that numbers need a unit.
    pub(crate) fn is_time(self) -> bool {
        self.kind() == Kind::Time
    }

    /// Whether its values are numbers.
    pub(crate) fn is_number(self) -> bool {
        matches!(self.kind(), Kind::Number(_))
    }

    /// Whether strings can be ambiguous for this type, so that the column needs format inference.
    pub(crate) fn is_open(self) -> bool {
        matches!(self.kind(), Kind::Number(_) | Kind::Time)
    }

    fn kind(self) -> Kind {
        use FeatureType as F;
        use KeyType as K;
        match self {
            Self::Key(K::Int8 | K::Int16 | K::Int32 | K::Int64)
            | Self::Feature(F::Int8 | F::Int16 | F::Int32 | F::Int64) => Kind::Number(NumberKind::Whole),
            Self::Feature(F::Float32 | F::Float64 | F::Decimal128 { .. }) => Kind::Number(NumberKind::Fractional),
            Self::EventTime | Self::Key(K::Date | K::Timestamp) | Self::Feature(F::Date | F::Timestamp) => Kind::Time,
            Self::Key(K::String) | Self::Feature(F::String) => Kind::Text,
            Self::Feature(F::Json) => Kind::Json,
            Self::Key(K::Bool | K::Binary)
            | Self::Feature(F::Bool | F::Binary | F::Array(_) | F::FixedArray { .. }) => Kind::Plain,
        }
    }
}

/// A column of labels that is neither a key nor the time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LabelRole {
    /// `""` is an empty string.
    Input,
    /// `""` is null, and between semicolons 1,234 has a decimal comma.
    Other,
}

/// Infers the format of one column from its values.
///
/// Parts of a file can be processed separately and [merged](Self::merge) in file order, with the same result as a
/// single pass.
#[derive(Debug, Clone, PartialEq)]
pub struct Survey {
    wanted: Wanted,
    kind: Kind,
    /// The declared unit of numeric dates and timestamps, if any.
    stated: Option<Stated>,
    numbers: NumberSurvey,
    dates: DateSurvey,
    units: UnitSurvey,
    texts: TextSurvey,
    /// Whether a null is written as `""`, or as a word such as `NULL`. Either then applies to string columns too.
    missing_in_quotes: bool,
    null_words: bool,
    pub(crate) role: Option<LabelRole>,
}

impl Survey {
    /// Starts the inference for a column, with its declared time unit if it has one.
    pub fn new(wanted: Wanted, stated: Option<Stated>) -> Self {
        let times = if wanted == Wanted::EventTime { TimesOf::Events } else { TimesOf::Values };
        Self {
            wanted,
            kind: wanted.kind(),
            stated,
            numbers: NumberSurvey::default(),
            dates: DateSurvey::default(),
            units: UnitSurvey::new(times),
            texts: TextSurvey::default(),
            missing_in_quotes: false,
            null_words: false,
            role: None,
        }
    }

    /// Observes a value of the column.
    pub fn note(&mut self, field: &Field<'_>, line: u64) {
        match self.kind {
            Kind::Text => return self.texts.note(field, line),
            Kind::Json => return,
            Kind::Number(NumberKind::Whole) => {
                if let Some(digits) = field.digits() {
                    return self.numbers.note_whole(digits.len());
                }
            }
            Kind::Time if field.unescaped().is_some_and(starts_with_year) => return,
            Kind::Number(_) | Kind::Time | Kind::Plain => {}
        }
        if field.is_blank() {
            self.missing_in_quotes |= field.is_quoted();
            return;
        }
        let text = field.text();
        let text = text.trim();
        match self.kind {
            _ if words::is_missing(text) => self.null_words |= is_null(text) && !field.is_quoted(),
            Kind::Number(_) => self.numbers.note(text, line),
            Kind::Time => self.note_time(text, line),
            Kind::Plain | Kind::Text | Kind::Json => {}
        }
    }

    fn note_time(&mut self, text: &str, line: u64) {
        if starts_with_year(text) {
            return;
        }
        if parser::is_number(text) {
            if matches!(self.stated, Some(Stated::ByCaller(_))) {
                return;
            }
            match (text.parse::<i64>(), text.parse::<f64>()) {
                (Ok(number), _) => self.units.note(number, line),
                (_, Ok(number)) => self.units.note_float(number, line),
                _ => {}
            }
        } else if let Ok(Moment { day: Day::Open(date), .. }) = Moment::parse(text) {
            self.dates.note(date, text, line);
        }
    }

    /// Adds the evidence from a later part of the column.
    pub fn merge(&mut self, later: &Self) {
        self.numbers.merge(&later.numbers);
        self.dates.merge(&later.dates);
        self.units.merge(&later.units);
        self.texts.merge(&later.texts);
        self.missing_in_quotes |= later.missing_in_quotes;
        self.null_words |= later.null_words;
    }

    /// The unit inference, for values that are numbers rather than strings.
    pub(crate) fn units_mut(&mut self) -> &mut UnitSurvey {
        &mut self.units
    }

    /// Notes on suspicious strings, which are loaded unchanged.
    pub(crate) fn notes(&self, file: FileSurvey) -> Vec<String> {
        self.texts.notes(self.wanted, file)
    }

    /// Returns the format of the column. `file` has the evidence from all columns.
    ///
    /// # Errors
    /// If the format is ambiguous or inconsistent, so that the caller must specify it.
    pub(crate) fn finish(&self, file: FileSurvey, hints: &Hints) -> Result<Spelling, Problem> {
        let mut spelling = Spelling::plain(self.wanted);
        spelling.missing_in_quotes = self.role.map_or(file.missing_in_quotes, |role| role == LabelRole::Other);
        spelling.null_words = file.null_words;
        match self.kind {
            Kind::Number(kind) => {
                let prefers_comma = self.role == Some(LabelRole::Other) && hints.delimiter == Delimiter::Semicolon;
                spelling.decimal = match self.numbers.finish(file.signs, hints, kind) {
                    Err(_) if prefers_comma && self.numbers.has_only_commas() => DecimalSign::Comma,
                    found => found.map_err(Problem::Other)?,
                };
                spelling.currency = self.numbers.currency;
                let sign = self.numbers.has_signs().then(|| format!("decimal {}", spelling.decimal.name()));
                let currency = spelling.currency.map(|currency| format!("in {currency}"));
                spelling.found = sign.into_iter().chain(currency).collect::<Vec<_>>().join(", ");
            }
            Kind::Time => {
                spelling.order = hints.dates.map_or_else(|| self.dates.finish(), Ok).map_err(Problem::Other)?;
                spelling.unit = match self.stated {
                    Some(Stated::ByCaller(unit)) => unit,
                    Some(Stated::ByDefinition(unit)) => self.units.finish_defined(unit).map_err(Problem::Unit)?,
                    None => self.units.finish().map_err(Problem::Unit)?,
                };
                let order = self.dates.has_dates().then(|| spelling.order.name().replace('-', " "));
                let has_numbers = self.units.has_numbers() || self.stated.is_some();
                let unit = has_numbers.then(|| in_words(spelling.unit).to_owned());
                spelling.found = order.into_iter().chain(unit).collect::<Vec<_>>().join(", ");
            }
            Kind::Plain | Kind::Text | Kind::Json => {}
        }
        Ok(spelling)
    }
}

/// Whether the text starts with a four-digit year and a dash, which makes a date unambiguous.
fn starts_with_year(text: &str) -> bool {
    matches!(text.as_bytes().get(..5), Some([year @ .., b'-']) if year.iter().all(u8::is_ascii_digit))
}

fn in_words(unit: Unit) -> &'static str {
    match unit {
        Unit::Seconds => "seconds",
        Unit::Millis => "milliseconds",
        Unit::Micros => "microseconds",
        Unit::Nanos => "nanoseconds",
        Unit::Date => "numbers such as 20241231",
    }
}
