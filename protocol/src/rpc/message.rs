//! The basic requests and responses, gathered under one public path. Each is defined in the module for its subject.

pub use crate::control::catalog::definitions::{
    ApplyAnswer, ApplyRequest, GroupRequest, VersionAnswer, ViewAnswer, ViewRequest,
};
pub use crate::control::cluster::moves::{
    AbortMove, MoveInfo, MoveReport, MoveStage, MoveStep, PlacementAnswer, PlacementRequest, ReplaceNode,
    ReplaceReplica, SpareRequest,
};
pub use crate::control::cluster::peers::{
    BarrierAnswer, BarrierRequest, ClockAnswer, FollowAnswer, FollowRequest, HelloAnswer, HelloRequest, JoinRequest,
    LogHeight, WatchRequest, WitnessAnswer, WitnessRequest,
};
pub use crate::control::cluster::status::{
    DigestAnswer, DigestRequest, GroupMemory, MemoryUse, NodeMemory, NodeStatus, PartitionMemory, ReplicaStatus,
    RoomAnswer,
};
pub use crate::rows::write::{
    NewestSessionAnswer, NewestSessionRequest, RowOutcome, SessionAnswer, SessionRequest, SessionStep, WriteAnswer,
    WriteRequest,
};
pub use crate::rpc::operations::Kind;
pub use crate::wire::envelope::{ANSWER, Caller, Empty, KIND_ERROR, decode_request, encode_request};
