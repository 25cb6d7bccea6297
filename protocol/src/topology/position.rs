//! The position of a read or write: a log index for each of some partitions. Callers treat it as an opaque token.

use crate::topology::timeline::TimelineId;
use crate::wire::codec::{DecodeError, Reader, Wire, get_list, put_list};
use crate::wire::ids::{LogIndex, PartitionId, PartitionSetId};

/// The version of the token's encoding.
const POSITION_VERSION: u8 = 1;
/// An encoded part with this set gives the timeline of the parts after it. Older releases ignore unknown sets.
const TIMELINE_MARKER: PartitionSetId = PartitionSetId(u64::MAX);

/// The position in one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PartitionPosition {
    /// The partition set.
    pub set: PartitionSetId,
    /// Increases with each restore or unsafe recovery. Positions of different incarnations are not comparable. The
    /// upper bits hold the [timeline](Self::timeline).
    pub incarnation: u32,
    /// The partition.
    pub partition: PartitionId,
    /// Everything up to this index is covered.
    pub index: LogIndex,
}
crate::wire_struct!(PartitionPosition { set, incarnation, partition, index });

/// Positions of several partitions, sorted, each partition once.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Position {
    parts: Vec<PartitionPosition>,
}

impl Position {
    /// An empty position.
    pub fn new() -> Self {
        Self::default()
    }

    /// Advances the position in one partition. A lower index has no effect.
    pub fn raise(&mut self, part: PartitionPosition) {
        let key = |p: &PartitionPosition| (p.set, p.incarnation, p.partition);
        match self.parts.binary_search_by_key(&key(&part), key) {
            Ok(at) => self.parts[at].index = self.parts[at].index.max(part.index),
            Err(at) => self.parts.insert(at, part),
        }
    }

    /// The index for a partition, or 0 if the position does not cover it.
    pub fn index_of(&self, partition: PartitionId) -> LogIndex {
        self.parts.iter().filter(|p| p.partition == partition).map(|p| p.index).max().unwrap_or_default()
    }

    /// All parts, sorted.
    pub fn parts(&self) -> &[PartitionPosition] {
        &self.parts
    }
}

impl Wire for Position {
    fn put(&self, out: &mut Vec<u8>) {
        POSITION_VERSION.put(out);
        let (mut encoded, mut timeline) = (Vec::with_capacity(self.parts.len() + 1), TimelineId::NONE);
        for part in &self.parts {
            if std::mem::replace(&mut timeline, part.timeline()) != timeline {
                let (incarnation, partition, index) = (timeline.label(0), PartitionId(0), LogIndex(0));
                encoded.push(PartitionPosition { set: TIMELINE_MARKER, incarnation, partition, index });
            }
            encoded.push(PartitionPosition { incarnation: part.set_incarnation(), ..*part });
        }
        put_list(&encoded, out);
    }
    fn get(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let version = u8::get(input)?;
        if version != POSITION_VERSION {
            return Err(DecodeError::invalid("a position's version", version, POSITION_VERSION));
        }
        let (mut position, mut timeline) = (Self::new(), TimelineId::NONE);
        for part in get_list::<PartitionPosition>(input, "positions")? {
            match part.set {
                TIMELINE_MARKER => timeline = part.timeline(),
                _ => position.raise(PartitionPosition { incarnation: timeline.label(part.incarnation), ..part }),
            }
        }
        Ok(position)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_only_advances_and_round_trips() {
        let part = |partition, index| PartitionPosition {
            set: PartitionSetId(1),
            incarnation: 0,
            partition: PartitionId(partition),
            index: LogIndex(index),
        };
        let mut position = Position::new();
        [part(3, 7), part(2, 5), part(3, 6)].into_iter().for_each(|p| position.raise(p));
        assert_eq!(position.parts(), [part(2, 5), part(3, 7)]);
        assert_eq!(position.index_of(PartitionId(9)), LogIndex(0));
        assert_eq!(Position::from_bytes(&position.to_bytes()).unwrap(), position);
        assert!(Position::from_bytes(&[9, 0, 0, 0, 0]).is_err());

        position.raise(PartitionPosition { incarnation: TimelineId::from_bits(77).label(0), ..part(2, 8) });
        let bytes = position.to_bytes();
        assert_eq!(Position::from_bytes(&bytes).unwrap(), position);
        let mut as_released: Vec<PartitionPosition> = get_list(&mut Reader::new(&bytes[1..]), "parts").unwrap();
        as_released.retain(|part| part.set == PartitionSetId(1));
        assert_eq!(as_released, [part(2, 5), part(3, 7), part(2, 8)]);
    }
}
