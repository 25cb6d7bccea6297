//! Stops a new or rewound source before its first record, if aggregates would skip its events or count them twice.
//!
//! The offset marks in the rows are the evidence. They outlast dropped sources, and follow restores and rollbacks.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};

use anyhow::bail;
use stoa_protocol::aggregate::TOPIC_PARTITIONS_MAX;
use stoa_protocol::extension::options::AllowOverlap;
use stoa_protocol::source_status::SourceStatus;
use stoa_protocol::streams::{SourceStreams, StreamMarks};
use stoa_protocol::text;
use stoa_records::{Decoder, Failure, Record, Row, Rows};

use crate::batches::sequence_of;
use crate::cluster::{self, Cluster};
use crate::kafka::Kafka;
use crate::offsets::{MustStop, Topic, recreated};
use crate::scan::scan;
use crate::sink::upserts;
use crate::source::{Source, streams};

/// The offsets of each partition whose event times are compared.
const SAMPLE_OFFSETS: i64 = 1_000;
const PARTITIONS: Range<i32> = 0..TOPIC_PARTITIONS_MAX as i32;

type Ranges = BTreeMap<i32, Range<i64>>;

pub fn check(cluster: &Cluster, kafka: &Kafka, source: &Source) -> anyhow::Result<()> {
    let status = cluster.source(&source.definition().full_name())?;
    if status.records() > 0 {
        return Ok(());
    }
    let Some(marks) = cluster.stream_marks(source)?.filter(|marks| !marks.is_empty()) else { return Ok(()) };
    let _one_at_a_time = kafka.lock_scans();
    let consumer = kafka.consumer(cluster.id(), source.definition())?;
    let topic = Topic { consumer: &consumer, name: &source.definition().topic };
    let retained = topic.ranges(&topic.partitions_after_events()?)?;
    let mut check = Check { cluster, source, topic, retained, decoder: cluster::decoder(cluster, kafka, source)? };
    let is_known = check.same_topic(&marks)?;
    if source.extensions.has::<AllowOverlap>() {
        return Ok(());
    }
    // A source that continues its own stream replaces neither a refill nor a source that is idle for the moment.
    let mut current = other_sources(cluster, source, |other| is_known || !(other.paused || other.stopped.is_some()))?;
    current.extend(is_known.then(|| source.streams()));
    let records = ids(&current, |streams, partition| streams.record(partition, 0, 0).stream);
    current.push(source.streams());
    let replays = ids(&current, |streams, partition| streams.replayed(partition, 0, 0, 0).stream);
    let replaced = marks.values().filter(|mark| {
        !(records.contains(&mark.stream) || replays.contains(&(mark.stream & !0xff)) || (is_known && mark.is_derived()))
    });
    let has_ids = source.group.definition().has_event_id();
    let counted_us = replaced.filter_map(|mark| if has_ids { mark.forgotten_us } else { Some(mark.newest_us) }).max();
    counted_us.map_or(Ok(()), |counted_us| check.starts_after(counted_us, &status))
}

fn other_sources(
    cluster: &Cluster,
    source: &Source,
    is_wanted: impl Fn(&SourceStatus) -> bool,
) -> anyhow::Result<Vec<SourceStreams>> {
    let details = cluster.source_details(None)?;
    let others = details.answer.sources.iter().filter(|other| {
        other.group == source.status.group && other.definition.name != source.definition().name && is_wanted(other)
    });
    Ok(others.map(|other| streams(&other.definition, &details.extensions(other))).collect())
}

fn ids(sources: &[SourceStreams], id: fn(&SourceStreams, i32) -> u64) -> BTreeSet<u64> {
    sources.iter().flat_map(|streams| PARTITIONS.map(move |partition| id(streams, partition))).collect()
}

struct Check<'a> {
    cluster: &'a Cluster,
    source: &'a Source,
    topic: Topic<'a>,
    retained: Ranges,
    decoder: Decoder,
}

impl Check<'_> {
    /// Compares the last counted record of each partition with its mark. Returns whether Kafka still had any.
    fn same_topic(&mut self, marks: &StreamMarks) -> anyhow::Result<bool> {
        let (streams, topic, group) = (self.source.streams(), self.topic.name, &self.source.definition().group);
        let mut last = BTreeMap::from_iter(PARTITIONS.filter_map(|id| Some((id, streams.last_record(marks, id)?))));
        last.retain(|id, (offset, _)| self.retained.get(id).is_none_or(|range| *offset >= range.start));
        let is_known = !last.is_empty();
        let mut ranges: Ranges = last.iter().map(|(id, (offset, _))| (*id, *offset..offset + 1)).collect();
        ranges.retain(|id, wanted| self.retained.get(id).is_some_and(|range| range.contains(&wanted.start)));
        self.decode(ranges, |record, events| {
            last.retain(|id, (offset, mark)| {
                let fits = |row: &&Row| mark.fits(&row.key, row.event_time, sequence_of(*id, *offset));
                *id != record.partition || !events.iter().any(fits)
            });
        })?;
        let Some((partition, (offset, _))) = last.pop_first() else { return Ok(is_known) };
        let evidence = format!(
            "{group} has counted an event that this source does not find at offset {offset} of partition {partition}"
        );
        bail!(MustStop(format!(
            "{}. If the topic is the same and the source only reads it differently, resume it with the earlier \
             definition; once it has caught up, apply the correction and run `stoa rebuild {group}`",
            recreated(topic, &evidence)
        )))
    }

    fn starts_after(&mut self, counted_us: i64, status: &SourceStatus) -> anyhow::Result<()> {
        let mut ranges = self.retained.clone();
        let starts = match status.partitions.is_empty() {
            true => self.topic.offsets(&Vec::from_iter(ranges.keys().copied()), status.start)?,
            false => crate::checkpoints::next_offsets(status),
        };
        for (partition, range) in &mut ranges {
            range.start = range.start.max(starts.get(partition).copied().unwrap_or(0));
            range.end = range.end.min(range.start + SAMPLE_OFFSETS);
        }
        let (mut event_us, mut record_ms) = (None, None);
        self.decode(ranges, |record, events| {
            event_us = events.iter().map(|row| row.event_time).chain(event_us).min();
            record_ms = record.timestamp_ms.into_iter().chain(record_ms).min();
        })?;
        // A filter may leave no event in the sample.
        let first_us = event_us.or(record_ms.map(|ms: i64| ms.saturating_mul(1_000)));
        let Some(first_us) = first_us.filter(|first_us| *first_us <= counted_us) else { return Ok(()) };
        let (cause, after) = match self.source.group.definition().has_event_id() {
            true => ("has forgotten the IDs of", "those events"),
            false => ("has no `event_id` and has counted", "the last record that was counted"),
        };
        bail!(MustStop(format!(
            "events could count twice: the source starts at {}, but {} {cause} events up to {} \
             from another source, topic or `stream`. Run `stoa source rewind {} --to TIME` with a time after {after}. \
             If these are different events, set `allow_overlap: true` and resume the source",
            text::timestamp(first_us),
            status.definition.group,
            text::timestamp(counted_us),
            status.definition.full_name(),
        )))
    }

    fn decode(&mut self, ranges: Ranges, mut visit: impl FnMut(&Record<'_>, &[&Row])) -> anyhow::Result<()> {
        let mut rows = Rows::default();
        scan(self.topic, ranges, |_, record| {
            match self.decoder.decode(record, self.cluster.now_us(), &mut rows) {
                Ok(()) => visit(record, &Vec::from_iter(upserts(&rows))),
                Err(Failure::Unusable(_)) => visit(record, &[]),
                Err(Failure::Unavailable(reason)) => bail!(reason),
                Err(Failure::SchemaChanged(reason)) => bail!(MustStop(reason)),
            }
            Ok(ControlFlow::Continue(()))
        })
    }
}
