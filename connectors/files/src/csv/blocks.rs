//! Splits a CSV file into blocks of complete records, which can be parsed independently.

use std::io;
use std::path::{Path, PathBuf};

use memchr::{memchr, memchr_iter, memrchr};

use super::dialect::{Dialect, Quotes};
use super::records::{Records, ends_in_escape};
use super::text::TextReader;
use crate::error::LoadError;

/// The target size of a block. A block is larger if a single record is.
pub(super) const BLOCK_BYTES: usize = 1 << 20;

/// The maximum size of a record, several times the row limit. Without it, an unclosed quote would read the rest of the
/// file into one field.
pub(super) const RECORD_BYTES_MAX: usize = 16 << 20;

/// Consecutive, complete records of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Block {
    pub(super) text: String,
    /// The offsets in `text` at which the file has invalid bytes, in ascending order.
    pub(super) invalid_offsets: Vec<usize>,
    /// The line number of the first record.
    pub(super) first_line: u64,
    pub(super) dialect: Dialect,
}

impl Block {
    pub(super) fn new(bytes: Vec<u8>, first_line: u64, dialect: Dialect) -> Self {
        let (text, invalid_offsets) = match String::from_utf8(bytes) {
            Ok(text) => (text, Vec::new()),
            Err(error) => replace_invalid_utf8(error.as_bytes()),
        };
        Self { text, invalid_offsets, first_line, dialect }
    }

    /// Returns a reader for the block's records.
    pub fn records(&self) -> Records<'_> {
        Records::from(self, 0, self.first_line)
    }

    /// The line number of the first record.
    pub fn first_line(&self) -> u64 {
        self.first_line
    }
}

/// An iterator over the blocks of a file. It scans only for quotes and line endings, so one thread can supply many
/// parser threads.
pub struct Blocks {
    path: PathBuf,
    reader: TextReader,
    dialect: Dialect,
    /// Text that was read but not returned yet. It starts at a record boundary.
    buffer: Vec<u8>,
    /// Always [`BLOCK_BYTES`], except in tests.
    block_bytes: usize,
    line: u64,
    ended: bool,
}

impl Blocks {
    /// Starts at byte `offset` of the decoded text, which is on line `line`.
    pub(super) fn new(path: &Path, reader: TextReader, dialect: Dialect, offset: u64, line: u64) -> io::Result<Self> {
        let mut blocks = Self {
            path: path.to_owned(),
            reader,
            dialect,
            buffer: Vec::new(),
            block_bytes: BLOCK_BYTES,
            line,
            ended: false,
        };
        let mut left = offset as usize;
        while left > 0 && blocks.reader.read(left, &mut blocks.buffer)? {
            let skipped = blocks.buffer.len().min(left);
            blocks.buffer.drain(..skipped);
            left -= skipped;
        }
        Ok(blocks)
    }

    fn next_block(&mut self) -> Result<Option<Block>, LoadError> {
        let wrong = |why| LoadError::Csv { path: self.path.clone(), why };
        let mut scan = Scan::default();
        while !self.ended {
            let wanted = self.block_bytes.max(self.buffer.len() / 2);
            self.ended = !self
                .reader
                .read(wanted, &mut self.buffer)
                .map_err(|reason| LoadError::Read { path: self.path.clone(), reason })?;
            scan.advance(&self.buffer, self.dialect, self.ended);
            if scan.end > 0 && self.buffer.len() >= self.block_bytes {
                break;
            }
            if scan.end == 0 && self.buffer.len() > RECORD_BYTES_MAX {
                let line = self.line + self.lines(scan.opened.unwrap_or(0));
                return Err(wrong(match scan.opened {
                    Some(_) => format!("line {line} opens a quote that is not closed within {RECORD_BYTES_MAX} bytes"),
                    None => format!("line {line} is longer than {RECORD_BYTES_MAX} bytes"),
                }));
            }
        }
        if self.ended {
            if let Some(opened) = scan.opened {
                let line = self.line + self.lines(opened);
                return Err(wrong(format!("line {line} opens a quote that is never closed")));
            }
            scan.end = self.buffer.len();
        }
        if scan.end == 0 {
            return Ok(None);
        }
        let rest = self.buffer[scan.end..].to_vec();
        self.buffer.truncate(scan.end);
        let lines = self.lines(scan.end);
        let block = Block::new(std::mem::replace(&mut self.buffer, rest), self.line, self.dialect);
        self.line += lines;
        Ok(Some(block))
    }

    fn lines(&self, bytes: usize) -> u64 {
        memchr_iter(self.dialect.line_end.byte(), &self.buffer[..bytes]).count() as u64
    }
}

/// The iterator ends after an error.
impl Iterator for Blocks {
    type Item = Result<Block, LoadError>;

    fn next(&mut self) -> Option<Self::Item> {
        let next_block = self.next_block();
        if next_block.is_err() {
            self.ended = true;
            self.buffer.clear();
        }
        next_block.transpose()
    }
}

impl std::iter::FusedIterator for Blocks {}

/// The state of an incremental search for record boundaries.
#[derive(Default)]
struct Scan {
    at: usize,
    /// The offset of the opening quote, if `at` is inside a quoted field.
    opened: Option<usize>,
    /// The offset after the last complete record before `at`.
    end: usize,
}

impl Scan {
    /// Scans the new bytes in the buffer. As in [`Records`], a quote is special only at the start of a field.
    fn advance(&mut self, buffer: &[u8], dialect: Dialect, is_last: bool) {
        let line_end = dialect.line_end.byte();
        while let Some(length) = memchr(b'"', &buffer[self.at..]) {
            let quote = self.at + length;
            match self.opened {
                None => {
                    self.end_before(quote, buffer, line_end);
                    self.opened = opens(buffer, quote, dialect).then_some(quote);
                    self.at = quote + 1;
                }
                Some(_) if dialect.quotes == Quotes::Doubled => match buffer.get(quote + 1) {
                    Some(b'"') => self.at = quote + 2,
                    // Only the next byte can tell whether this quote closes the field.
                    None if !is_last => {
                        self.at = quote;
                        return;
                    }
                    _ => (self.opened, self.at) = (None, quote + 1),
                },
                Some(opened) => {
                    if !ends_in_escape(&buffer[opened + 1..quote]) {
                        self.opened = None;
                    }
                    self.at = quote + 1;
                }
            }
        }
        if self.opened.is_none() {
            self.end_before(buffer.len(), buffer, line_end);
        }
        self.at = buffer.len();
    }

    fn end_before(&mut self, offset: usize, buffer: &[u8], line_end: u8) {
        if let Some(end) = memrchr(line_end, &buffer[self.at..offset]) {
            self.end = self.at + end + 1;
        }
    }
}

/// Whether a quote is at the start of a field, ignoring spaces.
fn opens(buffer: &[u8], quote: usize, dialect: Dialect) -> bool {
    match buffer[..quote].iter().rev().find(|byte| **byte != b' ') {
        Some(before) => *before == dialect.delimiter.byte() || *before == dialect.line_end.byte(),
        None => true,
    }
}

/// Replaces each invalid byte with a one-byte placeholder, which preserves offsets. Also returns the offsets of the
/// placeholders.
fn replace_invalid_utf8(bytes: &[u8]) -> (String, Vec<usize>) {
    let (mut text, mut invalid_offsets) = (String::with_capacity(bytes.len()), Vec::new());
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        for _ in chunk.invalid() {
            invalid_offsets.push(text.len());
            text.push('\x1a');
        }
    }
    (text, invalid_offsets)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::charset::Charset;
    use super::super::dialect::{Delimiter, LineEnd, Padding};
    use super::*;

    const RFC: Dialect = Dialect {
        delimiter: Delimiter::Comma,
        line_end: LineEnd::Feed,
        quotes: Quotes::Doubled,
        padding: Padding { before: false, after: false },
    };

    fn blocks(text: &[u8], dialect: Dialect, block_bytes: usize) -> Blocks {
        let file = Box::new(io::Cursor::new(text.to_vec()));
        let reader = TextReader::new(file, Charset { encoding: encoding_rs::UTF_8, bom_bytes: 0 }).unwrap();
        let mut blocks = Blocks::new(Path::new("t.csv"), reader, dialect, 0, 1).unwrap();
        blocks.block_bytes = block_bytes;
        blocks
    }

    type Read = Vec<(u64, Vec<(String, bool)>, bool)>;

    fn records(block: &Block) -> Read {
        let (mut records, mut all) = (block.records(), Vec::new());
        while let Some(record) = records.read() {
            let fields = record.fields.iter().map(|field| (field.text().into_owned(), field.is_quoted()));
            all.push((record.line, fields.collect(), record.error.is_some()));
        }
        all
    }

    /// Parses the text with the `csv` crate, using the same line terminator.
    fn by_crate(text: &str) -> Vec<Vec<String>> {
        let mut builder = ::csv::ReaderBuilder::new();
        builder.has_headers(false).flexible(true).terminator(::csv::Terminator::Any(b'\n'));
        let records = builder.from_reader(text.as_bytes()).into_records();
        records.map(|record| record.unwrap().iter().map(str::to_owned).collect()).collect()
    }

    proptest! {
        #[test]
        fn records_are_those_of_the_csv_crate(text in "[ab\u{e9},\"\n]{0,40}") {
            let block = Block::new(text.clone().into_bytes(), 1, RFC);
            let (ours, theirs) = (records(&block), by_crate(&text));
            prop_assert_eq!(ours.len(), theirs.len());
            for ((_, fields, is_malformed), wanted) in ours.iter().zip(&theirs) {
                prop_assert_eq!(fields.len(), wanted.len());
                if !is_malformed {
                    prop_assert!(fields.iter().map(|(text, _)| text).eq(wanted), "{:?}: {:?}, {:?}", text, fields, wanted);
                }
            }
        }

        #[test]
        fn the_output_of_the_csv_crate_round_trips(table in proptest::collection::vec(proptest::collection::vec("[ab \r\n,\"\\\\\u{e9}]{0,6}", 3), 1..6)) {
            let mut writer = ::csv::WriterBuilder::new().quote_style(::csv::QuoteStyle::Always).from_writer(Vec::new());
            table.iter().for_each(|row| writer.write_record(row).unwrap());
            let read = records(&Block::new(writer.into_inner().unwrap(), 1, RFC));
            let read: Vec<Vec<String>> = read.into_iter().map(|(_, fields, _)| fields.into_iter().map(|(text, _)| text).collect()).collect();
            prop_assert_eq!(read, table);
        }

        #[test]
        fn blocks_of_any_size_have_the_records_of_the_whole(text in "[ab,\" \\\\\r\n]{0,60}", block_bytes in 1_usize..20, backslash: bool) {
            let quotes = if backslash { Quotes::Backslash } else { Quotes::Doubled };
            let dialect = Dialect { quotes, ..RFC };
            let whole = records(&Block::new(text.clone().into_bytes(), 1, dialect));
            let mut parts = Vec::new();
            for block in blocks(text.as_bytes(), dialect, block_bytes) {
                match block {
                    Ok(block) => parts.extend(records(&block)),
                    Err(error) => {
                        prop_assert!(error.to_string().contains("opens a quote that is never closed"), "{}", error);
                        return Ok(());
                    }
                }
            }
            prop_assert_eq!(parts, whole);
        }
    }

    #[test]
    fn an_unclosed_quote_is_reported_with_its_line() {
        let last = |text: &[u8]| blocks(text, RFC, 4).last().unwrap().unwrap_err().to_string();
        assert_eq!(last(b"a,b\n1,2\n3,\"4\n5,6\n"), "t.csv: line 3 opens a quote that is never closed");
        let long = [b"a,b\n1,\"", vec![b'x'; RECORD_BYTES_MAX + (2 << 20)].as_slice()].concat();
        let message = last(&long);
        assert!(message.starts_with("t.csv: line 2 opens a quote that is not closed within"), "{message}");
        assert_eq!(blocks(&long, RFC, 4).count(), 2, "nothing comes after an error");
    }

    #[test]
    fn invalid_bytes_affect_only_their_own_record() {
        let block = blocks(b"a,b\n1,\xe4\n2,\xc3\xa4\n", RFC, 1 << 20).next().unwrap().unwrap();
        let errors: Vec<bool> = records(&block).into_iter().map(|(_, _, error)| error).collect();
        assert_eq!(errors, [false, true, false]);
    }
}
