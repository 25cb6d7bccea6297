//! Avro object container files, which some producers send as the value of a record.
//!
//! ```text
//! "Obj" 01 | metadata map | sync marker | ( count | size | datums | sync marker )*
//! ```

use std::borrow::Cow;
use std::io::Read;

use super::{AvroSchema, Evolution};
use crate::cursor::Cursor;
use crate::render::shown;
use crate::tape::{BYTES_MAX, NodeId, Tape};

pub const CONTAINER_MAGIC: &[u8] = b"Obj\x01";

/// Bytes of an embedded schema. Parsing takes many times as much memory.
const SCHEMA_BYTES_MAX: usize = 1 << 20;

/// Reads container files, and remembers the last schema.
#[derive(Debug, Default)]
pub struct ContainerReader {
    last: Option<(Vec<u8>, AvroSchema)>,
}

impl ContainerReader {
    /// Reads a file with exactly one datum, since a record becomes one row.
    pub fn read(&mut self, bytes: &[u8], tape: &mut Tape) -> Result<NodeId, String> {
        let mut input = Cursor::new(bytes);
        input.take(CONTAINER_MAGIC.len())?;
        let (mut schema, mut codec) = (&b""[..], &b"null"[..]);
        while let count @ 1.. = input.block_count()? {
            for _ in 0..count {
                match (input.sized()?, input.sized()?) {
                    (b"avro.schema", value) => schema = value,
                    (b"avro.codec", value) => codec = value,
                    _ => {}
                }
            }
        }
        let sync: [u8; 16] = input.array()?;
        let (mut total, mut datum) = (0_u64, &b""[..]);
        while !input.rest().is_empty() {
            let (count, block) = (input.zigzag()?, input.sized()?);
            if input.array()? != sync {
                return Err("a wrong sync marker".to_owned());
            }
            total = total.saturating_add(count.cast_unsigned());
            if count != 0 {
                datum = block;
            }
        }
        if total != 1 {
            return Err(format!("it has {total} rows; send each row as a Kafka record of its own"));
        }
        self.schema(schema)?.read(&decompress(codec, datum)?, Evolution::Fixed, tape)
    }

    fn schema(&mut self, text: &[u8]) -> Result<&AvroSchema, String> {
        let last = match self.last.take().filter(|(last, _)| last == text) {
            Some(last) => last,
            None if text.len() > SCHEMA_BYTES_MAX => return Err("its schema is larger than 1 MiB".to_owned()),
            None => {
                let schema = AvroSchema::parse(&String::from_utf8_lossy(text), &[]);
                (text.to_vec(), schema.map_err(|why| format!("its schema is invalid: {why}"))?)
            }
        };
        Ok(&self.last.insert(last).1)
    }
}

fn decompress<'a>(codec: &[u8], block: &'a [u8]) -> Result<Cow<'a, [u8]>, String> {
    let bytes = match codec {
        b"null" => return Ok(Cow::Borrowed(block)),
        b"deflate" => read_bounded(flate2::read::DeflateDecoder::new(block)),
        // A streaming decoder would allocate the window that the frame asks for, up to 128 MiB.
        b"zstandard" => zstd::bulk::decompress(block, BYTES_MAX).ok(),
        b"snappy" => snappy(block),
        _ => {
            let codec = shown(&String::from_utf8_lossy(codec));
            return Err(format!("unsupported codec {codec}; expected null, deflate, snappy or zstandard"));
        }
    };
    bytes.map(Cow::Owned).ok_or_else(|| "its compressed data is corrupt or larger than 16 MiB".to_owned())
}

fn read_bounded(input: impl Read) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    (input.take(BYTES_MAX as u64 + 1).read_to_end(&mut bytes).ok()? <= BYTES_MAX).then_some(bytes)
}

/// A block ends with the CRC-32 of its uncompressed bytes.
fn snappy(block: &[u8]) -> Option<Vec<u8>> {
    let (block, checksum) = block.split_last_chunk()?;
    snap::raw::decompress_len(block).ok().filter(|length| *length <= BYTES_MAX)?;
    let (bytes, mut crc) = (snap::raw::Decoder::new().decompress_vec(block).ok()?, flate2::Crc::new());
    crc.update(&bytes);
    (crc.sum() == u32::from_be_bytes(*checksum)).then_some(bytes)
}
