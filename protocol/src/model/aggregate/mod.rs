//! The definitions of window aggregates, and their limits. [`crate::aggregate`] compiles and computes them.

mod definition;
mod options;
mod schema;

pub use definition::{Aggregate, Function};
pub use options::{EventId, Options, Variant, has_options};
pub use schema::{STATE_FEATURE, aggregates_of, state_feature, writable_count};

pub(crate) const SECOND_US: i64 = 1_000_000;

/// Maximum number of aggregates in a feature group. Each event updates all of them.
pub const AGGREGATES_MAX: usize = 128;
/// The shortest window: one minute.
pub const WINDOW_US_MIN: i64 = 60 * SECOND_US;
/// The longest window: 366 days.
pub const WINDOW_US_MAX: i64 = 366 * 86_400 * SECOND_US;
/// The window and hop of an aggregate over all events, and the horizon of IDs that are kept regardless of age.
pub const LIFETIME: i64 = 0;
/// Maximum number of columns of an event ID.
pub const EVENT_ID_COLUMNS_MAX: usize = 8;
/// Maximum number of event IDs that a key remembers. They must fit its state.
pub const EVENT_IDS_MAX: u16 = 3_000;
/// Maximum number of hops in a window. The cost of a write grows with it.
pub const HOPS_MAX: i64 = 200;
/// Maximum `limit` of `last` and `distinct`.
pub const VALUES_MAX: u16 = 1_000;
/// Maximum size of a string that `last` keeps. It bounds the state of a key.
pub const LAST_STRING_BYTES_MAX: usize = 256;
/// Maximum number of streams whose offsets a key remembers. Beyond it, the stream with the oldest events is forgotten.
pub const MARKS_MAX: usize = 512;
/// Maximum number of partitions of a topic that is aggregated. It leaves marks for other topics and for refills.
pub const TOPIC_PARTITIONS_MAX: usize = MARKS_MAX / 2;
