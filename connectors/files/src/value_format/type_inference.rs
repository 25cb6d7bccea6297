//! Infers the type of a text column. A column gets a type only if the loader reads all its values as that type without
//! loss; otherwise it stays a string.

use std::net::Ipv4Addr;

use stoa_protocol::types::FeatureType;

use super::date_inference::DateInference;
use super::date_time::{DateTime, Day};
use super::list_inference::ListInference;
use super::number_inference::{NumberInference, NumberKind, SeenSeparators};
use super::numbers::NumberParts;
use super::words::is_missing;
use super::{DateOrder, DecimalSign, Hints};
use crate::csv::{Delimiter, Field};

/// Every number with this many significant digits survives a Float64.
pub(super) const EXACT_DIGITS: usize = 15;
/// Programs print a Float64 with up to this many.
const PRINTED_DIGITS: usize = 17;
const DECIMAL_DIGITS: usize = 38;
const SIGNS: [DecimalSign; 2] = [DecimalSign::Point, DecimalSign::Comma];
const ORDERS: [DateOrder; 3] = [DateOrder::DayFirst, DateOrder::MonthFirst, DateOrder::YearFirst];

/// A type, and what the user should know about the choice.
pub(crate) type Guess = (FeatureType, Option<String>);

/// The guess for a column without values.
pub(crate) fn untyped() -> Guess {
    (FeatureType::String, Some("it has no values, so String is a guess".into()))
}

/// What the type is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Definition,
    /// Lists stay strings, as do formatted numbers and dates unless an option names their format. Long fractions
    /// are rounded to a Float64.
    Labels,
}

/// The types that all values so far fit. Parts of a column can be processed separately and merged.
#[derive(Debug, Clone)]
pub(crate) struct TypeInference {
    pub has_values: bool,
    pub has_nulls: bool,
    /// Words such as `NA`, which are values in a string column.
    pub has_null_words: bool,
    has_nan: bool,
    are_bools: bool,
    numbers: Option<Numbers>,
    times: Option<Times>,
    pub lists: Option<ListInference>,
}

#[derive(Debug, Clone, Default)]
struct Numbers {
    separators: NumberInference,
    /// In the order of [`SIGNS`].
    readings: [Reading; 2],
    has_non_integers: bool,
    has_codes: bool,
    has_plus: bool,
    /// Whether any value is not an IP address, which looks like a number with thousands separators.
    has_non_addresses: bool,
    exceeds_int64: bool,
}

/// The numbers, if read with one of the decimal separators.
#[derive(Debug, Clone, Copy, Default)]
struct Reading {
    fails: bool,
    /// Separators other than this one.
    is_grouped: bool,
    whole_digits: usize,
    scale: usize,
    /// Exponents and infinities.
    needs_float: bool,
    exceeds_float: bool,
}

#[derive(Debug, Clone, Default)]
struct Times {
    order: DateInference,
    /// In the order of [`ORDERS`].
    fails: [bool; 3],
    has_clock: bool,
    has_zoned: bool,
    has_naive: bool,
    /// 1.2.10 may be a version, and 5 Market 12 an address.
    may_be_codes: bool,
    has_non_iso: bool,
    has_nanoseconds: bool,
}

impl TypeInference {
    pub fn new(purpose: Purpose) -> Self {
        Self {
            has_values: false,
            has_nulls: false,
            has_null_words: false,
            has_nan: false,
            are_bools: true,
            numbers: Some(Numbers::default()),
            times: Some(Times::default()),
            lists: (purpose == Purpose::Definition).then(ListInference::default),
        }
    }

    #[inline]
    pub fn observe(&mut self, field: &Field<'_>, line: u64) {
        match (&mut self.numbers, field.digits()) {
            // Small integers are the most common values.
            (Some(numbers), Some(digits @ ([_] | [b'1'..=b'9', ..]))) if digits.len() <= EXACT_DIGITS => {
                numbers.separators.observe_integer(digits.len());
                numbers.readings.iter_mut().for_each(|one| one.whole_digits = one.whole_digits.max(digits.len()));
                (numbers.has_non_addresses, self.has_values, self.times, self.lists) = (true, true, None, None);
                self.are_bools &= matches!(digits, b"0" | b"1");
            }
            _ => self.observe_slow(field, line),
        }
    }

    fn observe_slow(&mut self, field: &Field<'_>, line: u64) {
        if field.is_blank() {
            self.has_nulls = true;
            return;
        }
        if !self.are_bools && self.numbers.is_none() && self.times.is_none() && self.lists.is_none() {
            return;
        }
        let text = field.text();
        let text = text.trim();
        if is_missing(text) {
            self.has_null_words = true;
            self.has_nan |= text.trim_start_matches('-').eq_ignore_ascii_case("nan");
            return;
        }
        self.has_values = true;
        self.are_bools = self.are_bools && ["0", "1", "true", "false"].iter().any(|one| text.eq_ignore_ascii_case(one));
        if self.numbers.as_mut().is_some_and(|numbers| !numbers.observe(text, line)) {
            self.numbers = None;
        }
        if self.times.as_mut().is_some_and(|times| !times.observe(text, line)) {
            self.times = None;
        }
        if self.lists.as_mut().is_some_and(|lists| !lists.observe(text)) {
            self.lists = None;
        }
    }

    pub fn merge(&mut self, later: &Self) {
        fn both<T>(mine: &mut Option<T>, later: &Option<T>, merge: fn(&mut T, &T)) {
            match (mine.as_mut(), later) {
                (Some(mine), Some(later)) => merge(mine, later),
                _ => *mine = None,
            }
        }
        self.has_values |= later.has_values;
        self.has_nulls |= later.has_nulls;
        self.has_null_words |= later.has_null_words;
        self.has_nan |= later.has_nan;
        self.are_bools &= later.are_bools;
        both(&mut self.numbers, &later.numbers, Numbers::merge);
        both(&mut self.times, &later.times, Times::merge);
        both(&mut self.lists, &later.lists, ListInference::merge);
    }

    /// Whether the values are times without a zone.
    pub fn is_naive(&self) -> bool {
        self.times.as_ref().is_some_and(|times| times.has_naive && !times.has_zoned)
    }

    /// Whether the values are numbers that keep all their digits in a Float64.
    pub fn fits_float(&self) -> bool {
        let fits = |one: &Reading| one.whole_digits + one.scale <= EXACT_DIGITS;
        self.numbers.as_ref().is_some_and(|numbers| numbers.readings.iter().all(fits))
    }

    /// The types of all columns of a file, which together determine its decimal separator.
    pub fn finish(columns: &[Self], hints: &Hints, purpose: Purpose) -> Vec<Guess> {
        let mut signs = SeenSeparators::default();
        let numbers = columns.iter().filter_map(|column| column.numbers.as_ref());
        numbers
            .filter(|one| !one.are_codes() && !one.may_be_text(hints, purpose))
            .for_each(|one| signs.add(&one.separators));
        columns.iter().map(|column| column.guess(signs, hints, purpose)).collect()
    }

    fn guess(&self, signs: SeenSeparators, hints: &Hints, purpose: Purpose) -> Guess {
        let as_string = |why: String| (FeatureType::String, Some(format!("read as String: {why}")));
        match (&self.numbers, &self.times, &self.lists) {
            _ if !self.has_values && self.has_nan => (FeatureType::Float64, None),
            _ if !self.has_values => (FeatureType::String, untyped().1.filter(|_| purpose == Purpose::Definition)),
            (Some(numbers), ..) if numbers.are_codes() || (numbers.exceeds_int64 && !numbers.has_non_integers) => {
                match purpose {
                    Purpose::Labels => (FeatureType::String, None),
                    _ if numbers.are_codes() => as_string("a number would lose leading zeros or plus signs".into()),
                    _ => as_string("its integers exceed 64 bits".into()),
                }
            }
            (Some(numbers), ..) => self.number(numbers, signs, hints, purpose).map_or_else(as_string, |ty| (ty, None)),
            _ if self.are_bools => (FeatureType::Bool, None),
            (_, Some(times), _) => times.finish(hints, purpose).map_or_else(as_string, |ty| (ty, None)),
            (.., Some(lists)) => lists.finish(),
            _ => (FeatureType::String, None),
        }
    }

    fn number(
        &self,
        numbers: &Numbers,
        signs: SeenSeparators,
        hints: &Hints,
        purpose: Purpose,
    ) -> Result<FeatureType, String> {
        if !numbers.has_non_integers {
            let is_float = self.has_nan && !numbers.readings[0].exceeds_float;
            return Ok(if is_float { FeatureType::Float64 } else { FeatureType::Int64 });
        }
        if numbers.readings.iter().all(|reading| reading.fails) {
            return Err("it mixes decimal points and decimal commas".into());
        }
        if numbers.may_be_text(hints, purpose) {
            let signs = SIGNS.into_iter().filter(|sign| !numbers.readings[*sign as usize].fails);
            let signs = Vec::from_iter(signs.map(|sign| sign.name())).join(" or ");
            return Err(format!("if its values are numbers, specify --decimal {signs}"));
        }
        // The loader refuses an ambiguous column when it reads it as numbers.
        let Ok(sign) = numbers.separators.finish(signs, hints, NumberKind::Fractional) else {
            return Ok(FeatureType::Float64);
        };
        let Reading { fails, whole_digits, scale, needs_float, exceeds_float, .. } = numbers.readings[sign as usize];
        if fails {
            Err(format!("its numbers are not written with a decimal {}", sign.name()))
        } else if !exceeds_float || (purpose == Purpose::Labels && whole_digits <= EXACT_DIGITS) {
            Ok(FeatureType::Float64)
        } else if whole_digits + scale <= DECIMAL_DIGITS && !needs_float {
            Ok(FeatureType::Decimal128 { scale: scale as u8 })
        } else {
            Err("no numeric type keeps all its digits".into())
        }
    }
}

impl Numbers {
    /// Whether the text is a number.
    fn observe(&mut self, text: &str, line: u64) -> bool {
        let body = text.strip_prefix(['-', '+']).unwrap_or(text);
        let whole = body.bytes().take_while(u8::is_ascii_digit).count();
        let (rest, is_integer) = (&body.as_bytes()[whole..], whole == body.len() && whole > 0);
        // Postal codes and phone numbers.
        self.has_codes |= (whole > 1 && body.starts_with('0')) || (is_integer && whole > 6 && text.starts_with('+'));
        self.has_plus |= text.starts_with('+');
        self.has_non_integers |= !is_integer;
        self.has_non_addresses = self.has_non_addresses || text.parse::<Ipv4Addr>().is_err();
        self.separators.observe(text, line);
        if is_integer {
            self.exceeds_int64 |= whole > PRINTED_DIGITS && text.parse::<i64>().is_err();
            for reading in &mut self.readings {
                reading.whole_digits = reading.whole_digits.max(whole);
                reading.exceeds_float |= whole > EXACT_DIGITS && !body.parse().is_ok_and(|value: u64| value <= 1 << 53);
            }
            return true;
        }
        let is_plain = rest.len() > 1 && rest[0] == b'.' && rest[1..].iter().all(u8::is_ascii_digit);
        if is_plain && (self.readings[1].fails || body.starts_with('0')) {
            self.readings[1].fails = true;
            self.readings[0].observe(body, whole);
            return true;
        }
        self.observe_formatted(body)
    }

    fn observe_formatted(&mut self, body: &str) -> bool {
        if body.eq_ignore_ascii_case("inf") || body.eq_ignore_ascii_case("infinity") {
            self.readings.iter_mut().for_each(|reading| reading.needs_float = true);
            return true;
        }
        let Ok(parts) = NumberParts::of(body) else { return false };
        // A number would drop the currency, and (12), 12- and 555 123 may be codes.
        let is_spaced = body.contains(' ') && !body.contains(['.', ',']);
        if parts.currency.is_some() || parts.negative || body.starts_with('+') || is_spaced {
            return false;
        }
        let mut is_number = false;
        for ((reading, sign), mark) in self.readings.iter_mut().zip(SIGNS).zip(['.', ',']) {
            reading.is_grouped |= body.contains(|c: char| !c.is_ascii_alphanumeric() && ![mark, '+', '-'].contains(&c));
            let plain = parts.plain(sign).filter(|plain| plain.parse().is_ok_and(f64::is_finite));
            is_number |= plain.is_some();
            match plain {
                Some(plain) if plain.contains('e') => reading.needs_float = true,
                Some(plain) => reading.observe(&plain, plain.find('.').unwrap_or(plain.len())),
                None => reading.fails = true,
            }
        }
        is_number
    }

    /// +49 may be a calling code, but not among fractions.
    fn are_codes(&self) -> bool {
        self.has_codes || (self.has_plus && !self.has_non_integers)
    }

    /// In a comma-separated file, "3,17" is as likely two IDs as one number.
    fn may_be_text(&self, hints: &Hints, purpose: Purpose) -> bool {
        let [point, comma] = self.readings;
        let is_doubtful = match purpose {
            Purpose::Definition => point.fails && (hints.delimiter == Delimiter::Comma || !self.has_non_addresses),
            Purpose::Labels => !(point.is_plain() || (comma.is_plain() && hints.delimiter == Delimiter::Semicolon)),
        };
        is_doubtful && hints.decimal.is_none()
    }

    fn merge(&mut self, later: &Self) {
        self.separators.merge(&later.separators);
        self.has_non_integers |= later.has_non_integers;
        self.has_codes |= later.has_codes;
        self.has_plus |= later.has_plus;
        self.has_non_addresses |= later.has_non_addresses;
        self.exceeds_int64 |= later.exceeds_int64;
        for (mine, later) in self.readings.iter_mut().zip(later.readings) {
            mine.fails |= later.fails;
            mine.is_grouped |= later.is_grouped;
            mine.whole_digits = mine.whole_digits.max(later.whole_digits);
            mine.scale = mine.scale.max(later.scale);
            mine.needs_float |= later.needs_float;
            mine.exceeds_float |= later.exceeds_float;
        }
    }
}

impl Reading {
    fn is_plain(self) -> bool {
        !self.fails && !self.is_grouped
    }

    /// `plain` has `whole` digits, and then possibly a point and more.
    fn observe(&mut self, plain: &str, whole: usize) {
        let scale = plain.len().saturating_sub(whole + 1);
        (self.whole_digits, self.scale) = (self.whole_digits.max(whole), self.scale.max(scale));
        if whole + scale <= EXACT_DIGITS || self.exceeds_float {
            return;
        }
        // Printed floats are too common to check each one. Large amounts have few decimal places.
        let digits = plain.trim_matches(['0', '.']).bytes().filter(u8::is_ascii_digit).count();
        let is_kept = |float: f64| format!("{float:.scale$}") == plain || float.to_string() == plain;
        let is_printed_float = digits <= PRINTED_DIGITS && scale > 6;
        self.exceeds_float = digits > EXACT_DIGITS && !is_printed_float && !plain.parse().is_ok_and(is_kept);
    }
}

impl Times {
    /// Whether the text is a date or a time.
    fn observe(&mut self, text: &str, line: u64) -> bool {
        let iso = DateTime::iso(text);
        let Some(date_time) = iso.or_else(|| DateTime::parse(text).ok()) else { return false };
        let colon = text.find(':').unwrap_or(text.len());
        let (date, clock) =
            text.as_bytes().split_at(if iso.is_some() { colon.min("2024-01-01T10".len()) } else { colon });
        if date.iter().take(8).all(u8::is_ascii_digit) {
            return false;
        }
        let is_zoned = clock.iter().any(|byte| matches!(byte, b'Z' | b'z' | b'+' | b'-' | b'U' | b'G'));
        self.has_clock |= date_time.time_of_day_us.is_some();
        self.has_non_iso |= iso.is_none() || clock.iter().any(|byte| byte.is_ascii_alphabetic() && *byte != b'Z');
        let may_be_version = date.contains(&b'.') && date.len() < "01.10.2020".len();
        self.may_be_codes |=
            date_time.time_of_day_us.is_none() && (may_be_version || date.iter().any(u8::is_ascii_alphabetic));
        self.has_zoned |= is_zoned;
        self.has_naive |= !is_zoned;
        let fraction = clock.iter().skip(":00:00.".len()).take_while(|byte| byte.is_ascii_digit());
        self.has_nanoseconds |= fraction.skip(6).any(|digit| *digit != b'0');
        if let Day::Ambiguous(date) = date_time.day {
            self.order.observe(date, text, line);
            self.may_be_codes |= date.third.digits < 4 && clock.is_empty();
            self.fails.iter_mut().zip(ORDERS).for_each(|(fails, order)| *fails |= date.day(order).is_err());
            return ORDERS.into_iter().any(|order| date.is_possible(order));
        }
        true
    }

    fn merge(&mut self, later: &Self) {
        self.order.merge(&later.order);
        self.fails.iter_mut().zip(later.fails).for_each(|(mine, later)| *mine |= later);
        self.has_clock |= later.has_clock;
        self.has_zoned |= later.has_zoned;
        self.has_naive |= later.has_naive;
        self.may_be_codes |= later.may_be_codes;
        self.has_non_iso |= later.has_non_iso;
        self.has_nanoseconds |= later.has_nanoseconds;
    }

    fn finish(&self, hints: &Hints, purpose: Purpose) -> Result<FeatureType, String> {
        let order = hints.dates.map_or_else(|| self.order.finish(), Ok)?;
        if self.fails[order as usize] {
            Err(format!("not all its values are {} dates", order.name()))
        } else if (self.may_be_codes || (self.has_non_iso && purpose == Purpose::Labels)) && hints.dates.is_none() {
            Err(format!("if its values are dates, specify --dates {}", order.name()))
        } else if self.has_nanoseconds {
            Err("a Timestamp would drop its nanoseconds".into())
        } else if self.has_zoned && self.has_naive {
            Err("only some of its times have a time zone".into())
        } else {
            Ok(if self.has_clock { FeatureType::Timestamp } else { FeatureType::Date })
        }
    }
}
