//! Parses a block into records and fields.
//!
//! The rules are those of RFC 4180 and of the `csv` crate, which tests compare this parser with. There are three
//! differences:
//!
//! - A field records whether it was quoted, because `""` is an empty string while an empty field is null.
//! - Spaces outside the quotes of a field are ignored, as is the [`Padding`](super::Padding) of unquoted fields.
//! - Any other text after a closing quote is an [error](Record::error). It means that a quote was not escaped, and any
//!   guess could change the value.

use memchr::{memchr, memchr_iter, memchr2};

use super::blocks::Block;
use super::dialect::{Dialect, Quotes};
use super::field::{Field, Form};

/// One record of a file.
#[derive(Debug)]
pub struct Record<'r, 'b> {
    /// The line on which the record starts.
    pub line: u64,
    /// Its fields.
    pub fields: &'r [Field<'b>],
    /// Why the record is malformed, if it is.
    pub error: Option<&'static str>,
    /// Whether the text ends without a line ending, so that the record may be truncated.
    pub is_unterminated: bool,
}

/// A reader for the records of a block. It skips blank lines.
#[derive(Debug)]
pub struct Records<'b> {
    text: &'b str,
    dialect: Dialect,
    /// The offsets of invalid bytes.
    invalid_offsets: &'b [usize],
    at: usize,
    line: u64,
    fields: Vec<Field<'b>>,
    ends: TerminatorScanner,
}

impl<'b> Records<'b> {
    /// Starts at the record at byte `offset`, which is on line `line`.
    pub(super) fn from(block: &'b Block, offset: usize, line: u64) -> Self {
        let (text, invalid_offsets) = (block.text.as_str(), block.invalid_offsets.as_slice());
        let ends = TerminatorScanner::new(&block.dialect);
        Self { text, dialect: block.dialect, invalid_offsets, at: offset, line, fields: Vec::new(), ends }
    }

    /// The byte offset after the last record that was read.
    pub(super) fn offset(&self) -> usize {
        self.at
    }

    /// The line of the next record.
    pub(super) fn line(&self) -> u64 {
        self.line
    }

    /// Reads the next record. Its fields are borrowed until the next call.
    pub fn read(&mut self) -> Option<Record<'_, 'b>> {
        loop {
            if self.at >= self.text.len() {
                return None;
            }
            let (from, line) = (self.at, self.line);
            let mut error = self.split();
            if let [field] = self.fields.as_slice()
                && !field.is_quoted()
                && field.is_blank()
            {
                continue;
            }
            if !self.invalid_offsets.is_empty() {
                let next = self.invalid_offsets.partition_point(|offset| *offset < from);
                if self.invalid_offsets.get(next).is_some_and(|offset| *offset < self.at) {
                    error = Some("the row contains bytes that are invalid in the file's encoding");
                }
            }
            let is_unterminated = self.at == self.text.len() && !self.text.ends_with(char::from(self.ends.line_end));
            return Some(Record { line, fields: &self.fields, error, is_unterminated });
        }
    }

    /// Splits the current record into fields and advances past it. Returns the error if it is malformed.
    fn split(&mut self) -> Option<&'static str> {
        let bytes = self.text.as_bytes();
        let (delimiter, line_end) = (self.dialect.delimiter.byte(), self.dialect.line_end.byte());
        let mut error = None;
        self.fields.clear();
        loop {
            let begin = self.at;
            let end = match bytes.get(begin) {
                Some(b'"') => self.quoted(begin, &mut error),
                Some(b' ') => match bytes[begin..].iter().position(|byte| *byte != b' ') {
                    Some(blanks) if bytes[begin + blanks] == b'"' => self.quoted(begin + blanks, &mut error),
                    _ => self.plain(begin),
                },
                _ => self.plain(begin),
            };
            self.at = end + 1;
            match bytes.get(end) {
                Some(byte) if *byte == delimiter => {}
                Some(byte) => {
                    debug_assert_eq!(*byte, line_end);
                    self.line += 1;
                    return error;
                }
                None => {
                    self.at = end;
                    return error;
                }
            }
        }
    }

    /// Reads an unquoted field, and returns the offset of its terminator.
    fn plain(&mut self, begin: usize) -> usize {
        let end = self.ends.next(self.text.as_bytes(), begin);
        let mut text = &self.text[begin..end];
        if text.as_bytes().last() == Some(&b'\r') && self.text.as_bytes().get(end) != Some(&self.ends.delimiter) {
            text = text.trim_end_matches('\r');
        }
        let padding = self.dialect.padding;
        if padding.before {
            text = text.trim_start();
        }
        if padding.after {
            text = text.trim_end();
        }
        self.fields.push(Field::plain(text));
        end
    }

    /// Reads the field whose opening quote is at `quote`, and returns the offset of its terminator.
    fn quoted(&mut self, quote: usize, error: &mut Option<&'static str>) -> usize {
        let bytes = self.text.as_bytes();
        let begin = quote + 1;
        let (close, is_escaped) = closing(bytes, begin, self.dialect.quotes);
        let raw = &self.text[begin..close];
        let form = if is_escaped { Form::Escaped(self.dialect.quotes) } else { Form::Quoted };
        self.fields.push(Field { raw, form });
        self.line += memchr_iter(self.dialect.line_end.byte(), raw.as_bytes()).count() as u64;
        let after = (close + 1).min(bytes.len());
        let ends = memchr2(self.dialect.delimiter.byte(), self.dialect.line_end.byte(), &bytes[after..]);
        let end = ends.map_or(bytes.len(), |length| after + length);
        if bytes[after..end].iter().any(|byte| !matches!(byte, b' ' | b'\r')) {
            *error = Some("unescaped quote inside a quoted field; escape it by doubling it");
        }
        end
    }
}

/// Finds the terminators of unquoted fields. It builds a bitmap for 64 bytes at a time, which avoids branches that
/// depend on field lengths and that the processor would mispredict.
#[derive(Debug)]
struct TerminatorScanner {
    delimiter: u8,
    line_end: u8,
    /// The start and end offsets of the current window.
    window: usize,
    end: usize,
    /// One bit for each byte of the window, set for terminators.
    found: u64,
}

const WINDOW: usize = 64;

impl TerminatorScanner {
    fn new(dialect: &Dialect) -> Self {
        let (delimiter, line_end) = (dialect.delimiter.byte(), dialect.line_end.byte());
        Self { delimiter, line_end, window: 0, end: 0, found: 0 }
    }

    /// The offset of the first terminator at or after `at`, or the length of the text.
    #[inline]
    fn next(&mut self, bytes: &[u8], mut at: usize) -> usize {
        loop {
            if (self.window..self.end).contains(&at) {
                let found = self.found >> (at - self.window);
                if found != 0 {
                    return at + found.trailing_zeros() as usize;
                }
                at = self.end;
            }
            if at >= bytes.len() {
                return bytes.len();
            }
            self.scan_window(&bytes[at..]);
            (self.window, self.end) = (at, at + WINDOW);
        }
    }

    fn scan_window(&mut self, bytes: &[u8]) {
        self.found = match bytes.first_chunk::<WINDOW>() {
            Some(window) => self.ends_in(window),
            None => {
                let mut window = [0; WINDOW];
                window[..bytes.len()].copy_from_slice(bytes);
                self.ends_in(&window) & ((1 << bytes.len()) - 1)
            }
        };
    }

    #[inline]
    fn ends_in(&self, window: &[u8; WINDOW]) -> u64 {
        const ONES: u64 = u64::MAX / 255;
        const LOW: u64 = ONES * 0x7f;
        // Sets the high bit of each nonzero byte.
        let others = |word: u64| ((word & LOW) + LOW) | word;
        let words = window.as_chunks::<8>().0.iter().enumerate();
        words.fold(0, |found, (at, word)| {
            let word = u64::from_le_bytes(*word);
            let delimiters = others(word ^ (ONES * u64::from(self.delimiter)));
            let line_ends = others(word ^ (ONES * u64::from(self.line_end)));
            let ends = (!(delimiters & line_ends) >> 7) & ONES;
            // The multiplication gathers the eight flags in the top byte.
            found | (ends.wrapping_mul(0x0102_0408_1020_4080) >> 56) << (at * 8)
        })
    }
}

/// Returns the offset of the closing quote for a field that starts at `begin`, or the length of the text if there is
/// none. Also returns whether the field has escape sequences.
fn closing(bytes: &[u8], begin: usize, quotes: Quotes) -> (usize, bool) {
    let (mut at, mut is_escaped) = (begin, false);
    while let Some(length) = memchr(b'"', &bytes[at..]) {
        let quote = at + length;
        match quotes {
            Quotes::Doubled if bytes.get(quote + 1) == Some(&b'"') => {
                is_escaped = true;
                at = quote + 2;
            }
            Quotes::Backslash if ends_in_escape(&bytes[begin..quote]) => {
                is_escaped = true;
                at = quote + 1;
            }
            Quotes::Backslash => return (quote, is_escaped || memchr(b'\\', &bytes[begin..quote]).is_some()),
            Quotes::Doubled => return (quote, is_escaped),
        }
    }
    (bytes.len(), is_escaped)
}

/// Whether the text ends in an odd number of backslashes, so that the next character is escaped.
pub(super) fn ends_in_escape(text: &[u8]) -> bool {
    text.iter().rev().take_while(|byte| **byte == b'\\').count() % 2 == 1
}
