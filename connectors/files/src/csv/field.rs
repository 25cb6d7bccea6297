//! One field of a CSV record.

use std::borrow::Cow;

use super::dialect::Quotes;

/// One field of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Field<'b> {
    /// The text as stored in the file, without the enclosing quotes.
    pub(super) raw: &'b str,
    pub(super) form: Form,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    Plain,
    Quoted,
    /// Quoted, with escape sequences inside.
    Escaped(Quotes),
}

impl<'b> Field<'b> {
    /// Creates an unquoted field.
    pub fn plain(text: &'b str) -> Self {
        Self { raw: text, form: Form::Plain }
    }

    /// Creates a quoted field without escape sequences.
    pub fn quoted(text: &'b str) -> Self {
        Self { raw: text, form: Form::Quoted }
    }

    /// The text, with escape sequences resolved.
    pub fn text(&self) -> Cow<'b, str> {
        match self.form {
            Form::Plain | Form::Quoted => Cow::Borrowed(self.raw),
            Form::Escaped(Quotes::Doubled) => Cow::Owned(self.raw.replace("\"\"", "\"")),
            Form::Escaped(Quotes::Backslash) => Cow::Owned(without_backslashes(self.raw)),
        }
    }

    /// The text, if it has no escape sequences.
    pub(crate) fn unescaped(&self) -> Option<&'b str> {
        (!matches!(self.form, Form::Escaped(_))).then_some(self.raw)
    }

    /// The text, if it consists only of ASCII digits.
    #[inline]
    pub(crate) fn digits(&self) -> Option<&'b [u8]> {
        Some(self.raw.as_bytes()).filter(|bytes| !bytes.is_empty() && bytes.iter().all(u8::is_ascii_digit))
    }

    /// Whether the field is quoted.
    pub fn is_quoted(&self) -> bool {
        self.form != Form::Plain
    }

    /// Whether the field is empty or has only whitespace.
    pub fn is_blank(&self) -> bool {
        // The first byte rules out most fields.
        !self.raw.as_bytes().first().is_some_and(u8::is_ascii_graphic) && self.raw.trim().is_empty()
    }
}

fn without_backslashes(raw: &str) -> String {
    let mut text = String::with_capacity(raw.len());
    let mut letters = raw.chars().peekable();
    while let Some(letter) = letters.next() {
        match letters.peek() {
            Some(next @ ('"' | '\\')) if letter == '\\' => {
                text.push(*next);
                letters.next();
            }
            _ => text.push(letter),
        }
    }
    text
}

/// Quotes a string for an error message, and truncates it if it is long.
pub(crate) fn shown(text: &str) -> String {
    const CHARS_MAX: usize = 60;
    match text.char_indices().nth(CHARS_MAX) {
        Some((at, _)) => format!("{:?}…", &text[..at]),
        None => format!("{text:?}"),
    }
}
