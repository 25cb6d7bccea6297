//! Finds the schema ID that a source without a registry has used so far.
//!
//! A source stops before a record that fits its `schema` but has another ID. The records before its checkpoints
//! therefore show the ID to every worker, also after a restart. Since retention deletes them, workers also keep the ID
//! in the metadata of the consumer group's offsets.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use stoa_protocol::source::SourceDefinition;
use stoa_protocol::source_status::SourceStatus;
use stoa_records::{Decoder, SchemaHistory, SchemaId};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::cluster::Cluster;
use crate::kafka::Kafka;
use crate::offsets::Topic;
use crate::scan::scan;

/// The offsets to examine in each partition. Enough to get past tombstones and unusable records.
const OFFSETS_MAX: i64 = 1_000;

pub struct TopicHistory {
    pub cluster: Cluster,
    pub kafka: Kafka,
    pub source: SourceDefinition,
    pub decoder: Decoder,
}

impl SchemaHistory for TopicHistory {
    fn established_id(&mut self, current: SchemaId) -> Result<SchemaId, String> {
        self.find(current).map_err(|error| format!("cannot read the schema ID of earlier records: {error:#}"))
    }
}

impl TopicHistory {
    /// The ID of the newest record that was read. For a new or rewound source, that of the oldest one in the topic.
    fn find(&mut self, current: SchemaId) -> anyhow::Result<SchemaId> {
        let status = self.cluster.source(&self.source.full_name())?;
        let checkpoints = status.partitions.iter().map(|stored| stored.progress.checkpoint);
        let used = checkpoints.filter(|checkpoint| checkpoint.records > checkpoint.dead_letters);
        let read = BTreeMap::from_iter(used.map(|checkpoint| (checkpoint.partition, checkpoint.next_offset)));
        let consumer = self.kafka.consumer(self.cluster.id(), &self.source)?;
        let topic = Topic { consumer: &consumer, name: &self.source.topic };
        let partitions = topic.partitions_after_events()?;
        let mut ranges = topic.ranges(&partitions)?;
        for (partition, range) in &mut ranges {
            *range = match read.get(partition) {
                Some(next) => range.start.max(next - OFFSETS_MAX)..range.end.min(*next),
                None if read.is_empty() => range.start..range.end.min(range.start + OFFSETS_MAX),
                None => 0..0,
            };
        }
        // Offsets order the records of a partition, and timestamps those of different ones.
        let mut found = BTreeMap::new();
        scan(topic, ranges, |_, record| {
            if !(read.is_empty() && found.contains_key(&record.partition))
                && let Some(id) = self.decoder.assumed_schema_id(record)
            {
                found.insert(record.partition, (record.timestamp_ms, id));
            }
            Ok(ControlFlow::Continue(()))
        })?;
        if read.is_empty() {
            return Ok(found.into_values().min_by_key(|(time, _)| *time).map_or(current, |(_, id)| id));
        }
        if let Some((_, id)) = found.into_values().max_by_key(|(time, _)| *time) {
            return Ok(id);
        }
        Ok(committed_id(topic, &status, &partitions)?.unwrap_or_else(|| {
            tracing::warn!(
                "assuming that the source's `schema` describes schema ID {current}, because the ID of earlier records \
                 is unknown. To have IDs checked, use --schema-registry URL or list them in `schema` as \
                 \"stoa.schema.ids\": [ID, ...]"
            );
            current
        }))
    }
}

/// The metadata to commit with a source's offsets.
pub fn commit_metadata(source: &SourceStatus, id: SchemaId) -> String {
    format!("{}{id}", metadata_prefix(source))
}

/// The ID that a worker committed for one of these partitions.
pub fn committed_id(topic: Topic<'_>, source: &SourceStatus, partitions: &[i32]) -> anyhow::Result<Option<SchemaId>> {
    let prefix = metadata_prefix(source);
    Ok(topic.committed_metadata(partitions)?.iter().find_map(|text| SchemaId::parse(text.strip_prefix(&prefix)?)))
}

/// A committed ID applies only to the same `schema` and epoch.
fn metadata_prefix(source: &SourceStatus) -> String {
    let schema = source.definition.schema.as_deref().unwrap_or_default();
    format!("schema-id:{:016x}:", xxh3_64_with_seed(schema.as_bytes(), source.epoch))
}
