//! Window aggregates: their definition, and the state that each key keeps for them.
//!
//! A feature group with aggregates has three runs of features: the fields of its events, one feature per aggregate, and
//! the hidden [`STATE_FEATURE`]. Since the state is an ordinary value of the row, snapshots, splits and backups need to
//! know nothing about it. The formats are in `docs/internals/aggregates.md`.
//!
//! Start reading at [`Aggregate`], then [`State`] for writes and [`StateReader`] for reads.

mod events;
mod inputs;
mod layout;
mod moments;
mod ordinal;
mod read;
mod state;
#[cfg(test)]
mod tests;
mod validate;

pub use events::{EventBatch, Origin};
pub use layout::Layout;
pub use read::{StateReader, words_of};
pub use state::{IdCheck, State};

pub use crate::model::aggregate::{
    AGGREGATES_MAX, Aggregate, EVENT_ID_COLUMNS_MAX, EVENT_IDS_MAX, EventId, Function, HOPS_MAX, LAST_STRING_BYTES_MAX,
    LIFETIME, MARKS_MAX, Options, STATE_FEATURE, TOPIC_PARTITIONS_MAX, VALUES_MAX, Variant, WINDOW_US_MAX,
    WINDOW_US_MIN, aggregates_of, has_options, state_feature, writable_count,
};
