//! The client's errors, with one enum per family of calls. Each error has a class that says what the caller should do,
//! and a message that says what was wrong, where, and what was expected.

use std::net::SocketAddr;
use std::time::Duration;

use stoa_env::TransportError;
use stoa_protocol::frame::FrameError;
use stoa_protocol::limits::{DEADLINE_US_MAX, KEY_BYTES_MAX, READ_ROWS_MAX};
use stoa_protocol::{
    ClusterId, DecodeError, ErrorBody, ErrorClass, ErrorCode, KeyColumn, KeyError, KeyType, NodeId, PartitionId,
    StorageError,
};

/// Why a single request got no usable response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The transport delivered no response.
    #[error(transparent)]
    Transport(#[from] TransportError),
    /// The node responded with an error.
    #[error("{from} returned an error: {error}")]
    Refused {
        /// The node's address.
        from: SocketAddr,
        /// The node's error.
        error: ErrorBody,
    },
    /// The node belongs to another cluster.
    #[error("{from} belongs to cluster {found}, but this client uses cluster {wanted}; check the seed addresses")]
    WrongCluster {
        /// The node's address.
        from: SocketAddr,
        /// The cluster of this client.
        wanted: ClusterId,
        /// The cluster of the node.
        found: ClusterId,
    },
    /// The response is not a valid frame.
    #[error("invalid response frame from {from}: {error}")]
    Frame {
        /// The node's address.
        from: SocketAddr,
        /// What is wrong.
        error: FrameError,
    },
    /// The response does not match the request.
    #[error("unexpected response from {from}: {what}")]
    Unfit {
        /// The node's address.
        from: SocketAddr,
        /// What is wrong.
        what: String,
    },
    /// The request is larger than a frame.
    #[error("the request has {bytes} bytes, over the limit of {limit}: split it into smaller requests")]
    TooLarge {
        /// The size of its body.
        bytes: usize,
        /// The largest allowed body.
        limit: usize,
    },
}

impl CallError {
    /// What the caller should do.
    pub fn class(&self) -> ErrorClass {
        match self {
            Self::Transport(TransportError::TooLarge { .. }) | Self::TooLarge { .. } => ErrorClass::Reject,
            // This includes an untrusted peer, because another node may have a valid certificate.
            Self::Transport(_) => ErrorClass::Retry,
            Self::Refused { error, .. } => error.code.class(),
            Self::WrongCluster { .. } => ErrorClass::Reject,
            Self::Frame { .. } | Self::Unfit { .. } => ErrorClass::Redirect,
        }
    }

    /// The error in the form that nodes return.
    pub fn to_body(&self) -> ErrorBody {
        let code = match self {
            Self::Refused { error, .. } => return error.clone(),
            Self::WrongCluster { .. } => ErrorCode::WrongCluster,
            Self::TooLarge { .. } | Self::Transport(TransportError::TooLarge { .. }) => ErrorCode::TooLarge,
            Self::Transport(TransportError::NoRoom { .. } | TransportError::AnswerDropped { .. }) => {
                ErrorCode::Overloaded
            }
            Self::Transport(_) | Self::Frame { .. } | Self::Unfit { .. } => ErrorCode::NoQuorum,
        };
        ErrorBody::new(code, self.to_string())
    }

    /// Whether the node may have executed the request despite the error.
    pub fn leaves_outcome_open(&self) -> bool {
        match self {
            Self::Transport(
                TransportError::NotSent { .. } | TransportError::Untrusted { .. } | TransportError::NoRoom { .. },
            ) => false,
            // `TooLarge` may refer to the response, so it is among these.
            Self::Transport(
                TransportError::Broken { .. }
                | TransportError::TimedOut { .. }
                | TransportError::AnswerDropped { .. }
                | TransportError::TooLarge { .. },
            ) => true,
            Self::Frame { .. } | Self::Unfit { .. } => true,
            Self::Refused { error, .. } => is_outcome_unknown(error.code),
            Self::WrongCluster { .. } | Self::TooLarge { .. } => false,
        }
    }

    /// The node's error, if it responded with one.
    pub fn refusal(&self) -> Option<&ErrorBody> {
        match self {
            Self::Refused { error, .. } => Some(error),
            _ => None,
        }
    }
}

/// Why there is no connection to a cluster.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConnectError {
    /// No address was given.
    #[error("no seeds specified; provide the address (IP:PORT) of at least one cluster node")]
    NoSeeds,
    /// No seed responded in time.
    #[error("none of {seeds:?} returned a partition map within {waited:?}; last error: {last}")]
    NotReached {
        /// The seeds tried.
        seeds: Vec<SocketAddr>,
        /// How long the client tried.
        waited: Duration,
        /// The error of the last attempt.
        last: CallError,
    },
    /// A seed rejected the client permanently.
    #[error("the cluster rejected this client: {0}")]
    Refused(CallError),
    /// This client's own certificate or socket is not usable.
    #[error("cannot set up the client side of the connection: {reason}")]
    Local {
        /// What is wrong.
        reason: String,
    },
}

impl ConnectError {
    /// What the caller should do.
    pub fn class(&self) -> ErrorClass {
        match self {
            Self::NotReached { .. } => ErrorClass::Retry,
            Self::NoSeeds | Self::Refused(_) | Self::Local { .. } => ErrorClass::Reject,
        }
    }
}

/// Why the caller's rows cannot be read or written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RowsError {
    /// A row's number of values differs from the number of columns.
    #[error("row {row} has {given} values; expected one for each of the columns {}", columns.join(", "))]
    Count {
        /// The row.
        row: usize,
        /// Values given.
        given: usize,
        /// The columns.
        columns: Vec<String>,
    },
    /// More rows than one call may have.
    #[error("{rows} rows exceed the limit of {READ_ROWS_MAX} per call; split them across several calls")]
    TooMany {
        /// Rows given.
        rows: usize,
    },
    /// A key column is missing.
    #[error("the rows have no column {column}; {of} needs the key columns {}", wanted.join(", "))]
    Missing {
        /// The column.
        column: String,
        /// The view or group.
        of: String,
        /// All columns it needs.
        wanted: Vec<String>,
    },
    /// A column is not a key column of the view.
    #[error("{of} has no key column {column}; its key columns are {}", wanted.join(", "))]
    Unknown {
        /// The column.
        column: String,
        /// The view or group.
        of: String,
        /// All columns it has.
        wanted: Vec<String>,
    },
    /// A column is given twice.
    #[error("duplicate column {column}; specify each key column once")]
    Twice {
        /// The column.
        column: String,
    },
    /// A value does not fit its column.
    #[error("row {row}, key column {column} ({ty}): {why}")]
    Key {
        /// The row.
        row: usize,
        /// The column.
        column: String,
        /// The column's type.
        ty: KeyType,
        /// What is wrong, and what was expected.
        why: String,
    },
    /// The combined length of a key's columns exceeds the limit.
    #[error("row {row}: the key ({}) has {bytes} bytes, over the limit of {limit}", columns.join(", "))]
    KeyTooLong {
        /// The row.
        row: usize,
        /// The columns of the key.
        columns: Vec<String>,
        /// The length of the canonical key.
        bytes: usize,
        /// The maximum length.
        limit: usize,
    },
    /// A value cannot be kept in its feature's storage.
    #[error("row {row}, feature {feature}: {why}")]
    Storage {
        /// The row.
        row: usize,
        /// The feature.
        feature: String,
        /// What is wrong, and what was expected.
        why: StorageError,
    },
    /// A value is not of its feature's type.
    #[error("row {row}, feature {feature}: {why}")]
    Value {
        /// The row.
        row: usize,
        /// The feature.
        feature: String,
        /// What is wrong, and what was expected.
        why: String,
    },
}

/// Why an answer gives no [matrix](crate::ViewAnswer::matrix).
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MatrixError {
    /// Some values are `Unavailable`, and a matrix could not tell them from missing ones.
    #[error("some values are unavailable: {cause}; `ReadOptions::partial` allows partial results")]
    Incomplete {
        /// The [failure](crate::ViewAnswer::failure), or else the deadline.
        cause: String,
    },
    /// A column has a type that the matrix cannot hold.
    #[error("feature {feature} has the type {ty}, which does not fit this matrix; leave it out")]
    Type {
        /// Its name in the view.
        feature: String,
        /// Its type.
        ty: stoa_protocol::FeatureType,
    },
}

/// Why a read failed as a whole. Single values that could not be read do not fail a read; they are `Unavailable`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The rows do not fit the view.
    #[error(transparent)]
    Rows(#[from] RowsError),
    /// The deadline is out of range.
    #[error("invalid deadline {given:?}; must be greater than zero and at most {} s", DEADLINE_US_MAX / 1_000_000)]
    Deadline {
        /// The deadline given.
        given: Duration,
    },
    /// The client has too many reads in flight. No request was sent.
    #[error("too many reads in flight on this client (limit: about {under_way}); back off and retry")]
    Overloaded {
        /// The approximate limit on reads in flight.
        under_way: u64,
    },
    /// The name is not a valid view name.
    #[error(transparent)]
    Name(#[from] DecodeError),
    /// The view's definition is inconsistent with itself or with the map. A newer definition may be valid.
    #[error("view {view}: {what}")]
    View {
        /// The view.
        view: String,
        /// What is wrong.
        what: String,
    },
    /// The position is from an earlier incarnation of the partition set, before a restore, so it can never be reached.
    #[error(
        "the position refers to incarnation {given} of partition {partition}, but the cluster is at {current}: the \
         data has since been restored; read without the position"
    )]
    PositionLost {
        /// The partition.
        partition: PartitionId,
        /// Incarnation in the position.
        given: u32,
        /// Incarnation in the map.
        current: u32,
    },
    /// A node rejected the request, and every other node would too.
    #[error("reading {view}: {error}")]
    Rejected {
        /// The view.
        view: String,
        /// The node's error.
        error: ErrorBody,
    },
    /// The view's definition could not be fetched in time.
    #[error("the definition of {view} could not be fetched within {waited:?}; last error: {last}")]
    Unreachable {
        /// The view.
        view: String,
        /// How long the client tried.
        waited: Duration,
        /// The error of the last attempt.
        last: Box<CallError>,
    },
}

impl ReadError {
    /// What the caller should do.
    pub fn class(&self) -> ErrorClass {
        match self {
            Self::Unreachable { .. } | Self::Overloaded { .. } => ErrorClass::Retry,
            Self::Rejected { error, .. } => error.code.class(),
            _ => ErrorClass::Reject,
        }
    }

    /// The error code, if a node returned one. [`ErrorCode::NotFound`] means that the view must be defined or opened
    /// again.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            Self::Rejected { error, .. } => Some(error.code),
            Self::Unreachable { last, .. } => last.refusal().map(|refusal| refusal.code),
            _ => None,
        }
    }
}

/// Why a batch was not acknowledged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    /// The rows do not fit the group.
    #[error(transparent)]
    Rows(#[from] RowsError),
    /// The deadline is out of range.
    #[error("invalid deadline {given:?}; must be greater than zero and at most {} s", DEADLINE_US_MAX / 1_000_000)]
    Deadline {
        /// The deadline given.
        given: Duration,
    },
    /// The client has too many writes in flight. Nothing was sent.
    #[error("too many writes in flight on this client (limit: about {under_way}); back off and retry")]
    Overloaded {
        /// The approximate limit on writes in flight.
        under_way: u64,
    },
    /// The name is not a valid feature group name.
    #[error(transparent)]
    Name(#[from] DecodeError),
    /// The map has no such partition, or none at all for the group.
    #[error("{what} (partition map version {map_version}); retry when the partition set is ready")]
    NoPartition {
        /// What is missing.
        what: String,
        /// The version of the map.
        map_version: u64,
    },
    /// An earlier batch of the same partition failed, so this one was not sent.
    #[error("the batch was not sent because the previous batch for partition {partition} failed")]
    Skipped {
        /// The partition.
        partition: PartitionId,
    },
    /// Other calls on the same writer occupied the partition until the deadline, so the batch was not sent.
    #[error("the batch was not sent: other calls on this writer kept partition {partition} busy for {waited:?}")]
    Busy {
        /// The partition.
        partition: PartitionId,
        /// How long the batch waited.
        waited: Duration,
    },
    /// The group cannot be opened.
    #[error("opening {group}: {error}")]
    Group {
        /// The group.
        group: String,
        /// The node's error.
        error: ErrorBody,
    },
    /// The batch was rejected permanently, and was not applied.
    #[error("the write was rejected: {0}")]
    Rejected(Box<CallError>),
    /// The batch was not applied within the deadline, and never will be.
    #[error("the write was not accepted after {waited:?} and {attempts} attempts; last error: {last}")]
    NotTaken {
        /// How long the client tried.
        waited: Duration,
        /// Attempts made.
        attempts: u32,
        /// The error of the last attempt.
        last: Box<CallError>,
    },
    /// The batch may have been applied, or may still be. Aggregates without an event ID can count its events twice if
    /// you write them again, even in a writer session.
    #[error(
        "the outcome of the write is unknown after {waited:?}: {last}; writing the rows again may apply them twice"
    )]
    OutcomeUnknown {
        /// How long the client tried.
        waited: Duration,
        /// The error of the last attempt.
        last: Box<CallError>,
    },
}

impl WriteError {
    /// What the caller should do. Check [`Self::may_have_happened`] before you write events for aggregates again.
    pub fn class(&self) -> ErrorClass {
        match self {
            Self::NoPartition { .. } | Self::Skipped { .. } | Self::Busy { .. } => ErrorClass::Retry,
            Self::NotTaken { .. } | Self::OutcomeUnknown { .. } | Self::Overloaded { .. } => ErrorClass::Retry,
            Self::Rejected(error) => error.class(),
            Self::Group { error, .. } => error.code.class(),
            Self::Rows(_) | Self::Deadline { .. } | Self::Name(_) => ErrorClass::Reject,
        }
    }

    /// The error code from the last node that was asked, if it returned one.
    pub fn code(&self) -> Option<ErrorCode> {
        let (Self::Rejected(last) | Self::NotTaken { last, .. } | Self::OutcomeUnknown { last, .. }) = self else {
            return None;
        };
        last.refusal().map(|refusal| refusal.code)
    }

    /// Whether the batch may have been, or may yet be, applied.
    pub fn may_have_happened(&self) -> bool {
        matches!(self, Self::OutcomeUnknown { .. })
    }
}

/// Why an administrative call failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AdminError {
    /// A name is invalid, or a response cannot be decoded.
    #[error(transparent)]
    Name(#[from] stoa_protocol::DecodeError),
    /// The deadline is out of range.
    #[error("invalid deadline {given:?}; must be greater than zero and at most {} s", DEADLINE_US_MAX / 1_000_000)]
    Deadline {
        /// The deadline given.
        given: Duration,
    },
    /// The map has no such node.
    #[error(
        "the cluster has no node {node}; known nodes: {}",
        known.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
    )]
    NoNode {
        /// The node.
        node: NodeId,
        /// The nodes of the map.
        known: Vec<NodeId>,
    },
    /// The call was rejected permanently.
    #[error("{what} was rejected: {error}")]
    Rejected {
        /// The call.
        what: &'static str,
        /// The node's error.
        error: Box<CallError>,
    },
    /// The change has consequences that were not accepted with `Client::accepting`. Nothing was changed.
    #[error(transparent)]
    Unaccepted(#[from] stoa_protocol::consequence::Unaccepted),
    /// No node completed the call in time. It is safe to apply definitions again, because existing ones are left alone.
    #[error("{what} did not complete after {waited:?} and {attempts} attempts; last error: {last}")]
    NotDone {
        /// The call.
        what: &'static str,
        /// How long the client tried.
        waited: Duration,
        /// Attempts made.
        attempts: u32,
        /// The error of the last attempt.
        last: Box<CallError>,
    },
}

impl AdminError {
    /// What the caller should do.
    pub fn class(&self) -> ErrorClass {
        match self {
            Self::NotDone { .. } => ErrorClass::Retry,
            Self::Rejected { error, .. } => error.class(),
            Self::Name(_) | Self::Deadline { .. } | Self::NoNode { .. } | Self::Unaccepted(_) => ErrorClass::Reject,
        }
    }
}

pub(crate) fn check_deadline(given: Duration) -> Result<(), AdminError> {
    let fits = !given.is_zero() && given <= Duration::from_micros(DEADLINE_US_MAX);
    if fits { Ok(()) } else { Err(AdminError::Deadline { given }) }
}

pub(crate) fn admin_error(what: &'static str, error: CallError, waited: Duration, attempts: u32) -> AdminError {
    match error.class() {
        ErrorClass::Reject => AdminError::Rejected { what, error: error.into() },
        _ => AdminError::NotDone { what, waited, attempts, last: error.into() },
    }
}

/// An error that no node has caused, with an unspecified address.
pub(crate) fn local_error(what: String) -> CallError {
    let addr = SocketAddr::from(([0, 0, 0, 0], 0));
    CallError::Unfit { from: addr, what }
}

/// Adds the row and column to the error of a single key column.
pub(crate) fn key_error(row: usize, column: &KeyColumn, error: KeyError) -> RowsError {
    let why = match error {
        KeyError::Type { wanted, given, .. } => format!("expected {wanted}, got {given}"),
        KeyError::Range { low, high, given, .. } => format!("{given} is out of range; expected {low} to {high}"),
        KeyError::Empty { .. } => "the value is empty; expected at least one byte".to_owned(),
        KeyError::TooLong { bytes, limit } => format!("the value has {bytes} bytes; the limit is {limit}"),
        other => other.to_string(),
    };
    RowsError::Key { row, column: column.name.clone(), ty: column.ty, why }
}

/// Rejects a key whose columns are too long in total.
pub(crate) fn check_key_bytes<'a>(
    row: usize,
    columns: impl Iterator<Item = &'a KeyColumn>,
    bytes: usize,
) -> Result<(), RowsError> {
    if bytes <= KEY_BYTES_MAX {
        return Ok(());
    }
    let columns = columns.map(|column| column.name.clone()).collect();
    Err(RowsError::KeyTooLong { row, columns, bytes, limit: KEY_BYTES_MAX })
}

/// Whether a node that responds with this code may have executed the request.
pub(crate) fn is_outcome_unknown(code: ErrorCode) -> bool {
    // A node that timed out or halted may already have proposed the batch.
    matches!(code, ErrorCode::OutcomeUnknown | ErrorCode::DeadlineExceeded | ErrorCode::Halted | ErrorCode::LogFailed)
}
