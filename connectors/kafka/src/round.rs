//! The records that are written together, and the checkpoints that follow from them.

use std::collections::BTreeMap;

use anyhow::Context;
use rdkafka::Message;
use rdkafka::message::BorrowedMessage;
use stoa_protocol::source::SourceDefinition;
use stoa_protocol::source_status::Checkpoint;
use stoa_records::{Decoder, Failure, Rows, SchemaId};

use crate::cluster::Cluster;
use crate::dead_letters::{DeadLetter, DeadLetterTopic};
use crate::kafka;
use crate::offsets::{MustStop, check_last_record, fingerprint};
use crate::sink::Sink;

const RECORDS_MAX: usize = 16_384;
const BYTES_MAX: usize = 4 << 20;

pub struct Round {
    source: SourceDefinition,
    pub decoder: Decoder,
    sink: Sink,
    dead_letter_topic: DeadLetterTopic,
    rows: Rows,
    dead_letters: Vec<DeadLetter>,
    dead_letter_bytes: usize,
    records: usize,
    /// The checkpoints as they will be once the round is written.
    pub checkpoints: BTreeMap<i32, Checkpoint>,
}

impl Round {
    pub fn new(source: SourceDefinition, decoder: Decoder, sink: Sink, dead_letter_topic: DeadLetterTopic) -> Self {
        Self {
            source,
            decoder,
            sink,
            dead_letter_topic,
            rows: Rows::default(),
            dead_letters: Vec::new(),
            dead_letter_bytes: 0,
            records: 0,
            checkpoints: BTreeMap::new(),
        }
    }

    pub fn schema_id(&self) -> Option<SchemaId> {
        self.decoder.established_schema_id()
    }

    pub fn is_empty(&self) -> bool {
        self.records == 0
    }

    pub fn is_full(&self) -> bool {
        self.records >= RECORDS_MAX || self.sink.bytes() + self.dead_letter_bytes >= BYTES_MAX
    }

    /// Decodes a record. After an error, the round holds everything before it.
    pub fn add(&mut self, message: &BorrowedMessage<'_>, now_us: i64) -> anyhow::Result<()> {
        let (partition, offset) = (message.partition(), message.offset());
        let checkpoint =
            self.checkpoints.get_mut(&partition).context("received a record of an unassigned partition")?;
        let headers = if self.decoder.needs_headers() { kafka::headers(message) } else { Vec::new() };
        let record = kafka::record(message, &headers);
        if offset < checkpoint.next_offset {
            check_last_record(&self.source.topic, checkpoint, offset, &record)?;
            return self.decoder.prime(&record, now_us).map_err(anyhow::Error::msg);
        }
        let unusable = match self.decoder.decode(&record, now_us, &mut self.rows) {
            Err(Failure::Unavailable(reason)) => anyhow::bail!(reason),
            Err(Failure::SchemaChanged(reason)) => anyhow::bail!(MustStop(reason)),
            Ok(()) => self
                .rows
                .iter()
                .find_map(|(action, row)| {
                    self.sink.add(action, row, &self.source.topic, (partition, offset)).transpose()
                })
                .transpose()?,
            Err(Failure::Unusable(reason)) => Some(reason),
        };
        if let Some(reason) = unusable {
            let letter =
                DeadLetter::new(&self.source, &kafka::record(message, &kafka::headers(message)), offset, &reason);
            self.dead_letter_bytes += letter.bytes();
            self.dead_letters.push(letter);
            checkpoint.dead_letters += 1;
        }
        checkpoint.next_offset = offset + 1;
        checkpoint.last_record = Some((offset, fingerprint(&record)));
        checkpoint.records += 1;
        self.records += 1;
        Ok(())
    }

    /// Writes and removes the records, and returns how many were dead letters. After an error, `checkpoints` is invalid.
    pub fn write(&mut self, cluster: &Cluster) -> anyhow::Result<usize> {
        let dead_letters = std::mem::take(&mut self.dead_letters);
        let count = dead_letters.len();
        (self.records, self.dead_letter_bytes) = (0, 0);
        // Rows go first, so that retries during an outage of the store do not repeat dead letters.
        self.sink.write(cluster).with_context(|| format!("cannot write to {}", self.source.group))?;
        self.dead_letter_topic.send(cluster, dead_letters)?;
        Ok(count)
    }
}
