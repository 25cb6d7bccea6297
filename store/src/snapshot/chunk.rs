//! The frame of a chunk: what it is, and a checksum over that and the rest.

use bytes::Bytes;
use stoa_protocol::limits::{GROUP_FEATURES_MAX, KEY_BYTES_MAX, ROW_FIXED_BYTES_MAX, VALUE_BYTES_MAX};
use stoa_protocol::{Reader, Wire};
use xxhash_rust::xxh3::xxh3_64;

use super::restore::RestoreError;

const MAGIC: u32 = u32::from_le_bytes(*b"SSN1");
/// The latest format. Format 1, whose chunks are numbered and which has no table, is read and not written.
const VERSION: u16 = 4;
/// The latest that programs of before cluster version 7 read.
const VERSION_WITH_TIMES: u16 = 3;
/// The format of chunks that say nothing of the times of values: programs of before cluster version 5 read them.
const VERSION_WITHOUT_TIMES: u16 = 2;
pub(super) const HEAD_BYTES: usize = 24;
/// What a payload of rows begins with: their group and their number.
pub(crate) const ROWS_HEAD_BYTES: usize = 12;
const CRC_AT: usize = HEAD_BYTES - 4;

/// What ranges of a group are divided by: a chunk has half of it to all of it on average.
pub(super) const CHUNK_BYTES_TARGET: usize = 1 << 20;

/// A chunk is closed once its payload has this many bytes, whatever its range still has.
pub(super) const CHUNK_BYTES_CLOSED: usize = 3 << 20;

/// The longest payload: a full chunk and the largest row, which partial writes can make much larger than a batch.
pub(super) const CHUNK_BYTES_MAX: usize = CHUNK_BYTES_CLOSED
    + KEY_BYTES_MAX
    + ROW_FIXED_BYTES_MAX
    + (GROUP_FEATURES_MAX + 1) * (VALUE_BYTES_MAX + 5)
    + ENTRIES_BYTES_MAX;

/// The table of rows at the head of a payload: the smallest row has 20 bytes.
const ENTRIES_BYTES_MAX: usize = 64 + (CHUNK_BYTES_CLOSED / 20 + 1) * Layout::Ranges.entry_bytes();

/// How the rows of a group lie in chunks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Layout {
    /// Up to format 3: each key once, in the chunk of its range of hashes, which has one checksum.
    Ranges,
    /// Format 4: a base and deltas over it. Each row has a checksum, so that one is read without the others.
    Runs,
}

impl Layout {
    pub fn of(version: u16) -> Self {
        if version > VERSION_WITH_TIMES { Self::Runs } else { Self::Ranges }
    }

    /// Bytes of what leads to a row: the upper half of its hash, where it begins, and its checksum if it has one.
    #[inline]
    pub const fn entry_bytes(self) -> usize {
        match self {
            Self::Ranges => 8,
            Self::Runs => 12,
        }
    }
}

/// What a chunk holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u16)]
pub(crate) enum ChunkKind {
    Header = 1,
    Definition = 2,
    Rows = 3,
    Trailer = 4,
}

/// A frame that has been checked.
pub(super) struct Opened<'a> {
    pub version: u16,
    pub kind: ChunkKind,
    pub payload: &'a [u8],
    pub crc: u32,
}

/// Whether a chunk says something of the times of values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Says {
    /// No: it is written as it was before there were any.
    NoTimes,
    /// Yes.
    Times,
    /// It may, and it belongs to [`Layout::Runs`].
    Runs,
}

/// Whether a chunk of this format may say something of the times of values.
pub(super) fn has_times(version: u16) -> bool {
    version > VERSION_WITHOUT_TIMES
}

/// Frames a payload.
pub(super) fn seal(kind: ChunkKind, says: Says, payload: &[u8]) -> Bytes {
    seal_in_place(kind, says, [&[0; HEAD_BYTES], payload].concat())
}

/// Frames a payload before which there is room for the head.
pub(super) fn seal_in_place(kind: ChunkKind, says: Says, mut chunk: Vec<u8>) -> Bytes {
    let (room, payload) = chunk.split_at_mut(HEAD_BYTES);
    assert!(payload.len() <= CHUNK_BYTES_MAX, "a chunk of {} bytes", payload.len());
    let version = match says {
        Says::NoTimes => VERSION_WITHOUT_TIMES,
        Says::Times => VERSION_WITH_TIMES,
        Says::Runs => VERSION,
    };
    let mut head = Vec::with_capacity(HEAD_BYTES);
    MAGIC.put(&mut head);
    version.put(&mut head);
    (kind as u16).put(&mut head);
    [0, payload.len() as u32, 0].iter().for_each(|field| field.put(&mut head));
    checksum(&head, (version, kind as u16), payload).expect("rows have their entries").put(&mut head);
    room.copy_from_slice(&head);
    chunk.into()
}

/// The checksum of a row in its entry.
#[inline]
pub(crate) fn row_checksum(row: &[u8]) -> u32 {
    xxh3_64(row) as u32
}

/// The checksum in a frame that was just made.
pub(super) fn crc_of(sealed: &[u8]) -> u32 {
    u32::from_le_bytes(*sealed[CRC_AT..].first_chunk().expect("a sealed chunk has a head"))
}

/// Layout and payload of a chunk that was checked before.
pub(crate) fn payload_of(bytes: &[u8]) -> Option<(Layout, &[u8])> {
    let (head, payload) = bytes.split_first_chunk::<HEAD_BYTES>()?;
    Some((Layout::of(u16::from_le_bytes([head[4], head[5]])), payload))
}

/// Checks the frame of the chunk at a place.
pub(super) fn open(bytes: &[u8], place: u32) -> Result<Opened<'_>, RestoreError> {
    open_frame(bytes, place).map_err(|error| match error {
        // It breaks off.
        RestoreError::Bytes(_) => RestoreError::Damaged { chunk: place },
        other => other,
    })
}

fn open_frame(bytes: &[u8], place: u32) -> Result<Opened<'_>, RestoreError> {
    let mut input = Reader::new(bytes);
    if u32::get(&mut input)? != MAGIC {
        return Err(RestoreError::Foreign { chunk: place });
    }
    let version = u16::get(&mut input)?;
    if !(1..=VERSION).contains(&version) {
        return Err(RestoreError::Version { chunk: place, found: version, known: VERSION });
    }
    let kind = u16::get(&mut input)?;
    let number = u32::get(&mut input)?;
    let length = u32::get(&mut input)? as usize;
    let reserved = u32::get(&mut input)?;
    let crc = u32::get(&mut input)?;
    let damaged = RestoreError::Damaged { chunk: place };
    if length > CHUNK_BYTES_MAX || length != input.left() || reserved != 0 {
        return Err(damaged);
    }
    let payload = input.take(length, "a chunk's payload")?;
    if checksum(&bytes[..CRC_AT], (version, kind), payload) != Some(crc) {
        return Err(damaged);
    }
    // From format 2 on the table says where a chunk belongs.
    let numbered = if version == 1 { place } else { 0 };
    if number != numbered {
        return Err(RestoreError::Order { expected: numbered, found: number });
    }
    let kinds = [ChunkKind::Header, ChunkKind::Definition, ChunkKind::Rows, ChunkKind::Trailer];
    let kind = kinds.into_iter().find(|known| *known as u16 == kind).ok_or(damaged)?;
    Ok(Opened { version, kind, payload, crc })
}

/// Kind, payload and checksum of a chunk of rows of the format that has a table.
pub(crate) fn chunk_of_rows(bytes: &[u8], place: u32) -> Result<(ChunkKind, &[u8], u32), RestoreError> {
    let opened = open(bytes, place)?;
    match opened.version {
        1 => Err(RestoreError::Order { expected: 0, found: place }),
        _ => Ok((opened.kind, opened.payload, opened.crc)),
    }
}

/// The checksum of a frame, which leaves rows out that have their own; `None` if there is no room for their entries.
fn checksum(head: &[u8], (version, kind): (u16, u16), payload: &[u8]) -> Option<u32> {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(head);
    if Layout::of(version) == Layout::Runs && kind == ChunkKind::Rows as u16 {
        let (first, rest) = payload.split_at_checked(ROWS_HEAD_BYTES)?;
        let rows = u32::from_le_bytes(*first.last_chunk()?) as usize;
        hasher.update(first);
        hasher.update(&rest[rest.len().checked_sub(rows * Layout::Runs.entry_bytes())?..]);
    } else {
        hasher.update(payload);
    }
    Some(hasher.finalize())
}
