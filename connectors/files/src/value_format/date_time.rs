//! Parses dates and times as written by people, databases and data frame libraries.
//!
//! A value has a date, an optional time of day, and an optional UTC offset that defaults to zero. A date such as
//! `03/04/2026` stays [`Day::Ambiguous`] until the date order of the whole column is known.

use stoa_protocol::calendar::{DAY_US, day_of};

use super::ParseError;
use super::numbers::to_ascii;
use super::words::{is_weekday, month};

/// A parsed date with an optional time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct DateTime {
    pub day: Day,
    /// Microseconds since local midnight.
    pub time_of_day_us: Option<i64>,
    /// The offset from UTC in microseconds, positive to the east.
    pub offset_us: i64,
}

/// A parsed date.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Day {
    /// Days since 1970-01-01.
    Known(i32),
    /// Three numbers whose meaning depends on the column's date order.
    Ambiguous(Triple),
}

/// Three numbers that make a date.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Triple {
    pub first: Part,
    pub second: Part,
    pub third: Part,
    /// Whether they are separated by dots, in which case the month is never first.
    pub dotted: bool,
}

/// One number of a date, with its digit count, which distinguishes the years 24 and 2024.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Part {
    pub value: u32,
    pub digits: usize,
}

/// The order of the numbers of a date.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum DateOrder {
    /// 31/12/2026
    DayFirst,
    /// 12/31/2026
    MonthFirst,
    /// 26/12/31. A leading four-digit year is recognized under any order.
    YearFirst,
}

impl DateOrder {
    /// Parses a date order option: `day-first`, `month-first` or `year-first`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let found = [Self::DayFirst, Self::MonthFirst, Self::YearFirst].into_iter().find(|order| order.name() == text);
        found.ok_or_else(|| format!("invalid date order {text:?}; expected day-first, month-first or year-first"))
    }

    /// Its name, as [`Self::parse`] takes it.
    pub fn name(self) -> &'static str {
        match self {
            Self::DayFirst => "day-first",
            Self::MonthFirst => "month-first",
            Self::YearFirst => "year-first",
        }
    }
}

impl Part {
    fn year(self) -> Result<i32, ParseError> {
        match (self.digits, self.value) {
            (4, year) => Ok(year as i32),
            (2, year @ 0..=29) => Ok(2_000 + year as i32),
            (2, year @ 69..) => Ok(1_900 + year as i32),
            // Programs disagree about the century of these years, so any choice would be a guess.
            (2, year) => {
                Err(ParseError::Because(format!("the year could be 19{year} or 20{year}; write it with four digits")))
            }
            _ => Err(ParseError::Invalid),
        }
    }
}

impl Triple {
    /// Returns the days since the Unix epoch under this order. For dotted dates, month-first is treated as day-first.
    pub fn day(&self, order: DateOrder) -> Result<i32, ParseError> {
        let (year, month, day) = match order {
            DateOrder::YearFirst => (self.first, self.second, self.third),
            DateOrder::MonthFirst if !self.dotted => (self.third, self.first, self.second),
            _ => (self.third, self.second, self.first),
        };
        // If the century is unknown, validate against a leap year: a date that is invalid there is invalid in every
        // year.
        let known = year.year();
        let any = known.as_ref().copied().unwrap_or(2_000);
        let day = day_of(any, month.value, day.value).ok_or(ParseError::Invalid)?;
        known.map(|_| day)
    }

    /// Whether the date is valid in at least one century.
    pub fn is_possible(&self, order: DateOrder) -> bool {
        !matches!(self.day(order), Err(ParseError::Invalid))
    }
}

impl DateTime {
    /// Parses any supported format except plain numbers.
    pub fn parse(text: &str) -> Result<Self, ParseError> {
        if let Some(date_time) = Self::iso(text) {
            return Ok(date_time);
        }
        let text = to_ascii(text);
        let text = text.trim();
        let Some(colon) = text.find(':') else { return Self::without_colon(text) };
        let hour = text[..colon].bytes().rev().take_while(u8::is_ascii_digit).count();
        let (date, clock) = text.split_at(colon - hour);
        let (time_of_day_us, rest) = parse_time_of_day(clock).ok_or(ParseError::Invalid)?;
        let date = date.trim_end_matches([' ', ',']);
        let date = date
            .strip_suffix(['T', 't'])
            .filter(|date| date.ends_with(|last: char| last.is_ascii_digit()))
            .unwrap_or(date);
        // The Unix `date` format has the year after the time: Sat Mar  2 10:15:30 UTC 2024.
        let (zone, year) = match rest.rsplit_once(' ').unwrap_or(("", rest)) {
            (zone, year) if year.len() == 4 && year.bytes().all(|byte| byte.is_ascii_digit()) => (zone, Some(year)),
            _ => (rest, None),
        };
        let day = match year {
            Some(year) => parse_date(&format!("{date} {year}"))?,
            None => parse_date(date)?,
        };
        Ok(Self { day, time_of_day_us: Some(time_of_day_us), offset_us: offset(zone)? })
    }

    /// Parses the ISO 8601 forms that most programs write: 2024-03-02, 2024-03-02T10:15:30.5Z, 2024-03-02 10:15:30+00.
    /// Returns `None` for any other form.
    pub fn iso(text: &str) -> Option<Self> {
        let bytes = text.as_bytes();
        let (date, rest) = bytes.split_first_chunk::<10>()?;
        let two = |at: usize| two_digits(date[at], date[at + 1]);
        if date[4] != b'-' || date[7] != b'-' {
            return None;
        }
        let day = Day::Known(day_of((two(0)? * 100 + two(2)?) as i32, two(5)?, two(8)?)?);
        if rest.is_empty() {
            return Some(Self { day, time_of_day_us: None, offset_us: 0 });
        }
        if !matches!(rest[0], b'T' | b't' | b' ') {
            return None;
        }
        let (time_of_day_us, zone) = parse_time_of_day(&text[11..]).or_else(|| parse_hour(&text[11..]))?;
        let offset_us = if matches!(zone, "" | "Z") { 0 } else { offset(zone).ok()? };
        Some(Self { day, time_of_day_us: Some(time_of_day_us), offset_us })
    }

    /// Parses text without a colon: dates, and compact timestamps such as 20240302T101530Z.
    fn without_colon(text: &str) -> Result<Self, ParseError> {
        let digits = text.bytes().take_while(u8::is_ascii_digit).count();
        let (date, rest) = text.split_at(digits);
        let clock = match digits {
            14 => Some((&date[8..], rest)),
            8 if !rest.is_empty() => rest.strip_prefix(['T', 't', ' ']).and_then(|clock| clock.split_at_checked(6)),
            _ => return Ok(Self { day: parse_date(text)?, time_of_day_us: None, offset_us: 0 }),
        };
        let Some((clock, zone)) = clock else {
            return Ok(Self { day: parse_date(text)?, time_of_day_us: None, offset_us: 0 });
        };
        let clock = match clock.is_ascii() {
            true => format!("{}:{}:{}{zone}", &clock[..2], &clock[2..4], &clock[4..]),
            false => return Err(ParseError::Invalid),
        };
        let (time_of_day_us, zone) = parse_time_of_day(&clock).ok_or(ParseError::Invalid)?;
        Ok(Self { day: parse_date(&date[..8])?, time_of_day_us: Some(time_of_day_us), offset_us: offset(zone)? })
    }

    /// Microseconds since 1970-01-01T00:00:00Z.
    pub fn us(&self, order: DateOrder) -> Result<i64, ParseError> {
        Ok(i64::from(self.day(order)?) * DAY_US + self.time_of_day_us.unwrap_or(0) - self.offset_us)
    }

    /// Days since 1970-01-01 in local time, ignoring the offset.
    pub fn day(&self, order: DateOrder) -> Result<i32, ParseError> {
        match self.day {
            Day::Known(day) => Ok(day),
            Day::Ambiguous(triple) => triple.day(order),
        }
    }
}

fn two_digits(tens: u8, ones: u8) -> Option<u32> {
    let (tens, ones) = (tens.wrapping_sub(b'0'), ones.wrapping_sub(b'0'));
    (tens <= 9 && ones <= 9).then(|| u32::from(tens) * 10 + u32::from(ones))
}

/// An ISO 8601 time without minutes, and the rest of the text.
fn parse_hour(text: &str) -> Option<(i64, &str)> {
    let [tens, ones] = *text.as_bytes().first_chunk()?;
    let hour = two_digits(tens, ones).filter(|hour| *hour < 24)?;
    Some((i64::from(hour) * 3_600_000_000, &text[2..]))
}

/// Parses a leading time of day, such as 9:15, 09:15:30.123456789 or 9:15:30 PM. Returns its microseconds and the
/// trimmed rest.
fn parse_time_of_day(text: &str) -> Option<(i64, &str)> {
    let bytes = text.as_bytes();
    let (hour, mut at) = match (bytes.first()?, bytes.get(1)?) {
        (ones, b':') => (two_digits(b'0', *ones)?, 1),
        (tens, ones) => (two_digits(*tens, *ones)?, 2),
    };
    let next = |at: usize| match (bytes.get(at), bytes.get(at + 1), bytes.get(at + 2)) {
        (Some(b':'), Some(tens), Some(ones)) => two_digits(*tens, *ones),
        _ => None,
    };
    let minute = next(at)?;
    at += 3;
    let second = next(at);
    at += if second.is_some() { 3 } else { 0 };
    let mut fraction_us = 0;
    if second.is_some() && matches!(bytes.get(at), Some(b'.' | b',')) {
        let digits = bytes[at + 1..].iter().take_while(|byte| byte.is_ascii_digit()).count();
        if digits == 0 {
            return None;
        }
        // Digits beyond microseconds are truncated.
        for place in 0..6 {
            let digit = if place < digits { bytes[at + 1 + place] - b'0' } else { 0 };
            fraction_us = fraction_us * 10 + i64::from(digit);
        }
        at += 1 + digits;
    }
    let mut second = second.unwrap_or(0);
    if second == 60 && minute == 59 {
        // Unix time has no leap seconds, so one maps to the end of the previous second.
        (second, fraction_us) = (59, 999_999);
    }
    let rest = text[at..].trim();
    let (hour, rest) = match am_pm(rest) {
        Some((_, _)) if !(1..=12).contains(&hour) => return None,
        Some((is_afternoon, rest)) => (hour % 12 + if is_afternoon { 12 } else { 0 }, rest),
        None => (hour, rest),
    };
    let is_time = hour < 24 && minute < 60 && second < 60;
    is_time.then(|| (i64::from(hour * 3_600 + minute * 60 + second) * 1_000_000 + fraction_us, rest))
}

/// Parses a leading AM or PM. Returns true for PM, and the rest of the text.
fn am_pm(text: &str) -> Option<(bool, &str)> {
    if !matches!(text.as_bytes().first(), Some(b'a' | b'A' | b'p' | b'P')) {
        return None;
    }
    let is_afternoon = matches!(text.as_bytes()[0], b'p' | b'P');
    let rest = ["m", "M", ".m.", ".M."].iter().find_map(|end| text[1..].strip_prefix(end))?;
    let ends = !rest.starts_with(|next: char| next.is_alphanumeric());
    ends.then(|| (is_afternoon, rest.trim_start()))
}

/// Parses a UTC offset to microseconds: Z, UTC, +01, +0100, +01:00, GMT+0100 (CET), +01:00[Europe/Berlin].
fn offset(zone: &str) -> Result<i64, ParseError> {
    let zone = zone.trim();
    let utc = ["UTC", "GMT", "Z", "z"].iter().find_map(|name| zone.strip_prefix(name)).unwrap_or(zone);
    if utc.is_empty() {
        return Ok(0);
    }
    let sign = match utc.as_bytes()[0] {
        b'+' => 1,
        b'-' => -1,
        b'[' | b'(' if utc.len() < zone.len() => return Ok(0),
        _ if zone.bytes().all(|byte| byte.is_ascii_alphabetic() || matches!(byte, b'/' | b'_')) => {
            return Err(ParseError::Because(format!(
                "unsupported time zone {zone}; write it as an offset, such as +01:00"
            )));
        }
        _ => return Err(ParseError::Invalid),
    };
    let end = utc[1..].find(|letter: char| !letter.is_ascii_digit() && letter != ':').map_or(utc.len(), |end| end + 1);
    let (number, name) = utc[1..].split_at(end - 1);
    // A zone name after the offset is ignored.
    if !(name.is_empty() || name.starts_with([' ', '[', '('])) {
        return Err(ParseError::Invalid);
    }
    let digits: String = number.chars().filter(|letter| *letter != ':').collect();
    let is_separated = number.len() == digits.len() || number.split(':').all(|part| part.len() == 2);
    let part = |at: usize| digits.get(at..at + 2).map_or(Some(0), |part| part.parse::<i64>().ok());
    let parts = match digits.len() {
        1 => digits.parse().ok().map(|hours: i64| (hours, 0, 0)),
        2 | 4 | 6 if is_separated => {
            part(0).zip(part(2)).zip(part(4)).map(|((hours, minutes), seconds)| (hours, minutes, seconds))
        }
        _ => None,
    };
    let (hours, minutes, seconds) =
        parts.filter(|parts| parts.0 < 16 && parts.1 < 60 && parts.2 < 60).ok_or(ParseError::Invalid)?;
    Ok(sign * (hours * 3_600 + minutes * 60 + seconds) * 1_000_000)
}

/// A token of a date.
#[derive(Clone, Copy)]
enum Token {
    Number(Part),
    Month(u32),
}

/// Parses a date without a time: 2024-03-02, 20240302, 02.03.2024, 3/2/24, 2-Mar-2024, or "Sat, March 2nd, 2024".
fn parse_date(text: &str) -> Result<Day, ParseError> {
    let (mut tokens, mut separators, mut has_weekday) = (Vec::new(), Vec::new(), false);
    let mut rest = text;
    while let Some(next) = rest.chars().next() {
        let of_kind: fn(char) -> bool = match next {
            _ if next.is_ascii_digit() => |letter| letter.is_ascii_digit(),
            _ if next.is_alphabetic() => char::is_alphabetic,
            _ => |letter| !letter.is_ascii_digit() && !letter.is_alphabetic(),
        };
        let (token, after) = rest.split_at(rest.find(|letter| !of_kind(letter)).unwrap_or(rest.len()));
        let after_number =
            rest.len() < text.len() && text[..text.len() - rest.len()].ends_with(|last: char| last.is_ascii_digit());
        rest = after;
        match next {
            _ if next.is_ascii_digit() && token.len() <= 8 => {
                let value = token.parse().expect("eight digits are a u32");
                tokens.push(Token::Number(Part { value, digits: token.len() }));
            }
            _ if next.is_ascii_digit() => return Err(ParseError::Invalid),
            _ if next.is_alphabetic() => match month(token) {
                Some(month) => tokens.push(Token::Month(month)),
                None if tokens.is_empty() && is_weekday(token) => has_weekday = true,
                None if after_number && matches!(token, "st" | "nd" | "rd" | "th") => {}
                None => return Err(ParseError::Invalid),
            },
            _ if tokens.is_empty() && has_weekday => {}
            _ if token.trim().bytes().all(|byte| b"-/.,".contains(&byte)) => separators.push(token.trim()),
            _ => return Err(ParseError::Invalid),
        }
        if tokens.len() > 3 {
            return Err(ParseError::Invalid);
        }
    }
    let known = |year: Part, month: u32, day: Part| {
        let day = if day.digits <= 2 { day_of(year.year()?, month, day.value) } else { None };
        day.map(Day::Known).ok_or(ParseError::Invalid)
    };
    match tokens[..] {
        [Token::Number(Part { value, digits: 8 })] if separators.is_empty() => {
            day_of((value / 10_000) as i32, value / 100 % 100, value % 100).map(Day::Known).ok_or(ParseError::Invalid)
        }
        [Token::Number(year @ Part { digits: 4, .. }), Token::Month(month), Token::Number(day)] => {
            known(year, month, day)
        }
        [Token::Number(day), Token::Month(month), Token::Number(year)]
        | [Token::Month(month), Token::Number(day), Token::Number(year)] => known(year, month, day),
        [Token::Number(first), Token::Number(second), Token::Number(third)] if second.digits <= 2 => {
            let separator = match separators[..] {
                [separator, other] | [separator, other, "."]
                    if separator == other && matches!(separator, "-" | "/" | "." | "") =>
                {
                    separator
                }
                _ => return Err(ParseError::Invalid),
            };
            match (first.digits, third.digits) {
                (4, 1 | 2) => known(first, second.value, third),
                (1 | 2, 4) if separator == "." => known(third, second.value, first),
                (1 | 2, 2 | 4) => Ok(Day::Ambiguous(Triple { first, second, third, dotted: separator == "." })),
                _ => Err(ParseError::Invalid),
            }
        }
        _ => Err(ParseError::Invalid),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use stoa_protocol::calendar::date_of;

    use super::*;

    const US: i64 = 1_709_374_530_000_000;

    fn us(text: &str) -> Result<i64, String> {
        DateTime::parse(text).and_then(|date_time| date_time.us(DateOrder::DayFirst)).map_err(|why| why.to_string())
    }

    #[test]
    fn one_instant_is_read_from_what_each_program_writes() {
        for text in [
            "2024-03-02T10:15:30Z",
            "2024-03-02 10:15:30",
            "2024-03-02 10:15:30+00:00",
            "2024-03-02T10:15:30.000000+0000",
            "2024-03-02 10:15:30+00",
            "2024-03-02 10:15:30 UTC",
            "2024-03-02 10:15:30.000 UTC",
            "2024-03-02 10:15:30 +0000 UTC",
            "2024-03-02T11:15:30.000+01:00",
            "2024-03-02T11:15:30+01:00[Europe/Berlin]",
            "2024-03-02T10:15:30.0000000000000Z",
            "2024-03-02 15:45:30+05:30",
            "2024-03-02 05:15:30-05",
            "20240302T101530Z",
            "20240302 101530",
            "20240302101530",
            "2024/03/02 10:15:30",
            "02.03.2024 10:15:30",
            "2.3.2024 10:15:30",
            "2. 3. 2024 10:15:30",
            "02/03/2024 10:15:30 AM",
            "2/3/2024, 10:15:30",
            "02-Mar-2024 10:15:30",
            "Mar 2, 2024 10:15:30 AM",
            "Mar 2, 2024, 10:15:30\u{202f}AM",
            "2 March 2024 10:15:30",
            "Sat, 02 Mar 2024 10:15:30 GMT",
            "Sat Mar  2 10:15:30 2024",
            "Sat Mar 02 10:15:30 UTC 2024",
            "Sat Mar 02 2024 11:15:30 GMT+0100 (Central European Standard Time)",
        ] {
            assert_eq!(us(text), Ok(US), "{text}");
        }
        assert_eq!(us("2024-03-02 9:15 PM"), Ok(US + 11 * 3_600_000_000 - 30_000_000));
        assert_eq!(us("2024-03-02 12:00:30 AM"), Ok(US - 36_900_000_000));
        assert_eq!(us("2024-03-02 10:15:30.123456789"), Ok(US + 123_456));
        assert_eq!(us("1969-12-31T23:59:59.9999999Z"), Ok(-1));
        assert_eq!(us("2016-12-31T23:59:60Z"), Ok(1_483_228_799_999_999));
    }

    #[test]
    fn one_day_is_read_from_what_people_write() {
        for text in [
            "2024-03-02",
            "2024-3-2",
            "20240302",
            "2024/03/02",
            "2024.03.02.",
            "02.03.2024",
            "2.3.24",
            "2.3.2024",
            "02/03/2024",
            "2/3/24",
            "02-03-2024",
            "2 Mar 2024",
            "02-MAR-24",
            "2. M\u{e4}rz 2024",
            "March 2nd, 2024",
            "Saturday, March 2, 2024",
            "2024-Mar-02",
            "2 mars 2024",
        ] {
            let date_time = DateTime::parse(text).unwrap();
            assert_eq!((date_time.day(DateOrder::DayFirst), date_time.time_of_day_us), (Ok(19_784), None), "{text}");
        }
        let open = DateTime::parse("3/2/2024").unwrap();
        assert_eq!(open.day(DateOrder::MonthFirst), Ok(19_784));
        assert_eq!(DateTime::parse("24/3/02").unwrap().day(DateOrder::YearFirst), Ok(19_784));
    }

    #[test]
    fn invalid_times_are_rejected_and_years_do_not_wrap() {
        for text in [
            "",
            "x",
            "10:15",
            "2024",
            "2024-03",
            "2024-02-30",
            "2024-13-01",
            "10000-01-01",
            "0000-01-01",
            "+10000-01-01T00:00:00Z",
            "2024-03-02T25:00:00Z",
            "2024-03-02T10:60:00Z",
            "2024-03-02 13:00 PM",
            "2024-03-02T10:15:30.Z",
            "2024-03-02 10:15:30+25",
            "2024-03-02 10:15:30+1:000",
            "2/3/4/5",
            "2-3/2024",
            "2024-03-02 10:15:30 BC",
            "20241301",
            "2 Foo 2024",
            "1,2,3",
            "1.2.3.4",
            "infinity",
            "2024-03-02T\u{e9}",
            "20240302T10153\u{e9}",
            "2024-W09-6",
            "::",
            "T:",
            "1/2/3",
        ] {
            assert!(us(text).is_err(), "{text}: {:?}", us(text));
        }
        assert!(us("2024-03-02 10:15:30 CET").unwrap_err().contains("time zone CET"));
        assert!(us("2/3/45").unwrap_err().contains("1945 or 2045"));
        assert_eq!(us("0001-01-01T00:00:00Z"), Ok(-62_135_596_800_000_000));
        assert_eq!(us("9999-12-31T23:59:59.999999Z"), Ok(253_402_300_799_999_999));
    }

    proptest! {
        #[test]
        fn timestamps_round_trip_through_every_format(us_since in -62_135_596_800_000_000_i64..253_402_300_800_000_000, minutes in -839_i64..840) {
            let local = us_since + minutes * 60_000_000;
            prop_assume!((-62_135_596_800_000_000..253_402_300_800_000_000).contains(&local));
            let (year, month, day) = date_of(local.div_euclid(DAY_US) as i32);
            let clock = local.rem_euclid(DAY_US);
            let (hour, minute, second, us_of) = (clock / 3_600_000_000, clock / 60_000_000 % 60, clock / 1_000_000 % 60, clock % 1_000_000);
            let (sign, off) = (if minutes < 0 { '-' } else { '+' }, minutes.abs());
            let time = format!("{hour:02}:{minute:02}:{second:02}.{us_of:06}");
            let am_pm = if hour < 12 { "AM" } else { "PM" };
            let of_twelve = if hour % 12 == 0 { 12 } else { hour % 12 };
            let zone = format!("{sign}{:02}:{:02}", off / 60, off % 60);
            for (text, order) in [
                (format!("{year:04}-{month:02}-{day:02}T{time}{zone}"), DateOrder::DayFirst),
                (format!("{day}.{month}.{year:04} {time} {zone}"), DateOrder::MonthFirst),
                (format!("{day:02}/{month:02}/{year:04} {time} {zone}"), DateOrder::DayFirst),
                (format!("{month}/{day}/{year:04} {time} {zone}"), DateOrder::MonthFirst),
                (format!("{month}/{day}/{year:04} {of_twelve}:{minute:02}:{second:02}.{us_of:06} {am_pm} {}", zone.replace(':', "")), DateOrder::MonthFirst),
            ] {
                prop_assert_eq!(DateTime::parse(&text).and_then(|date_time| date_time.us(order)), Ok(us_since), "{}", text);
            }
        }

        #[test]
        fn no_text_makes_the_reader_panic(text in "[0-9TZ:/. +aApPmM\u{e9}-]{0,24}") {
            let _ = DateTime::parse(&text).and_then(|date_time| date_time.us(DateOrder::MonthFirst));
        }
    }
}
