//! Keeps a replayed letter from overwriting later records of its partition because `event_time` has changed.
//!
//! Stored times may come from an earlier definition. A stored sequence names the record that wrote the value, so that
//! record is decoded again, and both times are compared under the current definition.

use std::collections::{BTreeSet, HashMap};
use std::ops::ControlFlow;

use anyhow::{Context, bail};
use stoa_protocol::scan::{SCAN_KEYS_MAX, key_hasher};
use stoa_protocol::stored_rows::Event;
use stoa_records::{Action, Failure, Row, Rows};
use tokio::time::timeout;

use super::{Outcome, Position};
use crate::batches::{sequence_of, variable_bytes};
use crate::cluster::{self, Cluster, DEADLINE};
use crate::kafka::Kafka;
use crate::offsets::Topic;
use crate::scan::scan;
use crate::sink::Sink;
use crate::source::Source;

/// Records that are at most this far apart are fetched in one scan.
const GAP_MAX: i64 = 50_000;

/// By key, the last write of each feature.
type Stored = HashMap<Vec<u8>, Vec<Option<Event>>>;
/// The keys and event times of records under the current definition.
type Times = HashMap<Position, Vec<(Vec<u8>, i64)>>;

/// Holds decoded letters until they are compared with the stored rows.
pub struct Successors<'a> {
    cluster: &'a Cluster,
    kafka: &'a Kafka,
    source: &'a Source,
    letters: Vec<(Position, Vec<(Action, Row)>)>,
    bytes: usize,
}

impl<'a> Successors<'a> {
    pub fn new(cluster: &'a Cluster, kafka: &'a Kafka, source: &'a Source) -> Self {
        Self { cluster, kafka, source, letters: Vec::new(), bytes: 0 }
    }

    /// The memory of the waiting rows, and of their stored times.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn add(&mut self, position: Position, rows: Vec<(Action, Row)>) {
        let fixed = size_of::<Row>() + self.source.group.definition().features.len() * size_of::<Option<Event>>();
        for (_, Row { key, values, .. }) in &rows {
            self.bytes +=
                fixed + key.len() + size_of_val(&values[..]) + values.iter().map(variable_bytes).sum::<usize>();
        }
        self.letters.push((position, rows));
    }

    /// Moves the letters to the sink, without the values that later records have superseded.
    pub fn drain(&mut self, sink: &mut Sink, outcome: &mut Outcome) -> anyhow::Result<()> {
        let stored = self.cluster.runtime.block_on(self.stored()).with_context(|| {
            let group = &self.source.definition().group;
            format!("cannot read the event times of {group}; if the nodes are older than this program, upgrade them")
        })?;
        let rows = self.letters.iter().flat_map(|(at, rows)| rows.iter().map(|(_, row)| (*at, row)));
        let times = self.times(rows.flat_map(|(at, row)| conflicts(at, row, &stored)).map(|of| of.writer).collect())?;
        self.bytes = 0;
        for (position, mut rows) in self.letters.drain(..) {
            let resolved = rows.iter_mut().try_for_each(|(_, row)| resolve(row, position, &stored, &times));
            rows.retain(|(action, row)| resolved.is_ok() && (*action == Action::Delete || !row.features.is_empty()));
            rows.iter().try_for_each(|(action, row)| sink.add(*action, row, position))?;
            outcome.count(position, resolved.map(|()| !rows.is_empty()));
        }
        Ok(())
    }

    async fn stored(&self) -> anyhow::Result<Stored> {
        let (client, group, mut stored) = (self.cluster.client(), self.source.group.definition(), Stored::new());
        let keys = BTreeSet::from_iter(self.letters.iter().flat_map(|(_, rows)| rows).map(|(_, row)| &row.key[..]));
        let (mut keys, hash_of) = (Vec::from_iter(keys), key_hasher(&group.entity));
        keys.sort_by_cached_key(|key| hash_of(key));
        for keys in keys.chunks(SCAN_KEYS_MAX) {
            let position = timeout(DEADLINE, client.committed_position_of(group, keys)).await??;
            let mut scan = client.scan_times(group, &position, keys);
            while let Some(page) = timeout(DEADLINE, scan.next()).await?? {
                for row in page.rows.decode(scan.definition())? {
                    let row = row?;
                    stored.insert(row.key.to_vec(), row.values.iter().map(|value| value.event).collect());
                }
            }
        }
        Ok(stored)
    }

    /// Leaves out the records that are deleted or unusable.
    fn times(&self, mut wanted: BTreeSet<Position>) -> anyhow::Result<Times> {
        let (definition, mut times, mut rows) = (self.source.definition(), Times::new(), Rows::default());
        if wanted.is_empty() {
            return Ok(times);
        }
        let topic = Topic { consumer: &self.kafka.observer, name: &definition.topic };
        let retained = topic.ranges(&topic.partitions_after_events()?)?;
        let range = |partition| retained.get(&partition).cloned().unwrap_or_default();
        // Positions beyond the end are those of another topic.
        times.extend(wanted.iter().filter(|at| at.1 >= range(at.0).end).map(|at| (*at, Vec::new())));
        wanted.retain(|at| range(at.0).contains(&at.1));
        let mut decoder = cluster::decoder(self.cluster, self.kafka, self.source)?;
        for near in Vec::from_iter(&wanted).chunk_by(|a, b| a.0 == b.0 && b.1 - a.1 <= GAP_MAX) {
            let ((partition, first), (_, last)) = (*near[0], *near[near.len() - 1]);
            // A new consumer has no end-of-partition events left from the last scan.
            let consumer = self.kafka.consumer(self.cluster.id(), definition)?;
            scan(Topic { consumer: &consumer, ..topic }, [(partition, first..last + 1)].into(), |offset, record| {
                if wanted.contains(&(partition, offset)) {
                    match decoder.decode(record, self.cluster.now_us(), &mut rows) {
                        Ok(()) => {
                            let kept = rows.iter().filter(|(action, _)| !matches!(action, Action::Skip(_)));
                            let kept = kept.map(|(_, row)| (row.key.clone(), row.event_time));
                            times.insert((partition, offset), kept.collect());
                        }
                        Err(Failure::Unavailable(reason) | Failure::SchemaChanged(reason)) => bail!(reason),
                        Err(Failure::Unusable(_)) => {}
                    }
                }
                Ok(ControlFlow::Continue(()))
            })?;
        }
        Ok(times)
    }
}

/// A value of a later record that a letter would overwrite.
struct Conflict {
    feature: u16,
    stored_us: i64,
    writer: Position,
}

fn conflicts((partition, offset): Position, row: &Row, stored: &Stored) -> Vec<Conflict> {
    let conflict = |(feature, event): (u16, &Option<Event>)| {
        let (stored_us, sequence) = (*event)?;
        let writer = (partition, (sequence >> 16) as i64 - 1);
        // Erasures have the highest sequence, and a delete lists no features.
        let is_later = writer.1 > offset && sequence < 1 << 63 && sequence == sequence_of(partition, writer.1);
        let is_written = row.features.is_empty() || row.features.binary_search(&feature).is_ok();
        (is_later && is_written && stored_us < row.event_time).then_some(Conflict { feature, stored_us, writer })
    };
    (0..).zip(stored.get(&row.key).into_iter().flatten()).filter_map(conflict).collect()
}

/// Removes the superseded values of a row, or moves a delete before them. The error says why that is undecidable.
fn resolve(row: &mut Row, position: Position, stored: &Stored, times: &Times) -> Result<(), String> {
    let own_us = row.event_time;
    for Conflict { feature, stored_us, writer } in conflicts(position, row, stored) {
        let Some(later) = times.get(&writer) else {
            return Err(format!(
                "it would overwrite the later record at offset {}, which is deleted or no longer decodes, so their \
                 event times cannot be compared. If the dead letter is newer, send its record to the topic again",
                writer.1
            ));
        };
        if later.iter().any(|(key, us)| *key == row.key && *us >= own_us) {
            match row.features.binary_search(&feature) {
                Ok(at) => _ = (row.features.remove(at), row.values.remove(at)),
                Err(_) => row.event_time = row.event_time.min(stored_us),
            }
        }
    }
    Ok(())
}
