//! Finds the schema ID that a source without a registry has used so far.
//!
//! A source stops before a record that fits its `schema` but has another ID. The records before its checkpoints
//! therefore show the ID to every worker, also after a restart.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use stoa_protocol::source::SourceDefinition;
use stoa_records::{Decoder, SchemaHistory, SchemaId};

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
    fn established_id(&mut self, current: SchemaId) -> Result<Option<SchemaId>, String> {
        self.find(current).map_err(|error| format!("cannot read the schema ID of earlier records: {error:#}"))
    }
}

impl TopicHistory {
    /// The ID of the newest record that was read. For a new or rewound source, that of the oldest one in the topic.
    fn find(&mut self, current: SchemaId) -> anyhow::Result<Option<SchemaId>> {
        let status = self.cluster.source(&self.source.full_name())?;
        let checkpoints = status.partitions.iter().map(|stored| stored.progress.checkpoint);
        let used = checkpoints.filter(|checkpoint| checkpoint.records > checkpoint.dead_letters);
        let read = BTreeMap::from_iter(used.map(|checkpoint| (checkpoint.partition, checkpoint.next_offset)));
        let consumer = self.kafka.consumer(self.cluster.id(), &self.source)?;
        let topic = Topic { consumer: &consumer, name: &self.source.topic };
        let mut ranges = topic.ranges(&topic.partitions_after_events()?)?;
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
        Ok(match read.is_empty() {
            true => Some(found.into_values().min_by_key(|(time, _)| *time).map_or(current, |(_, id)| id)),
            false => found.into_values().max_by_key(|(time, _)| *time).map(|(_, id)| id),
        })
    }
}
