//! The records that are submitted together, and the checkpoints that follow from them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::Context;
use rdkafka::Message;
use rdkafka::message::BorrowedMessage;
use stoa_client::BufferStatus;
use stoa_protocol::source_status::Checkpoint;
use stoa_records::{Decoder, Failure, Record, Rows, SchemaId};

use crate::capture::{Capture, Input, Queues, Snapshots};
use crate::checks::RecordChecks;
use crate::cluster::{self, Cluster};
use crate::dead_letters::{DeadLetter, DeadLetterTopic};
use crate::guard::Guard;
use crate::kafka::{self, Kafka};
use crate::offsets::{MustStop, Offsets, check_last_record, fingerprint};
use crate::pending::Submitted;
use crate::sink::Sink;
use crate::source::Source;

const RECORDS_MAX: usize = 8_192;
const BYTES_MAX: usize = 1 << 20;
/// How often busy [`Queues`] are advanced.
pub const QUEUE_POLL: Duration = Duration::from_millis(3);

pub struct Round<'a> {
    cluster: &'a Cluster,
    source: &'a Source,
    pub decoder: Decoder,
    capture: Capture<'a>,
    pub queues: Queues,
    snapshots: Snapshots,
    sink: Sink,
    checks: RecordChecks,
    /// Only for aggregates.
    guard: Option<Guard<'a>>,
    dead_letter_topic: DeadLetterTopic,
    rows: Rows,
    dead_letters: Vec<DeadLetter>,
    dead_letter_bytes: usize,
    records: usize,
    /// The checkpoints as they will be once this round and all earlier ones are written.
    pub checkpoints: BTreeMap<i32, Checkpoint>,
    /// The same without this round.
    submitted: BTreeMap<i32, Checkpoint>,
}

impl<'a> Round<'a> {
    pub fn new(cluster: &'a Cluster, kafka: &'a Kafka, source: &'a Source) -> anyhow::Result<Self> {
        Ok(Self {
            cluster,
            source,
            decoder: cluster::decoder(cluster, kafka, source)?,
            capture: Capture::new(cluster, kafka, source, Input::Topic),
            queues: Queues::new(),
            snapshots: Snapshots::default(),
            sink: Sink::new(cluster, source),
            checks: RecordChecks::new(source),
            guard: source.group.definition().has_aggregates().then(|| Guard::new(cluster, kafka, source)),
            dead_letter_topic: DeadLetterTopic::new(kafka, source.definition()),
            rows: Rows::default(),
            dead_letters: Vec::new(),
            dead_letter_bytes: 0,
            records: 0,
            checkpoints: BTreeMap::new(),
            submitted: BTreeMap::new(),
        })
    }

    /// Continues at these checkpoints, after which records may have been read before.
    pub fn seek(&mut self, checkpoints: BTreeMap<i32, Checkpoint>) {
        (self.submitted, self.checkpoints) = (checkpoints.clone(), checkpoints);
        let starts = self.next_offsets();
        if let Some(guard) = &mut self.guard {
            guard.reset(starts);
            self.snapshots =
                Snapshots::new(self.checkpoints.iter().filter(|(_, at)| at.records == 0).map(|(id, _)| *id));
        }
    }

    pub fn next_offsets(&self) -> Offsets {
        self.checkpoints.iter().map(|(partition, checkpoint)| (*partition, checkpoint.next_offset)).collect()
    }

    /// Notes the end offsets at the start of fetching.
    pub fn note_ends(&mut self, ends: &Offsets) {
        self.guard.iter_mut().for_each(|guard| guard.note_ends(ends));
    }

    pub fn copies_table(&self) -> bool {
        self.decoder.copies_table()
    }

    pub fn schema_id(&self) -> Option<SchemaId> {
        self.decoder.established_schema_id()
    }

    pub fn is_empty(&self) -> bool {
        self.records == 0
    }

    pub fn is_full(&self) -> bool {
        self.records >= RECORDS_MAX || self.capture.bytes() + self.sink.bytes() + self.dead_letter_bytes >= BYTES_MAX
    }

    pub fn has_dead_letters(&self) -> bool {
        !self.dead_letters.is_empty()
    }

    /// Decodes a record. After an error, the round holds everything before it.
    pub fn add(&mut self, message: &BorrowedMessage<'_>, now_us: i64) -> anyhow::Result<()> {
        let (partition, offset) = (message.partition(), message.offset());
        let mut checkpoint =
            *self.checkpoints.get(&partition).context("received a record of an unassigned partition")?;
        let headers = if self.decoder.needs_headers() { kafka::headers(message) } else { Vec::new() };
        let record = kafka::record(message, &headers);
        if offset < checkpoint.next_offset {
            check_last_record(&self.source.definition().topic, &checkpoint, offset, &record)?;
            return self.decoder.prime(&record, now_us).map_err(anyhow::Error::msg);
        }
        if !self.guard.as_mut().map_or(Ok(true), |guard| guard.admits(offset, &record))? {
            checkpoint.dead_letters += 1;
        } else if let Some(reason) = self.add_rows(&record, offset, now_us)? {
            self.add_dead_letter(message, &reason)?;
            checkpoint.dead_letters += 1;
        } else if self.guard.is_some() && self.snapshots.may_repeat(&record, &self.rows) {
            self.dead_letter_bytes += self.snapshots.suspect(self.source, &record, offset);
        }
        checkpoint.next_offset = offset + 1;
        checkpoint.last_record = Some((offset, fingerprint(&record)));
        checkpoint.records += 1;
        self.checkpoints.insert(partition, checkpoint);
        self.records += 1;
        Ok(())
    }

    /// Writes the dead letters and queues the rows. After an error, the round is undone and must be fetched again.
    pub fn submit(&mut self) -> anyhow::Result<Submitted> {
        (self.records, self.dead_letter_bytes) = (0, 0);
        let counts = self.decoder.take_counts();
        self.checks.report(self.cluster, self.source);
        let number = self.send().inspect_err(|_| {
            self.sink.take();
            self.capture.clear();
            self.seek(self.submitted.clone());
        })?;
        self.queues.push(&mut self.capture, number);
        let mut checkpoints = self.checkpoints.clone();
        checkpoints.retain(|partition, checkpoint| self.submitted.insert(*partition, *checkpoint) != Some(*checkpoint));
        Ok(Submitted { number, checkpoints, counts })
    }

    /// Advances the queues, and returns the progress of all submitted rounds.
    pub fn poll(&mut self) -> BufferStatus {
        if self.queues.is_busy() {
            self.queues.advance(&self.capture);
        }
        let mut status = self.sink.status();
        self.queues.add_to(&mut status);
        status
    }

    /// Waits until fewer bytes are queued, or the time is up.
    pub fn wait_below(&mut self, bytes: usize, limit: Duration) {
        let started = Instant::now();
        self.sink.wait_below(bytes, limit);
        while self.poll().bytes >= bytes && started.elapsed() < limit {
            std::thread::sleep(QUEUE_POLL);
        }
    }

    /// Returns why the record is unusable, if it is.
    fn add_rows(&mut self, record: &Record<'_>, offset: i64, now_us: i64) -> anyhow::Result<Option<String>> {
        let decoded = self.decoder.decode(record, now_us, &mut self.rows).and_then(|()| self.sink.check(&self.rows));
        match decoded.and_then(|()| self.checks.check(&self.rows)) {
            Err(Failure::Unavailable(reason)) => anyhow::bail!(reason),
            Err(Failure::SchemaChanged(reason)) => anyhow::bail!(MustStop(reason)),
            Err(Failure::Unusable(reason)) => return Ok(Some(reason)),
            Ok(()) => {}
        }
        for (action, row) in self.rows.iter() {
            self.capture.add(&mut self.sink, action, row, record, offset)?;
        }
        Ok(None)
    }

    fn add_dead_letter(&mut self, message: &BorrowedMessage<'_>, reason: &str) -> anyhow::Result<()> {
        let (headers, offset) = (kafka::headers(message), message.offset());
        let mut letter = DeadLetter::new(self.source.definition(), &kafka::record(message, &headers), offset, reason);
        if let Some(guard) = &mut self.guard
            && guard.may_replay(letter.partition, offset)?
        {
            letter.stream = Some(self.source.letter_stream());
        }
        self.dead_letter_bytes += letter.bytes();
        self.dead_letters.push(letter);
        Ok(())
    }

    /// Dead letters go first, so that a record below an offset mark without a letter is known to have been usable.
    fn send(&mut self) -> anyhow::Result<u64> {
        let (mut letters, mut batches) = (std::mem::take(&mut self.dead_letters), self.sink.take());
        let failed = || format!("cannot write to {}", self.source.definition().group);
        for letter in
            self.snapshots.check(self.cluster, self.source, &mut self.sink, &mut batches).with_context(failed)?
        {
            self.checkpoints.entry(letter.partition).and_modify(|checkpoint| checkpoint.dead_letters += 1);
            letters.push(letter);
        }
        // With aggregates a dead letter is final, so it must not come from an outdated definition.
        if self.guard.is_some() && !letters.is_empty() {
            self.cluster.check_current(self.source)?;
        }
        self.dead_letter_topic.send(self.cluster, letters)?;
        self.sink.submit_taken(&batches).with_context(failed)
    }
}
