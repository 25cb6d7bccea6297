//! Reads a source's dead-letter topic, and finds the records that only a replay may count.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use stoa_protocol::source::SourceDefinition;
use stoa_protocol::source_status::Checkpoint;
use stoa_records::Record;

use crate::cluster::Cluster;
use crate::dead_letters::DeadLetter;
use crate::kafka::Kafka;
use crate::offsets::{MissingTopic, Topic};
use crate::scan::scan;
use crate::source::Source;

/// The partition, offset and timestamp of each record, and whether its letter can be replayed.
#[derive(Default)]
pub struct LetterIndex(BTreeMap<(i32, i64, Option<i64>), bool>);

impl LetterIndex {
    /// Keeps the letters whose partition and offset are wanted.
    pub fn load(
        cluster: &Cluster,
        kafka: &Kafka,
        source: &Source,
        is_wanted: impl Fn(i32, i64) -> bool,
    ) -> anyhow::Result<Self> {
        let (name, stream, mut found) =
            (source.definition().full_name(), Some(source.letter_stream()), BTreeMap::new());
        scan_letters(cluster, kafka, source.definition(), |letter| {
            let is_own = letter.stream == stream || (letter.stream.is_none() && letter.source == name);
            if is_own && is_wanted(letter.partition, letter.offset) {
                *found.entry((letter.partition, letter.offset, letter.timestamp_ms)).or_insert(false) |=
                    letter.stream.is_some();
            }
            Ok(())
        })?;
        Ok(Self(found))
    }

    pub fn contains(&self, offset: i64, record: &Record<'_>) -> bool {
        self.0.get(&(record.partition, offset, record.timestamp_ms)) == Some(&true)
    }

    /// The offset from which no dead letter that a checkpoint has counted can have expired.
    pub fn complete_from(&self, checkpoint: &Checkpoint) -> i64 {
        let &Checkpoint { partition, next_offset, dead_letters, .. } = checkpoint;
        let mut kept = self.0.range((partition, 0, None)..(partition, next_offset.max(0), None));
        if kept.clone().count() as u64 >= dead_letters { 0 } else { kept.next().map_or(next_offset, |(at, _)| at.1) }
    }

    /// Also true for a letter that a replay leaves out, such as one from an earlier release.
    pub fn was_unusable(&self, offset: i64, record: &Record<'_>) -> bool {
        self.0.contains_key(&(record.partition, offset, record.timestamp_ms))
    }
}

/// Visits the dead letters for a source's topic, with repeats and with those of other sources.
pub fn scan_letters(
    cluster: &Cluster,
    kafka: &Kafka,
    source: &SourceDefinition,
    mut visit: impl FnMut(DeadLetter) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let name = &source.dead_letter_topic();
    let partitions = match (Topic { consumer: &kafka.observer, name }).partitions_after_events() {
        Err(error) if error.is::<MissingTopic>() => return Ok(()),
        partitions => partitions?,
    };
    let _one_at_a_time = kafka.lock_scans();
    let consumer = kafka.consumer(cluster.id(), source)?;
    let topic = Topic { consumer: &consumer, name };
    scan(topic, topic.ranges(&partitions)?, |_, record| {
        DeadLetter::parse(record).filter(|letter| letter.topic == source.topic).map_or(Ok(()), &mut visit)?;
        Ok(ControlFlow::Continue(()))
    })
}
