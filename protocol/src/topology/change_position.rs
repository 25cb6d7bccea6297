//! A consumer's position in the change stream of a feature group. Callers treat it as an opaque token.
//!
//! A position has one log index for each range of key hashes, and each range belongs to one partition. After a split or
//! merge, the position moves to the target partitions once all source partitions have been read up to their seals.

use crate::topology::map::PartitionSet;
use crate::topology::repartition::{Part, Repartition};
use crate::wire::codec::{DecodeError, Reader, Wire, get_list, put_list};
use crate::wire::ids::{ClusterId, FeatureGroupId, LogIndex, PartitionId};

/// The version of the token's encoding.
const VERSION: u8 = 1;

/// A position in the change stream of one feature group. Save it with [`Wire::to_bytes`] and restore it with
/// [`Wire::from_bytes`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangePosition {
    /// The cluster.
    pub cluster: ClusterId,
    /// The feature group.
    pub group: FeatureGroupId,
    /// The incarnation of the feature group's partition set. Log indexes of different incarnations are not comparable.
    /// The upper bits hold the [timeline](Self::timeline).
    pub incarnation: u32,
    /// The hash ranges in ascending order. The first starts at hash 0.
    pub ranges: Vec<RangePosition>,
}

/// The position within one range of key hashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RangePosition {
    /// The smallest hash in the range. The range ends where the next one starts.
    pub first_hash: u64,
    /// The partition whose log is read.
    pub partition: PartitionId,
    /// All changes up to and including this index have been delivered.
    pub index: LogIndex,
}
crate::wire_struct!(RangePosition { first_hash, partition, index });

impl RangePosition {
    fn at(part: &Part, index: LogIndex) -> Self {
        Self { first_hash: part.first_hash, partition: part.partition, index }
    }
}

impl ChangePosition {
    /// The position before the first change of a feature group in this partition set.
    pub fn start(cluster: ClusterId, group: FeatureGroupId, set: &PartitionSet) -> Self {
        let index = LogIndex(0);
        let ranges =
            set.partitions.iter().map(|of| RangePosition { first_hash: of.first_hash, partition: of.id, index });
        Self { cluster, group, incarnation: set.incarnation, ranges: ranges.collect() }
    }

    /// The position as clients from before cluster version 15 accept it. No client can tell if it was rolled back.
    #[must_use]
    pub fn without_timeline(&self) -> Self {
        Self { incarnation: self.set_incarnation(), ..self.clone() }
    }

    /// Moves to the targets of a repartition, if that has switched and the position is in all of its sources. Returns
    /// whether it moved.
    pub fn pass(&mut self, repartition: &Repartition) -> bool {
        let begin = |target: &Part| RangePosition::at(target, target.index);
        repartition.has_switched() && self.replace(repartition.source_parts(), repartition.targets.iter().map(begin))
    }

    /// Moves back to the start of the logs that existed before these repartitions, which are ordered oldest first.
    pub fn rewind(&mut self, repartitions: &[Repartition]) {
        for repartition in repartitions.iter().rev() {
            let sources = repartition.source_parts().map(|source| RangePosition::at(source, LogIndex(0)));
            self.replace(repartition.targets.iter(), sources);
        }
    }

    /// Checks that these repartitions, ordered oldest first, lead from this position's logs to those of `other`.
    pub fn check_leads_to(&self, other: &Self, repartitions: &[Repartition]) -> Result<(), DecodeError> {
        let mut later = self.clone();
        repartitions.iter().for_each(|repartition| _ = later.pass(repartition));
        later.check_fits(other)
    }

    /// Whether all keys are at or after another position of the same feature group.
    pub fn has_reached(&self, other: &Self) -> bool {
        (0..self.ranges.len()).all(|at| self.range_has_reached(at, other))
    }

    /// The same for one range. Partitions that replace others have higher IDs.
    pub fn range_has_reached(&self, at: usize, other: &Self) -> bool {
        let (range, next) = (self.ranges[at], self.ranges.get(at + 1));
        let first = other.ranges.partition_point(|of| of.first_hash <= range.first_hash).saturating_sub(1);
        let overlapping = other.ranges[first..].iter();
        overlapping
            .take_while(|of| next.is_none_or(|next| of.first_hash < next.first_hash))
            .all(|of| (range.partition, range.index) >= (of.partition, of.index))
    }

    fn replace<'p>(&mut self, old: impl Iterator<Item = &'p Part>, new: impl Iterator<Item = RangePosition>) -> bool {
        let old: Vec<PartitionId> = old.map(|part| part.partition).collect();
        let is_old = |ranges: &[RangePosition]| ranges.iter().map(|range| &range.partition).eq(&old);
        let Some(at) = self.ranges.windows(old.len().max(1)).position(is_old) else { return false };
        self.ranges.splice(at..at + old.len(), new);
        true
    }

    /// Checks that both positions refer to the same logs.
    pub fn check_fits(&self, other: &Self) -> Result<(), DecodeError> {
        let describe = |of: &Self| {
            format!("feature group {} of cluster {}, incarnation {}", of.group, of.cluster, of.set_incarnation())
        };
        if describe(self) != describe(other) {
            return Err(DecodeError::invalid("the position's source", describe(self), describe(other)));
        }
        let log = |range: &RangePosition| (range.first_hash, range.partition);
        match self.ranges.iter().map(log).eq(other.ranges.iter().map(log)) {
            true => Ok(()),
            false => Err(DecodeError::invalid(
                "the position's partition list",
                "different",
                "the feature group's partitions",
            )),
        }
    }
}

impl Wire for ChangePosition {
    fn put(&self, out: &mut Vec<u8>) {
        let start = out.len();
        (VERSION, (self.cluster, (self.group, self.incarnation))).put(out);
        put_list(&self.ranges, out);
        // Users store the token in their own files, and a corrupt index would silently skip changes.
        crc32fast::hash(&out[start..]).put(out);
    }

    fn get(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let version = u8::get(input)?;
        if version != VERSION {
            return Err(DecodeError::invalid("a position's version", version, VERSION));
        }
        let (cluster, (group, incarnation)) = Wire::get(input)?;
        let position = Self { cluster, group, incarnation, ranges: get_list(input, "ranges")? };
        match position.to_bytes().ends_with(input.take(4, "checksum")?) {
            true => Ok(position),
            false => {
                Err(DecodeError::invalid("a position's checksum", "wrong", "a checksum that matches its contents"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_position_round_trips_and_a_corrupt_or_foreign_one_is_rejected() {
        let ranges = vec![RangePosition { first_hash: 0, partition: PartitionId(3), index: LogIndex(9) }];
        let position = ChangePosition { cluster: ClusterId(1), group: FeatureGroupId(7), incarnation: 0, ranges };
        let bytes = position.to_bytes();
        assert_eq!(ChangePosition::from_bytes(&bytes).as_ref(), Ok(&position));
        for bit in 0..bytes.len() * 8 {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(ChangePosition::from_bytes(&damaged).is_err(), "{bit}");
        }
        for other in [
            ChangePosition { cluster: ClusterId(2), ..position.clone() },
            ChangePosition { group: FeatureGroupId(8), ..position.clone() },
            ChangePosition { incarnation: 1, ..position.clone() },
            ChangePosition { ranges: Vec::new(), ..position.clone() },
        ] {
            assert!(other.check_fits(&position).is_err(), "{other:?}");
        }
    }
}
