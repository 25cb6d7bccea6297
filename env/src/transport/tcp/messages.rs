//! Message framing on a TCP connection. Integers are little-endian.
//!
//! ```text
//! 0  u32 length of the body, in bytes
//! 4  u16 call ID: chosen by the client, and reusable once the node has sent a response or a reset
//! 6  u16 kind
//! 8  body
//! ```

use std::borrow::Cow;

#[doc(hidden)]
pub use crate::compat::messages::*;

/// The size of a [`Header`] on the wire.
pub const HEADER_BYTES: usize = 8;

/// A keepalive. The node's first one confirms that it has accepted the client. Only the greeting, its second one, has a
/// body.
pub const PING: u16 = 0;
/// A request or a response.
pub const FRAME: u16 = 1;
/// The call ended without a response. The body is the equivalent QUIC stream reset code, as a u64.
pub const RESET: u16 = 2;
/// A client has no calls, and suspends keepalives until its next message. The node replies with one [`PING`].
pub const IDLE: u16 = 3;

/// The header of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Header {
    /// The length of the body, in bytes.
    pub bytes: u32,
    /// The call ID.
    pub call: u16,
    /// The kind of message. Receivers skip unknown kinds.
    pub kind: u16,
}

impl Header {
    /// Encodes the header for the wire.
    pub fn encode(self) -> [u8; HEADER_BYTES] {
        (u64::from(self.bytes) | u64::from(self.call) << 32 | u64::from(self.kind) << 48).to_le_bytes()
    }

    fn decode(bytes: [u8; HEADER_BYTES]) -> Self {
        let word = u64::from_le_bytes(bytes);
        Self { bytes: word as u32, call: (word >> 32) as u16, kind: (word >> 48) as u16 }
    }
}

/// Reassembles messages from a byte stream that arrives in pieces of any size.
#[derive(Debug, Default)]
pub struct MessageDecoder {
    header: [u8; HEADER_BYTES],
    /// Bytes of the header that have arrived.
    filled: usize,
    /// Bytes of the body that have not arrived yet.
    missing: usize,
    /// `None` while a message is being skipped.
    body: Option<Vec<u8>>,
}

impl MessageDecoder {
    /// Consumes `input` until a message is complete or the input is empty. `wants` is called with each header, and the
    /// message is skipped if it returns false, which lets the caller bound memory. A body that lies entirely within
    /// `input` is not copied.
    pub fn take<'a>(
        &mut self,
        input: &mut &'a [u8],
        mut wants: impl FnMut(Header) -> bool,
    ) -> Option<(Header, Cow<'a, [u8]>)> {
        loop {
            if self.filled < HEADER_BYTES {
                let piece = split_prefix(input, HEADER_BYTES - self.filled);
                self.header[self.filled..][..piece.len()].copy_from_slice(piece);
                self.filled += piece.len();
                if self.filled < HEADER_BYTES {
                    return None;
                }
                let header = Header::decode(self.header);
                self.missing = header.bytes as usize;
                let is_wanted = wants(header);
                if is_wanted && self.missing <= input.len() {
                    self.filled = 0;
                    return Some((header, split_prefix(input, self.missing).into()));
                }
                self.body = is_wanted.then(|| Vec::with_capacity(self.missing));
            }
            let piece = split_prefix(input, self.missing);
            self.missing -= piece.len();
            self.body.iter_mut().for_each(|body| body.extend_from_slice(piece));
            if self.missing > 0 {
                return None;
            }
            self.filled = 0;
            if let Some(body) = self.body.take() {
                return Some((Header::decode(self.header), body.into()));
            }
        }
    }
}

fn split_prefix<'a>(input: &mut &'a [u8], bytes: usize) -> &'a [u8] {
    let (piece, rest) = input.split_at(bytes.min(input.len()));
    *input = rest;
    piece
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decoding_does_not_depend_on_how_the_stream_is_split() {
        let message =
            |call, kind, body: &'static [u8]| (Header { bytes: body.len() as u32, call, kind }, Cow::from(body));
        let sent =
            [message(1, FRAME, b"a request"), message(0, PING, b""), message(2, 9, b"later"), message(300, FRAME, b"")];
        let bytes: Vec<u8> = sent.iter().flat_map(|(header, body)| [&header.encode()[..], body].concat()).collect();
        for size in 1..=bytes.len() {
            let (mut decoder, mut got) = (MessageDecoder::default(), Vec::new());
            for mut piece in bytes.chunks(size) {
                got.extend(std::iter::from_fn(|| decoder.take(&mut piece, |header| header.kind == FRAME)));
            }
            assert_eq!(got, [sent[0].clone(), sent[3].clone()], "pieces of {size}");
            assert_eq!(
                matches!(got[0].1, Cow::Borrowed(_)),
                size >= HEADER_BYTES + sent[0].1.len(),
                "pieces of {size}"
            );
        }
    }
}
