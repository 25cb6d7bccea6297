//! Finds the header and the dialect of a CSV file.
//!
//! Files often have titles, dates or empty lines above the header, and spreadsheets in many locales use semicolons. The
//! header is the line that contains the most expected column names, under any delimiter. The search stops at the first
//! data row, because concatenated files can have a wider header further down.

use std::collections::BTreeSet;

use memchr::memchr;

use super::blocks::Block;
use super::dialect::{Delimiter, Dialect, LineEnd, Padding, Quotes};
use super::field::Field;
use super::{CsvOptions, shown};
use crate::columns::normalized;

/// The header must end within this many bytes, which is enough for 3,000 names of 300 characters.
pub(super) const HEADER_BYTES_MAX: usize = 1 << 20;
/// The maximum number of records that are searched for the header.
const HEADER_RECORDS_MAX: usize = 100;

/// How the note on a delimiter other than the comma starts.
pub(crate) const DELIMITED_BY: &str = "fields are delimited by";
/// The note for files with Spark's escaping.
pub(super) const BACKSLASHES: &str = "quotes inside strings are escaped with a backslash";

/// The header and dialect of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Header {
    pub dialect: Dialect,
    /// The column names, without trailing unnamed columns.
    pub names: Vec<String>,
    /// The number of fields in the header, including unnamed ones.
    pub width: usize,
    /// The byte offset in the decoded text and the line number that follow the header.
    pub offset: usize,
    pub line: u64,
    pub notes: Vec<String>,
}

/// A line that may be the header.
struct Candidate {
    /// The number of expected names that the line contains.
    score: usize,
    /// Whether the line has all required names and at least one other, so that data rows can follow it.
    is_complete: bool,
    dialect: Dialect,
    names: Vec<String>,
    offset: usize,
    line: u64,
    /// The first and last non-blank lines above it.
    above: Option<(u64, u64)>,
}

impl Header {
    /// Finds the header in the beginning of a file.
    pub fn find(text: Vec<u8>, options: &CsvOptions) -> Result<Self, String> {
        let line_end = match memchr(b'\n', &text).is_none() && memchr(b'\r', &text).is_some() {
            true => LineEnd::Return,
            false => LineEnd::Feed,
        };
        let padding = Padding::default();
        let dialect = |delimiter| Dialect { delimiter, line_end, quotes: Quotes::Doubled, padding };
        let mut block = Block::new(text, 1, dialect(Delimiter::Comma));
        let directive = delimiter_directive(&block.text);
        let only = options.delimiter.or(directive);
        let plain_names = |names: &Vec<String>| names.iter().map(|name| normalized(name)).collect::<BTreeSet<String>>();
        let wanted = match options.wanted.is_empty() {
            true => likely_names(&mut block, only),
            false => plain_names(&options.wanted),
        };
        let required: Vec<BTreeSet<String>> = options.required.iter().map(plain_names).collect();
        let mut candidates = Vec::new();
        for delimiter in Delimiter::ALL {
            block.dialect = dialect(delimiter);
            candidates.extend(Candidate::best(&block, &wanted, &required, usize::from(directive.is_some())));
        }
        let is_allowed = |one: &Candidate| only.is_none_or(|only| one.dialect.delimiter == only);
        let other = candidates
            .iter()
            .filter(|one| !is_allowed(one))
            .map(|one| (one.score, one.dialect.delimiter))
            .max_by_key(|one| one.0);
        let best = candidates
            .into_iter()
            .filter(is_allowed)
            .reduce(|best, next| if next.score > best.score { next } else { best });
        let best = best.ok_or("the file contains only blank lines")?;
        if let (Some(given), Some((score, delimiter))) = (options.delimiter, other)
            && score > best.score.max(1)
        {
            return Err(format!("the file is delimited by {delimiter}, not by {given}; load it without --delimiter"));
        }
        block.dialect = best.dialect;
        let header =
            if best.score > 0 || only.is_some() { best } else { Candidate::by_field_count(&block).unwrap_or(best) };
        block.dialect = header.dialect;
        Ok(header.finish(&block))
    }
}

impl Candidate {
    /// The first line with the most expected names, searching up to the first data row.
    fn best(block: &Block, wanted: &BTreeSet<String>, required: &[BTreeSet<String>], skipped: usize) -> Option<Self> {
        let mut records = block.records();
        let mut best: Option<Self> = None;
        let mut text: Option<(u64, u64)> = None;
        for nth in 0..HEADER_RECORDS_MAX {
            let Some(record) = records.read() else { break };
            if nth < skipped || record.fields.iter().all(|field| field.is_blank()) {
                continue;
            }
            let line = record.line;
            let names: Vec<String> = record.fields.iter().map(|field| field.text().trim().to_owned()).collect();
            let known: BTreeSet<String> =
                names.iter().map(|name| normalized(name)).filter(|name| wanted.contains(name)).collect();
            if best.as_ref().is_none_or(|best| known.len() > best.score) {
                let dialect = Dialect { padding: padding_of(record.fields), ..block.dialect };
                let (offset, next_line) = (records.offset(), records.line());
                best = Some(Self {
                    score: known.len(),
                    is_complete: known.len() > required.len()
                        && required.iter().all(|names| !names.is_disjoint(&known)),
                    dialect,
                    names,
                    offset,
                    line: next_line,
                    above: text,
                });
            } else if best.as_ref().is_some_and(|best| best.is_complete) {
                break;
            }
            text = Some((text.map_or(line, |(first, _)| first), line));
        }
        best
    }

    /// The fallback if no expected name is found: the first line with the most common number of fields.
    fn by_field_count(block: &Block) -> Option<Self> {
        let mut shaped: Option<(usize, Dialect, usize)> = None;
        let mut block = block.clone();
        for delimiter in Delimiter::ALL {
            block.dialect.delimiter = delimiter;
            let mut records = block.records();
            let mut counts = Vec::new();
            while counts.len() < HEADER_RECORDS_MAX
                && let Some(record) = records.read()
            {
                counts.push(record.fields.len());
            }
            let of_same = |fields: usize| counts.iter().filter(|other| **other == fields).count();
            let Some(fields) =
                counts.iter().copied().filter(|fields| *fields > 1).max_by_key(|fields| of_same(*fields))
            else {
                continue;
            };
            if shaped.is_none_or(|(same, ..)| of_same(fields) > same) {
                shaped = Some((of_same(fields), block.dialect, fields));
            }
        }
        let (_, dialect, fields) = shaped?;
        block.dialect = dialect;
        let mut records = block.records();
        loop {
            let record = records.read()?;
            if record.fields.len() == fields {
                let names = record.fields.iter().map(|field| field.text().trim().to_owned()).collect();
                let dialect = Dialect { padding: padding_of(record.fields), ..dialect };
                return Some(Self {
                    score: 0,
                    is_complete: false,
                    dialect,
                    names,
                    offset: records.offset(),
                    line: records.line(),
                    above: None,
                });
            }
        }
    }

    fn finish(mut self, block: &Block) -> Header {
        let width = self.names.len();
        let last = self.names.iter().rposition(|name| !name.is_empty()).map_or(0, |last| last + 1);
        self.names.truncate(last);
        let mut notes = Vec::new();
        if self.dialect.delimiter != Delimiter::Comma {
            notes.push(format!("{DELIMITED_BY} {}", self.dialect.delimiter));
        }
        if self.dialect.padding != Padding::default() {
            notes.push("whitespace around fields is trimmed, because the column names are padded too".to_owned());
        }
        if let Some((first, last)) = self.above {
            let text = block.text.split(['\n', '\r']).find(|line| !line.trim().is_empty()).unwrap_or_default();
            let lines = if first == last { format!("line {first}") } else { format!("lines {first} to {last}") };
            notes.push(format!("skipped {lines} above the header: {}", shown(text.trim())));
        }
        if uses_backslashes(block, self.dialect) {
            self.dialect.quotes = Quotes::Backslash;
            notes.push(BACKSLASHES.to_owned());
        }
        Header { dialect: self.dialect, names: self.names, width, offset: self.offset, line: self.line, notes }
    }
}

/// The names in the first line that is as wide as most others and, unlike a title, mostly filled.
fn likely_names(block: &mut Block, delimiter: Option<Delimiter>) -> BTreeSet<String> {
    let by_field_count = || Candidate::by_field_count(block).map(|header| header.dialect.delimiter);
    block.dialect.delimiter = delimiter.or_else(by_field_count).unwrap_or(Delimiter::Comma);
    let (mut records, mut lines) = (block.records(), Vec::new());
    while lines.len() < HEADER_RECORDS_MAX
        && let Some(record) = records.read()
    {
        let Some(last) = record.fields.iter().rposition(|field| !field.is_blank()) else { continue };
        let filled = record.fields.iter().filter(|field| !field.is_blank()).map(|field| normalized(&field.text()));
        lines.push((last + 1, Vec::from_iter(filled)));
    }
    let mut widths = Vec::from_iter(lines.iter().map(|(width, _)| *width).filter(|width| *width > 1));
    widths.sort_unstable();
    let usual = widths.get(widths.len() / 2).copied().unwrap_or_default();
    let header = lines.into_iter().find(|(width, names)| *width >= usual && names.len() * 2 >= *width);
    header.into_iter().flat_map(|(_, names)| names).collect()
}

/// Detects padding from the header. A writer that pads all column names also pads the values.
fn padding_of(header: &[Field<'_>]) -> Padding {
    let all = |fields: &[Field<'_>], has_blank: fn(&str) -> bool| {
        let mut plain = fields.iter().filter(|field| !field.is_quoted() && !field.is_blank()).peekable();
        plain.peek().is_some() && plain.all(|field| has_blank(&field.text()))
    };
    Padding {
        before: all(header.get(1..).unwrap_or_default(), |name| name.starts_with(' ')),
        after: header.len() > 1 && all(header, |name| name.ends_with(' ')),
    }
}

/// Parses Excel's delimiter directive, such as `sep=;`, in the first line.
fn delimiter_directive(text: &str) -> Option<Delimiter> {
    let line = text.lines().next()?.trim_matches(['"', ' ']);
    let (key, delimiter) = line.split_at_checked(4)?;
    key.eq_ignore_ascii_case("sep=").then(|| Delimiter::parse(delimiter).ok())?
}

/// Whether the block is malformed with doubled quotes but well-formed with backslash escapes.
fn uses_backslashes(block: &Block, dialect: Dialect) -> bool {
    if !block.text.contains("\\\"") {
        return false;
    }
    let malformed = |quotes| {
        let mut block = block.clone();
        block.dialect = Dialect { quotes, ..dialect };
        let mut records = block.records();
        let mut malformed = 0;
        while let Some(record) = records.read() {
            malformed += usize::from(record.error.is_some());
        }
        malformed
    };
    malformed(Quotes::Doubled) > 0 && malformed(Quotes::Backslash) == 0
}
