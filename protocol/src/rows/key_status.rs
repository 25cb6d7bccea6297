//! Key status: whether a key has a row, a tombstone or neither. Clients use it to explain why a row is missing, or why
//! a write had no effect.

use crate::values::key::KeyBlock;
use crate::wire::ids::{FeatureGroupId, PartitionId};

/// Asks the leader of a partition for the status of some keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyStatusRequest {
    /// The partition.
    pub partition: PartitionId,
    /// The feature group.
    pub group: FeatureGroupId,
    /// Canonical keys.
    pub keys: KeyBlock,
}
crate::wire_struct!(KeyStatusRequest { partition, group, keys });

/// The response to a [`KeyStatusRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyStatusAnswer {
    /// The status of each key, in request order.
    pub fates: Vec<KeyStatus>,
    /// The partition time, in microseconds since 1970-01-01T00:00:00Z. It determines which rows have expired.
    pub time_us: i64,
}
crate::wire_struct!(KeyStatusAnswer { fates: list, time_us });

/// What a partition stores for a key of a feature group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyStatus {
    /// Neither a row nor a tombstone.
    None,
    /// A row, which may have expired, with its event time in microseconds since 1970-01-01T00:00:00Z.
    Row(i64),
    /// A tombstone.
    Deleted(Deletion),
}
// Error messages keep the name that released versions use.
crate::wire_enum!(KeyStatus as "KeyFate", { 0 => None, 1 => Row(x), 2 => Deleted(x) });

/// A tombstone. Times are in microseconds since 1970-01-01T00:00:00Z.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Deletion {
    /// The event time of the delete. Older events cannot recreate the row.
    pub event_time: i64,
    /// When the tombstone expires. After that, any event recreates the row.
    pub until_us: i64,
}
crate::wire_struct!(Deletion { event_time, until_us });

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::codec::Wire;

    #[test]
    fn key_statuses_round_trip() {
        let deletion = Deletion { event_time: -5, until_us: i64::MAX };
        let fates = vec![KeyStatus::None, KeyStatus::Row(7), KeyStatus::Deleted(deletion)];
        let answer = KeyStatusAnswer { fates, time_us: 9 };
        assert_eq!(KeyStatusAnswer::from_bytes(&answer.to_bytes()), Ok(answer));
    }
}
