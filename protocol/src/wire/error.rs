//! Error codes and error responses. The class of a code tells a client how to react. It is encoded in the number, so
//! that clients can also handle codes from newer releases.

use std::fmt;

use crate::wire::codec::{DecodeError, Reader, Wire};
use crate::wire::ids::{MapVersion, NodeId};
use crate::wire::limits::ERROR_MESSAGE_BYTES_MAX;

/// What the caller should do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ErrorClass {
    /// Retry after a delay, on this node or another. Do not repeat a write that may have been applied if its rows are
    /// events for aggregates without an event ID: they would count twice.
    Retry,
    /// Try another node. The response may name one.
    Redirect,
    /// The request is invalid, and retrying will not help.
    Reject,
    /// The node cannot continue. Try another one, and alert the operator.
    Stop,
}

macro_rules! codes {
    ($(#[doc = $doc:literal] $name:ident = $number:literal),* $(,)?) => {
        /// The cause of an error. The thousands digit is the class: 1 retry, 2 redirect, 3 reject, 4 stop.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        pub enum ErrorCode {
            $(#[doc = $doc] $name,)*
            /// A code from a newer release.
            Unknown(u16),
        }

        impl ErrorCode {
            /// Every code that this release knows.
            pub const ALL: &[ErrorCode] = &[$(ErrorCode::$name),*];

            /// The number on the wire.
            pub fn number(self) -> u16 {
                match self { $(Self::$name => $number,)* Self::Unknown(number) => number }
            }

            /// What the code means, as printed in the error reference.
            pub fn description(self) -> &'static str {
                match self { $(Self::$name => $doc.trim(),)* Self::Unknown(_) => "A code from a newer release." }
            }

            /// The code with this number on the wire.
            pub fn from_number(number: u16) -> Self {
                match number { $($number => Self::$name,)* other => Self::Unknown(other) }
            }
        }
    };
}

codes! {
    /// The node is busy. Retry after the delay given in the response.
    Overloaded = 1001,
    /// The request's deadline has passed.
    DeadlineExceeded = 1002,
    /// The partition has no leader, or its leader cannot reach a quorum.
    NoQuorum = 1003,
    /// The replica, or the node's copy of the catalog, has not caught up yet.
    NotReady = 1004,
    /// The partition has not received this feature group or schema version yet.
    SchemaNotReady = 1005,
    /// The write-ahead log or its disk is full. Reads still work.
    DiskFull = 1006,
    /// The write may have been applied, or may be applied later. Repeating it can count an event twice.
    OutcomeUnknown = 1007,
    /// The replica did not reach the requested position before the deadline.
    NotCaughtUp = 1008,
    /// The cluster is still bootstrapping: it has no metadata leader or no partitions.
    NotFormed = 1009,
    /// A node that holds a replica has reached its memory limit, or the project its memory quota. Reads and deletes still work.
    MemoryFull = 1010,
    /// The caller has used up its project's quota, or a rate of CPU time, on this node. Retry after the delay given in the response.
    QuotaExceeded = 1011,
    /// This node is not the partition's leader.
    NotLeader = 2001,
    /// This node has no replica of the partition, or a key belongs to another one. Refresh the partition map.
    NotHere = 2002,
    /// The replica may be staler than the read allows. Another replica may be fresher.
    Stale = 2003,
    /// The partition is being split or merged. A newer partition map routes its keys elsewhere.
    Sealed = 2004,
    /// The request is malformed or of an unknown kind.
    BadRequest = 3001,
    /// The request is addressed to another cluster, or another cluster of the federation must handle it.
    WrongCluster = 3002,
    /// The protocol version or cluster version is not supported.
    WrongVersion = 3003,
    /// The project, entity, feature group, feature, view, key column, node, partition, replica or move is unknown.
    NotFound = 3004,
    /// An entity key has the wrong type, is empty or is too long.
    BadKey = 3005,
    /// A value does not fit its feature's type or quantization.
    BadValue = 3006,
    /// The request exceeds a limit.
    TooLarge = 3007,
    /// The batch matches none of the partition's schema versions.
    SchemaMismatch = 3008,
    /// An event time is too far in the future.
    EventInFuture = 3009,
    /// The caller's credentials are invalid or lack the required permission.
    Forbidden = 3010,
    /// The change conflicts with an existing definition or with the cluster's state.
    Conflict = 3011,
    /// A batch of a writer session arrived out of order.
    SessionGap = 3012,
    /// The node's data directory is not the one registered with the cluster.
    WrongIdentity = 3013,
    /// The writer session has already applied a different batch with this sequence number.
    SessionConflict = 3014,
    /// A replica can only be replaced within its zone.
    WrongZone = 3015,
    /// A conflicting replica move, rebuild, split or merge is in progress.
    MoveUnderWay = 3016,
    /// The operation has consequences that the caller has not accepted. Nothing was changed.
    Unaccepted = 3017,
    /// The replica halted after an unrecoverable error.
    Halted = 4001,
    /// The node's write-ahead log has failed. Restart the node.
    LogFailed = 4002,
    /// The replica failed to start or had already halted. The request was not executed.
    ReplicaOut = 4003,
}

impl ErrorCode {
    /// What the caller should do. An unknown class is treated as a rejection.
    pub fn class(self) -> ErrorClass {
        match self.number() / 1000 {
            1 => ErrorClass::Retry,
            2 => ErrorClass::Redirect,
            4 => ErrorClass::Stop,
            _ => ErrorClass::Reject,
        }
    }
}

impl Wire for ErrorCode {
    fn put(&self, out: &mut Vec<u8>) {
        self.number().put(out);
    }
    fn get(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self::from_number(u16::get(input)?))
    }
}

/// The body of an error response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub struct ErrorBody {
    /// What went wrong.
    pub code: ErrorCode,
    /// A human-readable description of what was wrong, where, and how to fix it.
    pub message: String,
    /// How long to wait before retrying, in milliseconds, or 0 if the node has no estimate.
    pub retry_after_ms: u32,
    /// The partition's leader, if the node knows it.
    pub leader: Option<NodeId>,
    /// The node's metadata version.
    pub map_version: MapVersion,
}
crate::wire_struct!(ErrorBody { code, message, retry_after_ms, leader, map_version });

impl ErrorBody {
    /// An error with a message, which is truncated to [`ERROR_MESSAGE_BYTES_MAX`].
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        let mut message = message.into();
        if message.len() > ERROR_MESSAGE_BYTES_MAX {
            let cut = (0..=ERROR_MESSAGE_BYTES_MAX).rev().find(|&at| message.is_char_boundary(at)).unwrap_or(0);
            message.truncate(cut);
        }
        Self { code, message, retry_after_ms: 0, leader: None, map_version: MapVersion(0) }
    }
}

impl fmt::Display for ErrorBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({:?} {})", self.message, self.code, self.code.number())
    }
}

impl From<DecodeError> for ErrorBody {
    fn from(error: DecodeError) -> Self {
        Self::new(ErrorCode::BadRequest, error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_round_trip_and_unknown_ones_keep_their_class() {
        for &code in ErrorCode::ALL {
            assert_eq!(ErrorCode::from_number(code.number()), code);
        }
        assert_eq!(ErrorCode::from_number(1999).class(), ErrorClass::Retry);
        assert_eq!(ErrorCode::from_number(9000).class(), ErrorClass::Reject);
        assert_eq!(ErrorCode::NotLeader.class(), ErrorClass::Redirect);
    }

    #[test]
    fn a_long_message_is_truncated_at_a_character_boundary() {
        let body = ErrorBody::new(ErrorCode::BadKey, "é".repeat(ERROR_MESSAGE_BYTES_MAX));
        assert!(body.message.len() <= ERROR_MESSAGE_BYTES_MAX);
        assert_eq!(ErrorBody::from_bytes(&body.to_bytes()).unwrap(), body);
    }
}
