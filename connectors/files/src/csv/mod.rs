//! Reads CSV as written by people, spreadsheets, databases and data frame libraries.
//!
//! [`CsvFile::open`] detects the encoding ([`charset`]), the delimiter and the header ([`header`]). The file is then
//! split into [`Blocks`] of complete records without parsing any fields, so that separate threads can parse the blocks
//! into [`Records`]. The formats of values are the concern of [`crate::value_format`].

mod blocks;
mod charset;
mod dialect;
mod fast_path;
mod field;
mod header;
mod layout;
mod records;
mod table;
mod text;
mod types;
mod widths;
mod windows1252;

use std::io;
use std::path::{Path, PathBuf};

pub use self::blocks::{Block, Blocks};
pub(crate) use self::charset::named as encoding_named;
pub use self::dialect::{Delimiter, Dialect, LineEnd, Padding, Quotes};
pub use self::field::Field;
pub(crate) use self::field::shown;
pub(crate) use self::header::DELIMITED_BY;
pub use self::records::{Record, Records};
pub(super) use self::table::{Table, TableInference, UNNAMED_VALUE};

use self::charset::Charset;
use self::header::{HEADER_BYTES_MAX, Header};
use self::text::TextReader;
use crate::error::LoadError;
use crate::kind::Compression;
use crate::origin::{File, Origin};

/// What the caller knows about a CSV file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CsvOptions {
    /// The expected names of keys, event time and features, which identify the header line.
    pub wanted: Vec<String>,
    /// The required columns, each with its possible names. A line that has all of them is the header, even if a better
    /// match follows its data rows.
    pub required: Vec<Vec<String>>,
    /// The field delimiter. It is detected if `None`.
    pub delimiter: Option<Delimiter>,
    /// The WHATWG label of the encoding. It is detected if `None`.
    pub encoding: Option<String>,
}

/// A CSV file whose encoding, dialect and header are known.
#[derive(Debug, Clone)]
pub struct CsvFile {
    origin: Origin,
    path: PathBuf,
    compression: Compression,
    charset: Charset,
    header: Header,
}

impl CsvFile {
    /// Detects the encoding from the whole file, and the dialect and header from its first MiB of text.
    ///
    /// # Errors
    /// If the file cannot be read, is not text, or has an ambiguous format.
    pub fn open(path: &Path, options: &CsvOptions) -> Result<Self, LoadError> {
        Self::open_from(&Origin::Local, path, Compression::None, options)
    }

    /// Like [`Self::open`], for a file that may be compressed or remote.
    pub(crate) fn open_from(
        origin: &Origin,
        path: &Path,
        compression: Compression,
        options: &CsvOptions,
    ) -> Result<Self, LoadError> {
        let read = |reason| LoadError::Read { path: path.to_owned(), reason };
        let wrong = |why| LoadError::Csv { path: path.to_owned(), why };
        let reopen = || compression.decompress(origin.stream(path)?);
        let found = reopen().and_then(|mut file| charset::find(&mut file, options.encoding.as_deref()));
        let (charset, note) = found.map_err(read)?.map_err(wrong)?;
        let mut text = Vec::new();
        let mut reader = reopen().and_then(|file| TextReader::new(file, charset)).map_err(read)?;
        while text.len() < HEADER_BYTES_MAX && reader.read(HEADER_BYTES_MAX - text.len(), &mut text).map_err(read)? {}
        let mut header = Header::find(text, options).map_err(wrong)?;
        header.notes.splice(0..0, note);
        Ok(Self { origin: origin.clone(), path: path.to_owned(), compression, charset, header })
    }

    /// The names of the columns, in the order of the file.
    pub fn names(&self) -> &[String] {
        &self.header.names
    }

    /// The number of fields in the header, including trailing unnamed ones.
    pub(crate) fn width(&self) -> usize {
        self.header.width
    }

    /// Makes the unnamed fields at the end of the header columns too.
    pub(crate) fn keep_unnamed(&mut self) {
        self.header.names.resize(self.header.width, String::new());
    }

    /// Notes for the user on what was guessed.
    pub fn notes(&self) -> &[String] {
        &self.header.notes
    }

    /// The detected dialect.
    pub fn dialect(&self) -> Dialect {
        self.header.dialect
    }

    /// The same file with backslash escapes, or `None` if it already uses them.
    pub(crate) fn with_backslashes(&self) -> Option<Self> {
        let mut other = self.clone();
        other.header.dialect.quotes = Quotes::Backslash;
        other.header.notes.push(header::BACKSLASHES.to_owned());
        (self.header.dialect.quotes == Quotes::Doubled).then_some(other)
    }

    /// Reads the records below the header.
    pub fn blocks(&self) -> Result<Blocks, LoadError> {
        let read = |reason| LoadError::Read { path: self.path.clone(), reason };
        self.blocks_of(self.origin.open(&self.path).map_err(read)?)
    }

    /// Like [`Self::blocks`], with a handle that the caller has opened.
    pub(crate) fn blocks_of(&self, file: File) -> Result<Blocks, LoadError> {
        let blocks = || -> io::Result<Blocks> {
            let reader = TextReader::new(self.compression.decompress(file.into_stream())?, self.charset)?;
            Blocks::new(&self.path, reader, self.header.dialect, self.header.offset as u64, self.header.line)
        };
        blocks().map_err(|reason| LoadError::Read { path: self.path.clone(), reason })
    }
}
