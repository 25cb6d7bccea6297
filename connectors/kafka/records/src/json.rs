//! Reads JSON onto a tape.
//!
//! `serde_json` does not fit here: it rejects Python's `NaN` and `Infinity`, and passes fractions through `f64`.

use std::borrow::Cow;

use crate::tape::{DEPTH_MAX, Datum, NodeId, Span, Tape};

/// Reads one JSON value in UTF-8 or UTF-16, with or without a byte order mark.
pub fn read(bytes: &[u8], tape: &mut Tape) -> Result<NodeId, String> {
    let text = decode_text(bytes)?;
    let text = text.strip_prefix('\u{feff}').unwrap_or(&text);
    tape.attempt(|tape| {
        // Strings without escapes are spans of this copy.
        let base = tape.text_end();
        tape.add_text(text);
        let mut parser = Parser { text, at: 0, base, tape };
        parser.document().map_err(|why| format!("{why} at byte {}", parser.at))
    })
}

/// Whether the bytes start like a JSON object.
pub fn starts_object(bytes: &[u8]) -> bool {
    matches!(bytes.trim_ascii_start(), [b'{', ..] | [0xef, 0xbb, 0xbf, ..]) || utf16_order(bytes).is_some()
}

fn utf16_order(bytes: &[u8]) -> Option<fn([u8; 2]) -> u16> {
    match bytes {
        [0xff, 0xfe, ..] | [b'{', 0, _, 0, ..] => Some(u16::from_le_bytes),
        [0xfe, 0xff, ..] | [0, b'{', 0, ..] => Some(u16::from_be_bytes),
        _ => None,
    }
}

fn decode_text(bytes: &[u8]) -> Result<Cow<'_, str>, String> {
    let Some(unit) = utf16_order(bytes) else {
        let text = std::str::from_utf8(bytes);
        return text.map(Cow::Borrowed).map_err(|error| format!("invalid UTF-8 at byte {}", error.valid_up_to()));
    };
    let (pairs, rest) = bytes.as_chunks();
    let text: Result<String, _> = char::decode_utf16(pairs.iter().copied().map(unit)).collect();
    text.ok().filter(|_| rest.is_empty()).map(Cow::Owned).ok_or_else(|| "invalid UTF-16".to_owned())
}

type Parsed<T> = Result<T, &'static str>;

struct Parser<'a> {
    text: &'a str,
    at: usize,
    /// Where the copy of `text` starts on the tape.
    base: usize,
    tape: &'a mut Tape,
}

impl Parser<'_> {
    fn document(&mut self) -> Parsed<NodeId> {
        let root = self.value(Span::default(), 0)?;
        if self.token().is_some() { Err("unexpected text after the value") } else { Ok(root) }
    }

    fn value(&mut self, name: Span, depth: usize) -> Parsed<NodeId> {
        let datum = match self.token().ok_or("unexpected end")? {
            b'{' => return self.container(name, Datum::Object, b'}', depth),
            b'[' => return self.container(name, Datum::Array, b']', depth),
            b'"' => self.string()?.map_or(Datum::Invalid("the string has an unpaired surrogate escape"), Datum::Text),
            b'-' if self.eat_word("-Infinity") => Datum::Float64(f64::NEG_INFINITY),
            b'-' | b'0'..=b'9' => self.number()?,
            _ if self.eat_word("null") => Datum::Null,
            _ if self.eat_word("true") => Datum::Bool(true),
            _ if self.eat_word("false") => Datum::Bool(false),
            _ if self.eat_word("NaN") => Datum::Float64(f64::NAN),
            _ if self.eat_word("Infinity") => Datum::Float64(f64::INFINITY),
            _ => return Err("expected a value"),
        };
        self.tape.push(name, datum)
    }

    fn container(&mut self, name: Span, kind: Datum, closer: u8, depth: usize) -> Parsed<NodeId> {
        if depth >= DEPTH_MAX {
            return Err("more than 100 levels of nesting");
        }
        let id = self.tape.push(name, kind)?;
        self.at += 1;
        let mut is_first = true;
        while !self.eat(closer) {
            if !std::mem::take(&mut is_first) && !self.eat(b',') {
                return Err(if self.peek().is_none() { "unexpected end" } else { "expected a comma" });
            }
            let name = if closer == b'}' { self.field_name()? } else { Span::default() };
            self.value(name, depth + 1)?;
        }
        self.tape.close(id);
        Ok(id)
    }

    fn field_name(&mut self) -> Parsed<Span> {
        if self.token() != Some(b'"') {
            return Err("expected a field name in double quotes");
        }
        let name = self.string()?.ok_or("an unpaired surrogate escape in a field name")?;
        if self.eat(b':') { Ok(name) } else { Err("expected a colon") }
    }

    /// `None` if it is not valid Unicode, as when JavaScript has truncated it inside an emoji.
    #[inline]
    fn string(&mut self) -> Parsed<Option<Span>> {
        self.at += 1;
        let start = self.at;
        if self.skip_literal()? == b'"' {
            return Ok(Some(Span::new(self.base + start, self.base + self.at - 1)));
        }
        self.escaped_string(start)
    }

    /// Continues a string after its first backslash.
    fn escaped_string(&mut self, start: usize) -> Parsed<Option<Span>> {
        let (first, mut is_valid) = (self.tape.text_end(), true);
        self.tape.add_text(&self.text[start..self.at - 1]);
        loop {
            match self.escape()? {
                Some(letter) => _ = self.tape.add_text(letter.encode_utf8(&mut [0; 4])),
                None => is_valid = false,
            }
            let start = self.at;
            let stop = self.skip_literal()?;
            self.tape.add_text(&self.text[start..self.at - 1]);
            if stop == b'"' {
                return Ok(is_valid.then(|| Span::new(first, self.tape.text_end())));
            }
        }
    }

    /// Moves past the next quote or backslash, and returns it.
    #[inline]
    fn skip_literal(&mut self) -> Parsed<u8> {
        let rest = &self.text.as_bytes()[self.at..];
        let length = rest.iter().position(|byte| matches!(byte, b'"' | b'\\' | ..0x20)).ok_or("an unclosed string")?;
        self.at += length + 1;
        if rest[length] < 0x20 { Err("an unescaped control character") } else { Ok(rest[length]) }
    }

    fn escape(&mut self) -> Parsed<Option<char>> {
        let letter = self.peek().ok_or("an unclosed string")?;
        self.at += 1;
        Ok(Some(match letter {
            b'"' | b'\\' | b'/' => char::from(letter),
            b'b' => '\u{8}',
            b'f' => '\u{c}',
            b'n' => '\n',
            b'r' => '\r',
            b't' => '\t',
            b'u' => {
                let first = self.code_unit()?;
                let second =
                    if (0xd800..0xdc00).contains(&first) && self.eat_word("\\u") { self.code_unit()? } else { 0 };
                return Ok(char::decode_utf16([first, second]).next().and_then(Result::ok));
            }
            _ => return Err("an invalid escape"),
        }))
    }

    fn code_unit(&mut self) -> Parsed<u16> {
        let digits = self.text.get(self.at..self.at + 4).filter(|digits| !digits.starts_with('+'));
        let unit = digits.and_then(|digits| u16::from_str_radix(digits, 16).ok()).ok_or("an invalid escape")?;
        self.at += 4;
        Ok(unit)
    }

    fn number(&mut self) -> Parsed<Datum> {
        let start = self.at;
        self.eat_word("-");
        if !self.eat_word("0") {
            self.digits()?;
        }
        let integer_end = self.at;
        if self.eat_word(".") {
            self.digits()?;
        }
        if self.eat_word("e") || self.eat_word("E") {
            _ = self.eat_word("+") || self.eat_word("-");
            self.digits()?;
        }
        let integer = if self.at == integer_end { self.text[start..self.at].parse().ok() } else { None };
        Ok(integer.map_or(Datum::Number(Span::new(self.base + start, self.base + self.at)), Datum::Int))
    }

    fn digits(&mut self) -> Parsed<()> {
        let count = self.text.as_bytes()[self.at..].iter().take_while(|byte| byte.is_ascii_digit()).count();
        self.at += count;
        if count == 0 { Err("expected a digit") } else { Ok(()) }
    }

    #[inline]
    fn peek(&self) -> Option<u8> {
        self.text.as_bytes().get(self.at).copied()
    }

    /// The next byte that is not whitespace.
    #[inline]
    fn token(&mut self) -> Option<u8> {
        while matches!(self.peek()?, b' ' | b'\n' | b'\r' | b'\t') {
            self.at += 1;
        }
        self.peek()
    }

    #[inline]
    fn eat(&mut self, token: u8) -> bool {
        let is_next = self.token() == Some(token);
        self.at += usize::from(is_next);
        is_next
    }

    #[inline]
    fn eat_word(&mut self, word: &str) -> bool {
        let is_next = self.text.as_bytes()[self.at..].starts_with(word.as_bytes());
        self.at += if is_next { word.len() } else { 0 };
        is_next
    }
}
