//! Which records of a Kafka partition a rebuild needs, and whether they are still there.

use std::collections::BTreeMap;

use anyhow::ensure;
use stoa_protocol::source::StartPosition;
use stoa_protocol::source_status::Checkpoint;
use stoa_protocol::text::timestamp;
use stoa_records::Record;

use super::Request;
use crate::offsets::{Topic, fingerprint};
use crate::source::Source;

const OTHER_TOPIC: &str = "the topic is not the one that the source has read; check --brokers";

pub struct Partition {
    /// The prefixes of all streams that its records can have in history.
    pub streams: [String; 3],
    /// Where the source began, or 0 if that may be a deleted record.
    pub begin: i64,
    /// The first offset that the rebuild reads, and the first of its next round.
    pub first: i64,
    pub next: i64,
    pub records: i64,
    /// The source's checkpoint, advanced over the records that it had not read.
    pub checkpoint: Checkpoint,
    first_us: Option<i64>,
    /// How many more records are known to have been before the source's checkpoint, and in total.
    expected: (i64, i64),
    problem: Option<&'static str>,
}

impl Partition {
    /// All partitions of a source's topic.
    pub(super) fn find(topic: Topic<'_>, source: &Source, request: &Request) -> anyhow::Result<BTreeMap<i32, Self>> {
        // A rewind may have skipped copies of archived events. If it repeated records instead, history has earlier offsets.
        let start = if request.archived.is_empty() { source.definition().start } else { source.status.start };
        let numbers = topic.partitions_after_events()?;
        let start_us = if let StartPosition::Time(us) = start { Some(us) } else { None }.max(request.replaced_us);
        let timed = topic.offsets(&numbers, start_us.map_or(StartPosition::Earliest, StartPosition::Time))?;
        let mut all = BTreeMap::new();
        for (partition, retained) in topic.ranges(&numbers)? {
            let mut stored = source.status.partitions.iter().map(|of| of.progress.checkpoint);
            let stored = stored.find(|checkpoint| checkpoint.partition == partition);
            let checkpoint = stored.unwrap_or(Checkpoint { partition, ..Checkpoint::default() });
            ensure!(checkpoint.next_offset <= retained.end, "topic {} is too short: {OTHER_TOPIC}", topic.name);
            let ([plain, exploded], counted) = (source.possible_streams(), checkpoint.records as i64);
            let origins =
                [plain.record(partition, 0, 0), exploded.record(partition, 0, 0), plain.replayed(partition, 0, 0, 0)];
            let streams = origins.map(|origin| prefix_of(origin.stream));
            let archived = Vec::from_iter(streams.iter().filter_map(|stream| request.archived.get(stream).copied()));
            let by_count = match start {
                StartPosition::Latest if source.status.partitions.is_empty() => retained.end,
                StartPosition::Latest => checkpoint.next_offset - counted,
                _ => 0,
            };
            let by_time = if timed[&partition] > retained.start { timed[&partition] } else { 0 };
            let begin = archived.iter().map(|(first, _)| *first).fold(by_count.max(by_time), i64::min);
            let first = begin.max(retained.start);
            // Transaction markers have offsets too, so the count can put the beginning too late.
            let has_all = start == StartPosition::Latest && first == begin && start_us.is_none();
            let in_history = archived.iter().map(|(from, count)| count - (first - from).max(0)).max();
            let expected = (if has_all { counted } else { counted - first }, in_history.unwrap_or(0));
            let problem = if stored.is_some() && checkpoint.next_offset.max(begin) < retained.start {
                Some("has deleted records that the source had not read")
            } else if start == StartPosition::Latest && source.status.start != start && archived.is_empty() {
                Some("was first read at an unknown offset; set the source's `start` to that time")
            } else {
                None
            };
            let (records, first_us) = (0, None);
            all.insert(
                partition,
                Self { streams, begin, first, next: first, records, checkpoint, first_us, expected, problem },
            );
        }
        Ok(all)
    }

    /// Counts a record. Returns whether it is beyond the checkpoint.
    pub fn note(&mut self, offset: i64, record: &Record<'_>) -> anyhow::Result<bool> {
        self.first_us = self.first_us.or(record.timestamp_ms.map(|ms| ms.saturating_mul(1_000)));
        self.records += 1;
        self.expected.1 -= 1;
        if offset < self.checkpoint.next_offset {
            self.expected.0 -= 1;
            let differs =
                self.checkpoint.last_record.is_some_and(|(at, hash)| at == offset && hash != fingerprint(record));
            ensure!(!differs, "offset {offset} of partition {} holds another record: {OTHER_TOPIC}", record.partition);
            return Ok(false);
        }
        self.checkpoint.records += 1;
        self.checkpoint.last_record = Some((offset, fingerprint(record)));
        Ok(true)
    }

    /// Whether retention may have deleted records since a time, as the end of a message.
    pub fn deleted(&self, since_us: i64) -> Option<String> {
        (self.begin < self.first && self.first_us.is_none_or(|us| us > since_us)).then(|| match self.first_us {
            Some(us) => format!("has deleted its records before {}, which is within the longest window", timestamp(us)),
            None => "has deleted all of its records".to_owned(),
        })
    }

    /// Why neither Kafka nor history would provide some records, as the end of a message.
    pub fn missing(&self) -> Option<&'static str> {
        let fewer = "has fewer records than the source has read. It may be compacted; with `start: latest`, set `start` to a time";
        self.problem.or((self.expected.0.max(self.expected.1) > 0).then_some(fewer))
    }
}

/// A stream without its last byte, in which the passes of replayed dead letters differ.
pub fn prefix_of(stream: u64) -> String {
    format!("{:014X}", stream >> 8)
}
