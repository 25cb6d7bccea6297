//! Decodes write-ahead log frames as docs/internals/storage.md specifies them. It is deliberately independent of the
//! production reader, so that checkers do not rely on the code that they check.

use xxhash_rust::xxh3::xxh3_64;

use crate::model::by_row::events_of;
use crate::model::history::Event;

const MAGIC: &[u8; 4] = b"SWAL";
const HEADER_BYTES: usize = 80;
const CRC_AT: usize = 72;
const HARD_STATE_FIXED: usize = 64;
/// Frame kinds.
const SEGMENT: u8 = 1;
const MARK: u8 = 9;

/// A term and an index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogId {
    /// The term.
    pub term: u64,
    /// The index.
    pub index: u64,
}

/// A vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Vote {
    /// The term.
    pub term: u64,
    /// The ID of the replica that the vote is for.
    pub candidate: u64,
    /// Whether a quorum has granted the vote, which makes the candidate the leader.
    pub committed: bool,
}

impl Vote {
    /// Whether a replica with this durable vote may have granted `other`: this one has a later term, or has the same
    /// term and either the same candidate or an elected leader.
    pub fn covers(&self, other: &Vote) -> bool {
        self.term > other.term || (self.term == other.term && (self.candidate == other.candidate || self.committed))
    }
}

/// A Raft membership. It has two voter configurations during a change.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Members {
    /// The replica IDs of the voters in each configuration.
    pub configs: Vec<Vec<u64>>,
    /// The replica ID and node of each voter and learner.
    pub nodes: Vec<(u64, u64)>,
}

/// The decoded payload of a frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FrameBody {
    /// The header of a segment.
    Segment {
        /// The ID of the previous segment.
        previous: u64,
        /// The valid length of the previous segment, in bytes.
        previous_valid: u64,
        /// The number of bytes that were durable before this segment got its name.
        preamble: u64,
        /// The initial value for the header checksums of the other frames.
        salt: u32,
    },
    /// The state of a Raft group at this point.
    HardState {
        /// The vote.
        vote: Option<Vote>,
        /// The commit position.
        committed: Option<LogId>,
        /// The purge point.
        purged: Option<LogId>,
        /// The first and last index of its log.
        entries: Option<(u64, u64)>,
        /// Whether its log is marked as damaged.
        suspect: bool,
    },
    /// A log entry.
    Entry {
        /// The entry's term.
        term: u64,
        /// The hash of its bytes.
        hash: u64,
        /// The new membership, if the entry changes it.
        members: Option<Box<Members>>,
        /// The entry's events, if it is a write under the rule before cluster version 5.
        by_row: Vec<Event>,
        /// Whether the entry was copied from an older segment.
        moved: bool,
    },
    /// A vote.
    Vote(Vote),
    /// A commit position.
    Committed(LogId),
    /// Drops the entries after this index, or all entries.
    Truncate(Option<u64>),
    /// Drops the entries up to this one.
    Purge(LogId),
    /// Erases the Raft group.
    Forget,
    /// A marker that belongs to no Raft group.
    Mark,
}

/// The Raft group that a corrupt frame belonged to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Owner {
    /// Unknown, because the header is corrupt too or the frame concerns all groups.
    Unknown,
    /// The frame belonged to no group.
    Nobody,
    /// The group with this ID.
    Group(u64),
}

/// One frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frame {
    /// The ID of the Raft group.
    pub group: u64,
    /// The frame's sequence number within the group.
    pub sequence: u64,
    /// The log index, for kinds that have one.
    pub index: u64,
    /// The payload.
    pub body: FrameBody,
    /// The segment and offset up to which the log was synced when this frame was written.
    pub durable: (u64, u64),
    /// The frame's start offset in the file.
    pub offset: usize,
    /// The frame's end offset in the file.
    pub end: usize,
}

/// The header at `offset`, if it is valid.
fn header(file: &[u8], segment: u64, offset: usize, salt: u32) -> Option<&[u8]> {
    let header = file.get(offset..offset.checked_add(HEADER_BYTES)?)?;
    let kind = header[4];
    let placed = u64_at(header, 16)? == segment && u64_at(header, 24)? == offset as u64;
    if header[..4] != MAGIC[..] || !placed {
        return None;
    }
    let mut hasher = crc32fast::Hasher::new_with_initial(if kind == SEGMENT { 0 } else { salt });
    hasher.update(&header[..CRC_AT]);
    (hasher.finalize() == u32_at(header, CRC_AT)?).then_some(header)
}

/// The owner of the frame at `offset`, as far as its header reveals it.
pub fn owner(file: &[u8], segment: u64, offset: usize, salt: u32) -> Owner {
    match header(file, segment, offset, salt) {
        Some(header) if header[4] == MARK => Owner::Nobody,
        Some(header) if header[4] != SEGMENT => u64_at(header, 32).map_or(Owner::Unknown, Owner::Group),
        _ => Owner::Unknown,
    }
}

/// The end offset of the frame at `offset`, if its header is valid.
pub fn end(file: &[u8], segment: u64, offset: usize, salt: u32) -> Option<usize> {
    let payload_len = u32_at(header(file, segment, offset, salt)?, 8)? as usize;
    Some(offset + HEADER_BYTES + payload_len.next_multiple_of(8))
}

/// The frame at `offset`, if it is complete and valid.
pub fn read(file: &[u8], segment: u64, offset: usize, salt: u32) -> Option<Frame> {
    let header = header(file, segment, offset, salt)?;
    let (kind, payload_len) = (header[4], u32_at(header, 8)? as usize);
    let start = offset + HEADER_BYTES;
    let end = start.checked_add(payload_len.next_multiple_of(8))?;
    let payload = file.get(start..end)?.get(..payload_len)?;
    if crc32fast::hash(payload) != u32_at(header, 12)? {
        return None;
    }
    let index = u64_at(header, 64)?;
    let body = decode_payload(kind, index, payload)?;
    let durable = (u64_at(header, 48)?, u64_at(header, 56)?);
    Some(Frame { durable, group: u64_at(header, 32)?, sequence: u64_at(header, 40)?, index, body, offset, end })
}

fn decode_payload(kind: u8, index: u64, payload: &[u8]) -> Option<FrameBody> {
    Some(match kind {
        SEGMENT => {
            let mut hasher = crc32fast::Hasher::new();
            hasher.update(payload.get(8..32)?); // cluster u128, node u64
            FrameBody::Segment {
                previous: u64_at(payload, 32)?,
                previous_valid: u64_at(payload, 40)?,
                preamble: u64_at(payload, 48)?,
                salt: hasher.finalize(),
            }
        }
        2 => hard_state(payload)?,
        3 | 10 => {
            let term = u64_at(payload, 1)?;
            let members = match payload.get(9)? {
                2 => Some(Box::new(members(&payload[10..])?)),
                _ => None,
            };
            let by_row = if payload[9] == 1 { events_of(&payload[10..]) } else { Vec::new() };
            FrameBody::Entry { term, hash: xxh3_64(payload), members, by_row, moved: kind == 10 }
        }
        4 => FrameBody::Vote(vote(payload)?),
        5 => FrameBody::Committed(log_id(payload)?),
        6 => FrameBody::Truncate((!payload.is_empty()).then_some(index)),
        7 => FrameBody::Purge(log_id(payload)?),
        8 => FrameBody::Forget,
        MARK => FrameBody::Mark,
        _ => return None,
    })
}

fn hard_state(payload: &[u8]) -> Option<FrameBody> {
    let flags = u32_at(payload, 0)?;
    let mut rest = payload.get(HARD_STATE_FIXED..)?;
    let mut take = |at: usize| {
        let (bytes, after) = rest.split_at_checked(u32_at(payload, at)? as usize)?;
        rest = after;
        Some(bytes)
    };
    let (vote_bytes, committed, purged) = (take(4)?, take(8)?, take(12)?);
    let has = |flag: u32| flags & flag != 0;
    Some(FrameBody::HardState {
        vote: if has(1) { Some(vote(vote_bytes)?) } else { None },
        committed: if has(2) { Some(log_id(committed)?) } else { None },
        purged: if has(4) { Some(log_id(purged)?) } else { None },
        entries: if has(8) { Some((u64_at(payload, 32)?, u64_at(payload, 40)?)) } else { None },
        suspect: has(16),
    })
}

fn vote(bytes: &[u8]) -> Option<Vote> {
    Some(Vote { term: u64_at(bytes, 1)?, candidate: u64_at(bytes, 9)?, committed: *bytes.get(17)? != 0 })
}

fn log_id(bytes: &[u8]) -> Option<LogId> {
    Some(LogId { term: u64_at(bytes, 0)?, index: u64_at(bytes, 8)? })
}

fn members(bytes: &[u8]) -> Option<Members> {
    let mut at = 0;
    let mut count = |width: usize| {
        let n = u32_at(bytes, at)? as usize;
        at += 4;
        let list = bytes.get(at..at.checked_add(n.checked_mul(width)?)?)?;
        at += n * width;
        Some(list)
    };
    let number = |bytes: &[u8]| u64::from_le_bytes(bytes.try_into().expect("chunks of eight"));
    // Skip the number of configurations by reading it as a list of zero-width items.
    let configs = count(0).map(|_| u32_at(bytes, 0))??;
    let mut members = Members::default();
    for _ in 0..configs {
        members.configs.push(count(8)?.chunks(8).map(number).collect());
    }
    members.nodes = count(16)?.chunks(16).map(|pair| (number(&pair[..8]), number(&pair[8..]))).collect();
    Some(members)
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_le_bytes(bytes.get(at..at.checked_add(4)?)?.try_into().ok()?))
}

fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_le_bytes(bytes.get(at..at.checked_add(8)?)?.try_into().ok()?))
}
