//! Reads a topic up to its current end, outside any consumer group.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use rdkafka::Message;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use stoa_records::Record;

use crate::bootstrap::{SILENCE, rebootstrap};
use crate::kafka::{self, is_connection_error};
use crate::offsets::{Topic, TopicDenied};

const SILENCE_MAX: Duration = Duration::from_secs(30);

/// Calls `visit` with the offset and contents of each record in the ranges, which are given by partition.
pub fn scan(
    topic: Topic<'_>,
    mut ranges: BTreeMap<i32, Range<i64>>,
    mut visit: impl FnMut(i64, &Record<'_>) -> anyhow::Result<ControlFlow<()>>,
) -> anyhow::Result<()> {
    ranges.retain(|_, range| !range.is_empty());
    topic.fetch(&ranges.iter().map(|(partition, range)| (*partition, range.start)).collect())?;
    let mut heard = Instant::now();
    while !ranges.is_empty() {
        match topic.consumer.poll(Duration::from_millis(100)) {
            Some(Ok(message)) => {
                let (partition, offset) = (message.partition(), message.offset());
                let Some(end) = ranges.get(&partition).map(|range| range.end) else { continue };
                if offset < end && visit(offset, &kafka::record(&message, &kafka::headers(&message)))?.is_break() {
                    break;
                }
                if offset + 1 >= end {
                    ranges.remove(&partition);
                }
                heard = Instant::now();
            }
            Some(Err(KafkaError::PartitionEOF(partition))) => _ = ranges.remove(&partition),
            Some(Err(KafkaError::MessageConsumption(RDKafkaErrorCode::TopicAuthorizationFailed))) => {
                bail!(TopicDenied(topic.name.to_owned()))
            }
            Some(Err(error)) => ensure!(is_connection_error(&error), "reading topic {}: {error}", topic.name),
            None if heard.elapsed() > SILENCE => rebootstrap(topic.consumer),
            None => {}
        }
        ensure!(heard.elapsed() < SILENCE_MAX, "Kafka sent no record of topic {} for {SILENCE_MAX:?}", topic.name);
    }
    Ok(())
}
