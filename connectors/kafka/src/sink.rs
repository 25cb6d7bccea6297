//! Where the rows of a round go: plain rows may be written in any order, and aggregated events may not.

use anyhow::ensure;
use stoa_client::{Group, Origin, RowsError, StreamEvent, StreamWriter, WriteError};
use stoa_env::QuicTransport;
use stoa_protocol::aggregate::TOPIC_PARTITIONS_MAX;
use stoa_records::{Action, Row};

use crate::batches::{Batches, sequence_of};
use crate::cluster::{Cluster, DEADLINE};
use crate::offsets::MustStop;

pub enum Sink {
    Rows(Box<Batches>),
    Events(Box<StreamWriter<QuicTransport>>),
}

impl Sink {
    pub fn new(group: Group<QuicTransport>) -> Result<Self, WriteError> {
        Ok(match group.stream_writer(DEADLINE) {
            Some(writer) => Self::Events(writer.into()),
            None => Self::Rows(Batches::new(group)?.into()),
        })
    }

    /// The size of the rows that wait to be written.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Rows(batches) => batches.bytes(),
            Self::Events(writer) => writer.bytes(),
        }
    }

    /// Adds the row of a record, or returns why the record is unusable.
    pub fn add(
        &mut self,
        action: Action,
        row: &Row,
        topic: &str,
        (partition, offset): (i32, i64),
    ) -> anyhow::Result<Option<String>> {
        let writer = match (self, action) {
            (Self::Rows(batches), _) => return batches.add(action, row, (partition, offset)).map(|()| None),
            (_, Action::Skip(_)) => return Ok(None),
            (_, Action::Delete) => {
                return Ok(Some("aggregated events cannot be deleted; set `deletes: ignore`".into()));
            }
            (Self::Events(writer), Action::Upsert) => writer,
        };
        ensure!(
            (partition as usize) < TOPIC_PARTITIONS_MAX,
            MustStop(format!(
                "topic {topic} has more than {TOPIC_PARTITIONS_MAX} partitions, the limit for aggregates"
            ))
        );
        let Row { key, event_time, features, values, .. } = row;
        let (origin, sequence) = (Origin::of_record(topic, partition, offset), sequence_of(partition, offset));
        match writer.push(StreamEvent { origin, key, event_time: *event_time, sequence, features, values }) {
            Err(RowsError::Value { feature, why, .. }) => Ok(Some(format!("feature {feature}: {why}"))),
            other => Ok(other.map(|()| None)?),
        }
    }

    /// Writes and removes all rows. After an error, any of them may have been written.
    pub fn write(&mut self, cluster: &Cluster) -> Result<(), WriteError> {
        match self {
            Self::Rows(batches) => batches.write(cluster),
            Self::Events(writer) => cluster.runtime.block_on(writer.flush()).map(|skipped| {
                if skipped > 0 {
                    tracing::info!(
                        "skipped {skipped} records whose offsets were counted before or whose keys are erased"
                    );
                }
            }),
        }
    }
}
