//! The tagged fields of a load's record. See `docs/internals/load-records.md`.

use stoa_protocol::loads::Load;
use stoa_protocol::tagged::{Tag, TaggedFields};
use stoa_protocol::{LogIndex, PartitionId, Wire};

use super::agreement::Claim;

/// For a load into aggregates: where the logs ended before its first write.
pub(super) const LOG_ENDS: Tag<LogEnds> = Tag::new(1);
/// For a load into aggregates that has begun to write: the upper half of its latest session.
pub(super) const SESSION_PREFIX: Tag<u64> = Tag::new(2);
/// Set if every partition leader's clock had passed the record's start before the load's first write.
pub const EXACT_START: Tag<bool> = Tag::new(3);
/// For a rollback from history: the time that it returns to, in microseconds since 1970.
pub const ROLLBACK_TO: Tag<i64> = Tag::new(4);
/// Set if the load failed before its first write.
pub const WROTE_NOTHING: Tag<bool> = Tag::new(5);
/// True until the load looks for its first session. It has written nothing by then.
pub(super) const IS_PREPARING: Tag<bool> = Tag::new(6);
/// Set for a frame of a few rows, which a replacement treats like a row write.
pub(super) const IS_SMALL: Tag<bool> = Tag::new(7);
/// The run's part in the agreement on the session of its latest input.
pub(super) const SESSION_CLAIM: Tag<Claim> = Tag::new(8);
/// For a load into aggregates without event IDs: hashes of its last inputs and of how they were read, without names.
pub(super) const EVENT_DIGESTS: Tag<EventDigests> = Tag::new(9);
/// For a load into aggregates without event IDs: its flag in the mutual exclusion of such loads.
pub(super) const WANTS_EXCLUSION: Tag<bool> = Tag::new(10);
/// For a load into aggregates without event IDs: the lowest hashes of its events.
pub(super) const EVENT_SAMPLE: Tag<EventSample> = Tag::new(11);
/// For a load that skips invalid rows: the fingerprint of the checks that reject rows.
pub(super) const ROW_FILTER: Tag<u64> = Tag::new(89);

#[derive(Default)]
pub(super) struct LogEnds {
    pub indexes: Vec<(PartitionId, LogIndex)>,
}
stoa_protocol::wire_struct!(LogEnds { indexes: list });

pub(super) struct EventDigests {
    pub all: Vec<u32>,
}
stoa_protocol::wire_struct!(EventDigests { all: list });

#[derive(Default)]
pub(super) struct EventSample {
    pub all: Vec<u64>,
}
stoa_protocol::wire_struct!(EventSample { all: list });

/// A field of a record. Records of earlier releases have none.
pub fn get<V: Wire>(load: &Load, tag: Tag<V>) -> Option<V> {
    TaggedFields::from_bytes(&load.details).ok()?.value(tag).ok()?
}

pub(super) fn set<V: Wire>(load: &mut Load, tag: Tag<V>, value: &V) {
    let mut fields = TaggedFields::from_bytes(&load.details).unwrap_or_default();
    fields.set(tag, Some(value));
    load.details = fields.to_bytes();
}
