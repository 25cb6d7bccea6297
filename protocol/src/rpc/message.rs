//! The basic requests and responses, gathered under one public path. Each is defined in the module for its subject.

pub use crate::control::catalog::definitions::{
    ApplyAnswer, ApplyRequest, GroupRequest, VersionAnswer, ViewAnswer, ViewRequest,
};
pub use crate::control::cluster::moves::{
    AbortMove, MoveInfo, MoveReport, MoveStage, MoveStep, PlacementAnswer, PlacementRequest, RedundancyCheckRequest,
    ReplaceNode, ReplaceReplica,
};
pub use crate::control::cluster::peers::{
    ClockAnswer, HelloAnswer, HelloRequest, JoinRequest, MetadataSyncAnswer, MetadataSyncRequest, ReadIndexAnswer,
    ReadIndexRequest, RollbackCheckAnswer, RollbackCheckRequest, WalPosition, WatchRequest,
};
pub use crate::control::cluster::status::{
    DigestAnswer, DigestRequest, GroupMemory, MemoryUsageAnswer, MemoryUse, NodeMemory, NodeStatus, PartitionMemory,
    ReplicaStatus,
};
pub use crate::rows::write::{
    NewestSessionAnswer, NewestSessionRequest, RowOutcome, SessionAnswer, SessionRequest, SessionSequence, WriteAnswer,
    WriteRequest,
};
pub use crate::rpc::operations::Kind;
pub use crate::wire::envelope::{ANSWER, Caller, Empty, KIND_ERROR, decode_request, encode_request};
