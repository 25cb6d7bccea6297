//! The WAL's record format. A frame is a fixed header with its own checksum, followed by the payload, both padded to
//! eight bytes. docs/internals/storage.md has the layout.
//!
//! The header contains the frame's own segment and offset. A frame found anywhere else, after a misdirected write or on
//! a recycled block, counts as damage even if its checksum is valid.

pub(super) use stoa_protocol::message::WalPosition as Position;

use super::options::PAYLOAD_BYTES_MAX;

pub(super) const HEADER_BYTES: usize = 80;
/// Frames begin at multiples of this.
pub(super) const ALIGN: usize = 8;
const MAGIC: u32 = u32::from_le_bytes(*b"SWAL");
const CRC_AT: usize = 72;

const _: () = assert!(HEADER_BYTES.is_multiple_of(ALIGN) && CRC_AT + 8 == HEADER_BYTES);
const _: () = assert!(PAYLOAD_BYTES_MAX <= u32::MAX as usize);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Kind {
    /// Starts a segment. The payload is a `SegmentHeader`.
    Segment = 1,
    /// The hard state of one group. The payload is a `HardState`.
    HardState = 2,
    /// The entry at `index`. The payload is opaque.
    Entry = 3,
    /// The group's vote. The payload is opaque.
    Vote = 4,
    /// The group's commit index. The payload is opaque.
    Committed = 5,
    /// Drops the entries after `index` if the payload is the byte 1, and all entries if it is empty.
    Truncate = 6,
    /// Drops the entries up to `index`. The payload is the opaque log ID.
    Purge = 7,
    /// Removes the group.
    Forget = 8,
    /// Carries only its durable position, which proves that the earlier frames were synced. It is written on close.
    Mark = 9,
    /// A copy of the entry at `index` from an older segment, so that the segment can be deleted. The payload is that of
    /// `Entry`.
    Moved = 10,
}

impl Kind {
    fn from_byte(byte: u8) -> Option<Self> {
        use Kind::*;
        [Segment, HardState, Entry, Vote, Committed, Truncate, Purge, Forget, Mark, Moved]
            .into_iter()
            .find(|kind| *kind as u8 == byte)
    }
}

/// A decoded frame header, without its own checksum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FrameHeader {
    pub kind: Kind,
    pub payload_len: u32,
    pub payload_crc: u32,
    pub at: Position,
    pub group: u64,
    pub sequence: u64,
    /// Everything before this position was synced when the frame was written.
    pub durable: Position,
    pub index: u64,
}

/// The size of a frame with a payload of this length.
pub(super) fn frame_bytes(payload: usize) -> u64 {
    (HEADER_BYTES + payload.next_multiple_of(ALIGN)) as u64
}

/// The header fields that do not depend on the payload.
#[derive(Debug, Clone, Copy)]
pub(super) struct FrameFields {
    pub kind: Kind,
    pub at: Position,
    pub group: u64,
    pub sequence: u64,
    pub durable: Position,
    pub index: u64,
}

/// Appends a frame to `out`.
pub(super) fn encode(out: &mut Vec<u8>, fields: FrameFields, payload: &[u8], salt: u32) {
    let padding = encode_header(out, fields, [&[], payload], salt);
    out.extend_from_slice(payload);
    out.resize(out.len() + padding, 0);
}

/// Appends the header for a payload in two parts, and returns the number of padding bytes that must follow the payload.
pub(super) fn encode_header(out: &mut Vec<u8>, fields: FrameFields, parts: [&[u8]; 2], salt: u32) -> usize {
    let (length, mut crc) = (parts[0].len() + parts[1].len(), crc32fast::Hasher::new());
    parts.iter().for_each(|part| crc.update(part));
    assert!(length <= PAYLOAD_BYTES_MAX, "payloads are measured before they are queued");
    assert!(fields.at.offset.is_multiple_of(ALIGN as u64), "frames are aligned");
    assert!(fields.durable <= fields.at, "nothing is durable before it is written");
    let start = out.len();
    out.extend_from_slice(&MAGIC.to_le_bytes());
    out.extend_from_slice(&[fields.kind as u8, 0, 0, 0]);
    out.extend_from_slice(&(length as u32).to_le_bytes());
    out.extend_from_slice(&crc.finalize().to_le_bytes());
    for field in [
        fields.at.segment,
        fields.at.offset,
        fields.group,
        fields.sequence,
        fields.durable.segment,
        fields.durable.offset,
        fields.index,
    ] {
        out.extend_from_slice(&field.to_le_bytes());
    }
    let crc = header_crc(&out[start..start + CRC_AT], fields.kind, salt);
    out.extend_from_slice(&crc.to_le_bytes());
    out.extend_from_slice(&[0; 4]);
    frame_bytes(length) as usize - (out.len() - start) - length
}

/// A segment header is not salted, because it holds the identity from which the salt derives.
fn header_crc(bytes: &[u8], kind: Kind, salt: u32) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(if kind == Kind::Segment { 0 } else { salt });
    hasher.update(bytes);
    hasher.finalize()
}

/// Decodes the header at `at`, if it is complete, has a valid checksum and names that position.
pub(super) fn decode_header(file: &[u8], at: Position, salt: u32) -> Option<FrameHeader> {
    let start = usize::try_from(at.offset).ok()?;
    let bytes = file.get(start..start.checked_add(HEADER_BYTES)?)?;
    if u32_at(bytes, 0) != MAGIC || bytes[5..8] != [0; 3] || bytes[76..80] != [0; 4] {
        return None;
    }
    let kind = Kind::from_byte(bytes[4])?;
    let header = FrameHeader {
        kind,
        payload_len: u32_at(bytes, 8),
        payload_crc: u32_at(bytes, 12),
        at: Position { segment: u64_at(bytes, 16), offset: u64_at(bytes, 24) },
        group: u64_at(bytes, 32),
        sequence: u64_at(bytes, 40),
        durable: Position { segment: u64_at(bytes, 48), offset: u64_at(bytes, 56) },
        index: u64_at(bytes, 64),
    };
    let is_intact = u32_at(bytes, CRC_AT) == header_crc(&bytes[..CRC_AT], kind, salt)
        && header.at == at
        && header.durable <= at
        && header.payload_len as usize <= PAYLOAD_BYTES_MAX;
    is_intact.then_some(header)
}

/// Returns the payload of a header from [`decode_header`], if it is complete and intact, including its padding.
pub(super) fn decode_payload<'a>(file: &'a [u8], header: &FrameHeader) -> Option<&'a [u8]> {
    let start = usize::try_from(header.at.offset).ok()?.checked_add(HEADER_BYTES)?;
    let len = header.payload_len as usize;
    let padded = file.get(start..start.checked_add(len.next_multiple_of(ALIGN))?)?;
    let (payload, padding) = padded.split_at(len);
    let is_intact = padding.iter().all(|byte| *byte == 0) && crc32fast::hash(payload) == header.payload_crc;
    is_intact.then_some(payload)
}

/// One item of a segment file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Item<'a> {
    /// An intact frame and its payload.
    Frame(FrameHeader, &'a [u8]),
    /// Bytes that are not an intact frame, up to the next position where one may start. If the header is intact, it
    /// identifies the affected group.
    Damage { offset: u64, header: Option<FrameHeader> },
}

impl Item<'_> {
    pub(super) fn offset(&self) -> u64 {
        match self {
            Self::Frame(header, _) => header.at.offset,
            Self::Damage { offset, .. } => *offset,
        }
    }

    pub(super) fn header(&self) -> Option<&FrameHeader> {
        match self {
            Self::Frame(header, _) => Some(header),
            Self::Damage { header, .. } => header.as_ref(),
        }
    }
}

/// Splits a whole file into frames and damage. This cannot fail, because everything that is not a frame is damage.
pub(super) fn scan(file: &[u8], segment: u64, salt: u32) -> Vec<Item<'_>> {
    let mut items = Vec::new();
    let mut offset = 0u64;
    while offset < file.len() as u64 {
        let at = Position { segment, offset };
        let Some(header) = decode_header(file, at, salt) else {
            items.push(Item::Damage { offset, header: None });
            offset = next_header(file, at, salt);
            continue;
        };
        match decode_payload(file, &header) {
            Some(payload) => items.push(Item::Frame(header, payload)),
            None => items.push(Item::Damage { offset, header: Some(header) }),
        }
        offset += frame_bytes(header.payload_len as usize);
    }
    items
}

/// The next aligned offset after `from` that has an intact header, or the end of the file.
fn next_header(file: &[u8], from: Position, salt: u32) -> u64 {
    let mut at = from;
    loop {
        at.offset += ALIGN as u64;
        if at.offset >= file.len() as u64 {
            return file.len() as u64;
        }
        if decode_header(file, at, salt).is_some() {
            return at.offset;
        }
    }
}

/// Reads a little-endian `u64`. The caller must have checked the length.
pub(super) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes were sliced"))
}

/// Reads a little-endian `u32`. The caller must have checked the length.
pub(super) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes were sliced"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn fields(offset: u64) -> FrameFields {
        let durable = Position { segment: 7, offset: 0 };
        FrameFields { kind: Kind::Entry, at: Position { segment: 7, offset }, group: 3, sequence: 4, durable, index: 5 }
    }

    #[test]
    fn frames_come_back_as_written() {
        let mut file = Vec::new();
        for payload in [&b""[..], b"a", b"12345678", b"123456789"] {
            let at = file.len() as u64;
            encode(&mut file, fields(at), payload, 1);
        }
        let payloads: Vec<_> = scan(&file, 7, 1)
            .into_iter()
            .map(|item| match item {
                Item::Frame(header, payload) => {
                    assert_eq!((header.group, header.sequence, header.index), (3, 4, 5));
                    payload
                }
                damage => panic!("{damage:?}"),
            })
            .collect();
        assert_eq!(payloads, [&b""[..], b"a", b"12345678", b"123456789"]);
        assert!(scan(&file, 7, 2).iter().all(|item| item.header().is_none()), "another log's salt");
        assert!(scan(&file, 8, 1).iter().all(|item| item.header().is_none()), "another segment");
    }

    #[test]
    fn every_flipped_bit_is_damage_and_the_next_frame_is_found() {
        let mut file = Vec::new();
        encode(&mut file, fields(0), b"payload with padding", 1);
        let second = file.len();
        encode(&mut file, fields(second as u64), b"second", 1);
        for bit in 0..second * 8 {
            let mut file = file.clone();
            file[bit / 8] ^= 1 << (bit % 8);
            let items = scan(&file, 7, 1);
            assert_eq!(items.len(), 2, "bit {bit}");
            let Item::Damage { offset: 0, header } = items[0] else { panic!("bit {bit} went unseen") };
            assert_eq!(header.is_some(), bit / 8 >= HEADER_BYTES, "bit {bit}");
            assert_eq!(items[1].offset(), second as u64);
        }
    }

    proptest! {
        #[test]
        fn no_bytes_make_the_scan_panic(mut junk in proptest::collection::vec(any::<u8>(), 0..600), at in 0usize..600) {
            let mut frame = Vec::new();
            encode(&mut frame, fields((at & !7) as u64), b"x", 1);
            for (place, byte) in junk.iter_mut().skip(at & !7).zip(frame) {
                *place = byte;
            }
            let items = scan(&junk, 7, 1);
            prop_assert!(items.windows(2).all(|pair| pair[0].offset() < pair[1].offset()));
        }
    }
}
