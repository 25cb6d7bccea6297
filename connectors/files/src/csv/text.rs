//! Transcodes a file to UTF-8 incrementally.

use std::io::{self, Read};

use encoding_rs::{Decoder, DecoderResult, UTF_8};

use super::charset::Charset;
use crate::kind::Decompressed;

/// A byte that never occurs in UTF-8. It replaces sequences that are invalid in the file's encoding.
const INVALID_BYTE: u8 = 0xff;
/// The number of input bytes that are decoded at a time.
const PART_BYTES: usize = 64 << 10;

/// Reads a file as UTF-8. Invalid input stays invalid in the output, so that the parser can reject the affected rows.
pub(super) struct TextReader {
    file: Decompressed,
    /// `None` for a file in UTF-8.
    decoder: Option<Decoder>,
    /// Bytes that were read and not decoded yet.
    input: Vec<u8>,
    ended: bool,
}

impl TextReader {
    /// `file` must be positioned at its start.
    pub fn new(mut file: Decompressed, charset: Charset) -> io::Result<Self> {
        io::copy(&mut (&mut file).take(charset.bom_bytes), &mut io::sink())?;
        let decoder = (charset.encoding != UTF_8).then(|| charset.encoding.new_decoder_without_bom_handling());
        Ok(Self { file, decoder, input: Vec::new(), ended: false })
    }

    /// Appends about `bytes` bytes of text. Returns false at the end of the file.
    pub fn read(&mut self, bytes: usize, out: &mut Vec<u8>) -> io::Result<bool> {
        if self.ended {
            return Ok(false);
        }
        let Some(decoder) = &mut self.decoder else {
            let read = (&mut self.file).take(bytes as u64).read_to_end(out)?;
            self.ended = read == 0;
            return Ok(!self.ended);
        };
        let end = out.len() + bytes;
        while out.len() < end && !self.ended {
            self.input.clear();
            self.ended = (&mut self.file).take(PART_BYTES as u64).read_to_end(&mut self.input)? == 0;
            decode(decoder, &self.input, self.ended, out);
        }
        Ok(true)
    }
}

fn decode(decoder: &mut Decoder, mut input: &[u8], is_last: bool, out: &mut Vec<u8>) {
    loop {
        // Reserve enough for the worst case, so that the decoder never runs out of space.
        let from = out.len();
        let most = decoder.max_utf8_buffer_length_without_replacement(input.len()).unwrap_or(input.len() * 3 + 16);
        out.resize(from + most, 0);
        let (result, read, written) = decoder.decode_to_utf8_without_replacement(input, &mut out[from..], is_last);
        out.truncate(from + written);
        input = &input[read..];
        match result {
            DecoderResult::InputEmpty => return,
            DecoderResult::OutputFull => {}
            DecoderResult::Malformed(..) => out.push(INVALID_BYTE),
        }
    }
}

#[cfg(test)]
mod tests {
    use encoding_rs::{SHIFT_JIS, UTF_16LE};

    use super::*;

    fn read(encoding: &'static encoding_rs::Encoding, bom_bytes: u64, bytes: &[u8], part: usize) -> Vec<u8> {
        let file = Box::new(io::Cursor::new(bytes.to_vec()));
        let mut reader = TextReader::new(file, Charset { encoding, bom_bytes }).unwrap();
        let mut out = Vec::new();
        while reader.read(part, &mut out).unwrap() {}
        out
    }

    #[test]
    fn text_of_any_encoding_comes_as_utf8_whatever_the_parts_are() {
        let text = "id,town\r\n1,K\u{f6}ln \u{1f44d}\r\n".repeat(5_000);
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for part in [1, 1_000, 1 << 20] {
            assert!(read(UTF_16LE, 2, &[b"\xff\xfe", &utf16[..]].concat(), part) == text.as_bytes());
            assert!(read(UTF_8, 3, &[b"\xef\xbb\xbf", text.as_bytes()].concat(), part) == text.as_bytes());
        }
    }

    #[test]
    fn invalid_input_stays_invalid() {
        assert_eq!(read(UTF_16LE, 0, b"a\0\0\xd8b\0c", 10), b"a\xffb\xff");
        assert_eq!(read(SHIFT_JIS, 0, b"a\xfdb", 10), b"a\xffb");
        assert_eq!(read(UTF_8, 0, b"a\xe4b", 10), b"a\xe4b");
    }
}
