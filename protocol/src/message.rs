//! Requests and answers by kind. A request's body begins with its [`Caller`]; an answer has the kind of its request with
//! [`ANSWER`] set, or [`KIND_ERROR`] with an [`ErrorBody`](crate::error::ErrorBody).

use crate::catalog::{Definition, FeatureGroup, FeatureView};
use crate::codec::{DecodeError, Reader, Wire};
use crate::ids::{ClusterId, FeatureGroupId, LogIndex, MapVersion, NodeId, PartitionId, ReplicaId, ViewId};
use crate::map::{NodeInfo, ReplicaInfo};
use crate::read::ConfirmBy;

pub use crate::operations::Kind;

/// Set in the kind of an answer.
pub const ANSWER: u16 = 0x8000;
/// The kind of an answer that is an error.
pub const KIND_ERROR: u16 = 0xffff;

/// Who asks. The principal is what the certificate says; it is repeated here so that a gateway can act for somebody, and
/// refused if the certificate does not allow that.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Caller {
    /// The project on whose behalf the request is made; empty if none. In a read the view follows: [`Caller::by_view`].
    pub project: String,
    /// The principal; empty for that of the certificate.
    pub principal: String,
}
crate::wire_struct!(Caller { project, principal });

/// Stands between project and view; no name has it.
const VIEW_MARK: char = '#';

impl Caller {
    /// The same one, reading by a view. Nodes that know no rights pass over the project, so one message is good for all nodes.
    #[must_use]
    pub fn by_view(&self, view: ViewId) -> Self {
        Self { project: format!("{}{VIEW_MARK}{}", self.project, view.0), principal: self.principal.clone() }
    }

    /// Appends the bytes of [`by_view`](Self::by_view), without making it.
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

/// A view and all groups it reads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ViewAnswer {
    /// The view.
    pub view: FeatureView,
    /// Its groups, each once.
    pub groups: Vec<FeatureGroup>,
}
crate::wire_struct!(ViewAnswer { view, groups: list });

/// Asks for a group by its full name.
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

/// A place in a writer session: batches of a session carry 1, 2, 3, … in each partition, and each is applied once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SessionStep {
    /// The session, chosen by the writer: a random number, or the hash of a load's name.
    pub session: u128,
    /// The batch's number in this partition, from 1, without gaps.
    pub sequence: u64,
}
crate::wire_struct!(SessionStep { session, sequence });

/// A row batch for one partition. It is applied whole or not at all.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WriteRequest<Batch = Vec<u8>> {
    /// The partition; every key of the batch must lie in its range.
    pub partition: PartitionId,
    /// Its place in a writer session; without one the batch may be applied twice if the writer sends it again.
    pub step: Option<SessionStep>,
    /// The bytes of a [`RowBatch`](crate::batch::RowBatch).
    pub batch: Batch,
}
crate::wire_struct!(WriteRequest { partition, step, batch });

impl WriteRequest<bytes::Bytes> {
    /// As [`decode_request`], with the batch left where it lies.
    pub fn of_body(body: &bytes::Bytes) -> Result<(Caller, Self), DecodeError> {
        let mut input = Reader::new(body);
        let (caller, (partition, step)) = Wire::get(&mut input)?;
        let length = input.count(1, "a batch")?;
        let batch = body.slice_ref(input.take(length, "a batch")?);
        input.finish()?;
        Ok((caller, Self { partition, step, batch }))
    }
}

/// What became of a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum RowOutcome {
    /// It was written, or deleted.
    Applied,
    /// The row that was there has a newer event, or the key was deleted by a newer event.
    Older,
}
crate::wire_enum!(RowOutcome { 0 => Applied, 1 => Older });

/// The batch is durable on a quorum and applied on the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WriteAnswer {
    /// Its place in the partition's log.
    pub index: LogIndex,
    /// The incarnation of the partition set that `index` belongs to. The client adds the
    /// [timeline](crate::timeline::TimelineId::label).
    pub incarnation: u32,
    /// Rows written or deleted, apart from [unchecked](Self::unchecked) events.
    pub applied: u32,
    /// Places of the rows that were older than what was there, or duplicate events.
    pub older: Vec<u32>,
    /// Whether the session had this batch already, so that nothing was done now.
    pub repeated: bool,
}
crate::wire_struct!(WriteAnswer { index, incarnation, applied, older: list, repeated });

impl WriteAnswer {
    /// How many events of a batch of `rows` were counted although their keys could not check their IDs.
    pub fn unchecked(&self, rows: usize) -> usize {
        if self.repeated { 0 } else { rows.saturating_sub(self.applied as usize + self.older.len()) }
    }
}

/// Asks the partition's leader how far a writer session has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SessionRequest {
    /// The partition.
    pub partition: PartitionId,
    /// The session.
    pub session: u128,
}
crate::wire_struct!(SessionRequest { partition, session });

/// How far a writer session has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SessionAnswer {
    /// The last sequence applied; 0 if none, or if the session has been forgotten.
    pub last: u64,
    /// The place in the log of that batch.
    pub index: LogIndex,
}
crate::wire_struct!(SessionAnswer { last, index });

/// Asks the partition's leader which writer session was used last, of those whose numbers have this upper half.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NewestSessionRequest {
    /// The partition.
    pub partition: PartitionId,
    /// The upper 64 bits of the numbers.
    pub upper_half: u64,
}
crate::wire_struct!(NewestSessionRequest { partition, upper_half });

/// The writer session that was used last.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NewestSessionAnswer {
    /// Its number; `None` if there is none, or if it has been forgotten.
    pub session: Option<u128>,
    /// What the leader would stamp a write with, microseconds since 1970-01-01T00:00:00Z.
    pub time_us: i64,
}
crate::wire_struct!(NewestSessionAnswer { session, time_us });

/// Definitions, taken all or none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApplyRequest {
    /// In the order in which they may refer to each other.
    pub definitions: Vec<Definition>,
}
crate::wire_struct!(ApplyRequest { definitions: list });

/// The catalog holds the definitions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApplyAnswer {
    /// The version of map and catalog after the change.
    pub version: MapVersion,
    /// How many definitions were new.
    pub created: u32,
    /// How many stood there already, the same.
    pub unchanged: u32,
}
crate::wire_struct!(ApplyAnswer { version, created, unchanged });

/// The newest version of map and catalog, as a quorum of the root group has confirmed it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VersionAnswer {
    /// The version.
    pub version: MapVersion,
}
crate::wire_struct!(VersionAnswer { version });

/// What a node knows of itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeStatus {
    /// Who it is.
    pub node: NodeInfo,
    /// The version of the program.
    pub build: String,
    /// The version of the map it has.
    pub map_version: MapVersion,
    /// The features of protocol and log that the whole cluster speaks.
    pub cluster_version: u32,
    /// Its replicas, the root group's first.
    pub replicas: Vec<ReplicaStatus>,
    /// Moves that are under way, as this node knows them.
    pub moves: Vec<MoveInfo>,
}
crate::wire_struct!(NodeStatus { node, build, map_version, cluster_version, replicas: list, moves: list });

/// What a node knows of one of its replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaStatus {
    /// The partition.
    pub partition: PartitionId,
    /// Who leads, as far as this replica knows.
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
    /// What is wrong with it, in words: why it does not serve, or what is wrong with what it serves; empty if nothing is.
    pub trouble: String,
}
crate::wire_struct!(ReplicaStatus { partition, leader, term, last, committed, applied, rows, bytes, trouble });

/// What the memory of replicas is used for, in bytes. What is there besides rows is in [`MemoryUse::overhead`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MemoryUse {
    /// Rows, without tombstones.
    pub rows: u64,
    /// Deleted keys that are remembered.
    pub tombstones: u64,
    /// Keys, or references to those that lie in arenas.
    pub keys: u64,
    /// Index segments and directories.
    pub index: u64,
    /// Event times, validity and values in lanes.
    pub lanes: u64,
    /// Values and keys of variable length in arenas.
    pub arena: u64,
    /// Dictionaries of repeated strings; the strings lie in the arena.
    pub dictionaries: u64,
    /// Rows and slots that are free or wait for readers and snapshots.
    pub dead: u64,
    /// Definitions, sessions, lists, ends of slabs.
    pub overhead: u64,
    /// The sum of all from `keys` on.
    pub total: u64,
    /// What the limit on writes counts: equal on all replicas of a partition.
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

/// What a node's memory is used for by the rows that it holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeMemory {
    /// Each group, over all replicas of the node, by ascending number.
    pub groups: Vec<GroupMemory>,
    /// What groups of a partition share, over all replicas of the node: free and waiting slots of arenas, sessions, lists.
    pub shared: MemoryUse,
    /// Each replica, by ascending partition.
    pub partitions: Vec<PartitionMemory>,
}
crate::wire_struct!(NodeMemory { groups: list, shared, partitions: list });

/// What the rows of one group take on a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupMemory {
    /// The group.
    pub group: FeatureGroupId,
    /// `project/name@version`.
    pub name: String,
    /// What its memory is used for, without what it shares with others.
    pub used: MemoryUse,
}
crate::wire_struct!(GroupMemory { group, name, used });

/// What one replica takes on a node, and how far it is from its limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartitionMemory {
    /// The partition.
    pub partition: PartitionId,
    /// Bytes in memory.
    pub total: u64,
    /// What the limit on writes counts.
    pub logical_bytes: u64,
    /// The limit on it; `None` if there is none.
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

/// The digests of one replica at one place of its log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DigestAnswer {
    /// The place of the log that they are of.
    pub applied: LogIndex,
    /// The logical digest of each group, sorted.
    pub groups: Vec<(FeatureGroupId, u128)>,
    /// Rows of all groups.
    pub rows: u64,
}
crate::wire_struct!(DigestAnswer { applied, groups: list, rows });

/// A node asks to be one of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinRequest {
    /// The cluster that it means.
    pub cluster: ClusterId,
    /// Who it is.
    pub node: NodeInfo,
    /// The lowest and highest cluster version that it speaks.
    pub versions: (u32, u32),
}
crate::wire_struct!(JoinRequest { cluster, node, versions });

/// Asks the leader of partitions for commit indices that cover everything that was acknowledged before the request came.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BarrierRequest {
    /// How the leader is to make sure that it leads.
    pub by: ConfirmBy,
    /// The partitions.
    pub partitions: Vec<PartitionId>,
}
crate::wire_struct!(BarrierRequest { by, partitions: list });

/// Confirmed commit indices, in the order asked; `None` where this node does not lead or could not confirm.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BarrierAnswer {
    /// One for each partition.
    pub committed: Vec<Option<LogIndex>>,
}
crate::wire_struct!(BarrierAnswer { committed: list });

/// How far a move has come. Nothing goes back: up to [`MoveStage::Adding`] a move can be given up, then no more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum MoveStage {
    /// The new replica is a learner, or becomes one, and catches up.
    Adding,
    /// The new replica takes the old one's place among the voters.
    Switching,
}
crate::wire_enum!(MoveStage { 1 => Adding, 2 => Switching });

/// A replica of a partition gives its place to another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MoveInfo {
    /// The partition.
    pub partition: PartitionId,
    /// The replica that goes.
    pub from: ReplicaInfo,
    /// The replica that comes, in the same zone; on the same node if that one's data was lost or is given up.
    pub to: ReplicaInfo,
    /// How far it has come.
    pub stage: MoveStage,
}
crate::wire_struct!(MoveInfo { partition, from, to, stage });

/// Replaces one replica of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplaceReplica {
    /// The partition.
    pub partition: PartitionId,
    /// The replica that goes: by its number, so that a request that is sent twice replaces nothing twice.
    pub replica: ReplicaId,
    /// The node of the new one, in the same zone; that of the old one to build it anew in its place.
    pub to: NodeId,
}
crate::wire_struct!(ReplaceReplica { partition, replica, to });

/// Gives a node's data up: whatever data directory comes next with its number is taken, and all its replicas are built
/// anew there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplaceNode {
    /// The node.
    pub node: NodeId,
    /// The data directory that is given up, as the map has it: a request that is sent twice gives up one.
    pub incarnation: u64,
}
crate::wire_struct!(ReplaceNode { node, incarnation });

/// Gives a move up that has not come past [`MoveStage::Adding`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AbortMove {
    /// The partition.
    pub partition: PartitionId,
    /// The replica that was to come.
    pub replica: ReplicaId,
}
crate::wire_struct!(AbortMove { partition, replica });

/// A change of where replicas lie.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PlacementRequest {
    /// Replaces one replica.
    Replica(ReplaceReplica),
    /// Replaces all replicas of a node whose data is gone.
    Node(ReplaceNode),
    /// Gives a move up.
    Abort(AbortMove),
}
crate::wire_enum!(PlacementRequest { 1 => Replica(x), 2 => Node(x), 3 => Abort(x) });

/// The root group has taken the change; moves go on by themselves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlacementAnswer {
    /// The version of the map with the change.
    pub version: MapVersion,
    /// The moves that were begun or given up, or that go on.
    pub moves: Vec<MoveInfo>,
}
crate::wire_struct!(PlacementAnswer { version, moves: list });

/// A step of a move that its group's leader has seen done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MoveStep {
    /// The new replica is a learner and has caught up.
    CaughtUp,
    /// The new replica is a voter, and the old one is not: committed.
    Switched,
}
crate::wire_enum!(MoveStep { 1 => CaughtUp, 2 => Switched });

/// How far a move has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MoveReport {
    /// The partition.
    pub partition: PartitionId,
    /// The new replica.
    pub replica: ReplicaId,
    /// What was done.
    pub step: MoveStep,
}
crate::wire_struct!(MoveReport { partition, replica, step });

/// Asks the leader of a partition whether all that the partition has lies whole on its other voters, so that the data of
/// this one may go, which has stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SpareRequest {
    /// The partition.
    pub partition: PartitionId,
    /// The voter.
    pub replica: ReplicaId,
}
crate::wire_struct!(SpareRequest { partition, replica });

/// How full a node's memory is, and what its process has, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RoomAnswer {
    /// What may be used before rows are refused; 0 if there is no limit.
    pub max: u64,
    /// What is used.
    pub used: u64,
    /// What the process has for itself: what is used, and what is there for other rows.
    pub own: u64,
    /// Pages of files that it maps, which the system takes back when it needs them.
    pub mapped: u64,
    /// What rows take of the process' own, over all replicas.
    pub rows: u64,
    /// What entries of the log take that are kept for followers.
    pub log: u64,
}
crate::wire_struct!(RoomAnswer { max, used, own, mapped, rows, log });

/// What the answering node's calendar says.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockAnswer {
    /// Microseconds since 1970-01-01T00:00:00Z.
    pub wall_us: i64,
}
crate::wire_struct!(ClockAnswer { wall_us });

/// A node tells another who it is, before the cluster is formed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HelloRequest {
    /// Who asks.
    pub node: NodeInfo,
}
crate::wire_struct!(HelloRequest { node });

/// Who answers, and the replicas of the root group as it knows them; none if no cluster has been formed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HelloAnswer {
    /// Who answers.
    pub node: NodeInfo,
    /// The root group's replicas.
    pub formed: Vec<ReplicaInfo>,
}
crate::wire_struct!(HelloAnswer { node, formed: list });

/// How far the log of a data directory reaches on its disk. It only rises, and with each promise that the node gives.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct LogHeight {
    /// The number of the newest segment.
    pub segment: u64,
    /// Bytes of it.
    pub offset: u64,
}
crate::wire_struct!(LogHeight { segment, offset });

impl std::fmt::Display for LogHeight {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}", self.segment, self.offset)
    }
}

/// A node tells another how far its log reaches on its disk, and asks how far the other has seen it reach.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WitnessRequest {
    /// The data directory of the node that asks.
    pub incarnation: u64,
    /// How far its log reaches, durably.
    pub height: LogHeight,
}
crate::wire_struct!(WitnessRequest { incarnation, height });

/// The greatest height that the answering node has heard of for this data directory, this one among them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WitnessAnswer {
    /// The height.
    pub seen: LogHeight,
}
crate::wire_struct!(WitnessAnswer { seen });

/// Asks for the root group's state if it is newer than the version known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WatchRequest {
    /// The version that the asking node has.
    pub known: MapVersion,
}
crate::wire_struct!(WatchRequest { known });

/// Asks what has changed in the root group's state since a version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FollowRequest {
    /// The version that the asking node has.
    pub known: MapVersion,
    /// For what is longer than one answer: the version that it is on the way to, and the next byte.
    pub piece: Option<(MapVersion, u64)>,
}
crate::wire_struct!(FollowRequest { known, piece });

/// A piece of what has changed; its bytes are the raft crate's.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FollowAnswer {
    /// The version that it is a change of: the one that the asker has, or 0, which is nothing, if that one is forgotten.
    pub from: MapVersion,
    /// The version that it leads to.
    pub to: MapVersion,
    /// Bytes of the whole.
    pub total: u64,
    /// The place of the piece's first byte; 0 if it begins, or begins anew.
    pub at: u64,
    /// The piece.
    pub bytes: Vec<u8>,
}
crate::wire_struct!(FollowAnswer { from, to, total, at, bytes });

/// A request's body: who asks, then what.
pub fn encode_request<T: Wire>(caller: &Caller, request: &T) -> Vec<u8> {
    let mut out = Vec::new();
    caller.put(&mut out);
    request.put(&mut out);
    out
}

/// Takes a request's body apart.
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
