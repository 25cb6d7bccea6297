//! Detects the character encoding of a file.
//!
//! A byte order mark is decisive. Without one, UTF-16 is recognized by the zero byte in every ASCII character.
//! Otherwise valid UTF-8 is assumed to be UTF-8, because other encodings rarely form it by chance. Anything else must
//! look like Windows-1252, or the caller must name the encoding. The whole file is scanned before any row is read,
//! because the first non-ASCII character may be on the last line.

use std::io::{self, Read};

use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE, WINDOWS_1252};
use memchr::memchr_iter;

use super::shown;
use super::windows1252::Windows1252Score;

/// The size of the scan buffer.
const PART_BYTES: usize = 1 << 20;
/// Counting stops at this many characters, because more would not change the result.
const COUNTED_MAX: u64 = 100_000;

/// The encoding of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Charset {
    pub encoding: &'static Encoding,
    /// The length of the byte order mark, or 0.
    pub bom_bytes: u64,
}

/// Detects the encoding of a file, or validates the one that the caller has `given`. Also returns a note if the
/// encoding is a guess.
pub(super) fn find(file: &mut impl Read, given: Option<&str>) -> io::Result<Result<(Charset, Option<String>), String>> {
    let mut part = vec![0; PART_BYTES];
    let mut filled = fill(file, &mut part, 0)?;
    let first = &part[..filled];
    if first.starts_with(b"\xff\xfe\0\0") || first.starts_with(b"\0\0\xfe\xff") {
        return Ok(Err("UTF-32 is not supported; save the file as UTF-8".to_owned()));
    }
    let from_bom = Encoding::for_bom(first).map(|(encoding, bytes)| Charset { encoding, bom_bytes: bytes as u64 });
    if let Some(label) = given {
        let encoding = match named(label) {
            Ok(encoding) => encoding,
            Err(why) => return Ok(Err(why)),
        };
        return Ok(match from_bom {
            Some(from_bom) if from_bom.encoding != encoding => Err(format!(
                "the byte order mark indicates {}, not {}; load the file without --encoding",
                from_bom.encoding.name(),
                encoding.name()
            )),
            _ => Ok((Charset { encoding, bom_bytes: from_bom.map_or(0, |from_bom| from_bom.bom_bytes) }, None)),
        });
    }
    if let Some(from_bom) = from_bom {
        return Ok(Ok((from_bom, None)));
    }
    match zeros(first) {
        Zeros::Few => {}
        Zeros::Utf16(encoding) => return Ok(Ok((Charset { encoding, bom_bytes: 0 }, None))),
        Zeros::Many => return Ok(Err("not a text file: it contains many NUL bytes".to_owned())),
    }
    let mut evidence = EncodingEvidence::default();
    loop {
        // The buffer may end within a character. Its first bytes are carried over to the next iteration.
        let is_last = filled < part.len();
        let complete = if is_last { filled } else { complete_utf8_len(&part[..filled]) };
        evidence.observe(&part[..complete]);
        if is_last {
            break;
        }
        part.copy_within(complete..filled, 0);
        filled = fill(file, &mut part, filled - complete)?;
    }
    Ok(evidence.finish())
}

/// Looks up an encoding by its WHATWG label.
pub(crate) fn named(label: &str) -> Result<&'static Encoding, String> {
    let found = Encoding::for_label(label.as_bytes());
    found.ok_or_else(|| format!("unknown encoding {label:?}; try utf-8, utf-16le, windows-1252 or shift_jis"))
}

/// Reads until the buffer is full or the file ends, and returns the number of bytes in the buffer.
fn fill(file: &mut impl Read, buffer: &mut [u8], mut filled: usize) -> io::Result<usize> {
    while filled < buffer.len() {
        match file.read(&mut buffer[filled..]) {
            Ok(0) => break,
            Ok(bytes) => filled += bytes,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filled)
}

/// The length of `part` without a trailing incomplete UTF-8 sequence.
fn complete_utf8_len(part: &[u8]) -> usize {
    let begin = part.iter().rposition(|byte| byte & 0xc0 != 0x80).unwrap_or(0);
    match std::str::from_utf8(&part[begin..]) {
        Err(error) if error.error_len().is_none() && begin > 0 => begin,
        _ => part.len(),
    }
}

enum Zeros {
    Few,
    Many,
    Utf16(&'static Encoding),
}

/// Detects UTF-16 by zeros at only even or only odd offsets, which are the high bytes of ASCII characters.
fn zeros(first: &[u8]) -> Zeros {
    let pairs = first[..first.len().min(64 << 10)].as_chunks::<2>().0;
    let upper = pairs.iter().filter(|pair| pair[0] == 0).count() * 100;
    let lower = pairs.iter().filter(|pair| pair[1] == 0).count() * 100;
    match (upper > pairs.len() * 15, lower > pairs.len() * 15) {
        (true, true) => Zeros::Many,
        (true, false) if lower <= pairs.len() => Zeros::Utf16(UTF_16BE),
        (false, true) if upper <= pairs.len() => Zeros::Utf16(UTF_16LE),
        (false, false) => Zeros::Few,
        _ => Zeros::Many,
    }
}

/// Collects the evidence for UTF-8 and for Windows-1252.
#[derive(Default)]
struct EncodingEvidence {
    lines: u64,
    /// The number of valid non-ASCII UTF-8 characters.
    utf8: u64,
    /// The number of bytes that are invalid in UTF-8.
    invalid_bytes: u64,
    /// The field that contains the first invalid byte, and its line.
    sample: Option<(Vec<u8>, u64)>,
    windows1252: Windows1252Score,
}

impl EncodingEvidence {
    fn observe(&mut self, part: &[u8]) {
        if std::str::from_utf8(part).is_ok() {
            // Characters are counted only while the count can affect the result.
            if self.utf8 < COUNTED_MAX && !part.is_ascii() {
                self.utf8 += part.iter().filter(|byte| **byte >= 0xc0).count() as u64;
            }
            self.lines += if self.sample.is_none() { memchr_iter(b'\n', part).count() as u64 } else { 0 };
            return;
        }
        let mut at = 0;
        for chunk in part.utf8_chunks() {
            self.utf8 += chunk.valid().bytes().filter(|byte| *byte >= 0xc0).count() as u64;
            at += chunk.valid().len();
            if !chunk.invalid().is_empty() {
                self.invalid_bytes += chunk.invalid().len() as u64;
                if self.sample.is_none() {
                    let line = self.lines + memchr_iter(b'\n', &part[..at]).count() as u64 + 1;
                    self.sample = Some((word(part, at).to_vec(), line));
                }
            }
            at += chunk.invalid().len();
        }
        self.windows1252.score(part);
    }

    fn finish(self) -> Result<(Charset, Option<String>), String> {
        let utf8 = Charset { encoding: UTF_8, bom_bytes: 0 };
        let Some((sample, line)) = self.sample else { return Ok((utf8, None)) };
        // A few stray bytes in a UTF-8 file invalidate only their rows. Another encoding would garble all valid
        // characters.
        if self.utf8 * 20 > self.invalid_bytes {
            return Ok((utf8, None));
        }
        let (text, _) = WINDOWS_1252.decode_without_bom_handling(&sample);
        if !self.windows1252.is_likely() {
            return Err(format!(
                "the file is neither UTF-8 nor Windows-1252 (in which line {line} would contain {}); specify \
                 --encoding, such as windows-1250, windows-1251, macintosh or gbk, or save the file as UTF-8",
                shown(&text)
            ));
        }
        let note = format!(
            "the file is not UTF-8 and is read as Windows-1252, for example {} in line {line}; use --encoding to \
             override",
            shown(&text)
        );
        Ok((Charset { encoding: WINDOWS_1252, bom_bytes: 0 }, Some(note)))
    }
}

/// The bytes around an offset, up to the nearest delimiters.
fn word(part: &[u8], at: usize) -> &[u8] {
    const AROUND_MAX: usize = 20;
    let ends = |byte: &u8| matches!(byte, b',' | b';' | b'\t' | b'|' | b'\n' | b'\r' | b'"');
    let from = at.saturating_sub(AROUND_MAX);
    let from = part[from..at].iter().rposition(ends).map_or(from, |place| from + place + 1);
    let to = (at + AROUND_MAX).min(part.len());
    let to = part[at..to].iter().position(ends).map_or(to, |place| at + place);
    &part[from..to]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(bytes: &[u8], given: Option<&str>) -> Result<(&'static str, u64, String), String> {
        let (charset, note) = find(&mut &*bytes, given).unwrap()?;
        Ok((charset.encoding.name(), charset.bom_bytes, note.unwrap_or_default()))
    }

    #[test]
    fn the_encoding_is_detected_from_boms_zeros_and_characters() {
        let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
        for (bytes, wanted) in [
            (&b"id,a\n1,2\n"[..], ("UTF-8", 0)),
            ("id,a\n1,K\u{f6}ln\n".as_bytes(), ("UTF-8", 0)),
            (b"\xef\xbb\xbfid,a\n", ("UTF-8", 3)),
            (b"\xff\xfei\0d\0", ("UTF-16LE", 2)),
            (b"\xfe\xff\0i\0d", ("UTF-16BE", 2)),
            (&utf16("id,a\n1,\u{6771}\u{4eac}\n"), ("UTF-16LE", 0)),
            (b"\0i\0d\0,\0a\0\n", ("UTF-16BE", 0)),
            (b"id,a\n1,a\0\n2,b\n3,c\n4,d\n", ("UTF-8", 0)),
        ] {
            assert_eq!(found(bytes, None), Ok((wanted.0, wanted.1, String::new())), "{bytes:?}");
        }
        assert_eq!(found(b"a\xe4", Some("latin1")), Ok(("windows-1252", 0, String::new())));
        assert_eq!(found(b"\xef\xbb\xbfa", Some("utf-8")), Ok(("UTF-8", 3, String::new())));
        let message = found(b"\xef\xbb\xbfa", Some("latin1")).unwrap_err();
        assert_eq!(message, "the byte order mark indicates UTF-8, not windows-1252; load the file without --encoding");
        assert!(found(b"a", Some("utf9")).unwrap_err().contains("unknown encoding"));
    }

    #[test]
    fn windows_1252_is_read_with_a_note_and_other_code_pages_need_an_option() {
        for text in [
            "K\u{f6}ln",
            "5 \u{b5}m, 20 \u{b0}C",
            "12,50 \u{20ac}",
            "it\u{2019}s \u{201c}na\u{ef}ve\u{201d}",
            "STRA\u{df}E",
            "\u{c3}",
        ] {
            let (bytes, _, lost) = WINDOWS_1252.encode(text);
            assert!(!lost);
            let (encoding, _, note) = found(&[b"id;a\n1;", &bytes[..], b"\n"].concat(), None).unwrap();
            assert_eq!(encoding, "windows-1252", "{text}");
            assert!(note.contains("line 2"), "{note}");
        }
        for (encoding, text) in [
            (encoding_rs::WINDOWS_1251, "\u{41c}\u{43e}\u{441}\u{43a}\u{432}\u{430}"),
            (encoding_rs::WINDOWS_1250, "Wroc\u{142}aw"),
            (encoding_rs::SHIFT_JIS, "\u{6771}\u{4eac}\u{90fd}"),
        ] {
            let (bytes, _, _) = encoding.encode(text);
            let message = found(&[b"id;a\n1;", &bytes[..], b"\n"].concat(), None).unwrap_err();
            assert!(message.contains("--encoding"), "{message}");
        }
    }

    #[test]
    fn a_stray_byte_does_not_garble_a_file_of_utf8() {
        let text = "id,a\n1,K\u{f6}ln\n2,Z\u{fc}rich\n".as_bytes();
        assert_eq!(found(&[text, b"3,Gen\xe8ve\n"].concat(), None).unwrap().0, "UTF-8");
        // A character that spans two buffers is still valid.
        let long = [&vec![b'a'; PART_BYTES - 1], "\u{f6}\u{f6}".as_bytes()].concat();
        assert_eq!(found(&long, None), Ok(("UTF-8", 0, String::new())));
    }

    #[test]
    fn binary_files_and_utf32_are_rejected_with_the_reason() {
        for (bytes, wanted) in [(&b"\0\0\0\0\0\0\0\0"[..], "NUL bytes"), (b"\xff\xfe\0\0a\0\0\0", "UTF-32")] {
            let message = found(bytes, None).unwrap_err();
            assert!(message.contains(wanted), "{message}");
        }
    }
}
