//! Collects rows, and queues them for the partitions of their feature group.

use std::time::Duration;

use anyhow::ensure;
use stoa_client::{BufferStatus, BufferedWriter, Origin, RowsError, StreamEvent, StreamWriter, WriteError};
use stoa_env::QuicTransport;
use stoa_protocol::RowBatch;
use stoa_protocol::aggregate::TOPIC_PARTITIONS_MAX;
use stoa_protocol::streams::SourceStreams;
use stoa_records::{Action, Failure, Row, Rows};
use tokio::runtime::Handle;

use crate::batches::{Batches, sequence_of};
use crate::cluster::{Cluster, DEADLINE};
use crate::offsets::MustStop;
use crate::source::Source;

pub struct Sink {
    collected: Collected,
    writer: BufferedWriter<QuicTransport>,
    runtime: Handle,
}

enum Collected {
    Rows(Box<Batches>),
    Events(Box<StreamWriter<QuicTransport>>, SourceStreams),
}

impl Sink {
    pub fn new(cluster: &Cluster, source: &Source) -> Self {
        let _context = cluster.runtime.enter();
        let collected = match source.group.stream_writer(DEADLINE) {
            Some(events) => Collected::Events(events.into(), source.streams()),
            None => Collected::Rows(Batches::new(source.group.clone()).into()),
        };
        Self { collected, writer: source.group.buffered_writer(DEADLINE), runtime: cluster.runtime.clone() }
    }

    /// The size of the rows that have not been submitted.
    pub fn bytes(&self) -> usize {
        match &self.collected {
            Collected::Rows(batches) => batches.bytes(),
            Collected::Events(events, _) => events.bytes(),
        }
    }

    /// Checks all rows of a record, so that none is added if one is unusable.
    pub fn check(&self, rows: &Rows) -> Result<(), Failure> {
        let Collected::Events(events, _) = &self.collected else { return Ok(()) };
        check_events(events, rows)
    }

    /// Adds a checked row of the record at a partition and offset.
    pub fn add(&mut self, action: Action, row: &Row, (partition, offset): (i32, i64)) -> anyhow::Result<()> {
        match &mut self.collected {
            Collected::Rows(batches) => batches.add(action, row, (partition, offset)),
            Collected::Events(events, streams) if action == Action::Upsert => {
                ensure!(
                    (partition as usize) < TOPIC_PARTITIONS_MAX,
                    MustStop(format!(
                        "the topic has more than {TOPIC_PARTITIONS_MAX} partitions, the limit for aggregates"
                    ))
                );
                let origin = streams.record(partition, offset, row.element.unwrap_or(0));
                Ok(events.push(event(origin, sequence_of(partition, offset), row))?)
            }
            Collected::Events(..) => Ok(()),
        }
    }

    /// Removes the rows that have not been submitted.
    pub fn take(&mut self) -> Vec<RowBatch> {
        match &mut self.collected {
            Collected::Rows(batches) => batches.take(),
            Collected::Events(events, _) => events.take(),
        }
    }

    /// Queues the rows. They are written once [`BufferStatus::acknowledged`] reaches the returned number.
    pub fn submit(&mut self) -> Result<u64, WriteError> {
        let batches = self.take();
        self.submit_taken(&batches)
    }

    /// Like [`Self::submit`], for rows from [`Self::take`].
    pub fn submit_taken(&self, batches: &[RowBatch]) -> Result<u64, WriteError> {
        self.writer.submit(batches)
    }

    pub fn status(&self) -> BufferStatus {
        self.writer.status()
    }

    /// Waits until fewer bytes are queued, or the time is up.
    pub fn wait_below(&self, bytes: usize, limit: Duration) {
        let written = self.writer.wait_for(|status| status.bytes < bytes);
        _ = self.runtime.block_on(async { tokio::time::timeout(limit, written).await });
    }

    /// Submits the rows, and waits until everything is written or a request has failed.
    pub fn flush(&mut self) -> Result<(), WriteError> {
        self.submit()?;
        self.runtime.block_on(self.writer.flush())
    }
}

/// Checks that aggregates can take all rows of a record.
pub fn check_events(events: &StreamWriter<QuicTransport>, rows: &Rows) -> Result<(), Failure> {
    rows.iter().try_for_each(|(action, row)| match action {
        Action::Skip(_) => Ok(()),
        Action::Delete => Err("aggregated events cannot be deleted; set `deletes: ignore`".into()),
        Action::Upsert => events.check(&row.features, &row.values).map_err(|error| match error {
            RowsError::Value { feature, why, .. } => format!("feature {feature}: {why}").into(),
            other => other.to_string().into(),
        }),
    })
}

pub fn event(origin: Origin, sequence: u64, row: &Row) -> StreamEvent<'_> {
    let Row { key, event_time, features, values, .. } = row;
    StreamEvent { origin, key, event_time: *event_time, sequence, features, values }
}

/// The rows of a record that count as events.
pub fn upserts(rows: &Rows) -> impl Iterator<Item = &Row> {
    rows.iter().filter(|(action, _)| *action == Action::Upsert).map(|(_, row)| row)
}
