//! Queries for the partitions and offsets of a topic, and the checks of a checkpoint against them.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use rdkafka::consumer::{CommitMode, Consumer as _};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::topic_partition_list::TopicPartitionListElem;
use rdkafka::{Offset, TopicPartitionList};
use stoa_protocol::source::StartPosition;
use stoa_protocol::source_status::{Checkpoint, PartitionProgress, TOPIC_RECREATED};
use stoa_records::Record;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::bootstrap::rebootstrap;
use crate::kafka::Consumer;

const TIMEOUT: Duration = Duration::from_secs(5);
const EVENTS_MAX: usize = 256;

/// Offsets by partition.
pub type Offsets = BTreeMap<i32, i64>;

/// The source cannot continue without skipping or misreading records.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct MustStop(pub String);

#[derive(Debug, thiserror::Error)]
#[error("topic {0} does not exist")]
pub struct MissingTopic(String);

#[derive(Debug, thiserror::Error)]
#[error("cannot read topic {0}: {denied}", denied = RDKafkaErrorCode::TopicAuthorizationFailed)]
pub struct TopicDenied(pub String);

#[derive(Clone, Copy)]
pub struct Topic<'a> {
    pub consumer: &'a Consumer,
    pub name: &'a str,
}

impl Topic<'_> {
    pub fn partitions(self) -> anyhow::Result<Vec<i32>> {
        let metadata =
            self.consumer.fetch_metadata(Some(self.name), TIMEOUT).map_err(|error| self.unreachable(&error))?;
        self.consumer.context().seen().last_error = None;
        let topic = metadata.topics().first().context("the broker sent no topic metadata")?;
        match topic.error().map(RDKafkaErrorCode::from) {
            None => Ok(topic.partitions().iter().map(|partition| partition.id()).collect()),
            Some(RDKafkaErrorCode::UnknownTopicOrPartition) => bail!(MissingTopic(self.name.to_owned())),
            Some(RDKafkaErrorCode::TopicAuthorizationFailed) => bail!(TopicDenied(self.name.to_owned())),
            Some(error) => bail!("cannot read topic {}: {error}", self.name),
        }
    }

    /// [`Self::partitions`] for a consumer that nobody else polls, so that an error includes its cause.
    pub fn partitions_after_events(self) -> anyhow::Result<Vec<i32>> {
        let partitions = self.partitions();
        // A poll returns after one event, and does not say whether there was one.
        (0..EVENTS_MAX).for_each(|_| _ = self.consumer.poll(Duration::ZERO));
        let events = self.consumer.context();
        match (partitions, events.cause()) {
            (Err(error), Some(cause)) if !error.is::<MissingTopic>() => bail!("cannot reach Kafka: {cause}"),
            (partitions, _) => partitions.inspect(|_| events.seen().last_error = None),
        }
    }

    /// For each partition, the offset of a start position. For a reader, `Latest` is before any open transaction.
    pub fn offsets(self, partitions: &[i32], position: StartPosition) -> anyhow::Result<Offsets> {
        let query = match position {
            StartPosition::Earliest => Offset::Beginning,
            StartPosition::Latest => Offset::End,
            StartPosition::Time(us) => Offset::Offset(us.div_euclid(1_000).max(0)),
        };
        // The end comes first: a record that arrives between the two queries must not be skipped.
        let mut offsets = match position {
            StartPosition::Time(_) => self.offsets(partitions, StartPosition::Latest)?,
            _ => Offsets::new(),
        };
        if partitions.is_empty() {
            return Ok(offsets);
        }
        let list = self.list(partitions.iter().map(|partition| (*partition, query)))?;
        for element in
            self.consumer.offsets_for_times(list, TIMEOUT).map_err(|error| self.unreachable(&error))?.elements()
        {
            let partition = element.partition();
            element.error().with_context(|| format!("cannot read partition {partition} of topic {}", self.name))?;
            match element.offset() {
                Offset::Offset(offset) => _ = offsets.insert(partition, offset),
                _ if offsets.contains_key(&partition) => {}
                _ => bail!("partition {partition} of topic {} is unavailable", self.name),
            }
        }
        Ok(offsets)
    }

    /// The first checkpoints of a source.
    pub fn start(self, position: StartPosition) -> anyhow::Result<Vec<PartitionProgress>> {
        let partitions = self.partitions()?;
        let (starts, ends) = (self.offsets(&partitions, position)?, self.offsets(&partitions, StartPosition::Latest)?);
        let progress = |((partition, next_offset), end_offset)| PartitionProgress {
            checkpoint: Checkpoint { partition, next_offset, ..Checkpoint::default() },
            end_offset,
            delay_us: 0,
        };
        Ok(starts.into_iter().zip(ends.into_values()).map(progress).collect())
    }

    /// The offsets that each partition retains.
    pub fn ranges(self, partitions: &[i32]) -> anyhow::Result<BTreeMap<i32, Range<i64>>> {
        let starts = self.offsets(partitions, StartPosition::Earliest)?;
        let ends = self.offsets(partitions, StartPosition::Latest)?;
        Ok(starts
            .into_iter()
            .zip(ends.into_values())
            .map(|((partition, start), end)| (partition, start..end))
            .collect())
    }

    /// Fetches from these offsets, and discards whatever was fetched before.
    pub fn fetch(self, offsets: &Offsets) -> anyhow::Result<()> {
        Ok(self.consumer.assign(&self.offset_list(offsets)?)?)
    }

    /// Commits offsets to the consumer group, without waiting for the result.
    pub fn commit(self, offsets: &Offsets, metadata: Option<&str>) -> anyhow::Result<()> {
        let list = self.offset_list(offsets)?;
        if let Some(metadata) = metadata {
            list.elements().iter_mut().for_each(|element| element.set_metadata(metadata));
        }
        Ok(self.consumer.commit(&list, CommitMode::Async)?)
    }

    /// The metadata of the consumer group's offsets.
    pub fn committed_metadata(self, partitions: &[i32]) -> anyhow::Result<Vec<String>> {
        let list = self.list(partitions.iter().map(|partition| (*partition, Offset::Invalid)))?;
        let list = self.consumer.committed_offsets(list, TIMEOUT).context("cannot query the consumer group")?;
        list.elements().iter().map(|element| Ok(element.error().map(|()| element.metadata().to_owned())?)).collect()
    }

    fn offset_list(self, offsets: &Offsets) -> anyhow::Result<TopicPartitionList> {
        self.list(offsets.iter().map(|(partition, offset)| (*partition, Offset::Offset(*offset))))
    }

    fn list(self, mut offsets: impl Iterator<Item = (i32, Offset)>) -> anyhow::Result<TopicPartitionList> {
        let mut list = TopicPartitionList::new();
        offsets.try_for_each(|(partition, offset)| list.add_partition_offset(self.name, partition, offset))?;
        Ok(list)
    }

    fn unreachable(self, error: &KafkaError) -> anyhow::Error {
        rebootstrap(self.consumer);
        match self.consumer.context().cause() {
            Some(cause) => anyhow!("cannot reach Kafka: {cause}"),
            None => anyhow!("cannot reach Kafka or query topic {}: {error}", self.name),
        }
    }
}

/// The entries of a list that have an offset.
pub fn offsets_of(list: &TopicPartitionList) -> Offsets {
    let entry = |element: &TopicPartitionListElem<'_>| match element.offset() {
        Offset::Offset(offset) => Some((element.partition(), offset)),
        _ => None,
    };
    list.elements().iter().filter_map(entry).collect()
}

/// The offset to fetch from: that of the checkpoint's last record if it is retained, so that it can be compared.
pub fn resume_offset(topic: &str, checkpoint: &Checkpoint, retained: &Range<i64>) -> Result<i64, MustStop> {
    let Checkpoint { partition, next_offset: next, .. } = *checkpoint;
    if next < retained.start {
        return Err(deleted_unread(topic, checkpoint, retained, "rewind the source to `earliest`"));
    }
    if next > retained.end {
        return Err(recreated(
            topic,
            &format!("partition {partition} ends at offset {}, before the checkpoint {next}", retained.end),
        ));
    }
    Ok(checkpoint.last_record.map(|(offset, _)| offset).filter(|offset| retained.contains(offset)).unwrap_or(next))
}

/// `remedy` continues the source after the deleted records.
pub fn deleted_unread(topic: &str, checkpoint: &Checkpoint, retained: &Range<i64>, remedy: &str) -> MustStop {
    let (Checkpoint { partition, next_offset: first, .. }, last) = (checkpoint, retained.start - 1);
    MustStop(format!(
        "offsets {first} to {last} of topic {topic}, partition {partition}, were deleted by retention or an \
         administrator before they were read. To continue without the deleted records, {remedy}"
    ))
}

/// Checks a record from before the checkpoint, which can only be the last one that was read.
pub fn check_last_record(
    topic: &str,
    checkpoint: &Checkpoint,
    offset: i64,
    record: &Record<'_>,
) -> Result<(), MustStop> {
    match checkpoint.last_record == Some((offset, fingerprint(record))) {
        true => Ok(()),
        false => Err(recreated(
            topic,
            &format!("offset {offset} of partition {} holds a different record", record.partition),
        )),
    }
}

pub fn recreated(topic: &str, evidence: &str) -> MustStop {
    MustStop(format!(
        "topic {topic} {TOPIC_RECREATED}, or is on another Kafka cluster: {evidence}. To read it from the source's \
         `start`, set its `stream` to a new name. Without aggregates, you can also rewind the source to `earliest`"
    ))
}

/// Stored in checkpoints, so it must never change.
pub fn fingerprint(record: &Record<'_>) -> u64 {
    let seed = xxh3_64_with_seed(record.key.unwrap_or_default(), record.timestamp_ms.unwrap_or(-1) as u64);
    xxh3_64_with_seed(record.value.unwrap_or_default(), seed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reading_resumes_only_where_no_record_can_be_missed() {
        let checkpoint = Checkpoint { next_offset: 10, last_record: Some((8, 0)), ..Checkpoint::default() };
        let resume = |retained| resume_offset("t", &checkpoint, &retained).map_err(|stop| stop.0);
        assert_eq!([0..10, 8..20, 9..20, 10..10].map(resume), [Ok(8), Ok(8), Ok(10), Ok(10)]);
        assert!(resume(11..20).unwrap_err().contains("offsets 10 to 10"));
        assert!(resume(0..9).unwrap_err().contains("recreated"));
    }
}
