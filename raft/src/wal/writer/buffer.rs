//! Buffers encoded frames until they are appended. Large entries are not copied; they become parts of a vectored write.

use bytes::Bytes;

use crate::wal::frame::{self, FrameFields, frame_bytes};

/// An entry body of at least this size is written without copying, as its own part. Copying a smaller one is cheaper.
const SHARED_BYTES_MIN: usize = 4 << 10;

#[derive(Default)]
pub(super) struct FrameBuffer {
    parts: Vec<Bytes>,
    /// The bytes that follow the last part.
    copied: Vec<u8>,
    bytes: u64,
}

impl FrameBuffer {
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Adds a frame whose payload is `head` and then `body`.
    pub fn push(&mut self, fields: FrameFields, head: &[u8], body: Bytes, salt: u32) {
        let padding = frame::encode_header(&mut self.copied, fields, [head, &body], salt);
        self.bytes += frame_bytes(head.len() + body.len());
        self.copied.extend_from_slice(head);
        match body.len() < SHARED_BYTES_MIN {
            true => self.copied.extend_from_slice(&body),
            false => self.parts.extend([std::mem::take(&mut self.copied).into(), body]),
        }
        self.copied.resize(self.copied.len() + padding, 0);
    }

    /// Removes and returns all buffered bytes, in order.
    pub fn take(&mut self) -> Vec<Bytes> {
        let Self { mut parts, copied, .. } = std::mem::take(self);
        parts.push(copied.into());
        parts
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wal::frame::{Kind, Position};

    #[test]
    fn the_parts_are_the_frames_and_large_bodies_are_not_copied() {
        let at = Position { segment: 1, offset: 0 };
        let fields = FrameFields { kind: Kind::Entry, at, group: 2, sequence: 3, durable: at, index: 4 };
        let bodies =
            [0, 5, SHARED_BYTES_MIN, SHARED_BYTES_MIN - 1, 100_003, 100_005].map(|bytes| Bytes::from(vec![7; bytes]));
        let (mut buffer, mut whole) = (FrameBuffer::default(), Vec::new());
        for body in &bodies {
            buffer.push(fields, b"head", body.clone(), 9);
            frame::encode(&mut whole, fields, &[b"head", &body[..]].concat(), 9);
        }
        assert_eq!(buffer.bytes(), whole.len() as u64);
        let parts = buffer.take();
        assert!(parts.concat() == whole);
        let shared =
            bodies.each_ref().map(|body| !body.is_empty() && parts.iter().any(|part| part.as_ptr() == body.as_ptr()));
        assert_eq!(shared, [false, false, true, false, true, true]);
        assert_eq!((buffer.bytes(), buffer.take().concat()), (0, Vec::new()));
    }
}
