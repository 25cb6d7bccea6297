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

use stoa_protocol::{FeatureType, KeyType, Unit};

use self::date_inference::DateInference;
use self::date_time::{DateTime, Day};
use self::number_inference::{NumberInference, NumberKind, SeenSeparators};
use self::text_inference::TextInference;
use crate::csv::{Delimiter, Field};

pub use self::date_time::DateOrder;
pub use self::digits::digits_us;
pub(crate) use self::digits::us_of;
pub(crate) use self::list_inference::Lengths;
pub use self::numbers::DecimalSign;
pub use self::parser::ValueFormat;
pub(crate) use self::parser::may_be_value;
pub use self::plain::{parse_key, parse_value};
pub use self::single::{SingleError, exact_number, single_time, single_value};
pub(crate) use self::type_inference::{Guess, Purpose, TypeInference, untyped};
pub use self::unit_inference::{Number, Sample, TimesOf, UnitInference, UnitProblem};
pub(crate) use self::words::{NULL_MARK, is_null, is_total};

/// The role and type that a column is parsed for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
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
pub enum DeclaredUnit {
    /// From the load options. It always applies, whatever the values are.
    ByCaller(Unit),
    /// From the feature group's definition, which may have been written for other files, so the values are checked
    /// against it.
    ByDefinition(Unit),
}

/// The evidence from all columns of a file, which resolves ambiguities in a single column.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct FileEvidence {
    pub signs: SeenSeparators,
    /// Whether `""` is null rather than an empty string.
    pub missing_in_quotes: bool,
    /// Whether non-string columns use words such as `NULL` for null, which then applies to string columns too.
    pub null_words: bool,
}

impl FileEvidence {
    /// Combines the evidence from these columns.
    pub fn of<'a>(columns: impl Iterator<Item = &'a FormatInference>) -> Self {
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
enum ParseError {
    /// It does not resemble a value of the type.
    Invalid,
    /// It resembles one, but is invalid for this reason.
    Because(String),
}

impl ParseError {
    fn because(why: &str) -> Self {
        Self::Because(why.to_owned())
    }
}

impl fmt::Display for ParseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Invalid => f.write_str("invalid value"),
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

/// Merges the evidence of two parts of a file. The example from the earlier part wins.
fn keep_first(earlier: &mut Option<Example>, later: &Option<Example>) {
    if earlier.is_none() {
        earlier.clone_from(later);
    }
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

impl Target {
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
    pub(crate) fn needs_inference(self) -> bool {
        matches!(self.kind(), Kind::Number(_) | Kind::Time)
    }

    fn kind(self) -> Kind {
        use FeatureType as F;
        use KeyType as K;
        match self {
            Self::Key(K::Int8 | K::Int16 | K::Int32 | K::Int64)
            | Self::Feature(F::Int8 | F::Int16 | F::Int32 | F::Int64) => Kind::Number(NumberKind::Integer),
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
pub struct FormatInference {
    wanted: Target,
    kind: Kind,
    /// The declared unit of numeric dates and timestamps, if any.
    declared_unit: Option<DeclaredUnit>,
    numbers: NumberInference,
    dates: DateInference,
    units: UnitInference,
    texts: TextInference,
    /// Whether a null is written as `""`, or as a word such as `NULL`. Either then applies to string columns too.
    missing_in_quotes: bool,
    null_words: bool,
    pub(crate) role: Option<LabelRole>,
}

impl FormatInference {
    /// Starts the inference for a column, with its declared time unit if it has one.
    pub fn new(wanted: Target, declared_unit: Option<DeclaredUnit>) -> Self {
        let times = if wanted == Target::EventTime { TimesOf::Events } else { TimesOf::Values };
        Self {
            wanted,
            kind: wanted.kind(),
            declared_unit,
            numbers: NumberInference::default(),
            dates: DateInference::default(),
            units: UnitInference::new(times),
            texts: TextInference::default(),
            missing_in_quotes: false,
            null_words: false,
            role: None,
        }
    }

    /// Observes a value of the column.
    pub fn observe(&mut self, field: &Field<'_>, line: u64) {
        match self.kind {
            Kind::Text => return self.texts.observe(field, line),
            Kind::Json => return,
            Kind::Number(NumberKind::Integer) => {
                if let Some(digits) = field.digits() {
                    return self.numbers.observe_integer(digits.len());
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
            Kind::Number(_) => self.numbers.observe(text, line),
            Kind::Time => self.observe_time(text, line),
            Kind::Plain | Kind::Text | Kind::Json => {}
        }
    }

    fn observe_time(&mut self, text: &str, line: u64) {
        if starts_with_year(text) {
            return;
        }
        if parser::is_number(text) {
            if matches!(self.declared_unit, Some(DeclaredUnit::ByCaller(_))) {
                return;
            }
            match (text.parse::<i64>(), text.parse::<f64>()) {
                (Ok(number), _) => self.units.observe(number, line),
                (_, Ok(number)) => self.units.observe_float(number, line),
                _ => {}
            }
        } else if let Ok(DateTime { day: Day::Ambiguous(date), .. }) = DateTime::parse(text) {
            self.dates.observe(date, text, line);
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
    pub(crate) fn units_mut(&mut self) -> &mut UnitInference {
        &mut self.units
    }

    /// Notes on suspicious strings, which are loaded unchanged.
    pub(crate) fn notes(&self, file: FileEvidence) -> Vec<String> {
        self.texts.notes(self.wanted, file)
    }

    /// Returns the format of the column. `file` has the evidence from all columns.
    ///
    /// # Errors
    /// If the format is ambiguous or inconsistent, so that the caller must specify it.
    pub(crate) fn finish(&self, file: FileEvidence, hints: &Hints) -> Result<ValueFormat, Problem> {
        let mut value_format = ValueFormat::plain(self.wanted);
        value_format.missing_in_quotes = self.role.map_or(file.missing_in_quotes, |role| role == LabelRole::Other);
        value_format.null_words = file.null_words;
        match self.kind {
            Kind::Number(kind) => {
                let prefers_comma = self.role == Some(LabelRole::Other) && hints.delimiter == Delimiter::Semicolon;
                value_format.decimal = match self.numbers.finish(file.signs, hints, kind) {
                    Err(_) if prefers_comma && self.numbers.has_only_commas() => DecimalSign::Comma,
                    found => found.map_err(Problem::Other)?,
                };
                value_format.currency = self.numbers.currency;
                let sign = self.numbers.has_separators().then(|| format!("decimal {}", value_format.decimal.name()));
                let currency = value_format.currency.map(|currency| format!("in {currency}"));
                value_format.description = sign.into_iter().chain(currency).collect::<Vec<_>>().join(", ");
            }
            Kind::Time => {
                value_format.order = hints.dates.map_or_else(|| self.dates.finish(), Ok).map_err(Problem::Other)?;
                value_format.unit = match self.declared_unit {
                    Some(DeclaredUnit::ByCaller(unit)) => unit,
                    Some(DeclaredUnit::ByDefinition(unit)) => self.units.finish_defined(unit).map_err(Problem::Unit)?,
                    None => self.units.finish().map_err(Problem::Unit)?,
                };
                let order = self.dates.has_dates().then(|| value_format.order.name().replace('-', " "));
                let has_numbers = self.units.has_numbers() || self.declared_unit.is_some();
                let unit = has_numbers.then(|| unit_name(value_format.unit).to_owned());
                value_format.description = order.into_iter().chain(unit).collect::<Vec<_>>().join(", ");
            }
            Kind::Plain | Kind::Text | Kind::Json => {}
        }
        Ok(value_format)
    }
}

/// Whether the text starts with a four-digit year and a dash, which makes a date unambiguous.
fn starts_with_year(text: &str) -> bool {
    matches!(text.as_bytes().get(..5), Some([year @ .., b'-']) if year.iter().all(u8::is_ascii_digit))
}

fn unit_name(unit: Unit) -> &'static str {
    match unit {
        Unit::Seconds => "seconds",
        Unit::Millis => "milliseconds",
        Unit::Micros => "microseconds",
        Unit::Nanos => "nanoseconds",
        Unit::Date => "numbers such as 20241231",
    }
}
