//! The frames of a write-ahead log as docs/internals/storage.md draws them, read from bytes. Written apart from the product's own
//! reader on purpose: what judges believe must not come from the code they judge.

use xxhash_rust::xxh3::xxh3_64;

use super::by_row::events_of;
use crate::history::Event;

const MAGIC: &[u8; 4] = b"SWAL";
const HEADER_BYTES: usize = 80;
const CRC_AT: usize = 72;
const HARD_STATE_FIXED: usize = 64;
/// Kinds.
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
    /// The replica it is for.
    pub candidate: u64,
    /// Whether a quorum has granted it: then the candidate leads.
    pub committed: bool,
}

impl Vote {
    /// Whether who has this vote may have answered `other`: it is of a later term, or of the same and for the same.
    pub fn covers(&self, other: &Vote) -> bool {
        self.term > other.term || (self.term == other.term && (self.candidate == other.candidate || self.committed))
    }
}

/// Who votes: the voters of each configuration, of which there are two during a change, and where each replica lives.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Members {
    /// Replica ids of the voters.
    pub configs: Vec<Vec<u64>>,
    /// Replica id and node of voters and learners.
    pub nodes: Vec<(u64, u64)>,
}

/// What a frame says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Said {
    /// A segment begins.
    Segment {
        /// The segment that it continues.
        previous: u64,
        /// How much of that is valid.
        previous_valid: u64,
        /// How many of its own first bytes were durable before it had its name.
        preamble: u64,
        /// Begins the checksums of the other frames' headers.
        salt: u32,
    },
    /// What is known of the group here.
    HardState {
        /// The vote.
        vote: Option<Vote>,
        /// The commit position.
        committed: Option<LogId>,
        /// The purge point.
        purged: Option<LogId>,
        /// The first and the last entry that it has.
        entries: Option<(u64, u64)>,
        /// Whether the group's log is not believed any more.
        suspect: bool,
    },
    /// An entry.
    Entry {
        /// Its term.
        term: u64,
        /// Of all of its bytes.
        hash: u64,
        /// Its members, if it changes them.
        members: Option<Box<Members>>,
        /// Its events, if it is a write by the rule of before cluster version 5.
        by_row: Vec<Event>,
        /// Whether it is one of an older segment once more.
        moved: bool,
    },
    /// A vote.
    Vote(Vote),
    /// A commit position.
    Committed(LogId),
    /// Entries after this index are dropped, or all.
    Truncate(Option<u64>),
    /// Entries up to here are dropped.
    Purge(LogId),
    /// The group is no more.
    Forget,
    /// Nothing of any group.
    Mark,
}

/// Whose a damaged frame is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Owner {
    /// Its header is damaged, too.
    Unknown,
    /// It said nothing of any group.
    Nobody,
    /// A group.
    Group(u64),
}

/// One frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frame {
    /// The group.
    pub group: u64,
    /// Its number among the frames of the group.
    pub sequence: u64,
    /// The index, where the kind has one.
    pub index: u64,
    /// What it says.
    pub said: Said,
    /// All before this place, a segment and an offset, was synced when it was written.
    pub durable: (u64, u64),
    /// Where it begins in the file.
    pub offset: usize,
    /// Where it ends in the file.
    pub end: usize,
}

/// The header at `offset`, if a sound one stands there.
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

/// Whose frame begins at `offset`, as far as a sound header says it: a group, or nobody if its kind says nothing of any.
pub fn owner(file: &[u8], segment: u64, offset: usize, salt: u32) -> Owner {
    match header(file, segment, offset, salt) {
        Some(header) if header[4] == MARK => Owner::Nobody,
        Some(header) if header[4] != SEGMENT => u64_at(header, 32).map_or(Owner::Unknown, Owner::Group),
        _ => Owner::Unknown,
    }
}

/// Where the frame at `offset` ends, if its header is sound.
pub fn end(file: &[u8], segment: u64, offset: usize, salt: u32) -> Option<usize> {
    let payload_len = u32_at(header(file, segment, offset, salt)?, 8)? as usize;
    Some(offset + HEADER_BYTES + payload_len.next_multiple_of(8))
}

/// The frame at `offset`, if a whole and sound one stands there.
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
    let said = said(kind, index, payload)?;
    let durable = (u64_at(header, 48)?, u64_at(header, 56)?);
    Some(Frame { durable, group: u64_at(header, 32)?, sequence: u64_at(header, 40)?, index, said, offset, end })
}

fn said(kind: u8, index: u64, payload: &[u8]) -> Option<Said> {
    Some(match kind {
        SEGMENT => {
            let mut hasher = crc32fast::Hasher::new();
            hasher.update(payload.get(8..32)?); // cluster u128, node u64
            Said::Segment {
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
            Said::Entry { term, hash: xxh3_64(payload), members, by_row, moved: kind == 10 }
        }
        4 => Said::Vote(vote(payload)?),
        5 => Said::Committed(log_id(payload)?),
        6 => Said::Truncate((!payload.is_empty()).then_some(index)),
        7 => Said::Purge(log_id(payload)?),
        8 => Said::Forget,
        MARK => Said::Mark,
        _ => return None,
    })
}

fn hard_state(payload: &[u8]) -> Option<Said> {
    let flags = u32_at(payload, 0)?;
    let mut rest = payload.get(HARD_STATE_FIXED..)?;
    let mut take = |at: usize| {
        let (bytes, after) = rest.split_at_checked(u32_at(payload, at)? as usize)?;
        rest = after;
        Some(bytes)
    };
    let (vote_bytes, committed, purged) = (take(4)?, take(8)?, take(12)?);
    let has = |flag: u32| flags & flag != 0;
    Some(Said::HardState {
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
    // The number of configurations is a list of nothing.
    let configs = count(0).map(|_| u32_at(bytes, 0))??;
    let mut members = Members::default();
    for _ in 0..configs {
        members.configs.push(count(8)?.chunks_exact(8).map(number).collect());
    }
    members.nodes = count(16)?.chunks_exact(16).map(|pair| (number(&pair[..8]), number(&pair[8..]))).collect();
    Some(members)
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_le_bytes(bytes.get(at..at.checked_add(4)?)?.try_into().ok()?))
}

fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_le_bytes(bytes.get(at..at.checked_add(8)?)?.try_into().ok()?))
}
