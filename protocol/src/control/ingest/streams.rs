//! The [origins](Origin) of a source's events, and a summary of the marks that they leave in a feature group.

use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::options::extension::options::StreamName;
use crate::rows::aggregate::Origin;
use crate::wire::ids::{FeatureGroupId, PartitionId};

/// The low bits of an offset that number the rows of one record.
const ELEMENT_BITS: u32 = u16::BITS;

/// Assigns origins to the rows of a source. They are stored, so the rules must never change.
#[derive(Debug, Clone)]
pub struct SourceStreams {
    records: String,
    replays: String,
    explodes: bool,
}

impl SourceStreams {
    /// The origins of a source with this topic and `stream` option.
    pub fn new(topic: &str, stream: Option<&str>, explodes: bool) -> Self {
        // Neither name can contain these separators.
        let name = match stream.filter(|stream| *stream != StreamName::DEFAULT) {
            Some(stream) => format!("{topic}/{stream}"),
            None => topic.to_owned(),
        };
        Self { replays: format!("{name}#replay"), records: if explodes { name + "#explode" } else { name }, explodes }
    }

    /// The origin of a row. `element` is its index in the exploded array.
    pub fn record(&self, partition: i32, offset: i64, element: u16) -> Origin {
        let offset = if self.explodes { offset << ELEMENT_BITS | i64::from(element) } else { offset };
        Origin::of_record(&self.records, partition, offset)
    }

    /// The origin of a row of a dead letter. A letter that later ones overtake moves to another `pass`.
    pub fn replayed(&self, partition: i32, pass: u8, offset: i64, element: u16) -> Origin {
        let origin = Origin::of_record(&self.replays, partition, offset << ELEMENT_BITS | i64::from(element));
        Origin { stream: origin.stream & !0xff | u64::from(pass), ..origin }
    }

    /// The Kafka offset and the mark of the last record of a partition that was counted.
    pub fn last_record<'m>(&self, marks: &'m StreamMarks, partition: i32) -> Option<(i64, &'m StreamMark)> {
        let mark = marks.get(&self.record(partition, 0, 0).stream)?;
        Some(((mark.offset >> if self.explodes { ELEMENT_BITS } else { 0 }) as i64, mark))
    }

    /// The Kafka offset of the last dead letter that was counted in a pass.
    pub fn last_replayed(&self, marks: &StreamMarks, partition: i32, pass: u8) -> Option<i64> {
        marks.get(&self.replayed(partition, pass, 0, 0).stream).map(|mark| (mark.offset >> ELEMENT_BITS) as i64)
    }
}

/// The highest offset that a feature group has counted in each stream.
pub type StreamMarks = BTreeMap<u64, StreamMark>;

/// The marks that some keys have for one stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct StreamMark {
    /// The stream.
    pub stream: u64,
    /// The highest offset.
    pub offset: u64,
    /// The newest event time.
    pub newest_us: i64,
    /// With event IDs, the newest time at which a key would not recognize a copy of its events.
    pub forgotten_us: Option<i64>,
    /// A hash of the key with the highest offset.
    key_hash: u64,
    /// The time and sequence of that key's newest event.
    key_event: (i64, u64),
}
crate::wire_struct!(StreamMark { stream, offset, newest_us, forgotten_us, key_hash, key_event });

impl StreamMark {
    /// One mark of a key, whose newest event has this time and sequence.
    pub fn new(Origin { stream, offset }: Origin, newest_us: i64, key: &[u8], key_event: (i64, u64)) -> Self {
        Self { stream, offset, newest_us, forgotten_us: None, key_hash: xxh3_64_with_seed(key, stream), key_event }
    }

    /// Merges it into a summary.
    pub fn add_to(self, marks: &mut StreamMarks) {
        let known = marks.entry(self.stream).or_insert(self);
        let newest_us = known.newest_us.max(self.newest_us);
        let forgotten_us = known.forgotten_us.max(self.forgotten_us);
        *known = Self { newest_us, forgotten_us, ..if self.offset > known.offset { self } else { *known } };
    }

    /// Whether this event can be the one at the highest offset.
    pub fn fits(&self, key: &[u8], event_us: i64, sequence: u64) -> bool {
        // The time is known exactly only if that record has the key's newest event.
        let is_newest = sequence == self.key_event.1;
        xxh3_64_with_seed(key, self.stream) == self.key_hash
            && event_us <= self.newest_us
            && (!is_newest || event_us == self.key_event.0 || self.key_event.0 > self.newest_us)
    }

    /// Whether a refill derived the stream from the `_order` of events that had no origin.
    pub fn is_derived(&self) -> bool {
        self.stream & 0xff_ffff == self.offset >> 40
    }
}

/// Asks a partition's leader for the marks of a feature group, after the bookmark of the previous page.
pub type MarksRequest = ((PartitionId, FeatureGroupId), Option<Vec<u8>>);

/// The marks of some rows of a partition.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MarksPage {
    /// One for each stream.
    pub marks: Vec<StreamMark>,
    /// Where the next page starts.
    pub bookmark: Option<Vec<u8>>,
}
crate::wire_struct!(MarksPage { marks: list, bookmark });

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origins_keep_their_stored_values() {
        let origin = |stream, explodes| SourceStreams::new("t", stream, explodes).record(3, 5, 2);
        assert_eq!([origin(None, false), origin(Some("default"), false)], [Origin::of_record("t", 3, 5); 2]);
        assert_eq!(origin(Some("b"), false), Origin::of_record("t/b", 3, 5));
        assert_eq!(origin(None, true), Origin::of_record("t#explode", 3, 0x5_0002));
        let stream = Origin::of_record("t#replay", 3, 0).stream & !0xff | 7;
        for explodes in [false, true] {
            assert_eq!(
                SourceStreams::new("t", None, explodes).replayed(3, 7, 5, 2),
                Origin { stream, offset: 0x5_0002 }
            );
        }
    }
}
