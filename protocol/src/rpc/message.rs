//! Requests and answers by kind. A request's body begins with its [`Caller`]; an answer has the kind of its request with
//! [`ANSWER`] set, or [`KIND_ERROR`] with an [`ErrorBody`](crate::error::ErrorBody).

use crate::model::catalog::{Definition, FeatureGroup};
use crate::model::view::FeatureView;
use crate::rows::read::ConfirmBy;
use crate::topology::map::{NodeInfo, ReplicaInfo};
use crate::wire::codec::{DecodeError, Reader, Wire};
use crate::wire::ids::{ClusterId, FeatureGroupId, LogIndex, MapVersion, NodeId, PartitionId, ReplicaId, ViewId};

pub use crate::rpc::operations::Kind;

/// The bit that is set in the kind of a response.
pub const ANSWER: u16 = 0x8000;
/// The kind of an error response.
pub const KIND_ERROR: u16 = 0xffff;

/// Identifies the sender of a request. The principal normally comes from the certificate. A gateway can name another
/// one to act on its behalf, which the node rejects unless the certificate allows it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Caller {
    /// The project on whose behalf the request is made, or empty. Reads append the view with [`Caller::by_view`].
    pub project: String,
    /// The principal, or empty to use the certificate's.
    pub principal: String,
}
crate::wire_struct!(Caller { project, principal });

/// Separates the project from the view. Names cannot contain it.
const VIEW_MARK: char = '#';

impl Caller {
    /// The same caller, reading through a view. Nodes without access control ignore the project field, so all nodes
    /// accept this form.
    #[must_use]
    pub fn by_view(&self, view: ViewId) -> Self {
        Self { project: format!("{}{VIEW_MARK}{}", self.project, view.0), principal: self.principal.clone() }
    }

    /// Appends the encoding of [`by_view`](Self::by_view) without allocating a `Caller`.
    pub fn put_by_view(&self, view: ViewId, out: &mut Vec<u8>) {
        let digits = view.0.checked_ilog10().unwrap_or(0) + 1;
        ((self.project.len() + VIEW_MARK.len_utf8()) as u32 + digits).put(out);
        out.extend_from_slice(self.project.as_bytes());
        out.extend_from_slice(VIEW_MARK.encode_utf8(&mut [0; 4]).as_bytes());
        out.extend((0..digits).rev().map(|at| b'0' + (view.0 / 10u64.pow(at) % 10) as u8));
        self.principal.put(out);
    }

    /// The project, and the view if one is named.
    pub fn behalf(&self) -> (&str, Option<ViewId>) {
        match self.project.rsplit_once(VIEW_MARK) {
            Some((project, view)) => (project, view.parse().ok().map(ViewId)),
            None => (&self.project, None),
        }
    }
}

/// Asks for a view by its full name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ViewRequest {
    /// The project that owns it.
    pub project: String,
    /// Its name.
    pub name: String,
    /// Its version.
    pub version: u32,
}
crate::wire_struct!(ViewRequest { project, name, version });

/// A view and the feature groups that it reads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ViewAnswer {
    /// The view.
    pub view: FeatureView,
    /// Its feature groups, without duplicates.
    pub groups: Vec<FeatureGroup>,
}
crate::wire_struct!(ViewAnswer { view, groups: list });

/// Asks for a feature group by its full name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupRequest {
    /// The project that owns it.
    pub project: String,
    /// Its name.
    pub name: String,
    /// Its version.
    pub version: u32,
}
crate::wire_struct!(GroupRequest { project, name, version });

/// Identifies a batch in a writer session. A session numbers its batches 1, 2, 3, … in each partition, and each number
/// is applied once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SessionStep {
    /// The session ID, which the writer chooses: a random number, or the hash of a load's name.
    pub session: u128,
    /// The batch's sequence number in this partition, from 1 and without gaps.
    pub sequence: u64,
}
crate::wire_struct!(SessionStep { session, sequence });

/// Writes a row batch to one partition, atomically.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WriteRequest<Batch = Vec<u8>> {
    /// The partition. Every key in the batch must be in its hash range.
    pub partition: PartitionId,
    /// The batch's session and sequence number. Without them, a retry may apply the batch twice.
    pub step: Option<SessionStep>,
    /// The bytes of a [`RowBatch`](crate::batch::RowBatch).
    pub batch: Batch,
}
crate::wire_struct!(WriteRequest { partition, step, batch });

impl WriteRequest<bytes::Bytes> {
    /// Like [`decode_request`], but shares the batch's bytes with `body` instead of copying them.
    pub fn of_body(body: &bytes::Bytes) -> Result<(Caller, Self), DecodeError> {
        let mut input = Reader::new(body);
        let (caller, (partition, step)) = Wire::get(&mut input)?;
        let length = input.count(1, "a batch")?;
        let batch = body.slice_ref(input.take(length, "a batch")?);
        input.finish()?;
        Ok((caller, Self { partition, step, batch }))
    }
}

/// The outcome of writing one row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum RowOutcome {
    /// It was written, or deleted.
    Applied,
    /// It was superseded: the key already has a newer row or a newer delete.
    Older,
}
crate::wire_enum!(RowOutcome { 0 => Applied, 1 => Older });

/// Acknowledges that a batch is durable on a quorum and applied on the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WriteAnswer {
    /// The batch's index in the partition's log.
    pub index: LogIndex,
    /// The incarnation of the partition set that `index` belongs to. The client adds the
    /// [timeline](crate::timeline::TimelineId::label).
    pub incarnation: u32,
    /// Rows written or deleted, apart from [unchecked](Self::unchecked) events.
    pub applied: u32,
    /// The indexes of the rows that were superseded by newer events, or were duplicate events.
    pub older: Vec<u32>,
    /// Whether the session had already applied this batch, so that this request changed nothing.
    pub repeated: bool,
}
crate::wire_struct!(WriteAnswer { index, incarnation, applied, older: list, repeated });

impl WriteAnswer {
    /// How many events of a batch of `rows` were counted although their keys could not check their IDs.
    pub fn unchecked(&self, rows: usize) -> usize {
        if self.repeated { 0 } else { rows.saturating_sub(self.applied as usize + self.older.len()) }
    }
}

/// Asks a partition's leader for the progress of a writer session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SessionRequest {
    /// The partition.
    pub partition: PartitionId,
    /// The session.
    pub session: u128,
}
crate::wire_struct!(SessionRequest { partition, session });

/// The progress of a writer session in one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SessionAnswer {
    /// The last applied sequence number, or 0 if there is none or the session has been evicted.
    pub last: u64,
    /// The log index of that batch.
    pub index: LogIndex,
}
crate::wire_struct!(SessionAnswer { last, index });

/// Asks a partition's leader for the most recently used writer session whose ID has a given upper half.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NewestSessionRequest {
    /// The partition.
    pub partition: PartitionId,
    /// The upper 64 bits of the session ID.
    pub upper_half: u64,
}
crate::wire_struct!(NewestSessionRequest { partition, upper_half });

/// The response to a [`NewestSessionRequest`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NewestSessionAnswer {
    /// The session ID, or `None` if there is no such session or it has been evicted.
    pub session: Option<u128>,
    /// The timestamp that the leader would give a write now, in microseconds since 1970-01-01T00:00:00Z.
    pub time_us: i64,
}
crate::wire_struct!(NewestSessionAnswer { session, time_us });

/// Adds definitions to the catalog, atomically.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApplyRequest {
    /// The definitions, each after those that it refers to.
    pub definitions: Vec<Definition>,
}
crate::wire_struct!(ApplyRequest { definitions: list });

/// Confirms that the catalog has the definitions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApplyAnswer {
    /// The metadata version after the change.
    pub version: MapVersion,
    /// How many definitions were new.
    pub created: u32,
    /// How many already existed with the same contents.
    pub unchanged: u32,
}
crate::wire_struct!(ApplyAnswer { version, created, unchanged });

/// The newest metadata version, confirmed by a quorum of the metadata group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VersionAnswer {
    /// The version.
    pub version: MapVersion,
}
crate::wire_struct!(VersionAnswer { version });

/// A node's status, as the node itself sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeStatus {
    /// Its ID, zone and address.
    pub node: NodeInfo,
    /// The version of its binary.
    pub build: String,
    /// Its metadata version.
    pub map_version: MapVersion,
    /// The cluster version, which determines the protocol and log features that all nodes support.
    pub cluster_version: u32,
    /// Its replicas, starting with the metadata replica.
    pub replicas: Vec<ReplicaStatus>,
    /// The replica moves in progress, according to this node's metadata.
    pub moves: Vec<MoveInfo>,
}
crate::wire_struct!(NodeStatus { node, build, map_version, cluster_version, replicas: list, moves: list });

/// The status of one replica, as its node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaStatus {
    /// The partition.
    pub partition: PartitionId,
    /// The leader, as far as this replica knows.
    pub leader: Option<NodeId>,
    /// The term of the leader that it follows.
    pub term: u64,
    /// The last index in its log.
    pub last: LogIndex,
    /// The last index that it knows to be committed.
    pub committed: LogIndex,
    /// The last index applied.
    pub applied: LogIndex,
    /// Rows in memory.
    pub rows: u64,
    /// Bytes in memory.
    pub bytes: u64,
    /// A description of why it is not serving, or of what is wrong with the data that it serves. Empty if it is
    /// healthy.
    pub trouble: String,
}
crate::wire_struct!(ReplicaStatus { partition, leader, term, last, committed, applied, rows, bytes, trouble });

/// A breakdown of replica memory. `rows` and `tombstones` are counts, and the other fields are bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MemoryUse {
    /// The number of rows, excluding tombstones.
    pub rows: u64,
    /// The number of tombstones.
    pub tombstones: u64,
    /// Inline keys, and references to keys in arenas.
    pub keys: u64,
    /// Index segments and directories.
    pub index: u64,
    /// Event times, validity bits and values in column groups.
    pub lanes: u64,
    /// Values and keys of variable length in arenas.
    pub arena: u64,
    /// Dictionaries of repeated strings. The strings themselves are in the arena.
    pub dictionaries: u64,
    /// Rows and slots that are free, or that await reclamation after readers and snapshots finish.
    pub dead: u64,
    /// Everything other than rows: definitions, sessions, lists and the unused ends of slabs.
    pub overhead: u64,
    /// The sum of the fields from `keys` to `overhead`.
    pub total: u64,
    /// The size that counts toward the partition size limit. It is the same on all replicas of a partition.
    pub logical_bytes: u64,
}
crate::wire_struct!(MemoryUse {
    rows,
    tombstones,
    keys,
    index,
    lanes,
    arena,
    dictionaries,
    dead,
    overhead,
    total,
    logical_bytes,
});

/// The memory that a node uses for rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeMemory {
    /// The memory of each feature group across the node's replicas, sorted by ID.
    pub groups: Vec<GroupMemory>,
    /// The memory that feature groups share within a partition, across the node's replicas: free arena slots and those
    /// that await reclamation, sessions and lists.
    pub shared: MemoryUse,
    /// The memory of each replica, sorted by partition.
    pub partitions: Vec<PartitionMemory>,
}
crate::wire_struct!(NodeMemory { groups: list, shared, partitions: list });

/// The memory of one feature group on a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupMemory {
    /// The feature group.
    pub group: FeatureGroupId,
    /// `project/name@version`.
    pub name: String,
    /// The breakdown, excluding shared memory.
    pub used: MemoryUse,
}
crate::wire_struct!(GroupMemory { group, name, used });

/// The memory of one replica, and its size limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartitionMemory {
    /// The partition.
    pub partition: PartitionId,
    /// Bytes in memory.
    pub total: u64,
    /// The size that counts toward the partition size limit.
    pub logical_bytes: u64,
    /// The partition size limit, if there is one.
    pub logical_bytes_max: Option<u64>,
}
crate::wire_struct!(PartitionMemory { partition, total, logical_bytes, logical_bytes_max });

/// Asks a replica for its digests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DigestRequest {
    /// The partition.
    pub partition: PartitionId,
}
crate::wire_struct!(DigestRequest { partition });

/// The digests of one replica at one log index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DigestAnswer {
    /// The applied index at which they were computed.
    pub applied: LogIndex,
    /// The logical digest of each feature group, sorted by ID.
    pub groups: Vec<(FeatureGroupId, u128)>,
    /// The number of rows in all feature groups.
    pub rows: u64,
}
crate::wire_struct!(DigestAnswer { applied, groups: list, rows });

/// A node's request to join the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinRequest {
    /// The cluster to join.
    pub cluster: ClusterId,
    /// The joining node.
    pub node: NodeInfo,
    /// The lowest and highest cluster version that it supports.
    pub versions: (u32, u32),
}
crate::wire_struct!(JoinRequest { cluster, node, versions });

/// A batched ReadIndex request. It asks a leader for commit indexes that cover every write acknowledged before the
/// request arrived.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BarrierRequest {
    /// How the leader must confirm its leadership.
    pub by: ConfirmBy,
    /// The partitions.
    pub partitions: Vec<PartitionId>,
}
crate::wire_struct!(BarrierRequest { by, partitions: list });

/// The response to a [`ReadIndexRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BarrierAnswer {
    /// The confirmed commit index of each partition, in request order. `None` if the node is not the leader or could
    /// not confirm it.
    pub committed: Vec<Option<LogIndex>>,
}
crate::wire_struct!(BarrierAnswer { committed: list });

/// The stage of a replica move. Stages only advance, and a move can be aborted only during [`MoveStage::Adding`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum MoveStage {
    /// The new replica is added as a learner and catches up.
    Adding,
    /// The new replica replaces the old one as a voter.
    Switching,
}
crate::wire_enum!(MoveStage { 1 => Adding, 2 => Switching });

/// A replica move, which replaces one replica of a partition with another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MoveInfo {
    /// The partition.
    pub partition: PartitionId,
    /// The outgoing replica.
    pub from: ReplicaInfo,
    /// The incoming replica, in the same zone. It is on the same node if that node's data was lost or discarded.
    pub to: ReplicaInfo,
    /// The current stage.
    pub stage: MoveStage,
}
crate::wire_struct!(MoveInfo { partition, from, to, stage });

/// Replaces one replica of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplaceReplica {
    /// The partition.
    pub partition: PartitionId,
    /// The replica to replace. It is identified by ID, so that a retry cannot replace a second one.
    pub replica: ReplicaId,
    /// The destination node, in the same zone. Use the current node to rebuild the replica in place.
    pub to: NodeId,
}
crate::wire_struct!(ReplaceReplica { partition, replica, to });

/// Discards a node's data. The cluster accepts the next data directory that joins with this node ID, and rebuilds all
/// of the node's replicas there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplaceNode {
    /// The node.
    pub node: NodeId,
    /// The data directory to discard, as the cluster map has it. This keeps a retry from discarding the replacement.
    pub incarnation: u64,
}
crate::wire_struct!(ReplaceNode { node, incarnation });

/// Aborts a move that is still in [`MoveStage::Adding`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AbortMove {
    /// The partition.
    pub partition: PartitionId,
    /// The incoming replica.
    pub replica: ReplicaId,
}
crate::wire_struct!(AbortMove { partition, replica });

/// A change to replica placement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PlacementRequest {
    /// Replaces one replica.
    Replica(ReplaceReplica),
    /// Replaces all replicas of a node that has lost its data.
    Node(ReplaceNode),
    /// Aborts a move.
    Abort(AbortMove),
}
crate::wire_enum!(PlacementRequest { 1 => Replica(x), 2 => Node(x), 3 => Abort(x) });

/// Confirms that the metadata group has accepted the change. Moves continue in the background.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlacementAnswer {
    /// The metadata version that includes the change.
    pub version: MapVersion,
    /// The moves that were started or aborted, or were already in progress.
    pub moves: Vec<MoveInfo>,
}
crate::wire_struct!(PlacementAnswer { version, moves: list });

/// A step of a move that the partition's leader has completed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MoveStep {
    /// The new replica is a learner and has caught up.
    CaughtUp,
    /// The membership change that replaces the old voter with the new replica is committed.
    Switched,
}
crate::wire_enum!(MoveStep { 1 => CaughtUp, 2 => Switched });

/// Reports the progress of a move to the metadata group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MoveReport {
    /// The partition.
    pub partition: PartitionId,
    /// The new replica.
    pub replica: ReplicaId,
    /// The completed step.
    pub step: MoveStep,
}
crate::wire_struct!(MoveReport { partition, replica, step });

/// Asks a partition's leader whether the other voters have all of the partition's data, so that the data of this
/// stopped voter can be discarded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SpareRequest {
    /// The partition.
    pub partition: PartitionId,
    /// The stopped voter.
    pub replica: ReplicaId,
}
crate::wire_struct!(SpareRequest { partition, replica });

/// A node's memory usage and limit, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RoomAnswer {
    /// The limit above which the node rejects writes, or 0 if there is none.
    pub max: u64,
    /// The usage that counts toward the limit.
    pub used: u64,
    /// The private memory of the process: `used`, plus free memory that it keeps for new rows.
    pub own: u64,
    /// Pages of mapped files, which the operating system can reclaim.
    pub mapped: u64,
    /// The part of `own` that holds rows, across all replicas.
    pub rows: u64,
    /// The log entries that are retained for followers.
    pub log: u64,
}
crate::wire_struct!(RoomAnswer { max, used, own, mapped, rows, log });

/// A node's wall clock time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockAnswer {
    /// Microseconds since 1970-01-01T00:00:00Z.
    pub wall_us: i64,
}
crate::wire_struct!(ClockAnswer { wall_us });

/// Introduces a node to a peer before the cluster is formed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HelloRequest {
    /// The sender.
    pub node: NodeInfo,
}
crate::wire_struct!(HelloRequest { node });

/// The response to a [`HelloRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HelloAnswer {
    /// The responding node.
    pub node: NodeInfo,
    /// The replicas of the metadata group as far as the node knows, or empty if no cluster has been formed.
    pub formed: Vec<ReplicaInfo>,
}
crate::wire_struct!(HelloAnswer { node, formed: list });

/// The durable end of a data directory's write-ahead log. It never decreases, and it advances with every vote or entry
/// that the node acknowledges.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct LogHeight {
    /// The number of the newest segment.
    pub segment: u64,
    /// The byte offset in that segment.
    pub offset: u64,
}
crate::wire_struct!(LogHeight { segment, offset });

impl std::fmt::Display for LogHeight {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}", self.segment, self.offset)
    }
}

/// Detects disk rollbacks. A node reports the durable end of its write-ahead log to a peer, and asks for the highest
/// position that the peer has seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WitnessRequest {
    /// The ID of the sender's data directory.
    pub incarnation: u64,
    /// The durable end of the sender's write-ahead log.
    pub height: LogHeight,
}
crate::wire_struct!(WitnessRequest { incarnation, height });

/// The response to a [`RollbackCheckRequest`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WitnessAnswer {
    /// The highest position that the peer has seen for this data directory, including the one in the request.
    pub seen: LogHeight,
}
crate::wire_struct!(WitnessAnswer { seen });

/// Asks for the full cluster metadata, if it is newer than the sender's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WatchRequest {
    /// The sender's metadata version.
    pub known: MapVersion,
}
crate::wire_struct!(WatchRequest { known });

/// Asks for the changes to the cluster metadata since a version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FollowRequest {
    /// The sender's metadata version.
    pub known: MapVersion,
    /// To continue a response that has several chunks: its target version, and the offset of the next byte.
    pub piece: Option<(MapVersion, u64)>,
}
crate::wire_struct!(FollowRequest { known, piece });

/// One chunk of a metadata delta. The delta's encoding is opaque to this crate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FollowAnswer {
    /// The version that the delta applies to. It is the sender's, or 0 (empty metadata) if the node no longer has that
    /// version.
    pub from: MapVersion,
    /// The version that results from the delta.
    pub to: MapVersion,
    /// The size of the whole delta.
    pub total: u64,
    /// The offset of this chunk. It is 0 when a transfer starts or restarts.
    pub at: u64,
    /// The chunk.
    pub bytes: Vec<u8>,
}
crate::wire_struct!(FollowAnswer { from, to, total, at, bytes });

/// Encodes the body of a request: the caller, followed by the request.
pub fn encode_request<T: Wire>(caller: &Caller, request: &T) -> Vec<u8> {
    let mut out = Vec::new();
    caller.put(&mut out);
    request.put(&mut out);
    out
}

/// Decodes the body of a request.
pub fn decode_request<T: Wire>(body: &[u8]) -> Result<(Caller, T), DecodeError> {
    let mut input = Reader::new(body);
    let caller = Caller::get(&mut input)?;
    let request = T::get(&mut input)?;
    input.finish()?;
    Ok((caller, request))
}

/// An empty body.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Empty;

impl Wire for Empty {
    fn put(&self, _out: &mut Vec<u8>) {}
    fn get(_input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_come_back_with_their_caller() {
        let caller = Caller { project: "shop".into(), principal: "ranker".into() };
        let request = WriteRequest {
            partition: PartitionId(2),
            step: Some(SessionStep { session: 7, sequence: 1 }),
            batch: vec![1, 2, 3],
        };
        let bytes = encode_request(&caller, &request);
        assert_eq!(decode_request::<WriteRequest>(&bytes).unwrap(), (caller, request));
        for cut in 0..bytes.len() {
            assert!(decode_request::<WriteRequest>(&bytes[..cut]).is_err());
        }
    }
}
