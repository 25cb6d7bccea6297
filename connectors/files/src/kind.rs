//! Detects the format of a file from its first bytes. The name is only a fallback, because part files often have
//! unusual extensions or none.

use std::io::{self, BufReader, Read};
use std::path::Path;

use crate::error::LoadError;
use crate::origin::Origin;

/// A supported file format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Parquet,
    Csv(Compression),
}

/// The compression of a text file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Compression {
    None,
    Gzip,
    Zstd,
}

/// Unsupported formats: their magic bytes, a description, and advice for the user.
const OTHERS: [(&[u8], &str, &str); 21] = [
    (b"PARE", "an encrypted Parquet file", "write it without encryption"),
    (b"BZh", "a bzip2 file", "decompress it with bunzip2, or compress with gzip or zstd instead"),
    (b"\xfd7zXZ\0", "an xz file", "decompress it with unxz, or compress with gzip or zstd instead"),
    (b"\x04\x22\x4d\x18", "an lz4 file", "decompress it with unlz4, or compress with gzip or zstd instead"),
    (b"\xff\x06\0\0sNaPpY", "a snappy file", "decompress it, or compress with gzip or zstd instead"),
    (b"7z\xbc\xaf\x27\x1c", "a 7-Zip archive", "extract it and load its contents"),
    (b"\xd0\xcf\x11\xe0", "an old Excel workbook", "save the sheet as CSV UTF-8"),
    (b"Obj\x01", "an Avro file", "write it as Parquet"),
    (b"ORC", "an ORC file", "write it as Parquet"),
    (b"ARROW1", "an Arrow or Feather file", "write it as Parquet"),
    (b"FEA1", "a Feather file", "write it as Parquet"),
    (b"\x89HDF", "an HDF5 file", "write it as Parquet"),
    (b"SEQ", "a Hadoop sequence file", "write it as Parquet"),
    (b"SQLite format 3\0", "an SQLite database", "export the table as CSV"),
    (b"\x80\x04", "a Python pickle", "write it as Parquet"),
    (b"\x80\x05", "a Python pickle", "write it as Parquet"),
    (b"%PDF", "a PDF document", "load the source table instead"),
    (b"<!DOCTYPE", "a web page", "the download probably returned a login or error page; download the file again"),
    (b"<html", "a web page", "the download probably returned a login or error page; download the file again"),
    (b"<?xml", "an XML file", "write it as Parquet or CSV"),
    (b"version https://git-lfs", "a Git LFS pointer", "fetch the file itself with git lfs pull"),
];

/// The number of bytes that format detection reads.
const HEAD_BYTES: u64 = 4_096;

impl Kind {
    /// Detects the format of a file. For an unsupported format, the error names it.
    pub fn of(origin: &Origin, path: &Path) -> Result<Self, LoadError> {
        let read = |reason| LoadError::Read { path: path.to_owned(), reason };
        let name = path.file_name().unwrap_or_default().to_string_lossy().to_ascii_lowercase();
        let named = |extensions: &[&str]| extensions.iter().any(|extension| name.ends_with(extension));
        let head = head(origin.stream(path).map_err(read)?).map_err(read)?;
        if (head.starts_with(b"PAR1") && !has_lines(&head))
            || (named(&[".parquet", ".parq", ".pq"]) && !head.starts_with(b"PARE"))
        {
            return Ok(Self::Parquet);
        }
        let compression = Compression::of(&head);
        // A compressed file is classified by its contents. Decompression errors are reported later, when it is read.
        let inner = match compression {
            Compression::None => head,
            compressed => {
                compressed.decompress(origin.stream(path).map_err(read)?).and_then(self::head).unwrap_or_default()
            }
        };
        let other = |what: &str, instead: &str| {
            let compressed = if compression == Compression::None { "" } else { "a compressed file containing " };
            Err(LoadError::Kind {
                path: path.to_owned(),
                what: format!("{compressed}{what}"),
                instead: instead.to_owned(),
            })
        };
        let has_lines = has_lines(&inner);
        if inner.starts_with(b"PAR1") && !has_lines {
            return other("a Parquet file", "decompress it; Parquet has built-in compression");
        }
        if inner.starts_with(b"PK\x03\x04") {
            let has = |part: &[u8]| inner.windows(part.len()).any(|window| window == part);
            return match named(&[".xlsx", ".xlsm"]) || has(b"xl/") || has(b"[Content_Types].xml") {
                true => other("an Excel workbook", "save the sheet as CSV UTF-8"),
                false if named(&[".ods"]) || has(b"opendocument.spreadsheet") => {
                    other("an OpenDocument spreadsheet", "save the sheet as CSV")
                }
                false => other("a zip archive", "extract it and load its contents"),
            };
        }
        if inner.get(257..262) == Some(b"ustar") {
            return other("a tar archive", "extract it and load its contents");
        }
        if inner.get(8..12) == Some(b"DUCK") && !has_lines {
            return other("a DuckDB database", "write the table with COPY … TO 'FILE.parquet'");
        }
        // An alphanumeric magic can also be the start of a column name: ORCID, SEQ, PARENT_ID.
        let is_name = |magic: &[u8]| has_lines && magic.iter().all(u8::is_ascii_alphanumeric);
        let mut others = OTHERS.iter().filter(|(magic, ..)| inner.starts_with(magic) && !is_name(magic));
        if let Some((_, what, instead)) = others.next() {
            return other(what, instead);
        }
        if named(&[".json", ".jsonl", ".ndjson"]) || is_json(&inner) {
            return other("a JSON file", "write it as Parquet or CSV");
        }
        Ok(Self::Csv(compression))
    }

    /// The name of the format, for messages.
    pub fn name(self) -> &'static str {
        match self {
            Self::Parquet => "Parquet",
            Self::Csv(_) => "CSV",
        }
    }
}

impl Compression {
    fn of(head: &[u8]) -> Self {
        match head {
            [0x1f, 0x8b, ..] => Self::Gzip,
            [0x28, 0xb5, 0x2f, 0xfd, ..] => Self::Zstd,
            _ => Self::None,
        }
    }

    /// Wraps a reader, positioned at the start of the file, in a decompressor.
    pub fn decompress(self, file: Box<dyn Read + Send>) -> io::Result<Decompressed> {
        Ok(match self {
            Self::None => file,
            Self::Gzip => Box::new(flate2::read::MultiGzDecoder::new(BufReader::new(file))),
            Self::Zstd => Box::new(zstd::Decoder::new(file)?),
        })
    }
}

/// The decompressed contents of a text file.
pub(crate) type Decompressed = Box<dyn Read + Send>;

fn head(file: impl Read) -> io::Result<Vec<u8>> {
    let mut head = Vec::new();
    file.take(HEAD_BYTES).read_to_end(&mut head)?;
    Ok(head)
}

/// Whether a file starts with lines of text. Binary formats have control characters among their first bytes.
fn has_lines(head: &[u8]) -> bool {
    let is_control = |byte: &u8| byte.is_ascii_control() && !matches!(byte, b'\t' | b'\n' | b'\r');
    head.iter().any(|byte| matches!(byte, b'\n' | b'\r')) && !head.iter().any(is_control)
}

/// Whether the text starts with a JSON object or an array of objects.
fn is_json(head: &[u8]) -> bool {
    let mut marks = head.iter().filter(|byte| !byte.is_ascii_whitespace());
    matches!((marks.next(), marks.next()), (Some(b'{'), Some(b'"' | b'}')) | (Some(b'['), Some(b'{')))
}
