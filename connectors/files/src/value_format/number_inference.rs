//! Infers the decimal separator of a numeric column.
//!
//! `12.5` and `0.125` are unambiguous, but the dot in `1.234` could also separate thousands. The whole column decides,
//! and then the file's other columns, since one program wrote them in one locale. If that is not enough, the caller
//! must specify the separator, with one exception: a decimal point is assumed unless the file is delimited by
//! semicolons, because programs write it in every locale. With tabs or pipes, which people also write, 1.234 beside 987
//! remains ambiguous.

use super::numbers::{Bare, DecimalSign};
use super::{Example, Hints};
use crate::csv::{Delimiter, shown};

/// Collects evidence for the decimal separator of a column.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct NumberSurvey {
    /// The first numbers with an unambiguous decimal point or decimal comma.
    point: Option<Example>,
    comma: Option<Example>,
    /// The first numbers in which the point or comma could also separate thousands.
    either_point: Option<Example>,
    either_comma: Option<Example>,
    /// Whether there are numbers without any separator that have up to three digits, or more. The latter do not occur
    /// in a column with thousands separators.
    short: bool,
    long: bool,
    /// The first currency that appears in the column.
    pub currency: Option<&'static str>,
}

/// The decimal separators that appear unambiguously anywhere in a file.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Signs {
    point: bool,
    comma: bool,
}

impl Signs {
    /// Whether any column has a decimal point.
    pub fn has_points(self) -> bool {
        self.point
    }

    pub(super) fn add(&mut self, survey: &NumberSurvey) {
        self.point |= survey.point.is_some();
        self.comma |= survey.comma.is_some();
    }
}

impl NumberSurvey {
    /// Observes a non-null value.
    pub fn note(&mut self, text: &str, line: u64) {
        let bytes = text.as_bytes();
        let digits = bytes.strip_prefix(b"-").unwrap_or(bytes);
        // The fast path: most numbers have at most one non-digit.
        let marks = digits.iter().enumerate().filter(|(_, byte)| !byte.is_ascii_digit());
        let mut marks = marks.map(|(at, byte)| (at, *byte));
        match (marks.next(), marks.next()) {
            (None, _) => self.note_whole(digits.len()),
            (Some((at, mark @ (b'.' | b','))), None) if digits.len() > 1 => self.note_one(digits, at, mark, text, line),
            _ => self.note_other(text, line),
        }
    }

    pub fn note_whole(&mut self, digits: usize) {
        self.short |= (1..=3).contains(&digits);
        self.long |= digits > 3;
    }

    /// Observes a number with a single separator, at offset `at` in `digits`.
    fn note_one(&mut self, digits: &[u8], at: usize, mark: u8, text: &str, line: u64) {
        let may_divide = (1..=3).contains(&at) && digits.len() - at == 4 && digits[0] != b'0';
        let place = match (mark, may_divide) {
            (b'.', false) => &mut self.point,
            (b'.', true) => &mut self.either_point,
            (_, false) => &mut self.comma,
            (_, true) => &mut self.either_comma,
        };
        if place.is_none() {
            *place = Some(Example::new(text, line));
        }
    }

    /// Observes a number with several separators, an exponent or a currency, or text that is not a number.
    fn note_other(&mut self, text: &str, line: u64) {
        let Ok(bare) = Bare::of(text) else { return };
        self.currency = self.currency.or(bare.currency);
        let (mantissa, exponent) = bare.parts();
        let count = |sign: char| mantissa.matches(sign).count();
        let sign = match (count('.'), count(',')) {
            (0, 0) if mantissa.bytes().all(|byte| byte.is_ascii_digit()) => return self.note_whole(mantissa.len()),
            (0, 0) => return,
            (1, 0) | (0, 1) => {
                let at = mantissa.find(['.', ',']).expect("one of them was counted");
                let mark = mantissa.as_bytes()[at];
                // With an exponent or another thousands separator, this must be the decimal separator.
                if exponent.is_none() && mantissa.bytes().all(|byte| byte.is_ascii_digit() || byte == mark) {
                    return self.note_one(mantissa.as_bytes(), at, mark, text, line);
                }
                if mark == b'.' { DecimalSign::Point } else { DecimalSign::Comma }
            }
            (_, 0) => DecimalSign::Comma,
            (0, _) => DecimalSign::Point,
            _ if mantissa.rfind('.') > mantissa.rfind(',') => DecimalSign::Point,
            _ => DecimalSign::Comma,
        };
        // Dates and version numbers also have separators, but are not evidence.
        if bare.plain(sign).is_some() {
            let place = if sign == DecimalSign::Point { &mut self.point } else { &mut self.comma };
            if place.is_none() {
                *place = Some(Example::new(text, line));
            }
        }
    }

    /// Whether any number has a point or a comma.
    pub fn has_signs(&self) -> bool {
        [&self.point, &self.comma, &self.either_point, &self.either_comma].into_iter().any(Option::is_some)
    }

    /// Whether there are numbers such as 1,234, and none with a point.
    pub fn has_only_commas(&self) -> bool {
        self.either_comma.is_some() && self.point.is_none() && self.either_point.is_none()
    }

    /// Adds the evidence from a later part of the column.
    pub fn merge(&mut self, later: &Self) {
        let first = |mine: &mut Option<Example>, other: &Option<Example>| {
            if mine.is_none() {
                mine.clone_from(other);
            }
        };
        first(&mut self.point, &later.point);
        first(&mut self.comma, &later.comma);
        first(&mut self.either_point, &later.either_point);
        first(&mut self.either_comma, &later.either_comma);
        self.short |= later.short;
        self.long |= later.long;
        self.currency = self.currency.or(later.currency);
    }

    /// Returns the column's decimal separator. `file` has the evidence from all columns.
    pub fn finish(&self, file: Signs, hints: &Hints, kind: NumberKind) -> Result<DecimalSign, String> {
        use DecimalSign::{Comma, Point};
        if let Some(given) = hints.decimal {
            return Ok(given);
        }
        match (&self.point, &self.comma) {
            (Some(point), Some(comma)) => {
                return Err(format!(
                    "{} in line {} has a decimal point, but {} in line {} has a decimal comma; specify --decimal \
                     point or comma, and fix the other values",
                    shown(&point.text),
                    point.line,
                    shown(&comma.text),
                    comma.line
                ));
            }
            (Some(_), None) => return Ok(Point),
            (None, Some(_)) => return Ok(Comma),
            (None, None) => {}
        }
        // Thousands separators are plausible only if no number of four or more digits lacks one.
        let looks_divided = !self.long && (self.short || kind == NumberKind::Whole);
        // Whether to assume machine formatting, in which 1.234 has a decimal point. Spreadsheets use semicolons in
        // locales with a decimal comma, and tabs in every locale.
        let is_of_programs = match hints.delimiter {
            Delimiter::Comma => true,
            Delimiter::Tab | Delimiter::Pipe => !looks_divided,
            Delimiter::Semicolon => false,
        };
        let open = match (&self.either_point, &self.either_comma) {
            (None, None) => return Ok(Point),
            (Some(open), Some(_)) => open,
            (Some(open), None) => match (file.point, file.comma) {
                (true, false) => return Ok(Point),
                (false, true) if looks_divided => return Ok(Comma),
                (false, false) if kind == NumberKind::Fractional && is_of_programs => return Ok(Point),
                _ => open,
            },
            (None, Some(open)) => match (file.point, file.comma) {
                (false, true) => return Ok(Comma),
                (true, false) if looks_divided || hints.delimiter == Delimiter::Comma => return Ok(Point),
                // Without any short numbers, the column could just as well have three decimal places throughout.
                (false, false)
                    if hints.delimiter == Delimiter::Comma && (looks_divided || kind == NumberKind::Whole) =>
                {
                    return Ok(Point);
                }
                _ => open,
            },
        };
        let digits = open.text.replace(['.', ','], "");
        Err(format!(
            "line {}: {} could be {digits} or {}; specify --decimal point or comma",
            open.line,
            shown(&open.text),
            open.text.replace(',', ".")
        ))
    }
}

/// Whether the target type allows fractions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NumberKind {
    Whole,
    Fractional,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn survey(numbers: &str) -> NumberSurvey {
        let mut survey = NumberSurvey::default();
        numbers.split(' ').zip(2..).for_each(|(number, line)| survey.note(number, line));
        survey
    }

    /// Infers the separator of a column in a file with one other column and this delimiter.
    fn found(numbers: &str, beside: &str, delimiter: Delimiter, kind: NumberKind) -> Result<DecimalSign, String> {
        let (survey, beside) = (survey(numbers), survey(beside));
        let mut signs = Signs::default();
        signs.add(&survey);
        signs.add(&beside);
        survey.finish(signs, &Hints { delimiter, ..Hints::default() }, kind)
    }

    #[test]
    fn the_column_tells_its_sign_then_the_file_then_what_programs_write() {
        use Delimiter::{Comma as Commas, Semicolon, Tab};
        use NumberKind::{Fractional, Whole};
        let (point, comma) = (Ok(DecimalSign::Point), Ok(DecimalSign::Comma));
        for (numbers, beside, delimiter, kind, wanted) in [
            ("1.234 12.5", "", Semicolon, Fractional, &point),
            ("1,234 12,5", "", Semicolon, Fractional, &comma),
            ("0.125", "", Semicolon, Fractional, &point),
            ("1.234.567 1.234", "", Semicolon, Whole, &comma),
            ("1,234.50 1,234", "", Commas, Fractional, &point),
            ("1'234.567", "", Semicolon, Fractional, &point),
            ("1.234e5 2,345", "", Tab, Fractional, &point),
            // Machine output with three decimal places.
            ("1.234 2.345", "", Commas, Fractional, &point),
            ("1.234 2.345", "", Tab, Fractional, &point),
            ("1.234 56789 12", "", Tab, Fractional, &point),
            ("1.234 987", "", Commas, Fractional, &point),
            ("1.234 987", "0.5", Tab, Fractional, &point),
            ("1.234 987", "0,5", Semicolon, Fractional, &comma),
            ("1.234 987", "0,5", Semicolon, Whole, &comma),
            ("1,234", "", Commas, Whole, &point),
            ("1,234 56789", "", Commas, Whole, &point),
            ("1,789 1,659", "0.5", Commas, Fractional, &point),
            ("1,234 987", "", Commas, Fractional, &point),
            ("1,234", "0,5", Semicolon, Fractional, &comma),
            ("5 12 2024-03-02 x", "", Semicolon, Fractional, &point),
        ] {
            assert_eq!(
                &found(numbers, beside, delimiter, kind),
                wanted,
                "{numbers} beside {beside:?}, {delimiter}, {kind:?}"
            );
        }
    }

    #[test]
    fn what_may_be_more_or_less_than_a_thousand_is_asked_about() {
        use Delimiter::{Comma as Commas, Pipe, Semicolon, Tab};
        use NumberKind::{Fractional, Whole};
        for (numbers, beside, delimiter, kind) in [
            ("1.234 2.345", "", Semicolon, Fractional),
            // Copied from a spreadsheet in Germany.
            ("1.234 987", "", Tab, Fractional),
            ("1.234 987", "", Pipe, Fractional),
            // Coordinates typed with decimal points, beside amounts with decimal commas.
            ("48.137 11.575", "0,5", Semicolon, Fractional),
            ("1.234", "", Commas, Whole),
            ("1,234", "", Tab, Fractional),
            ("1,234 1.234", "", Commas, Fractional),
            ("1,234 56789", "", Commas, Fractional),
            ("1,789 1,659", "", Commas, Fractional),
        ] {
            let message = found(numbers, beside, delimiter, kind).unwrap_err();
            assert!(message.contains("--decimal"), "{message}");
        }
        let message = found("1.234 2.345", "", Semicolon, Fractional).unwrap_err();
        assert_eq!(message, "line 2: \"1.234\" could be 1234 or 1.234; specify --decimal point or comma");
        let message = found("12.5 12,5", "", Commas, Fractional).unwrap_err();
        assert!(
            message.starts_with("\"12.5\" in line 2 has a decimal point, but \"12,5\" in line 3 has a decimal comma"),
            "{message}"
        );
    }
}
