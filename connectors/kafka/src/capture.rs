//! Makes a key's change events take effect in the order of the topic.
//!
//! The store, history and mirrors order writes by event time and sequence. A sequence names the record that wrote a
//! value, so the stored row tells which times keep an event in its place. See `docs/internals/ingestion.md`.

mod order;
mod queues;
mod snapshots;
mod stored;
mod time;
mod truncate;

use std::collections::HashMap;

use anyhow::Context;
use stoa_protocol::stored_rows::Event;
use stoa_records::{Action, ChangeEvent, Record, Row};
use tokio::sync::Semaphore;

use self::order::TopicOrder;
pub use self::queues::Queues;
pub use self::snapshots::Snapshots;
use self::stored::Stored;
use self::time::Neighbors;
use crate::batches::{sequence_of, variable_bytes};
use crate::cluster::Cluster;
use crate::kafka::Kafka;
use crate::sink::Sink;
use crate::source::Source;

/// Set in the partition of a sequence if table rows can share the key, and the write's time is later than its row's.
const RAISED: u16 = 1 << 15;

/// Where the records come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Input {
    Topic,
    DeadLetters,
}

/// A Kafka partition and an offset.
type Position = (i32, i64);

/// A decoded change event whose time is not final yet.
#[derive(Clone)]
struct Pending {
    action: Action,
    row: Row,
    event: ChangeEvent,
    position: Position,
    /// The record's timestamp.
    produced_ms: i64,
    is_raised: bool,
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
        (i32::from(self.event.1 as u16 & !RAISED), (self.event.1 >> 16) as i64 - 1)
    }

    /// Whether it can be the write of a table row with this event time.
    fn may_be_row_at(self, us: i64) -> bool {
        self.event.0 == us || self.event.1 as u16 & RAISED != 0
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
        let Some(event) = row.change.filter(|event| event.is_rejected || !matches!(action, Action::Skip(_))) else {
            return sink.add(action, row, (record.partition, offset));
        };
        let produced_ms = record.timestamp_ms.filter(|ms| *ms >= 0).unwrap_or(event.commit_us / 1_000);
        let position = (record.partition, offset);
        let change = Pending { action, row: row.clone(), event, position, produced_ms, is_raised: false };
        self.bytes += change.bytes();
        self.pending.push(change);
        Ok(())
    }

    /// Waits for the earlier rows to be written, and moves the events to the sink with their final times.
    pub fn drain(&mut self, sink: &mut Sink) -> anyhow::Result<()> {
        let changes = order::merge(self.take());
        if changes.is_empty() {
            return Ok(());
        }
        sink.flush().with_context(|| format!("cannot write to {}", self.source.definition().group))?;
        let (group, scans) = (self.source.group.definition(), Semaphore::new(1));
        let stored = self.cluster.runtime.block_on(stored::versions(self.cluster, group, &changes, &scans))?;
        self.place(&changes, &stored, |_, change| change.add_to(sink))
    }

    /// Drops the waiting events.
    pub fn clear(&mut self) {
        self.take();
    }

    fn take(&mut self) -> Vec<Pending> {
        self.bytes = 0;
        std::mem::take(&mut self.pending)
    }

    /// Calls `write` with the index and final form of each change that has an effect.
    fn place(
        &self,
        changes: &[Pending],
        stored: &[Stored],
        mut write: impl FnMut(usize, &Pending) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let neighbors = self.order.neighbors(changes, stored)?;
        let is_stale = |at: usize| {
            let Neighbors { same, after, .. } = neighbors[at];
            changes[at].event.is_rejected && after.is_none() && same.is_some_and(|same| !same.is_delete)
        };
        // Another source can have written a row with the same position.
        let deletes_stale = (0..changes.len()).any(is_stale) && self.is_only_source()?;
        // For each key, the version that its next change follows, and its newest one.
        let mut previous = HashMap::<Vec<u8>, (Version, Version)>::new();
        for (at, mut change) in changes.iter().cloned().enumerate() {
            let (known, (in_round, newest)) = (neighbors[at], previous.get(&change.row.key).copied().unzip());
            let before = known.before.max(in_round);
            // Another source, or an earlier release, can have written a successor that is older than the predecessor.
            let mut after = known.after.filter(|after| Some(*after) > known.before);
            if change.event.is_rejected {
                if !(deletes_stale && is_stale(at)) {
                    continue;
                }
                change.action = Action::Delete;
            } else if let (Action::Delete, Some(row_us), None) = (change.action, change.event.previous_us, known.same) {
                let versions = if newest.is_some() { newest.as_slice() } else { &stored[at].versions };
                if after.take().is_some_and(|after| after.event.0 >= row_us) || has_newer_row(versions, row_us) {
                    continue;
                }
            }
            let own_us = change.row.event_time;
            let time = time::place(&mut change, Neighbors { before, after, ..known }, &stored[at].events);
            change.is_raised = time > own_us
                && change.action == Action::Upsert
                && (change.event.may_share_key || change.event.previous_us.is_some());
            write(at, &change)?;
            let version = Version { event: (time, change.sequence()), is_delete: change.action == Action::Delete };
            let last = before.map_or(version, |before| before.max(version));
            previous.insert(change.row.key, (last, stored[at].versions.iter().copied().fold(last, Version::max)));
        }
        Ok(())
    }

    fn is_only_source(&self) -> anyhow::Result<bool> {
        let sources = self.cluster.sources(None)?.sources;
        Ok(sources.iter().filter(|other| other.definition.group == self.source.definition().group).count() == 1)
    }
}

/// Whether a key holds a newer table row instead of the one with this event time.
fn has_newer_row(versions: &[Version], row_us: i64) -> bool {
    versions.iter().any(|version| version.event.0 > row_us)
        && !versions.iter().any(|version| version.may_be_row_at(row_us))
}

impl Pending {
    fn bytes(&self) -> usize {
        let Row { key, values, .. } = &self.row;
        size_of::<Self>() + key.len() + size_of_val(&values[..]) + values.iter().map(variable_bytes).sum::<usize>()
    }

    fn add_to(&self, sink: &mut Sink) -> anyhow::Result<()> {
        sink.add(self.action, &self.row, (self.flagged_partition(), self.position.1))
    }

    fn sequence(&self) -> u64 {
        sequence_of(self.flagged_partition(), self.position.1)
    }

    fn flagged_partition(&self) -> i32 {
        self.position.0 | if self.is_raised { RAISED.into() } else { 0 }
    }

    /// The later of its event time and commit time.
    fn latest_us(&self) -> i64 {
        self.row.event_time.max(self.event.commit_us)
    }
}
