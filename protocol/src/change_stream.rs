//! The messages of the change stream: batches out of the logs of a node's replicas, and the followers for whom logs are held.

use crate::batch::RowBatch;
use crate::change_position::ChangePosition;
use crate::codec::{DecodeError, Reader, Wire, put_bytes};
use crate::ids::{FeatureGroupId, LogIndex, MapVersion, PartitionId};

/// An answer takes no further batch once it has so many bytes: reads wait for no more than the copying of that.
pub const CHANGES_BYTES_MAX: usize = 1 << 20;
/// How long a node keeps a request that it has nothing for. A node that has gone silent is noticed no sooner.
pub const CHANGES_WAIT_MS_MAX: u32 = 1_000;
/// Registered followers of a cluster: all travel with each change of the root state.
pub const FOLLOWERS_MAX: usize = 1_024;
/// Those of one group, so that it does not take the places of all.
pub const GROUP_FOLLOWERS_MAX: usize = 16;
/// What a follower may have a node hold: as much as a node holds for all. Logs are in memory, and a start reads them.
pub const HOLD_BYTES_MAX: u64 = 1 << 30;

/// Asks a node for the batches of a group in some of its replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangesRequest {
    /// The group.
    pub group: FeatureGroupId,
    /// The incarnation of its set that the indices are of.
    pub incarnation: u32,
    /// How long the node waits if there is nothing; more counts as [`CHANGES_WAIT_MS_MAX`].
    pub wait_ms: u32,
    /// Partitions, each once, with the last index that the asker has; without one it asks where the log is now.
    pub after: Vec<(PartitionId, Option<LogIndex>)>,
}
crate::wire_struct!(ChangesRequest { group, incarnation, wait_ms, after: list });

/// What a node has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangesAnswer {
    /// For each partition of the request, in its order.
    pub partitions: Vec<PartitionChanges>,
}
crate::wire_struct!(ChangesAnswer { partitions: list });

/// What one replica has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PartitionChanges {
    /// What follows the asker's index.
    Found(Stretch),
    /// It can tell what follows this index, which is beyond the asker's. Another replica may have more.
    Gone(LogIndex),
    /// It is not there, has halted, or may be far behind.
    Unavailable,
}
crate::wire_enum!(PartitionChanges { 1 => Found(x), 2 => Gone(x), 3 => Unavailable });

/// All batches of a group that were applied in a stretch of a log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stretch {
    /// The last index of the stretch.
    pub through: LogIndex,
    /// Ascending.
    pub batches: Vec<LoggedBatch>,
}
crate::wire_struct!(Stretch { through, batches: list });

/// A batch that was committed and applied.
#[derive(Debug, Clone)]
pub struct LoggedBatch {
    /// Its place in its partition's log, as its writer was told.
    pub index: LogIndex,
    /// The leader's time when it took the batch, microseconds since 1970-01-01T00:00:00Z.
    pub stamp_us: i64,
    /// The rows, as they were written.
    pub rows: RowBatch,
}

impl PartialEq for LoggedBatch {
    fn eq(&self, other: &Self) -> bool {
        (self.index, self.stamp_us, self.rows.bytes()) == (other.index, other.stamp_us, other.rows.bytes())
    }
}

impl Eq for LoggedBatch {}

impl Wire for LoggedBatch {
    fn put(&self, out: &mut Vec<u8>) {
        (self.index, self.stamp_us).put(out);
        put_bytes(self.rows.bytes(), out);
    }
    fn get(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let (index, stamp_us) = Wire::get(input)?;
        Ok(Self { index, stamp_us, rows: RowBatch::parse(Vec::<u8>::get(input)?.into())? })
    }
}

/// Somebody for whom the logs of a group's partitions are held.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Follower {
    /// Its number; one that is registered again after its removal has another.
    pub id: u64,
    /// The group.
    pub group: FeatureGroupId,
    /// Its name among the followers of the group.
    pub name: String,
    /// Who registered it.
    pub owner: String,
    /// Bytes of log that each node holds for it at the most.
    pub hold_bytes: u64,
}
crate::wire_struct!(Follower { id, group, name, owner, hold_bytes });

/// Registers a follower, gives it another size, or removes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegisterRequest {
    /// The group.
    pub group: FeatureGroupId,
    /// The follower.
    pub name: String,
    /// 1 to [`HOLD_BYTES_MAX`]; `None` removes it.
    pub hold_bytes: Option<u64>,
}
crate::wire_struct!(RegisterRequest { group, name, hold_bytes });

/// The followers of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FollowersAnswer {
    /// The version of the map that has them.
    pub version: MapVersion,
    /// The oldest first.
    pub followers: Vec<Follower>,
}
crate::wire_struct!(FollowersAnswer { version, followers: list });

/// Tells a node what a follower will not ask for again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReleaseRequest {
    /// The follower.
    pub name: String,
    /// All up to here.
    pub position: ChangePosition,
}
crate::wire_struct!(ReleaseRequest { name, position });
