//! Infers the decimal separator of a numeric column.
//!
//! `12.5` and `0.125` are unambiguous, but the dot in `1.234` could also separate thousands. The whole column decides,
//! and then the file's other columns, since one program wrote them in one locale. If that is not enough, the caller
//! must specify the separator, with one exception: a decimal point is assumed unless the file is delimited by
//! semicolons, because programs write it in every locale. With tabs or pipes, which people also write, 1.234 beside 987
//! remains ambiguous.

use super::numbers::{DecimalSign, NumberParts};
use super::{Example, Hints, keep_first};
use crate::csv::{Delimiter, shown};

/// Collects evidence for the decimal separator of a column.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct NumberInference {
    /// The first numbers with an unambiguous decimal point or decimal comma.
    point: Option<Example>,
    comma: Option<Example>,
    /// The first numbers in which the point or comma could also separate thousands.
    ambiguous_point: Option<Example>,
    ambiguous_comma: Option<Example>,
    /// Whether there are numbers without any separator that have up to three digits, or more. The latter do not occur
    /// in a column with thousands separators.
    short: bool,
    long: bool,
    /// The first currency that appears in the column.
    pub currency: Option<&'static str>,
}

/// The decimal separators that appear unambiguously anywhere in a file.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct SeenSeparators {
    point: bool,
    comma: bool,
}

impl SeenSeparators {
    /// Whether any column has a decimal point.
    pub fn has_points(self) -> bool {
        self.point
    }

    pub(super) fn add(&mut self, inference: &NumberInference) {
        self.point |= inference.point.is_some();
        self.comma |= inference.comma.is_some();
    }
}

impl NumberInference {
    /// Observes a non-null value.
    pub fn observe(&mut self, text: &str, line: u64) {
        let bytes = text.as_bytes();
        let digits = bytes.strip_prefix(b"-").unwrap_or(bytes);
        // The fast path: most numbers have at most one non-digit.
        let marks = digits.iter().enumerate().filter(|(_, byte)| !byte.is_ascii_digit());
        let mut marks = marks.map(|(at, byte)| (at, *byte));
        match (marks.next(), marks.next()) {
            (None, _) => self.observe_integer(digits.len()),
            (Some((at, mark @ (b'.' | b','))), None) if digits.len() > 1 => {
                self.observe_one_separator(digits, at, mark, text, line)
            }
            _ => self.observe_other(text, line),
        }
    }

    pub fn observe_integer(&mut self, digits: usize) {
        self.short |= (1..=3).contains(&digits);
        self.long |= digits > 3;
    }

    /// Observes a number with a single separator, at offset `at` in `digits`.
    fn observe_one_separator(&mut self, digits: &[u8], at: usize, mark: u8, text: &str, line: u64) {
        let may_be_grouping = (1..=3).contains(&at) && digits.len() - at == 4 && digits[0] != b'0';
        let slot = match (mark, may_be_grouping) {
            (b'.', false) => &mut self.point,
            (b'.', true) => &mut self.ambiguous_point,
            (_, false) => &mut self.comma,
            (_, true) => &mut self.ambiguous_comma,
        };
        slot.get_or_insert_with(|| Example::new(text, line));
    }

    /// Observes a number with several separators, an exponent or a currency, or text that is not a number.
    fn observe_other(&mut self, text: &str, line: u64) {
        let Ok(parts) = NumberParts::of(text) else { return };
        self.currency = self.currency.or(parts.currency);
        let (mantissa, exponent) = parts.parts();
        let count = |sign: char| mantissa.matches(sign).count();
        let sign = match (count('.'), count(',')) {
            (0, 0) if mantissa.bytes().all(|byte| byte.is_ascii_digit()) => {
                return self.observe_integer(mantissa.len());
            }
            (0, 0) => return,
            (1, 0) | (0, 1) => {
                let at = mantissa.find(['.', ',']).expect("one of them was counted");
                let mark = mantissa.as_bytes()[at];
                // With an exponent or another thousands separator, this must be the decimal separator.
                if exponent.is_none() && mantissa.bytes().all(|byte| byte.is_ascii_digit() || byte == mark) {
                    return self.observe_one_separator(mantissa.as_bytes(), at, mark, text, line);
                }
                if mark == b'.' { DecimalSign::Point } else { DecimalSign::Comma }
            }
            (_, 0) => DecimalSign::Comma,
            (0, _) => DecimalSign::Point,
            _ if mantissa.rfind('.') > mantissa.rfind(',') => DecimalSign::Point,
            _ => DecimalSign::Comma,
        };
        // Dates and version numbers also have separators, but are not evidence.
        if parts.plain(sign).is_some() {
            let slot = if sign == DecimalSign::Point { &mut self.point } else { &mut self.comma };
            slot.get_or_insert_with(|| Example::new(text, line));
        }
    }

    /// Whether any number has a point or a comma.
    pub fn has_separators(&self) -> bool {
        [&self.point, &self.comma, &self.ambiguous_point, &self.ambiguous_comma].into_iter().any(Option::is_some)
    }

    /// Whether there are numbers such as 1,234, and none with a point.
    pub fn has_only_commas(&self) -> bool {
        self.ambiguous_comma.is_some() && self.point.is_none() && self.ambiguous_point.is_none()
    }

    /// Adds the evidence from a later part of the column.
    pub fn merge(&mut self, later: &Self) {
        keep_first(&mut self.point, &later.point);
        keep_first(&mut self.comma, &later.comma);
        keep_first(&mut self.ambiguous_point, &later.ambiguous_point);
        keep_first(&mut self.ambiguous_comma, &later.ambiguous_comma);
        self.short |= later.short;
        self.long |= later.long;
        self.currency = self.currency.or(later.currency);
    }

    /// Returns the column's decimal separator. `file` has the evidence from all columns.
    pub fn finish(&self, file: SeenSeparators, hints: &Hints, kind: NumberKind) -> Result<DecimalSign, String> {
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
        let looks_grouped = !self.long && (self.short || kind == NumberKind::Integer);
        // Whether to assume machine formatting, in which 1.234 has a decimal point. Spreadsheets use semicolons in
        // locales with a decimal comma, and tabs in every locale.
        let is_machine_formatted = match hints.delimiter {
            Delimiter::Comma => true,
            Delimiter::Tab | Delimiter::Pipe => !looks_grouped,
            Delimiter::Semicolon => false,
        };
        let ambiguous = match (&self.ambiguous_point, &self.ambiguous_comma) {
            (None, None) => return Ok(Point),
            (Some(ambiguous), Some(_)) => ambiguous,
            (Some(ambiguous), None) => match (file.point, file.comma) {
                (true, false) => return Ok(Point),
                (false, true) if looks_grouped => return Ok(Comma),
                (false, false) if kind == NumberKind::Fractional && is_machine_formatted => return Ok(Point),
                _ => ambiguous,
            },
            (None, Some(ambiguous)) => match (file.point, file.comma) {
                (false, true) => return Ok(Comma),
                (true, false) if looks_grouped || hints.delimiter == Delimiter::Comma => return Ok(Point),
                // Without any short numbers, the column could just as well have three decimal places throughout.
                (false, false)
                    if hints.delimiter == Delimiter::Comma && (looks_grouped || kind == NumberKind::Integer) =>
                {
                    return Ok(Point);
                }
                _ => ambiguous,
            },
        };
        let digits = ambiguous.text.replace(['.', ','], "");
        Err(format!(
            "line {}: {} could be {digits} or {}; specify --decimal point or comma",
            ambiguous.line,
            shown(&ambiguous.text),
            ambiguous.text.replace(',', ".")
        ))
    }
}

/// Whether the target type allows fractions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NumberKind {
    Integer,
    Fractional,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn inference(numbers: &str) -> NumberInference {
        let mut inference = NumberInference::default();
        numbers.split(' ').zip(2..).for_each(|(number, line)| inference.observe(number, line));
        inference
    }

    /// Infers the separator of a column in a file with one other column and this delimiter.
    fn found(numbers: &str, beside: &str, delimiter: Delimiter, kind: NumberKind) -> Result<DecimalSign, String> {
        let (inference, beside) = (inference(numbers), inference(beside));
        let mut signs = SeenSeparators::default();
        signs.add(&inference);
        signs.add(&beside);
        inference.finish(signs, &Hints { delimiter, ..Hints::default() }, kind)
    }

    #[test]
    fn the_separator_comes_from_the_column_then_the_file_then_the_default() {
        use Delimiter::{Comma as Commas, Semicolon, Tab};
        use NumberKind::{Fractional, Integer};
        let (point, comma) = (Ok(DecimalSign::Point), Ok(DecimalSign::Comma));
        for (numbers, beside, delimiter, kind, wanted) in [
            ("1.234 12.5", "", Semicolon, Fractional, &point),
            ("1,234 12,5", "", Semicolon, Fractional, &comma),
            ("0.125", "", Semicolon, Fractional, &point),
            ("1.234.567 1.234", "", Semicolon, Integer, &comma),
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
            ("1.234 987", "0,5", Semicolon, Integer, &comma),
            ("1,234", "", Commas, Integer, &point),
            ("1,234 56789", "", Commas, Integer, &point),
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
    fn an_ambiguous_separator_needs_an_option() {
        use Delimiter::{Comma as Commas, Pipe, Semicolon, Tab};
        use NumberKind::{Fractional, Integer};
        for (numbers, beside, delimiter, kind) in [
            ("1.234 2.345", "", Semicolon, Fractional),
            // Copied from a spreadsheet in Germany.
            ("1.234 987", "", Tab, Fractional),
            ("1.234 987", "", Pipe, Fractional),
            // Coordinates typed with decimal points, beside amounts with decimal commas.
            ("48.137 11.575", "0,5", Semicolon, Fractional),
            ("1.234", "", Commas, Integer),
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
