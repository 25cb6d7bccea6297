//! The names of segment files, and the payload of their first frame.
//!
//! A segment starts with a *preamble*: a header frame and the hard state of every group. The first segment after a
//! start may also have copied frames there.

use std::path::PathBuf;

use super::WalIdentity;
use super::frame::{u32_at, u64_at};
use super::options::GROUPS_MAX;

/// The format version. Increment it for any change that an older release would misread.
pub(super) const FORMAT: u32 = 1;

/// The size of the payload before the list of groups.
const FIXED_BYTES: usize = 56;

/// The final name of a segment. It proves that the preamble is durable, because a segment is written under
/// [`draft_name`] and renamed only after a sync.
pub(super) fn segment_name(id: u64) -> PathBuf {
    PathBuf::from(format!("{id:016x}.wal"))
}

/// The name of a segment that is being created. Recovery discards such files.
pub(super) fn draft_name(id: u64) -> PathBuf {
    PathBuf::from(format!("{id:016x}.new"))
}

/// The kind of a file in the log's directory.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Name {
    Segment(u64),
    Draft(u64),
    Other,
}

pub(super) fn parse_name(name: &std::path::Path) -> Name {
    let Some(text) = name.to_str() else { return Name::Other };
    let id = |stem: &str| (stem.len() == 16).then(|| u64::from_str_radix(stem, 16).ok()).flatten();
    match (text.strip_suffix(".wal").and_then(id), text.strip_suffix(".new").and_then(id)) {
        (Some(id), _) if segment_name(id) == name => Name::Segment(id),
        (_, Some(id)) if draft_name(id) == name => Name::Draft(id),
        _ => Name::Other,
    }
}

/// Describes a segment and its predecessor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SegmentHeader {
    pub identity: WalIdentity,
    /// The segment that this one continues, or 0 for none. Segments between the two are superseded.
    pub previous: u64,
    /// The valid and durable length of that segment. Anything after it must be ignored.
    pub previous_valid: u64,
    /// The bytes of this segment that were durable before it got its final name.
    pub preamble: u64,
    /// The groups whose hard state follows, in ascending order.
    pub groups: Vec<u64>,
}

/// Why a segment header cannot be decoded.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum HeaderError {
    Version(u32),
    Malformed,
}

impl SegmentHeader {
    pub(super) fn payload_bytes(groups: usize) -> usize {
        FIXED_BYTES + 8 * groups
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        assert!(self.groups.len() <= GROUPS_MAX, "groups are counted when they are made");
        let mut out = Vec::with_capacity(Self::payload_bytes(self.groups.len()));
        out.extend_from_slice(&FORMAT.to_le_bytes());
        out.extend_from_slice(&(self.groups.len() as u32).to_le_bytes());
        out.extend_from_slice(&self.identity.cluster.to_le_bytes());
        for field in [self.identity.node, self.previous, self.previous_valid, self.preamble] {
            out.extend_from_slice(&field.to_le_bytes());
        }
        for group in &self.groups {
            out.extend_from_slice(&group.to_le_bytes());
        }
        assert_eq!(out.len(), Self::payload_bytes(self.groups.len()));
        out
    }

    pub(super) fn decode(payload: &[u8]) -> Result<Self, HeaderError> {
        if payload.len() < 4 {
            return Err(HeaderError::Malformed);
        }
        let version = u32_at(payload, 0);
        if version != FORMAT {
            return Err(HeaderError::Version(version));
        }
        if payload.len() < FIXED_BYTES || payload.len() != Self::payload_bytes(u32_at(payload, 4) as usize) {
            return Err(HeaderError::Malformed);
        }
        let cluster = u128::from(u64_at(payload, 8)) | u128::from(u64_at(payload, 16)) << 64;
        Ok(Self {
            identity: WalIdentity { cluster, node: u64_at(payload, 24) },
            previous: u64_at(payload, 32),
            previous_valid: u64_at(payload, 40),
            preamble: u64_at(payload, 48),
            groups: (FIXED_BYTES..payload.len()).step_by(8).map(|at| u64_at(payload, at)).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_headers_come_back_and_strange_ones_are_refused() {
        assert_eq!(parse_name(&segment_name(255)), Name::Segment(255));
        assert_eq!(parse_name(&draft_name(255)), Name::Draft(255));
        for name in ["reserve", "00000000000000ff.wa", "FF.wal", "00000000000000FF.wal", "+0000000000000ff.wal"] {
            assert_eq!(parse_name(name.as_ref()), Name::Other, "{name}");
        }
        let identity = WalIdentity { cluster: u128::MAX - 5, node: 9 };
        let header = SegmentHeader { identity, previous: 1, previous_valid: 2, preamble: 3, groups: vec![4, 5] };
        let bytes = header.encode();
        assert_eq!(SegmentHeader::decode(&bytes), Ok(header));
        for cut in 4..bytes.len() {
            assert_eq!(SegmentHeader::decode(&bytes[..cut]), Err(HeaderError::Malformed));
        }
        let mut later = bytes.clone();
        later[0] = 2;
        assert_eq!(SegmentHeader::decode(&later), Err(HeaderError::Version(2)));
    }
}
