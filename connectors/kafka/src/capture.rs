//! Makes a key's change events take effect in the order of the topic.
//!
//! The store, history and mirrors order writes by event time and sequence. A sequence names the record that wrote a
//! value, so the stored row tells which times keep an event in its place. See `docs/internals/ingestion.md`.

mod order;
mod stored;
mod time;
mod truncate;

use std::collections::HashMap;

use anyhow::Context;
use stoa_protocol::stored_rows::Event;
use stoa_records::{Action, ChangeEvent, Record, Row};

use self::order::TopicOrder;
use self::stored::Stored;
use self::time::Neighbors;
use crate::batches::{sequence_of, variable_bytes};
use crate::cluster::Cluster;
use crate::kafka::Kafka;
use crate::sink::Sink;
use crate::source::Source;

/// Where the records come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Input {
    Topic,
    DeadLetters,
}

/// A Kafka partition and an offset.
type Position = (i32, i64);

/// A decoded change event whose time is not final yet.
struct Pending {
    action: Action,
    row: Row,
    event: ChangeEvent,
    position: Position,
    /// The record's timestamp.
    produced_ms: i64,
}

/// A write that the store has, or is about to get.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Version {
    event: Event,
    is_delete: bool,
}

impl Version {
    /// The inverse of [`sequence_of`].
    fn position(self) -> Position {
        (i32::from(self.event.1 as u16), (self.event.1 >> 16) as i64 - 1)
    }
}

/// Holds the change events of a round until their times are known.
pub struct Capture<'a> {
    cluster: &'a Cluster,
    source: &'a Source,
    order: TopicOrder<'a>,
    pending: Vec<Pending>,
    bytes: usize,
}

impl<'a> Capture<'a> {
    pub fn new(cluster: &'a Cluster, kafka: &'a Kafka, source: &'a Source, input: Input) -> Self {
        Self { cluster, source, order: TopicOrder { cluster, kafka, source, input }, pending: Vec::new(), bytes: 0 }
    }

    /// The memory of the waiting events.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Rows that are not changes of a table go straight to the sink.
    pub fn add(
        &mut self,
        sink: &mut Sink,
        action: Action,
        row: &Row,
        record: &Record<'_>,
        offset: i64,
    ) -> anyhow::Result<()> {
        let Some(event) = row.change.filter(|_| !matches!(action, Action::Skip(_))) else {
            return sink.add(action, row, (record.partition, offset));
        };
        let values = size_of_val(&row.values[..]) + row.values.iter().map(variable_bytes).sum::<usize>();
        self.bytes += size_of::<Pending>() + row.key.len() + values;
        let produced_ms = record.timestamp_ms.filter(|ms| *ms >= 0).unwrap_or(event.commit_us / 1_000);
        self.pending.push(Pending {
            action,
            row: row.clone(),
            event,
            position: (record.partition, offset),
            produced_ms,
        });
        Ok(())
    }

    /// Waits for the earlier rows to be written, and moves the events to the sink with their final times.
    pub fn drain(&mut self, sink: &mut Sink) -> anyhow::Result<()> {
        let changes = order::merge(std::mem::take(&mut self.pending));
        self.bytes = 0;
        if changes.is_empty() {
            return Ok(());
        }
        sink.flush().with_context(|| format!("cannot write to {}", self.source.definition().group))?;
        let stored = stored::versions(self.cluster, self.source.group.definition(), &changes)?;
        let neighbors = self.order.neighbors(&changes, &stored)?;
        let mut previous = HashMap::<Vec<u8>, Version>::new();
        for ((mut change, stored), Stored { events, .. }) in changes.into_iter().zip(neighbors).zip(stored) {
            let before = stored.before.max(previous.get(&change.row.key).copied());
            // Another source, or an earlier release, can have written a successor that is older than the predecessor.
            let after = stored.after.filter(|after| Some(*after) > stored.before);
            let time = time::place(&mut change, Neighbors { before, after, ..stored }, &events);
            sink.add(change.action, &change.row, change.position)?;
            let version = Version { event: (time, change.sequence()), is_delete: change.action == Action::Delete };
            previous.insert(change.row.key, before.map_or(version, |before| before.max(version)));
        }
        Ok(())
    }
}

impl Pending {
    fn sequence(&self) -> u64 {
        sequence_of(self.position.0, self.position.1)
    }

    /// The later of its event time and commit time.
    fn latest_us(&self) -> i64 {
        self.row.event_time.max(self.event.commit_us)
    }
}
