//! Parses formatted numbers: 1234.5, 1.234,50, (12.50), 12.50-, 1'234.50, or 5.0 for an integer.
//!
//! A number is first normalized to digits, a decimal point and an exponent. Integers and decimals are then parsed from
//! that exactly, never through a float.

use std::borrow::Cow;

use super::ParseError;

/// A decimal separator.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum DecimalSign {
    /// 1234.5, or 1,234.5 with a thousands separator.
    Point,
    /// 1234,5, or 1.234,5 with a thousands separator.
    Comma,
}

impl DecimalSign {
    /// Parses a decimal separator option: the character itself, `point` or `comma`.
    pub fn parse(text: &str) -> Result<Self, String> {
        match text {
            "." | "point" => Ok(Self::Point),
            "," | "comma" => Ok(Self::Comma),
            _ => Err(format!("invalid decimal separator {text:?}; expected point or comma")),
        }
    }

    /// Its name, as [`Self::parse`] takes it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Point => "point",
            Self::Comma => "comma",
        }
    }

    pub(super) fn byte(self) -> u8 {
        match self {
            Self::Point => b'.',
            Self::Comma => b',',
        }
    }
}

/// The currency symbols and codes that can precede or follow an amount.
const CURRENCIES: [&str; 40] = [
    "US$", "CA$", "A$", "R$", "$", "€", "£", "¥", "₹", "₩", "₽", "₺", "₫", "₴", "₦", "฿", "EUR", "USD", "GBP", "CHF",
    "JPY", "SEK", "NOK", "DKK", "PLN", "CZK", "HUF", "CAD", "AUD", "CNY", "INR", "BRL", "MXN", "TRY", "ZAR", "KRW",
    "kr", "zł", "Kč", "Ft",
];

/// Integers up to this value are exact as doubles.
const EXACT_MAX: i128 = 1 << 53;

/// The significant digits that spreadsheets display for a long number. They save the displayed text, so distinct IDs
/// can become equal.
const SHOWN_MAX: usize = 6;
pub(super) const ROUNDED: &str = "it appears to have been rounded by a spreadsheet; format the column to show all \
     digits and save the file again, or write the value in full";

/// A number with its sign, parentheses and currency split off.
#[derive(Debug, PartialEq)]
pub(super) struct NumberParts<'a> {
    pub negative: bool,
    pub currency: Option<&'static str>,
    /// The digits, separators and exponent.
    pub body: Cow<'a, str>,
}

impl<'a> NumberParts<'a> {
    pub fn of(text: &'a str) -> Result<Self, ParseError> {
        let text = to_ascii(text);
        let mut rest = text.trim();
        let is_bracketed = rest.starts_with('(') && rest.ends_with(')');
        if is_bracketed {
            rest = rest[1..rest.len() - 1].trim();
        }
        let (mut sign, mut currency) = (None, None);
        // The sign and the currency can be at either end, in either order.
        loop {
            if sign.is_none() && rest.starts_with(['-', '+']) {
                sign = rest.chars().next();
                rest = rest[1..].trim_start();
            } else if sign.is_none() && rest.ends_with('-') {
                sign = Some('-');
                rest = rest[..rest.len() - 1].trim_end();
            } else if currency.is_none()
                && let Some((found, amount)) = without_currency(rest)
            {
                (currency, rest) = (Some(found), amount);
            } else {
                break;
            }
        }
        if rest.ends_with(['%', '‰']) && rest.starts_with(|first: char| first.is_ascii_digit()) {
            return Err(ParseError::because(
                "it could mean a fraction or a percentage; write it without the percent or per mille sign",
            ));
        }
        let begins = rest.starts_with(|first: char| first.is_ascii_digit() || matches!(first, '.' | ','));
        let is_valid_body = rest.bytes().all(|byte| byte.is_ascii_digit() || b".,' eE+-".contains(&byte));
        if !begins || !is_valid_body || (is_bracketed && sign.is_some()) {
            return Err(ParseError::Invalid);
        }
        let body = match text {
            Cow::Borrowed(text) => Cow::Borrowed(&text[range_in(text, rest)]),
            Cow::Owned(_) => Cow::Owned(rest.to_owned()),
        };
        Ok(Self { negative: is_bracketed || sign == Some('-'), currency, body })
    }

    /// The mantissa and the exponent.
    pub fn parts(&self) -> (&str, Option<&str>) {
        match self.body.split_once(['e', 'E']) {
            Some((mantissa, exponent)) => (mantissa, Some(exponent)),
            None => (&self.body, None),
        }
    }

    /// Normalizes the number to a form such as `-1234.5e3`. Returns `None` if it is invalid with this decimal
    /// separator.
    pub fn plain(&self, decimal: DecimalSign) -> Option<String> {
        let (mantissa, exponent) = self.parts();
        let sign = char::from(decimal.byte());
        let (whole, fraction) = mantissa.split_once(sign).unwrap_or((mantissa, ""));
        let is_number = |digits: &str| digits.bytes().all(|byte| byte.is_ascii_digit());
        if !is_number(fraction) || (whole.is_empty() && fraction.is_empty()) {
            return None;
        }
        let mut plain = String::with_capacity(self.body.len() + 2);
        plain.extend(self.negative.then_some('-'));
        if is_number(whole) {
            plain.push_str(whole);
        } else {
            ungroup(whole, &mut plain)?;
        }
        if !fraction.is_empty() {
            plain.push('.');
            plain.push_str(fraction);
        }
        if let Some(exponent) = exponent {
            let digits = exponent.strip_prefix(['+', '-']).unwrap_or(exponent);
            if digits.is_empty() || digits.len() > 5 || !is_number(digits) {
                return None;
            }
            plain.push('e');
            plain.push_str(exponent);
        }
        Some(plain)
    }
}

/// Appends the digits of an integer with thousands separators: 1,234,567, or 12,34,567 with Indian grouping.
fn ungroup(whole: &str, out: &mut String) -> Option<()> {
    // A hyphen indicates a range or a code, so it is not a thousands separator.
    let between = whole.bytes().find(|byte| !byte.is_ascii_digit()).filter(|byte| b",.' ".contains(byte))?;
    let mut groups = whole.split(char::from(between)).peekable();
    let first = groups.next()?;
    let mut widths = Vec::new();
    out.push_str(first);
    while let Some(group) = groups.next() {
        if !group.bytes().all(|byte| byte.is_ascii_digit()) || (groups.peek().is_none() && group.len() != 3) {
            return None;
        }
        widths.push(group.len());
        out.push_str(group);
    }
    let (_, inner) = widths.split_last()?;
    let are_thousands = inner.iter().all(|width| *width == 3) && (1..=3).contains(&first.len());
    let are_lakhs = between == b',' && inner.iter().all(|width| *width == 2) && (1..=2).contains(&first.len());
    (are_thousands || are_lakhs).then_some(())
}

/// Multiplies a number by 10 to the power of `scale` and rounds down. Also returns whether the result is exact. `plain`
/// must be machine-formatted, as [`NumberParts::plain`] returns it. Returns `None` if it is invalid or overflows.
pub(super) fn scaled(plain: &str, scale: i32) -> Option<(i128, bool)> {
    let (mantissa, exponent) = plain.split_once(['e', 'E']).unwrap_or((plain, "0"));
    let (negative, digits) = match mantissa.as_bytes().first()? {
        b'-' => (true, &mantissa[1..]),
        b'+' => (false, &mantissa[1..]),
        _ => (false, mantissa),
    };
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    if whole.is_empty() && fraction.is_empty() {
        return None;
    }
    // The number of fractional digits to keep or, if negative, of integer digits to drop.
    let shift = i64::from(scale) + exponent.parse::<i32>().map(i64::from).ok()?;
    let wanted = whole.len() as i64 + shift;
    let (mut value, mut is_exact): (i128, bool) = (0, true);
    for (at, byte) in whole.bytes().chain(fraction.bytes()).enumerate() {
        let digit = byte.is_ascii_digit().then(|| i128::from(byte - b'0'))?;
        if (at as i64) < wanted {
            // Accumulate with the final sign, so that the minimum value does not overflow.
            value = value.checked_mul(10)?.checked_add(if negative { -digit } else { digit })?;
        } else {
            is_exact &= digit == 0;
        }
    }
    let zeros = wanted - (whole.len() + fraction.len()) as i64;
    if value != 0 && zeros > 0 {
        value = value.checked_mul(10_i128.checked_pow(u32::try_from(zeros).ok()?)?)?;
    }
    // Truncation moved a negative number up, so subtract one to round down.
    Some((if negative && !is_exact { value.checked_sub(1)? } else { value }, is_exact))
}

/// Parses an integer. A number with an exponent was once a float, so it is rejected if it may have lost digits.
pub(super) fn integer(plain: &str) -> Result<i64, ParseError> {
    let (value, is_exact) = scaled(plain, 0).ok_or(ParseError::Invalid)?;
    if !is_exact {
        return Err(ParseError::because("it is not an integer"));
    }
    if let Some((mantissa, exponent)) = plain.split_once(['e', 'E']) {
        let digits = mantissa.bytes().filter(u8::is_ascii_digit).count();
        if value != 0 && digits <= SHOWN_MAX && exponent.parse().is_ok_and(|exponent: i32| exponent >= 11) {
            return Err(ParseError::because(ROUNDED));
        }
        if value.abs() > EXACT_MAX {
            return Err(ParseError::because("its last digits were lost in a conversion to float"));
        }
    }
    i64::try_from(value).map_err(|_| ParseError::because("it does not fit in 64 bits"))
}

/// Rejects a time or amount that a spreadsheet has rounded: 1.70934E+12 milliseconds is accurate only to about three
/// hours. Programs write exact round numbers in a similar but distinguishable form: 1.728e+12, 1.728E12.
pub(super) fn check_not_rounded(text: &str) -> Result<(), ParseError> {
    let Some((mantissa, exponent)) = text.split_once("E+") else { return Ok(()) };
    let digits = mantissa.bytes().filter(u8::is_ascii_digit).count();
    let is_zero = !mantissa.bytes().any(|byte| (b'1'..=b'9').contains(&byte));
    let is_spreadsheet_rounded =
        !is_zero && digits <= SHOWN_MAX && exponent.trim().parse().is_ok_and(|exponent: u32| exponent >= 9);
    if is_spreadsheet_rounded { Err(ParseError::because(ROUNDED)) } else { Ok(()) }
}

/// Whether a string looks like a number of twelve or more digits that a spreadsheet has rounded, such as 4.00638E+12
/// for 4006381333931. Spreadsheets show shorter numbers in full.
pub(super) fn is_spreadsheet_rounded(text: &str) -> bool {
    let Some((mantissa, exponent)) = text.len().checked_sub(4).and_then(|at| text.split_at_checked(at)) else {
        return false;
    };
    let is_long =
        exponent.strip_prefix("E+").is_some_and(|exponent| exponent.parse().is_ok_and(|power: u8| power >= 11));
    is_long
        && match mantissa.strip_prefix('-').unwrap_or(mantissa).as_bytes() {
            [b'1'..=b'9'] => true,
            [b'1'..=b'9', b'.' | b',', fraction @ ..] => {
                (1..SHOWN_MAX).contains(&fraction.len()) && fraction.iter().all(u8::is_ascii_digit)
            }
            _ => false,
        }
}

/// Splits a currency from either end of an amount.
fn without_currency(text: &str) -> Option<(&'static str, &str)> {
    if text.as_bytes().first()?.is_ascii_digit() && text.as_bytes().last()?.is_ascii_digit() {
        return None;
    }
    CURRENCIES.into_iter().find_map(|currency| {
        let rest =
            text.strip_prefix(currency).map(str::trim_start).or(text.strip_suffix(currency).map(str::trim_end))?;
        Some((currency, rest))
    })
}

/// Replaces typographic and full-width spaces, signs, apostrophes and digits with their ASCII equivalents.
pub(super) fn to_ascii(text: &str) -> Cow<'_, str> {
    if text.is_ascii() {
        return Cow::Borrowed(text);
    }
    let letters = text.chars().map(|letter| match letter {
        '\u{2212}' | '\u{ff0d}' => '-',
        '\u{ff0b}' => '+',
        '\u{a0}' | '\u{2000}'..='\u{200a}' | '\u{202f}' | '\u{3000}' => ' ',
        '\u{2018}' | '\u{2019}' | '\u{2bc}' => '\'',
        '\u{ff0e}' => '.',
        '\u{ff0c}' => ',',
        '\u{ff10}'..='\u{ff19}' => char::from(b'0' + (letter as u32 - 0xff10) as u8),
        other => other,
    });
    Cow::Owned(letters.collect())
}

/// The byte range of `part`, which must be a slice of `text`.
fn range_in(text: &str, part: &str) -> std::ops::Range<usize> {
    let from = part.as_ptr() as usize - text.as_ptr() as usize;
    from..from + part.len()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn plain(text: &str, decimal: DecimalSign) -> Option<String> {
        NumberParts::of(text).ok()?.plain(decimal)
    }

    #[test]
    fn formatted_numbers_are_normalized() {
        use DecimalSign::{Comma, Point};
        for (text, decimal, wanted) in [
            ("1,234,567.50", Point, "1234567.50"),
            ("1.234.567,50", Comma, "1234567.50"),
            ("1 234,56", Comma, "1234.56"),
            ("1\u{a0}234\u{a0}567", Comma, "1234567"),
            ("1\u{202f}234,5", Comma, "1234.5"),
            ("1'234.56", Point, "1234.56"),
            ("1\u{2019}234.56", Point, "1234.56"),
            ("12,34,567.8", Point, "1234567.8"),
            ("(12.50)", Point, "-12.50"),
            ("12.50-", Point, "-12.50"),
            ("\u{2212}3.5", Point, "-3.5"),
            ("+5", Point, "5"),
            (".5", Point, ".5"),
            ("5.", Point, "5"),
            ("7.5E-01", Point, "7.5e-01"),
            ("1,5e3", Comma, "1.5e3"),
            ("$1,234.50", Point, "1234.50"),
            ("-$12.50", Point, "-12.50"),
            ("($12.50)", Point, "-12.50"),
            ("12,50 \u{20ac}", Comma, "12.50"),
            ("EUR 12,50-", Comma, "-12.50"),
            ("\u{ff11}\u{ff12}\u{ff0e}\u{ff15}", Point, "12.5"),
        ] {
            assert_eq!(plain(text, decimal).as_deref(), Some(wanted), "{text}");
        }
    }

    #[test]
    fn invalid_numbers_are_rejected() {
        use DecimalSign::{Comma, Point};
        for (text, decimal) in [
            ("12,5", Point),
            ("1,23,45", Point),
            ("1234,567", Point),
            ("1.234.56", Comma),
            ("1.5", Comma),
            ("1.2.3", Point),
            ("1,234 567", Point),
            ("--5", Point),
            ("(-5)", Point),
            ("5e", Point),
            ("e5", Point),
            (".", Point),
            ("", Point),
            ("about 0.75", Point),
            ("12.5%", Point),
            ("0x1f", Point),
            ("1_000", Point),
            ("$$5", Point),
            ("100-249", Point),
            ("12-345", Comma),
            ("12+345", Point),
        ] {
            assert_eq!(plain(text, decimal), None, "{text}");
        }
    }

    #[test]
    fn whole_numbers_are_exact_and_those_that_lost_digits_are_refused() {
        for (text, wanted) in [
            ("5.0", 5),
            ("1e3", 1_000),
            ("-1.20E+1", -12),
            ("9007199254740993.0", 9_007_199_254_740_993),
            ("9223372036854775807", i64::MAX),
            ("-9223372036854775808.000", i64::MIN),
            ("0e99999", 0),
        ] {
            assert_eq!(integer(text), Ok(wanted), "{text}");
        }
        for (text, wanted) in [
            ("5.5", "not an integer"),
            ("1e-1", "not an integer"),
            ("1.2345678e17", "last digits were lost"),
            ("1.23457E+11", "rounded by a spreadsheet"),
            ("9223372036854775808", "does not fit in 64 bits"),
        ] {
            assert!(integer(text).unwrap_err().to_string().contains(wanted), "{text}");
        }
        assert_eq!(integer("1e99999"), Err(ParseError::Invalid));
    }

    #[test]
    fn spreadsheet_rounding_is_distinguished_from_round_numbers() {
        for text in ["1.70934E+12", "-1,70934E+12", "1.71E+09"] {
            assert!(check_not_rounded(text).is_err(), "{text}");
        }
        for text in ["1.7093376E+12", "1.728e+12", "1.728E12", "0.00E+12", "1.5E+03", "1709337600000"] {
            assert_eq!(check_not_rounded(text), Ok(()), "{text}");
        }
    }

    #[test]
    fn spreadsheet_rounding_is_distinguished_from_codes() {
        for text in ["4.00638E+12", "4,00638E+12", "-1E+11", "1.2E+15"] {
            assert!(is_spreadsheet_rounded(text), "{text}");
        }
        for text in
            ["", "E+12", "1.2E+10", "1.2e+12", "12E+12", "0E+12", "1.234567E+12", "1.2E+1x", "1.E+12", "é.2E+12"]
        {
            assert!(!is_spreadsheet_rounded(text), "{text}");
        }
    }

    /// Formats an integer with a thousands separator.
    fn grouped(number: u64, between: char) -> String {
        let digits = number.to_string();
        let mut text = String::new();
        for (at, digit) in digits.chars().enumerate() {
            if at > 0 && (digits.len() - at).is_multiple_of(3) {
                text.push(between);
            }
            text.push(digit);
        }
        text
    }

    proptest! {
        #[test]
        fn amounts_round_trip_through_every_format(whole_part in 0_u64..1 << 53, hundredths in 0_u8..100, negative: bool) {
            let value = i128::from(whole_part) * 100 + i128::from(hundredths);
            let value = if negative { -value } else { value };
            for (between, decimal) in [(',', DecimalSign::Point), ('.', DecimalSign::Comma), (' ', DecimalSign::Comma), ('\'', DecimalSign::Point)] {
                let sign = char::from(decimal.byte());
                let amount = format!("{}{sign}{hundredths:02}", grouped(whole_part, between));
                let forms = match negative {
                    true => vec![format!("-{amount}"), format!("({amount})"), format!("{amount}-"), format!("-\u{20ac}{amount}")],
                    false => vec![amount.clone(), format!("+{amount}"), format!("{amount} \u{20ac}")],
                };
                for form in forms {
                    let plain = plain(&form, decimal).expect(&form);
                    prop_assert_eq!(scaled(&plain, 2), Some((value, true)), "{}", form);
                }
            }
        }

        #[test]
        fn scaling_is_exact_and_rounds_towards_the_past(number: i64, scale in 0..12_i32) {
            let text = format!("{number}e-6");
            let power = 10_i128.pow(scale as u32);
            let wanted = (i128::from(number) * power).div_euclid(1_000_000);
            prop_assert_eq!(scaled(&text, scale), Some((wanted, i128::from(number) * power % 1_000_000 == 0)));
        }
    }
}
