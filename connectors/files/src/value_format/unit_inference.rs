//! Infers the unit of a numeric time column.
//!
//! A single number is ambiguous: 1709337600 is in 2024 as seconds, and in January 1970 as milliseconds. But the units
//! differ by a factor of 1,000, so a plausible date in one is near 1970 or far in the future in the next. A unit is
//! chosen if **every** value is plausible in it, and at least one is far enough from 1970 to support it.
//!
//! The plausible range depends on the column ([`TimesOf`]). Events were recorded by computers, from 1980 to 2099. Other
//! values can be birthdays or contract ends, from 1800 to 2299, or sentinel dates ([`SENTINEL_DATES`]). A value within
//! a year of 1970 fits a unit only if it is on a quarter hour, as a birthday at local midnight is. Otherwise, a column
//! of mixed units would pass as the finer one. Zero is the same instant in every unit except compact dates, and
//! supports none.
//!
//! A compact date with an hour, such as 2024030210, is also a future time in seconds. If every number is a valid
//! compact date, an event time column is read as dates, because only about one in a hundred Unix times looks like one.
//! Other columns can contain such future times, so the caller must specify their unit.

use std::fmt;

use stoa_protocol::Unit;
use stoa_protocol::calendar::{date_of, day_of};

use super::digits::us_of;

/// The kind of times in a column, which determines their plausible range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimesOf {
    /// Events: from 1980 to 2099.
    Events,
    /// Features and keys: from 1800 to 2299, and sentinel dates such as 9999-12-31.
    Values,
}

/// Infers the unit of a numeric time column from its values.
///
/// Parts of a column can be processed separately and [merged](Self::merge) in file order, with the same result as a
/// single pass.
#[derive(Debug, Clone, PartialEq)]
pub struct UnitInference {
    times: TimesOf,
    /// For each unit in [`Unit::ALL`], the first number that is implausible in it.
    counterexamples: [Option<Sample>; 5],
    /// For each unit, the first number that supports it.
    supporting: [Option<Sample>; 5],
    /// The first number that is plausible in no unit.
    implausible: Option<Sample>,
    /// The first number that is not 0.
    first: Option<Sample>,
    /// The first 0, which is not a valid compact date.
    zero: Option<Sample>,
}

/// Why no unit could be inferred. The message names neither the column nor the file. The caller adds those, and the
/// [remedy](Self::remedy).
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum UnitProblem {
    /// A number looks like a spreadsheet's serial date, which counts days from the end of 1899.
    #[error("line {}: the number {} looks like a spreadsheet serial date for {}", .0.line, .0.number, serial(&.0.number).unwrap_or_default())]
    Serial(Sample),
    /// A number is a plausible time in no unit.
    #[error("line {}: the number {} is not a plausible time in any unit: {}", .0.line, .0.number, interpretations(&.0.number))]
    Odd(Sample),
    /// All numbers are so close to 0 that they support no unit.
    #[error("line {}: the number {} has an ambiguous unit: {}", .0.line, .0.number, interpretations(&.0.number))]
    Near(Sample),
    /// All numbers are valid both as compact dates with an hour and as seconds, from 2030 on.
    #[error(
        "line {}: the number {} could be {}, or {}",
        .0.line, .0.number, interpretation(&.0.number, Unit::Seconds), interpretation(&.0.number, Unit::Date)
    )]
    Either(Sample),
    /// Different numbers support different units.
    #[error(
        "the values have mixed units: {} in line {} is {}, and {} in line {} is {}",
        .0.number, .0.line, interpretation(&.0.number, *.1), .2.number, .2.line, interpretation(&.2.number, *.3)
    )]
    Mixed(Sample, Unit, Sample, Unit),
    /// One number supports a unit in which another is implausible.
    #[error(
        "{} in line {} is {}, but {} in line {} would be {}",
        .0.number, .0.line, interpretation(&.0.number, *.1), .2.number, .2.line, interpretation(&.2.number, *.1)
    )]
    Unlike(Sample, Unit, Sample),
    /// The definition specifies one unit, but all numbers are in another. The fields are an example, the defined unit
    /// and the inferred unit.
    #[error(
        "the feature group definition specifies unit {}, but {} in line {} is {}, and {}",
        .1, .0.number, .0.line, interpretation(&.0.number, *.2), interpretation(&.0.number, *.1)
    )]
    Defined(Sample, Unit, Unit),
}

impl UnitProblem {
    /// Advice for the user, to append to the message.
    pub fn remedy(&self, column: &str) -> String {
        match self {
            Self::Serial(_) => "; format the column as dates in the spreadsheet and save the file again".to_owned(),
            Self::Defined(_, defined, found) => {
                format!("; specify the correct unit with --unit \"{column}={found}\" or \"{column}={defined}\"")
            }
            _ => format!("; specify the unit with --unit \"{column}=s\", or ms, us, ns or date"),
        }
    }
}

/// A number and where it appears, kept as evidence for messages.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Sample {
    /// The number.
    pub number: Number,
    /// Its line or row.
    pub line: u64,
}

/// A value of a numeric column.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Number {
    /// An integer.
    Whole(i64),
    /// A number that has a fraction or does not fit in 64 bits.
    Float(f64),
}

/// Sentinel dates that mean "never" or "since forever", as year, month and day.
const SENTINEL_DATES: [(i32, u32, u32); 6] =
    [(1, 1, 1), (1601, 1, 1), (1753, 1, 1), (2999, 12, 31), (3000, 1, 1), (9999, 12, 31)];

/// The spreadsheet serial date of 1970-01-01.
const SERIAL_OF_1970: i32 = 25_569;

const DAY_S: i64 = 24 * 3_600;
const YEAR_S: i64 = 365 * DAY_S;
const QUARTER_HOUR_S: i64 = 900;
/// The largest offset from UTC, in seconds.
const OFFSET_S_MAX: i64 = 14 * 3_600;

/// Units per second, in the order of [`Unit::ALL`], without `Date`.
const PER_SECOND: [i64; 4] = [1, 1_000, 1_000_000, 1_000_000_000];
const DATE: usize = 4;
/// A compact date of at least this value includes minutes. That is unlikely to be a coincidence, so its year is not
/// checked.
const UNAMBIGUOUS_DATE_MIN: i64 = 100_000_000_000;

impl UnitInference {
    /// Starts the inference for a column.
    pub fn new(times: TimesOf) -> Self {
        Self { times, counterexamples: [None; 5], supporting: [None; 5], implausible: None, first: None, zero: None }
    }

    /// Observes a non-null value. `line` is its line or row number, for messages.
    pub fn observe(&mut self, number: i64, line: u64) {
        let sample = Sample { number: Number::Whole(number), line };
        match number {
            0 => self.zero = self.zero.or(Some(sample)),
            _ => self.observe_plausibility(sample, self.times.plausibility(number)),
        }
    }

    /// Like [`Self::observe`], for a float. NaN counts as null.
    pub fn observe_float(&mut self, number: f64, line: u64) {
        if number.is_nan() {
            return;
        }
        match exact_integer(number) {
            Some(exact_integer) => self.observe(exact_integer, line),
            None => {
                let plausibility = self.times.plausibility_of_fraction(number);
                self.observe_plausibility(Sample { number: Number::Float(number), line }, plausibility);
            }
        }
    }

    fn observe_plausibility(&mut self, sample: Sample, plausibility: [Plausibility; 5]) {
        for (at, plausibility) in plausibility.iter().enumerate() {
            match plausibility {
                Plausibility::Supports => self.supporting[at] = self.supporting[at].or(Some(sample)),
                Plausibility::Possible => {}
                Plausibility::Implausible => self.counterexamples[at] = self.counterexamples[at].or(Some(sample)),
            }
        }
        self.first = self.first.or(Some(sample));
        if plausibility == [Plausibility::Implausible; 5] {
            self.implausible = self.implausible.or(Some(sample));
        }
    }

    /// Whether any nonzero number was observed.
    pub(super) fn has_numbers(&self) -> bool {
        self.first.is_some()
    }

    /// Adds the evidence from a later part of the column.
    pub fn merge(&mut self, later: &Self) {
        for at in 0..Unit::ALL.len() {
            self.counterexamples[at] = self.counterexamples[at].or(later.counterexamples[at]);
            self.supporting[at] = self.supporting[at].or(later.supporting[at]);
        }
        self.implausible = self.implausible.or(later.implausible);
        self.first = self.first.or(later.first);
        self.zero = self.zero.or(later.zero);
    }

    /// Returns the `defined` unit from the feature group's definition, unless the values contradict it. It is accepted
    /// if any number supports it, or none is implausible in it.
    ///
    /// # Errors
    /// If the values clearly have another unit.
    pub fn finish_defined(&self, defined: Unit) -> Result<Unit, UnitProblem> {
        let at = unit_index(defined);
        match (self.finish(), self.counterexamples[at]) {
            (Ok(found), Some(counterexamples)) if found != defined && self.supporting[at].is_none() => {
                Err(UnitProblem::Defined(counterexamples, defined, found))
            }
            _ => Ok(defined),
        }
    }

    /// Returns the inferred unit. If there are no numbers, or only zeros, the unit does not matter, and this returns
    /// microseconds.
    ///
    /// # Errors
    /// If the unit is ambiguous, or the values are implausible or inconsistent.
    pub fn finish(&self) -> Result<Unit, UnitProblem> {
        let Some(first) = self.first else { return Ok(Unit::Micros) };
        let fits = |at: &usize| self.counterexamples[*at].is_none() && self.supporting[*at].is_some();
        match (self.supporting[DATE].filter(|_| fits(&DATE)), self.zero) {
            // A value such as the end of a contract can be that far in the future, but an event cannot.
            (Some(date), None) if self.times == TimesOf::Values && fits(&0) => return Err(UnitProblem::Either(date)),
            (Some(_), None) => return Ok(Unit::Date),
            (Some(date), Some(zero)) => return Err(UnitProblem::Unlike(date, Unit::Date, zero)),
            (None, _) => {}
        }
        let mut fit = (0..DATE).filter(fits);
        if let (Some(at), None) = (fit.next(), fit.next()) {
            return Ok(Unit::ALL[at]);
        }
        if let Some(implausible) = self.implausible {
            return Err(if serial(&implausible.number).is_some() {
                UnitProblem::Serial(implausible)
            } else {
                UnitProblem::Odd(implausible)
            });
        }
        let mut supported = (0..Unit::ALL.len()).filter_map(|at| Some((self.supporting[at]?, Unit::ALL[at])));
        Err(match (supported.next(), supported.next()) {
            (Some((one, unit)), Some((other, other_unit))) => UnitProblem::Mixed(one, unit, other, other_unit),
            (Some((one, unit)), None) => {
                UnitProblem::Unlike(one, unit, self.counterexamples[unit_index(unit)].unwrap_or(one))
            }
            _ => UnitProblem::Near(first),
        })
    }
}

/// How plausible a number is in one unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Plausibility {
    /// It is implausible.
    Implausible,
    /// It is possible, but too close to 1970 to be evidence.
    Possible,
    /// It is plausible, and is evidence for the unit.
    Supports,
}

impl TimesOf {
    /// The half-open range of plausible times, in seconds since the Unix epoch.
    const fn seconds(self) -> (i64, i64) {
        match self {
            Self::Events => (315_532_800, 4_102_444_800),
            Self::Values => (-5_364_662_400, 10_413_792_000),
        }
    }

    fn plausibility(self, number: i64) -> [Plausibility; 5] {
        use Plausibility::{Implausible, Possible, Supports};
        let (first, end) = self.seconds();
        let mut plausibility = [Implausible; 5];
        for (at, per_second) in PER_SECOND.into_iter().enumerate() {
            let plausible = number >= first.saturating_mul(per_second) && number < end.saturating_mul(per_second);
            let near = number.unsigned_abs() < YEAR_S.saturating_mul(per_second).unsigned_abs();
            plausibility[at] = match (plausible, near) {
                (false, _) => Implausible,
                (true, false) => Supports,
                (true, true) if number % (QUARTER_HOUR_S * per_second) == 0 => Possible,
                (true, true) => Implausible,
            };
        }
        if let Some(us) = us_of(Unit::Date, number)
            && (number >= UNAMBIGUOUS_DATE_MIN || (first..end).contains(&(us / 1_000_000)))
        {
            plausibility[DATE] = Supports;
        }
        if self == Self::Values
            && let Some(at) = sentinel_unit(number)
        {
            plausibility = [Implausible; 5];
            plausibility[at] = Supports;
        }
        plausibility
    }

    fn plausibility_of_fraction(self, number: f64) -> [Plausibility; 5] {
        let (first, end) = self.seconds();
        let mut plausibility = [Plausibility::Implausible; 5];
        for (at, per_second) in PER_SECOND.into_iter().enumerate() {
            let seconds = number / per_second as f64;
            if seconds >= first as f64 && seconds < end as f64 && seconds.abs() >= YEAR_S as f64 {
                plausibility[at] = Plausibility::Supports;
            }
        }
        plausibility
    }
}

/// The index of the unit in which a number is a sentinel date, if any.
fn sentinel_unit(number: i64) -> Option<usize> {
    SENTINEL_DATES.into_iter().find_map(|(year, month, day)| {
        if number == i64::from(year) * 10_000 + i64::from(month) * 100 + i64::from(day) {
            return Some(DATE);
        }
        let midnight = i64::from(day_of(year, month, day).expect("each of them is a date")) * DAY_S;
        PER_SECOND.into_iter().position(|per_second| {
            // A date that overflows in this unit never matches.
            let first = (midnight - OFFSET_S_MAX).checked_mul(per_second);
            let end = (midnight + DAY_S + OFFSET_S_MAX).checked_mul(per_second);
            matches!((first, end), (Some(first), Some(end)) if (first..end).contains(&number))
        })
    })
}

/// The index of a unit in [`Unit::ALL`].
fn unit_index(unit: Unit) -> usize {
    Unit::ALL.iter().position(|other| *other == unit).expect("every unit is listed")
}

/// Converts a float to an integer, if that is exact.
fn exact_integer(number: f64) -> Option<i64> {
    // Both limits are powers of two, and exact.
    let fits = number.fract() == 0.0 && (-(2_f64.powi(63))..2_f64.powi(63)).contains(&number);
    fits.then_some(number as i64)
}

impl Number {
    /// Converts the number from `unit` to microseconds since the Unix epoch.
    fn to_us(self, unit: Unit) -> Option<i64> {
        match self {
            Self::Whole(number) => us_of(unit, number),
            Self::Float(number) => exact_integer((number / *PER_SECOND.get(unit_index(unit))? as f64 * 1e6).round()),
        }
    }
}

impl fmt::Display for Number {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Whole(number) => write!(f, "{number}"),
            Self::Float(number) => write!(f, "{number}"),
        }
    }
}

/// Formats a number as a spreadsheet serial date, if that is between 1927 and 2119.
fn serial(number: &Number) -> Option<String> {
    let days = match number {
        Number::Whole(number) => *number,
        Number::Float(number) => exact_integer(number.floor())?,
    };
    let (year, month, day) = date_of(i32::try_from(days).ok()?.checked_sub(SERIAL_OF_1970)?);
    (10_000..80_000).contains(&days).then(|| format!("{year:04}-{month:02}-{day:02}"))
}

/// Describes a number as a time in the two coarsest units in which it is within range.
fn interpretations(number: &Number) -> String {
    let interpretations = Unit::ALL[..DATE].iter().filter(|unit| instant(*number, **unit).is_some());
    let interpretations: Vec<String> = interpretations.take(2).map(|unit| interpretation(number, *unit)).collect();
    match interpretations.is_empty() {
        true => "it is beyond the year 9999".to_owned(),
        false => interpretations.join(", "),
    }
}

fn interpretation(number: &Number, unit: Unit) -> String {
    let Some(instant) = instant(*number, unit) else {
        return match unit {
            Unit::Date => "an invalid date".to_owned(),
            _ => format!("beyond the year 9999 in {}", unit.name()),
        };
    };
    match unit {
        Unit::Seconds => format!("{instant} in seconds"),
        Unit::Millis => format!("{instant} in milliseconds"),
        Unit::Micros => format!("{instant} in microseconds"),
        Unit::Nanos => format!("{instant} in nanoseconds"),
        Unit::Date => format!("{} as a date", instant.strip_suffix("T00:00:00Z").unwrap_or(&instant)),
    }
}

/// Formats a time to the second. Returns `None` outside the years 1 to 9999.
fn instant(number: Number, unit: Unit) -> Option<String> {
    let seconds = number.to_us(unit)?.div_euclid(1_000_000);
    let (year, month, day) = date_of(i32::try_from(seconds.div_euclid(DAY_S)).ok()?);
    let second = seconds.rem_euclid(DAY_S);
    let (hour, minute, second) = (second / 3_600, second / 60 % 60, second % 60);
    let shown = format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}Z");
    (1..=9_999).contains(&year).then_some(shown)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unit(times: TimesOf, numbers: &[i64]) -> Result<Unit, String> {
        let mut inference = UnitInference::new(times);
        numbers.iter().zip(2..).for_each(|(number, line)| inference.observe(*number, line));
        inference.finish().map_err(|problem| problem.to_string())
    }

    #[test]
    fn one_instant_is_found_in_every_unit() {
        for times in [TimesOf::Events, TimesOf::Values] {
            for (number, wanted) in [
                (1_709_337_600, Unit::Seconds),
                (1_709_337_600_123, Unit::Millis),
                (1_709_337_600_123_456, Unit::Micros),
                (1_709_337_600_123_456_789, Unit::Nanos),
                (20_240_302, Unit::Date),
            ] {
                assert_eq!(unit(times, &[number]), Ok(wanted), "{times:?} {number}");
                if wanted != Unit::Date {
                    assert_eq!(unit(times, &[0, number, 0]), Ok(wanted), "{times:?} {number}");
                }
            }
        }
    }

    #[test]
    fn digits_of_the_calendar_are_dates_if_all_numbers_are() {
        for times in [TimesOf::Events, TimesOf::Values] {
            for numbers in [
                &[2_024_030_210, 2_024_030_223, 20_240_302][..],
                &[202_403_021_015, 197_503_021_015],
                &[20_240_302_101_530, 19_750_302_101_530],
            ] {
                assert_eq!(unit(times, numbers), Ok(Unit::Date), "{times:?} {numbers:?}");
            }
            let alone = unit(times, &[2_024_030_210]);
            match times {
                TimesOf::Events => assert_eq!(alone, Ok(Unit::Date)),
                TimesOf::Values => assert!(alone.unwrap_err().contains("could be 2034-"), "a contract may end then"),
            }
            // Seconds in 2034, of which one happens to be a valid compact date.
            assert_eq!(unit(times, &[2_024_030_210, 2_024_030_299]), Ok(Unit::Seconds));
            let message = unit(times, &[2_024_030_210, 0]).unwrap_err();
            assert!(
                message.contains("2024-03-02T10:00:00Z as a date, but 0 in line 3 would be an invalid date"),
                "{message}"
            );
        }
    }

    #[test]
    fn the_defined_unit_applies_unless_the_values_support_only_another() {
        let finish = |numbers: &[i64], defined| {
            let mut inference = UnitInference::new(TimesOf::Values);
            numbers.iter().zip(2..).for_each(|(number, line)| inference.observe(*number, line));
            inference.finish_defined(defined).map_err(|problem| format!("{problem}{}", problem.remedy("ts")))
        };
        assert_eq!(
            finish(&[1_709_337_600, 1_709_337_661], Unit::Millis).unwrap_err(),
            "the feature group definition specifies unit ms, but 1709337600 in line 2 is 2024-03-02T00:00:00Z in \
             seconds, and 1970-01-20T18:48:57Z in milliseconds; specify the correct unit with --unit \"ts=s\" or \
             \"ts=ms\""
        );
        // Some midnights in seconds are also on a quarter hour in milliseconds.
        assert!(finish(&[1_717_200_000, 1_717_286_400], Unit::Millis).is_err());
        for (numbers, unit) in [
            (&[1_709_337_600_000][..], Unit::Millis),
            // Birthdays in January 1970.
            (&[1_728_000_000], Unit::Millis),
            (&[1_709_337_600, 1_709_337_600_000], Unit::Millis),
            (&[7, 0], Unit::Seconds),
            (&[], Unit::Date),
        ] {
            assert_eq!(finish(numbers, unit), Ok(unit), "{numbers:?}");
        }
    }

    #[test]
    fn birthdays_and_days_that_mean_never_do_not_mislead() {
        let day = 86_400_000;
        let birthdays = [631_152_000_000, 20 * day, -3 * day, -1_577_923_200_000, 0, 1_104_537_600_000];
        assert_eq!(unit(TimesOf::Values, &birthdays), Ok(Unit::Millis));
        // 9999-12-31 in milliseconds would be a day of 1978 in microseconds, and 0001-01-01 one of 1968.
        assert_eq!(unit(TimesOf::Values, &[253_402_214_400_000]), Ok(Unit::Millis));
        assert_eq!(unit(TimesOf::Values, &[1_709_337_600, 253_402_214_400]), Ok(Unit::Seconds));
        assert_eq!(unit(TimesOf::Values, &[-62_135_596_800_000, 1_709_337_600_000]), Ok(Unit::Millis));
        assert_eq!(unit(TimesOf::Values, &[99_991_231, 20_240_302]), Ok(Unit::Date));
    }

    #[test]
    fn an_ambiguous_unit_is_reported_with_its_interpretations() {
        for (times, numbers, wanted) in [
            (
                TimesOf::Events,
                &[1_709_337_600, 7][..],
                "line 3: the number 7 is not a plausible time in any unit: 1970-01-01T00:00:07Z in seconds, \
                 1970-01-01T00:00:00Z in milliseconds",
            ),
            (
                TimesOf::Events,
                &[1_709_337_600, 1_709_337_600_000],
                "the values have mixed units: 1709337600 in line 2 is 2024-03-02T00:00:00Z in seconds, and \
                 1709337600000 in line 3 is 2024-03-02T00:00:00Z in milliseconds",
            ),
            (TimesOf::Values, &[1_709_337_601, 1_709_337_600_000], "mixed units"),
            (
                TimesOf::Values,
                &[864_000],
                "line 2: the number 864000 has an ambiguous unit: 1970-01-11T00:00:00Z in seconds",
            ),
            (
                TimesOf::Events,
                &[20_240_302, 0],
                "20240302 in line 2 is 2024-03-02 as a date, but 0 in line 3 would be an invalid date",
            ),
            (TimesOf::Events, &[i64::MIN], "line 2"),
            (
                TimesOf::Values,
                &[29_280],
                "line 2: the number 29280 looks like a spreadsheet serial date for 1980-02-29",
            ),
        ] {
            let message = unit(times, numbers).unwrap_err();
            assert!(message.contains(wanted), "{message}\nshould have\n{wanted}");
        }
    }

    #[test]
    fn floats_are_read_as_the_numbers_that_they_are() {
        let of = |numbers: &[f64]| {
            let mut inference = UnitInference::new(TimesOf::Events);
            numbers.iter().for_each(|number| inference.observe_float(*number, 1));
            inference.finish()
        };
        assert_eq!(of(&[1_709_337_600.123, 1_709_337_600.0, f64::NAN]), Ok(Unit::Seconds));
        assert_eq!(of(&[1.7093376e18]), Ok(Unit::Nanos));
        assert_eq!(of(&[20_240_302.0]), Ok(Unit::Date));
        assert_eq!(of(&[f64::NAN]), Ok(Unit::Micros));
        assert!(of(&[f64::INFINITY]).unwrap_err().to_string().contains("inf"));
    }

    #[test]
    fn merged_parts_give_the_same_inference_as_one_pass() {
        let numbers = [0, 1_709_337_600, 7, 1_709_337_600_000, 20_240_302, 864_000, -86_400_000];
        for times in [TimesOf::Events, TimesOf::Values] {
            for mask in 1..1_u32 << numbers.len() {
                let chosen: Vec<_> = (0..numbers.len()).filter(|at| mask & 1 << at != 0).collect();
                let inference = |part: &[usize]| {
                    let mut inference = UnitInference::new(times);
                    part.iter().for_each(|at| inference.observe(numbers[*at], *at as u64));
                    inference
                };
                for cut in 0..=chosen.len() {
                    let mut merged = inference(&chosen[..cut]);
                    merged.merge(&inference(&chosen[cut..]));
                    assert_eq!(merged, inference(&chosen));
                }
            }
        }
    }
}
