//! What a record asks for, once its envelope is removed.

use crate::tape::NodeId;

/// Times are in microseconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// Writes a row. `time_us` replaces the record's timestamp as the default event time.
    Upsert {
        row: NodeId,
        time_us: Option<i64>,
    },
    /// Deletes a row, of which at least the key may be known. `time_us` replaces the record's timestamp.
    Delete {
        row: Option<NodeId>,
        time_us: Option<i64>,
    },
    /// Deletes the row with the record's key.
    Tombstone,
    /// Deletes all rows.
    Truncate {
        time_us: Option<i64>,
    },
    Skip(&'static str),
}
