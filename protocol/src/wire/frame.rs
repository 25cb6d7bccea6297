//! The frame around every message: a 64-byte header, followed by the body.
//!
//! ```text
//!  0  u32  magic "STOA"            24  u128 cluster id
//!  4  u16  protocol version        40  u64  map version of the sender
//!  6  u16  kind                    48  u64  remaining time, microseconds
//!  8  u32  body length             56  u32  CRC-32 of the body
//! 12  u32  flags                   60  u32  CRC-32 of bytes 0..60
//! 16  u64  request id
//! ```
//!
//! The body of a request starts with its [`Caller`](crate::message::Caller).

use bytes::Bytes;

use crate::wire::codec::{DecodeError, Reader, Wire};
use crate::wire::envelope::ANSWER;
use crate::wire::ids::{ClusterId, MapVersion};
use crate::wire::limits::{DEADLINE_US_MAX, FRAME_BYTES_MAX};

/// "STOA" in little-endian order.
pub const FRAME_MAGIC: u32 = u32::from_le_bytes(*b"STOA");
/// The protocol version that this release supports.
pub const PROTOCOL_VERSION: u16 = 1;
/// The size of the header.
pub const FRAME_HEADER_BYTES: usize = 64;

/// The flag of a read response whose body has no checksum.
const UNCHECKED: u32 = 1;
/// The kind of a read request. The table of operations asserts that it agrees.
pub(crate) const READ_KIND: u16 = 12;

/// The header of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FrameHeader {
    /// The kind of message in the body.
    pub kind: u16,
    /// An ID that the sender chooses. A response repeats the ID of its request.
    pub request_id: u64,
    /// The cluster that the message is addressed to, or 0 in a first request that discovers it.
    pub cluster: ClusterId,
    /// The sender's metadata version.
    pub map_version: MapVersion,
    /// How long the sender will still wait, in microseconds. In a response, the node's [timeline](crate::timeline).
    pub remaining_us: u64,
}

/// Why a frame is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The input is not a frame.
    #[error("these bytes do not begin with a Stoa frame")]
    NotAFrame,
    /// The frame uses another protocol version.
    #[error("the frame uses protocol version {theirs}, but this release supports {PROTOCOL_VERSION}")]
    Version {
        /// The version in the frame.
        theirs: u16,
    },
    /// The frame was corrupted in transit.
    #[error("the frame is corrupt: {0}")]
    Damaged(&'static str),
    /// A field has an invalid value.
    #[error(transparent)]
    Field(#[from] DecodeError),
}

/// A message body with space reserved for the header, so that framing it needs no copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FramedBody {
    /// The space for the header, followed by the body.
    bytes: Vec<u8>,
    flags: u32,
}

impl FramedBody {
    /// An empty body that can grow to `bytes` without reallocating.
    pub fn with_capacity(bytes: usize) -> Self {
        let mut buffer = Vec::with_capacity(FRAME_HEADER_BYTES + bytes);
        buffer.resize(FRAME_HEADER_BYTES, 0);
        Self { bytes: buffer, flags: 0 }
    }

    /// Omits the body checksum. This is only for read responses sent over TLS on TCP, which has a stronger integrity
    /// check. Every client that supports TCP accepts it.
    #[must_use]
    pub fn unchecked(self) -> Self {
        Self { flags: UNCHECKED, ..self }
    }

    /// The buffer to append to. The caller must not remove its existing contents.
    pub fn out(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }

    /// The size of the body.
    pub fn len(&self) -> usize {
        self.bytes.len() - FRAME_HEADER_BYTES
    }

    /// Whether the body is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the body without the space for the header.
    pub fn into_body(mut self) -> Vec<u8> {
        self.bytes.split_off(FRAME_HEADER_BYTES)
    }
}

/// Copies the body.
impl From<&[u8]> for FramedBody {
    fn from(body: &[u8]) -> Self {
        let mut framed = Self::with_capacity(body.len());
        framed.bytes.extend_from_slice(body);
        framed
    }
}

/// Encodes a frame: the header with both checksums, and a copy of the body.
pub fn encode_frame(header: &FrameHeader, body: &[u8]) -> Bytes {
    seal_frame(header, body.into())
}

/// Like [`encode_frame`], but writes the header in place instead of copying the body.
pub fn seal_frame(header: &FrameHeader, framed: FramedBody) -> Bytes {
    let FramedBody { mut bytes, flags } = framed;
    assert!(bytes.len() <= FRAME_BYTES_MAX, "a body must be checked against the frame limit");
    let body = &bytes[FRAME_HEADER_BYTES..];
    let (length, body_crc) = (body.len() as u32, if flags == UNCHECKED { 0 } else { crc32fast::hash(body) });
    let (head, header_crc) = bytes[..FRAME_HEADER_BYTES].split_at_mut(FRAME_HEADER_BYTES - 4);
    head[..4].copy_from_slice(&FRAME_MAGIC.to_le_bytes());
    head[4..6].copy_from_slice(&PROTOCOL_VERSION.to_le_bytes());
    head[6..8].copy_from_slice(&header.kind.to_le_bytes());
    head[8..12].copy_from_slice(&length.to_le_bytes());
    head[12..16].copy_from_slice(&flags.to_le_bytes());
    head[16..24].copy_from_slice(&header.request_id.to_le_bytes());
    head[24..40].copy_from_slice(&header.cluster.0.to_le_bytes());
    head[40..48].copy_from_slice(&header.map_version.0.to_le_bytes());
    head[48..56].copy_from_slice(&header.remaining_us.to_le_bytes());
    head[56..].copy_from_slice(&body_crc.to_le_bytes());
    header_crc.copy_from_slice(&crc32fast::hash(head).to_le_bytes());
    bytes.into()
}

/// Changes the request ID of an encoded frame, so that it can answer another request.
pub fn set_request_id(frame: &mut [u8], request_id: u64) {
    let (head, header_crc) = frame[..FRAME_HEADER_BYTES].split_at_mut(FRAME_HEADER_BYTES - 4);
    head[16..24].copy_from_slice(&request_id.to_le_bytes());
    header_crc.copy_from_slice(&crc32fast::hash(head).to_le_bytes());
}

/// Reads the header without validating anything. Use it only to choose a queue or to address a rejection.
pub fn peek_header(bytes: &[u8]) -> Option<FrameHeader> {
    let head: &[u8; FRAME_HEADER_BYTES] = bytes.first_chunk()?;
    let (request_id, (cluster, (map_version, remaining_us))) = Wire::from_bytes(&head[16..56]).ok()?;
    Some(FrameHeader { kind: u16::from_le_bytes([head[6], head[7]]), request_id, cluster, map_version, remaining_us })
}

/// Splits a frame into header and body, and verifies both checksums.
pub fn decode_frame(bytes: &Bytes) -> Result<(FrameHeader, Bytes), FrameError> {
    if bytes.len() < FRAME_HEADER_BYTES {
        return Err(FrameError::NotAFrame);
    }
    let mut input = Reader::new(&bytes[..FRAME_HEADER_BYTES]);
    if u32::get(&mut input)? != FRAME_MAGIC {
        return Err(FrameError::NotAFrame);
    }
    let version = u16::get(&mut input)?;
    let kind = u16::get(&mut input)?;
    let length = u32::get(&mut input)? as usize;
    let flags = u32::get(&mut input)?;
    let request_id = u64::get(&mut input)?;
    let cluster = ClusterId::get(&mut input)?;
    let map_version = MapVersion::get(&mut input)?;
    let remaining_us = u64::get(&mut input)?;
    let body_crc = u32::get(&mut input)?;
    let header_crc = u32::get(&mut input)?;
    if crc32fast::hash(&bytes[..FRAME_HEADER_BYTES - 4]) != header_crc {
        return Err(FrameError::Damaged("header checksum mismatch"));
    }
    if version != PROTOCOL_VERSION {
        return Err(FrameError::Version { theirs: version });
    }
    if length != bytes.len() - FRAME_HEADER_BYTES || bytes.len() > FRAME_BYTES_MAX {
        return Err(FrameError::Damaged("length mismatch"));
    }
    let is_unchecked = (flags, kind) == (UNCHECKED, READ_KIND | ANSWER);
    if flags != 0 && !is_unchecked {
        return Err(DecodeError::invalid("the frame's flags field", flags, "0 in this version").into());
    }
    if remaining_us > DEADLINE_US_MAX {
        return Err(
            DecodeError::invalid("the remaining time", remaining_us, format!("up to {DEADLINE_US_MAX} us")).into()
        );
    }
    let body = bytes.slice(FRAME_HEADER_BYTES..);
    if !is_unchecked && crc32fast::hash(&body) != body_crc {
        return Err(FrameError::Damaged("body checksum mismatch"));
    }
    Ok((FrameHeader { kind, request_id, cluster, map_version, remaining_us }, body))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header() -> FrameHeader {
        FrameHeader {
            kind: 7,
            request_id: 99,
            cluster: ClusterId(1 << 100),
            map_version: MapVersion(3),
            remaining_us: 5_000,
        }
    }

    #[test]
    fn a_frame_round_trips() {
        let bytes = encode_frame(&header(), b"body");
        let (back, body) = decode_frame(&bytes).unwrap();
        assert_eq!((back, &body[..]), (header(), &b"body"[..]));
    }

    #[test]
    fn setting_the_request_id_equals_encoding_with_it() {
        let mut frame = encode_frame(&header(), b"body").to_vec();
        set_request_id(&mut frame, u64::MAX - 1);
        assert_eq!(frame, encode_frame(&FrameHeader { request_id: u64::MAX - 1, ..header() }, b"body"));
    }

    #[test]
    fn every_bit_flip_and_truncation_is_detected() {
        let bytes = encode_frame(&header(), b"body");
        for bit in 0..bytes.len() * 8 {
            let mut copy = bytes.to_vec();
            copy[bit / 8] ^= 1 << (bit % 8);
            assert!(decode_frame(&copy.into()).is_err(), "bit {bit}");
        }
        for cut in 0..bytes.len() {
            assert!(decode_frame(&bytes.slice(..cut)).is_err(), "cut at {cut}");
        }
    }

    #[test]
    fn the_error_names_an_unsupported_version() {
        let mut copy = encode_frame(&header(), b"").to_vec();
        copy[4] = 9;
        let crc = crc32fast::hash(&copy[..60]).to_le_bytes();
        copy[60..].copy_from_slice(&crc);
        assert_eq!(decode_frame(&copy.into()).unwrap_err(), FrameError::Version { theirs: 9 });
    }
}
