//! Detects suspicious values in string columns: numbers that a spreadsheet has rounded, integers that a data frame has
//! converted to floats, and null markers.
//!
//! The strings are loaded unchanged. They get a note, because a lookup of `4006381333931` will not find `4.00638E+12`.

use super::numbers::is_spreadsheet_rounded;
use super::words::{NULL_MARK, is_null};
use super::{Example, FileEvidence, Target, keep_first};
use crate::csv::{Field, shown};

/// Collects examples of suspicious strings in a column.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct TextInference {
    /// The first number that a spreadsheet has rounded.
    rounded: Option<Example>,
    /// The first null marker.
    null: Option<Example>,
    /// The first integer with a `.0` suffix, and whether the column has any other strings.
    float: Option<Example>,
    has_others: bool,
}

impl TextInference {
    /// Observes a field.
    #[inline]
    pub fn observe(&mut self, field: &Field<'_>, line: u64) {
        // The last byte rules out almost all strings.
        let is_suspicious = |last: &u8| last.is_ascii_digit() || matches!(last, b'L' | b'l' | b')' | b'>');
        if !self.has_others || field.unescaped().is_some_and(|text| text.as_bytes().last().is_some_and(is_suspicious)) {
            self.observe_slow(field, line);
        }
    }

    fn observe_slow(&mut self, field: &Field<'_>, line: u64) {
        // A string with escape sequences is none of these.
        let Some(text) = field.unescaped() else {
            self.has_others = true;
            return;
        };
        if text.is_empty() {
            return;
        }
        let first = |place: &mut Option<Example>| {
            if place.is_none() {
                *place = Some(Example::new(text, line));
            }
        };
        match is_whole_float(text) {
            true => first(&mut self.float),
            false if field.is_quoted() => self.has_others = true,
            false if text == NULL_MARK => {}
            false if is_null(text) => first(&mut self.null),
            false => {
                self.has_others = true;
                if is_spreadsheet_rounded(text) {
                    first(&mut self.rounded);
                }
            }
        }
    }

    /// Adds the evidence from a later part of the column.
    pub fn merge(&mut self, later: &Self) {
        keep_first(&mut self.rounded, &later.rounded);
        keep_first(&mut self.null, &later.null);
        keep_first(&mut self.float, &later.float);
        self.has_others |= later.has_others;
    }

    /// Returns the notes for the user.
    pub fn notes(&self, wanted: Target, file: FileEvidence) -> Vec<String> {
        let place = |example: &Example| format!("{} in line {}", shown(&example.text), example.line);
        let is_key = matches!(wanted, Target::Key(_));
        // A rounded key makes its row invalid instead.
        let rounded = self.rounded.as_ref().filter(|_| !is_key).map(|rounded| {
            format!(
                "{} appears to have been rounded by a spreadsheet; format the column to show all digits and save the \
                 file again",
                place(rounded)
            )
        });
        let null = self.null.as_ref().filter(|_| !file.null_words).map(|null| {
            format!(
                "{} is read as a string, because no numeric column uses such a null marker; use an empty field for a \
                 null string",
                place(null)
            )
        });
        let float = self.float.as_ref().filter(|_| !self.has_others).map(|float| {
            let (whole, what) = (shown(float.text.trim_end_matches(".0")), if is_key { "key" } else { "string" });
            let place = place(float);
            format!(
                "all values look like integers converted to floats, such as {place}; they are loaded unchanged, and \
                 {whole} is a different {what}"
            )
        });
        rounded.into_iter().chain(null).chain(float).collect()
    }
}

/// Whether the text is an integer formatted as a float, such as 17.0.
fn is_whole_float(text: &str) -> bool {
    let digits = text.strip_suffix(".0").map(|whole| whole.strip_prefix('-').unwrap_or(whole));
    digits.is_some_and(|digits| !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit()))
}

#[cfg(test)]
mod tests {
    use stoa_protocol::key::KeyType;
    use stoa_protocol::types::FeatureType;

    use super::*;

    fn notes(wanted: Target, texts: &[&str]) -> String {
        let mut inference = TextInference::default();
        texts.iter().zip(2..).for_each(|(text, line)| inference.observe(&Field::plain(text), line));
        inference.notes(wanted, FileEvidence::default()).join("\n")
    }

    #[test]
    fn only_suspicious_strings_get_notes() {
        let (key, text) = (Target::Key(KeyType::String), Target::Feature(FeatureType::String));
        for (wanted, texts, expected) in [
            (
                text,
                &["x", "4.00638E+12"][..],
                "\"4.00638E+12\" in line 3 appears to have been rounded by a spreadsheet",
            ),
            (key, &["4.00638E+12"], ""),
            (
                text,
                &["NULL", "Null"],
                "\"NULL\" in line 2 is read as a string, because no numeric column uses such a null marker",
            ),
            (
                key,
                &["1.0", "", "-17.0"],
                "all values look like integers converted to floats, such as \"1.0\" in line 2; they are loaded \
                 unchanged, and \"1\" is a different key",
            ),
            (key, &["1.0", "1.1"], ""),
            (text, &["E+12", "1E+1", "SIZE+12", ".0", "1.00638e+12", "12E+12"], ""),
        ] {
            let notes = notes(wanted, texts);
            assert!(notes.starts_with(expected) && (notes.is_empty() == expected.is_empty()), "{texts:?}: {notes}");
        }
    }
}
