//! Reads a record's key. Kafka does not say how it is encoded, so by default its bytes and the column's type decide.

use std::sync::Arc;

use stoa_protocol::FeatureType;
use stoa_protocol::source::{KeyFormat, RecordFormat, SourceDefinition};

use crate::frame::{Frame, KEY_HEADER};
use crate::framed::FramedReader;
use crate::tape::{Datum, NodeId, Tape, check_size};
use crate::{Failure, Record, Registry, connect, json};

/// Reads the keys of one source.
#[derive(Debug)]
pub struct KeyReader {
    format: KeyFormat,
    value_format: RecordFormat,
    has_schema: bool,
    framed: FramedReader,
}

impl KeyReader {
    pub fn new(source: &SourceDefinition, registry: Option<Arc<Registry>>) -> Self {
        Self {
            format: source.key_format,
            value_format: source.format,
            has_schema: source.schema.is_some(),
            framed: FramedReader::new(registry, format!("{}-key", source.topic)),
        }
    }

    /// Whether a key's schema ID may be in a header.
    pub fn needs_headers(&self) -> bool {
        matches!(self.format, KeyFormat::Auto | KeyFormat::Registry) && self.framed.registry().is_some()
    }

    /// `ty` is the type of the column that takes the whole key, or `None` if fields of the key are needed.
    pub fn read(
        &mut self,
        record: &Record<'_>,
        ty: Option<FeatureType>,
        tape: &mut Tape,
    ) -> Result<Option<NodeId>, Failure> {
        let Some(bytes) = record.key else { return Ok(None) };
        let key = check_size(bytes).map_err(Failure::from).and_then(|()| self.read_bytes(record, bytes, ty, tape));
        key.map(Some).map_err(|failure| match failure {
            Failure::Unusable(why) => Failure::Unusable(format!("the record's key: {why}")),
            other => other,
        })
    }

    fn read_bytes(
        &mut self,
        record: &Record<'_>,
        bytes: &[u8],
        ty: Option<FeatureType>,
        tape: &mut Tape,
    ) -> Result<NodeId, Failure> {
        let in_header = || Frame::in_header(record, KEY_HEADER, bytes);
        let datum = match self.format {
            KeyFormat::Auto => {
                return match in_header()? {
                    Some(frame) => self.framed.read(&frame, tape),
                    None => self.detect(bytes, ty, tape),
                };
            }
            KeyFormat::Registry => {
                let frame = in_header()?.or_else(|| Frame::in_prefix(bytes));
                return self.framed.read(&frame.ok_or("it has no schema registry header; check `key_format`")?, tape);
            }
            KeyFormat::Json => return Ok(read_json(bytes, tape)?),
            KeyFormat::String => {
                Datum::Text(tape.add_text(str::from_utf8(bytes).map_err(|_| "it is not UTF-8; check `key_format`")?))
            }
            KeyFormat::Integer => {
                Datum::Int(big_endian(bytes).ok_or("it does not have 2, 4 or 8 bytes; check `key_format`")?)
            }
            KeyFormat::Bytes => Datum::Bytes(tape.add_bytes(bytes)),
        };
        Ok(tape.push_root(datum)?)
    }

    fn detect(&mut self, bytes: &[u8], ty: Option<FeatureType>, tape: &mut Tape) -> Result<NodeId, Failure> {
        let integer = big_endian(bytes).filter(|_| bytes.len() >= 4);
        if let Some(frame) = Frame::in_prefix(bytes) {
            let may_be_raw = ty == Some(FeatureType::Binary) || (ty.is_some() && integer.is_some());
            if !may_be_raw || self.is_framed(&frame, tape)? {
                return self.read_framed(&frame, tape);
            }
        }
        let text = str::from_utf8(bytes)
            .ok()
            .filter(|text| !text.contains(|c: char| c.is_control() && !c.is_ascii_whitespace()));
        if text.is_some_and(|text| text.trim_start().starts_with(['{', '"']) || (ty.is_none() && text.starts_with('[')))
            && let Ok(key) = read_json(bytes, tape)
        {
            return Ok(key);
        }
        let datum = match (ty, text, integer) {
            (None, ..) => return Err("expected an object with fields; check `key_format`".into()),
            (Some(FeatureType::Binary), Some(text), _) if text.bytes().all(|b| b.is_ascii_hexdigit() || b == b'-') => {
                return Err(ambiguous("hexadecimal text or raw bytes", "string or bytes"));
            }
            (Some(FeatureType::Binary), ..) => Datum::Bytes(tape.add_bytes(bytes)),
            (Some(FeatureType::Int32 | FeatureType::Int64), Some(text), Some(_)) if text.parse::<f64>().is_err() => {
                return Err(ambiguous("text or a binary integer", "string or integer"));
            }
            (_, Some(text), _) => Datum::Text(tape.add_text(text)),
            // Text in another encoding does not start with a zero byte.
            (Some(FeatureType::String), None, Some(_)) if bytes[0] != 0 => {
                return Err(ambiguous("text or a binary integer", "string or integer"));
            }
            (_, None, Some(integer)) => Datum::Int(integer),
            (_, None, None) => return Err("it is not text, JSON or a binary integer; set `key_format`".into()),
        };
        Ok(tape.push_root(datum)?)
    }

    /// In a JSON source without a registry, waiting for one would let any garbage stop the source.
    fn read_framed(&mut self, frame: &Frame<'_>, tape: &mut Tape) -> Result<NodeId, Failure> {
        match self.framed.read(frame, tape) {
            Err(Failure::Unavailable(why))
                if self.framed.registry().is_none() && self.value_format == RecordFormat::Json =>
            {
                Err(format!("{why}, or set `key_format`").into())
            }
            result => result,
        }
    }

    /// Tells a registry header from a Java Long or raw bytes that start with a zero byte.
    fn is_framed(&mut self, frame: &Frame<'_>, tape: &mut Tape) -> Result<bool, Failure> {
        if self.value_format == RecordFormat::Debezium {
            return Ok(true);
        }
        let could_be = match self.framed.registry() {
            Some(registry) if registry.has_subject(&self.framed.subject)? => return Ok(true),
            Some(_) => match self.framed.read(frame, tape) {
                Err(unavailable @ Failure::Unavailable(_)) => return Err(unavailable),
                result => result.is_ok(),
            },
            // With a `schema`, the source may be reading framed records without their registry.
            None => read_json(frame.payload, tape).is_ok() || (self.has_schema && is_short_datum(frame.payload)),
        };
        if could_be { Err(ambiguous("in registry format or binary", "registry, integer or bytes")) } else { Ok(false) }
    }
}

fn read_json(bytes: &[u8], tape: &mut Tape) -> Result<NodeId, String> {
    let root = json::read(bytes, tape).map_err(|why| format!("invalid JSON: {why}"))?;
    Ok(connect::unwrap(tape, root).unwrap_or(root))
}

fn big_endian(bytes: &[u8]) -> Option<i64> {
    match *bytes {
        [a, b] => Some(i16::from_be_bytes([a, b]).into()),
        [a, b, c, d] => Some(i32::from_be_bytes([a, b, c, d]).into()),
        _ => bytes.try_into().ok().map(i64::from_be_bytes),
    }
}

/// Whether the rest of an 8-byte key could be an Avro integer, string or union, or a Protobuf message.
fn is_short_datum(payload: &[u8]) -> bool {
    matches!(payload, [0x80..|0| 2 | 4, _, ..0x80])
}

fn ambiguous(readings: &str, formats: &str) -> Failure {
    format!("it could be {readings}; set `key_format` to {formats}").into()
}
