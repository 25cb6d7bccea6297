//! `stoa source dead-letters` and `stoa source replay`.

use std::collections::HashSet;
use std::ops::ControlFlow;

use anyhow::bail;
use serde_json::json;
use stoa_protocol::source::SourceDefinition;
use stoa_protocol::text;
use stoa_records::{Action, Failure, Record, Rows};

use crate::batches::Batches;
use crate::cluster::{self, Cluster};
use crate::dead_letters::DeadLetter;
use crate::kafka::Kafka;
use crate::offsets::{MissingTopic, Topic};
use crate::scan::scan;
use crate::{print, printable};

const WRITE_BYTES: usize = 2 << 20;
/// A replay prints the reasons of this many records that are still unusable.
const REASONS_SHOWN: u64 = 20;

pub fn list(cluster: &Cluster, kafka: &Kafka, name: &str, as_json: bool) -> anyhow::Result<u8> {
    let mut is_empty = true;
    for_each_letter(cluster, kafka, &cluster.source(name)?.definition, |letter| {
        is_empty = false;
        let DeadLetter { topic, partition, offset, error, .. } = letter;
        if !as_json {
            return Ok(print(&format!("partition {partition} offset {offset}: {}", printable(error)))?);
        }
        let timestamp = letter.timestamp_ms.and_then(|ms| ms.checked_mul(1_000)).map(text::timestamp);
        let line =
            json!({"topic": topic, "partition": partition, "offset": offset, "timestamp": timestamp, "error": error});
        Ok(print(&line.to_string())?)
    })?;
    if is_empty && !as_json {
        print("no dead letters")?;
    }
    Ok(0)
}

/// Rows keep their original event time and sequence, so a replay can be repeated and never overwrites newer values.
/// Exits with status 1 if some records are still unusable.
pub fn replay(cluster: &Cluster, kafka: &Kafka, name: &str) -> anyhow::Result<u8> {
    let source = cluster.open_source(name)?;
    let group = source.group.clone();
    if group.definition().has_aggregates() {
        bail!(
            "source {name} feeds aggregates, which count records only in order; produce the records to its topic again"
        );
    }
    let horizon_us = cluster.now_us().saturating_sub(group.definition().late_horizon_us);
    let (mut decoder, mut batches) = (cluster::decoder(cluster, kafka, &source)?, Batches::new(group)?);
    let (mut rows, mut written, mut skipped, mut unusable, mut old) = (Rows::default(), 0_u64, 0_u64, 0, 0);
    for_each_letter(cluster, kafka, source.definition(), |letter| {
        let DeadLetter { partition, offset, timestamp_ms, .. } = *letter;
        let headers = Vec::from_iter(letter.headers.iter().map(|(name, value)| (name.as_str(), value.as_deref())));
        let record = Record {
            key: letter.key.as_deref(),
            value: letter.value.as_deref(),
            headers: &headers,
            timestamp_ms,
            partition,
        };
        let decoded = match letter.omitted {
            true => Err(Failure::Unusable(
                "the record was too large for the dead-letter topic; rewind the source instead".into(),
            )),
            false => decoder.decode(&record, cluster.now_us(), &mut rows),
        };
        match decoded {
            Ok(()) => {
                for (action, row) in rows.iter() {
                    if let Action::Skip(_) = action {
                        skipped += 1;
                        continue;
                    }
                    batches.add(action, row, (partition, offset))?;
                    written += 1;
                    old += u64::from(row.event_time < horizon_us);
                }
            }
            Err(Failure::Unavailable(reason) | Failure::SchemaChanged(reason)) => bail!(reason),
            Err(Failure::Unusable(reason)) => {
                unusable += 1;
                if unusable <= REASONS_SHOWN {
                    print(&format!("partition {partition} offset {offset}: {}", printable(&reason)))?;
                }
            }
        }
        if batches.bytes() >= WRITE_BYTES {
            batches.write(cluster)?;
        }
        Ok(())
    })?;
    batches.write(cluster)?;
    if old > 0 {
        tracing::warn!(
            "{old} records are older than the feature group's late_horizon and may have recreated deleted rows"
        );
    }
    print(&format!("{written} written, {skipped} skipped, {unusable} still unusable"))?;
    Ok(u8::from(unusable > 0))
}

/// Visits each dead letter of a source once.
fn for_each_letter(
    cluster: &Cluster,
    kafka: &Kafka,
    source: &SourceDefinition,
    mut visit: impl FnMut(&DeadLetter) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let consumer = kafka.consumer(cluster.id(), source)?;
    let topic = Topic { consumer: &consumer, name: &source.dead_letter_topic() };
    let partitions = match topic.partitions_after_events() {
        Err(error) if error.is::<MissingTopic>() => return Ok(()),
        partitions => partitions?,
    };
    let (name, mut seen) = (source.full_name(), HashSet::new());
    scan(topic, topic.ranges(&partitions)?, |_, record| {
        // Sources may share a dead-letter topic. The timestamp tells apart the offsets of a recreated topic.
        if let Some(letter) =
            DeadLetter::parse(record).filter(|letter| letter.source == name && letter.topic == source.topic)
            && seen.insert((letter.partition, letter.offset, letter.timestamp_ms))
        {
            visit(&letter)?;
        }
        Ok(ControlFlow::Continue(()))
    })
}
