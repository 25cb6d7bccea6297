//! The limits of the protocol, each with its reason. Both clients and nodes enforce them.

/// Maximum size of a frame, which holds one message. It easily fits the largest row batch or 1,000 rows of a wide view,
/// and bounds the memory that a peer can make the receiver allocate.
pub const FRAME_BYTES_MAX: usize = 8 << 20;

/// Maximum size of a row batch, and so of a log entry. It is a quarter of a frame, so that one append can carry several
/// entries.
pub const BATCH_BYTES_MAX: usize = 2 << 20;

/// Maximum number of rows in a batch. It bounds the duration of one apply to about 10 ms.
pub const BATCH_ROWS_MAX: usize = 16_384;

/// Maximum number of rows in one multi-get. Ranking needs hundreds; callers that need more must page.
pub const READ_ROWS_MAX: usize = 4_096;

/// Maximum number of sub-requests (each for one partition and feature group) in a request to one node.
pub const READ_SUB_REQUESTS_MAX: usize = 4_096;

/// Maximum number of key columns of an entity.
pub const KEY_COLUMNS_MAX: usize = 8;

/// Maximum size of one String or Binary key column.
pub const KEY_COLUMN_BYTES_MAX: usize = 1_024;

/// Maximum size of a canonical key.
pub const KEY_BYTES_MAX: usize = 4_096;

/// Maximum number of features in a feature group. Users import tables with 3,000 features. If every feature comes from
/// a different event, the per-value event times of a row just fit in one value (`store/src/layout/times.rs`).
pub const GROUP_FEATURES_MAX: usize = 3_600;

/// Maximum number of features in a feature group before cluster version 5.
pub const GROUP_FEATURES_MAX_BEFORE_5: usize = 1_024;

/// Maximum number of aliases of a feature. It is enough to rename the feature every year.
pub const FEATURE_ALIASES_MAX: usize = 16;

/// Maximum total size of a feature group's defaults. It equals the fixed-width row limit, so that several embeddings
/// can default to zeros.
pub const DEFAULTS_BYTES_MAX: usize = ROW_FIXED_BYTES_MAX;

/// Maximum number of features in a view. It fits all of the widest feature group and some from others.
pub const VIEW_FEATURES_MAX: usize = 4_096;

/// Maximum number of features in a view before cluster version 5.
pub const VIEW_FEATURES_MAX_BEFORE_5: usize = 2_048;

/// Maximum size of one String, Binary, Json or Array value.
pub const VALUE_BYTES_MAX: usize = 64 << 10;

/// Maximum number of items in a FixedArray. The largest embeddings in use have 4,096.
pub const FIXED_ARRAY_ITEMS_MAX: usize = 4_096;

/// Maximum total size of a row's fixed-width values, excluding validity bits and the event time.
pub const ROW_FIXED_BYTES_MAX: usize = 64 << 10;

/// Maximum size of the name of a project, feature group, view, feature or zone.
pub const NAME_BYTES_MAX: usize = 64;

/// Maximum size of a column name in a file. Spreadsheets can have whole sentences as headers.
pub const COLUMN_NAME_BYTES_MAX: usize = 256;

/// Maximum size of a description.
pub const DESCRIPTION_BYTES_MAX: usize = 1_024;

/// Maximum size of an error message.
pub const ERROR_MESSAGE_BYTES_MAX: usize = 2_048;

/// Maximum number of partitions in a partition set.
pub const SET_PARTITIONS_MAX: usize = 4_096;

/// Maximum number of nodes in a cluster.
pub const NODES_MAX: usize = 1_024;

/// Maximum number of writer sessions that a partition remembers. It evicts the least recently used one.
pub const WRITER_SESSIONS_MAX: usize = 1_024;

/// How far an event time may be ahead of the leader's clock, in microseconds: 5 minutes. An event dated 2099 would
/// block all later writes to its key.
pub const EVENT_FUTURE_US_MAX: i64 = 5 * 60 * 1_000_000;

/// The default late horizon, for which a delete blocks older events, in microseconds: 7 days.
pub const LATE_HORIZON_US_DEFAULT: i64 = 7 * 24 * 3_600 * 1_000_000;

/// The shortest TTL, in microseconds: 1 second. Replicas learn the partition time from the log, so a shorter TTL could
/// not be enforced accurately.
pub const TTL_US_MIN: i64 = 1_000_000;

/// The longest TTL, in microseconds: 3,650 days. To keep rows for longer, define no TTL.
pub const TTL_US_MAX: i64 = 3_650 * 24 * 3_600 * 1_000_000;

/// Maximum number of rows and tombstones that one sweep command removes. Like [`BATCH_ROWS_MAX`], it bounds the
/// duration of one apply.
pub const SWEEP_ROWS_MAX: u32 = 16_384;

/// The default deadline of a read, in microseconds.
pub const READ_DEADLINE_US_DEFAULT: u64 = 50_000;

/// The longest deadline that any request may have, in microseconds.
pub const DEADLINE_US_MAX: u64 = 60_000_000;

const _: () = {
    assert!(BATCH_BYTES_MAX * 4 <= FRAME_BYTES_MAX, "an append of several entries must fit a frame");
    assert!(KEY_COLUMN_BYTES_MAX < KEY_BYTES_MAX, "a key at its column limit must fit a key");
    assert!(KEY_BYTES_MAX + VALUE_BYTES_MAX < BATCH_BYTES_MAX, "one row must fit a batch");
    assert!(ROW_FIXED_BYTES_MAX >= FIXED_ARRAY_ITEMS_MAX * 4, "one embedding must fit a row");
    assert!(GROUP_FEATURES_MAX <= u16::MAX as usize, "a feature is named by a u16");
    assert!(GROUP_FEATURES_MAX * 8 <= ROW_FIXED_BYTES_MAX, "a group may have that many numbers, or references");
    assert!(VIEW_FEATURES_MAX >= GROUP_FEATURES_MAX, "a view may read all of a group");
    assert!(VALUE_BYTES_MAX < 1 << 24, "the arena's references carry 24 bits of length");
    assert!(TTL_US_MIN > 0 && TTL_US_MIN <= TTL_US_MAX);
    assert!(READ_DEADLINE_US_DEFAULT <= DEADLINE_US_MAX);
};
