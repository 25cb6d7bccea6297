//! Replays dead letters into aggregates, so that each counts once however often a replay runs.
//!
//! The letters of a Kafka partition form a stream of their own, in the order of their offsets. Keys would skip a letter
//! that becomes usable after a later one has counted. Before that happens, the letter is written to the dead-letter
//! topic again with a higher *pass*, which is another stream. The copy with the highest pass applies.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, bail, ensure};
use stoa_client::{OnLostAnswer, Origin, StreamWriter, WriterOptions};
use stoa_env::QuicTransport;
use stoa_protocol::RowBatch;
use stoa_protocol::versions::STREAMS_VERSION;
use stoa_records::{Decoder, Failure, Row, Rows};

use super::{Outcome, Position, WRITE_BYTES};
use crate::batches::sequence_of;
use crate::checkpoints::next_offsets;
use crate::checks::RecordChecks;
use crate::cluster::{self, Cluster, DEADLINE};
use crate::dead_letters::{DeadLetter, DeadLetterTopic};
use crate::kafka::Kafka;
use crate::letter_index::scan_letters;
use crate::sink::{check_events, event, upserts};
use crate::source::Source;

/// Letters are sorted in memory. The topic is read once for each portion of this size.
const SORT_BYTES_MAX: usize = 128 << 20;

#[derive(Clone, Copy)]
struct Entry {
    pass: u8,
    has_events: bool,
    bytes: usize,
}

pub fn replay(cluster: &Cluster, kafka: &Kafka, source: &Source) -> anyhow::Result<Outcome> {
    let mut writer = source.group.stream_writer(DEADLINE).context("the feature group has no aggregates")?;
    let options = WriterOptions { deadline: DEADLINE, session: None, on_lost_answer: OnLostAnswer::Resend };
    let (sender, read) = (source.group.writer(&[], options)?, next_offsets(&source.status));
    // The events of a letter share a sequence.
    let (mut counted, mut repeated) = (BTreeSet::new(), 0);
    let mut send = |batch: RowBatch| {
        for part in cluster.runtime.block_on(sender.write_batch(&batch))? {
            let older = BTreeSet::from_iter(part.result?.older);
            let new = (0..).zip(part.rows).filter(|(at, _)| !older.contains(at));
            counted.extend(new.map(|(_, row)| batch.sequence(row as usize)));
            repeated += older.len();
        }
        anyhow::Ok(())
    };
    // Beyond a checkpoint, an earlier letter may still be on its way.
    let is_settled = |partition, offset| read.get(&partition).is_some_and(|next| offset < *next);
    let mut decoder = cluster::decoder(cluster, kafka, source)?;
    let outcome = rows(cluster, kafka, source, &mut decoder, is_settled, |origin, sequence, row| {
        writer.push(event(origin, sequence, row))?;
        if writer.bytes() >= WRITE_BYTES {
            writer.take().into_iter().try_for_each(&mut send)?;
        }
        Ok(())
    })?;
    writer.take().into_iter().try_for_each(send)?;
    let written = counted.len() as u64;
    Ok(Outcome { written, skipped: outcome.skipped + outcome.written - written, repeated, ..outcome })
}

/// Calls `visit` with the origin and sequence of each event in the letters at settled partitions and offsets, in order.
pub fn rows(
    cluster: &Cluster,
    kafka: &Kafka,
    source: &Source,
    decoder: &mut Decoder,
    is_settled: impl Fn(i32, i64) -> bool,
    mut visit: impl FnMut(Origin, u64, &Row) -> anyhow::Result<()>,
) -> anyhow::Result<Outcome> {
    let checker = source.group.stream_writer(DEADLINE).context("the feature group has no aggregates")?;
    let mut replay =
        Replay { cluster, kafka, source, decoder, checker, checks: RecordChecks::new(source), rows: Rows::default() };
    let (mut entries, outcome) = replay.survey(is_settled)?;
    replay.defer(&entries)?;
    entries.retain(|_, entry| entry.has_events);
    let streams = source.streams();
    while !entries.is_empty() {
        for letter in replay.take_letters(&mut entries)? {
            let DeadLetter { partition, offset, pass, .. } = letter;
            replay.decode(&letter)?.map_err(anyhow::Error::msg)?;
            for row in upserts(&replay.rows) {
                let origin = streams.replayed(partition, pass, offset, row.element.unwrap_or(0));
                visit(origin, sequence_of(partition, offset), row)?;
            }
        }
    }
    Ok(outcome)
}

struct Replay<'a> {
    cluster: &'a Cluster,
    kafka: &'a Kafka,
    source: &'a Source,
    decoder: &'a mut Decoder,
    checker: StreamWriter<QuicTransport>,
    checks: RecordChecks,
    rows: Rows,
}

impl Replay<'_> {
    /// Finds the pass of each letter, and whether it is usable.
    fn survey(
        &mut self,
        is_settled: impl Fn(i32, i64) -> bool,
    ) -> anyhow::Result<(BTreeMap<Position, Entry>, Outcome)> {
        let (source, mut outcome) = (self.source, Outcome::default());
        let (name, stream) = (source.definition().full_name(), Some(source.letter_stream()));
        let (mut entries, mut uncertain, mut early) =
            (BTreeMap::<Position, Entry>::new(), BTreeSet::new(), BTreeSet::new());
        let mut former = BTreeSet::new();
        scan_letters(self.cluster, self.kafka, source.definition(), |letter| {
            let position = (letter.partition, letter.offset);
            if letter.stream.is_none() {
                uncertain.extend((letter.source == name).then_some(position));
            } else if letter.stream != stream {
                former.extend((letter.source == name).then_some((position, letter.timestamp_ms)));
            } else if !is_settled(letter.partition, letter.offset) {
                early.insert(position);
            } else if let Some(entry) = entries.get_mut(&position) {
                entry.pass = entry.pass.max(letter.pass);
            } else {
                let decoded = self.decode(&letter)?.map(|()| upserts(&self.rows).next().is_some());
                entries.insert(
                    position,
                    Entry { pass: letter.pass, has_events: decoded == Ok(true), bytes: letter.bytes() },
                );
                outcome.count(position, decoded);
            }
            Ok(())
        })?;
        let uncertain = uncertain.iter().filter(|at| !entries.contains_key(at) && !early.contains(at)).count();
        Ok((entries, Outcome { uncertain, early: early.len(), former: former.len(), ..outcome }))
    }

    /// Moves the letters that this replay would overtake to passes in which nothing follows them.
    fn defer(&self, entries: &BTreeMap<Position, Entry>) -> anyhow::Result<()> {
        let usable = entries.iter().filter(|(_, entry)| entry.has_events);
        let last_usable =
            BTreeMap::from_iter(usable.map(|((partition, offset), entry)| ((*partition, entry.pass), *offset)));
        let is_overtaken = |(partition, offset): Position, pass| last_usable.get(&(partition, pass)) > Some(&offset);
        let mut deferred = entries.clone();
        deferred.retain(|position, entry| !entry.has_events && is_overtaken(*position, entry.pass));
        if deferred.is_empty() {
            return Ok(());
        }
        let (marks, streams) = (self.cluster.stream_marks(self.source)?, self.source.streams());
        let marks = marks.with_context(|| format!("this replay needs cluster version {STREAMS_VERSION}"))?;
        let is_passed =
            |(partition, offset): Position, pass| streams.last_replayed(&marks, partition, pass) >= Some(offset);
        // A letter that an earlier replay has passed was usable then. In another pass it would count again.
        deferred.retain(|position, entry| !is_passed(*position, entry.pass));
        for (position, entry) in &mut deferred {
            let free =
                (entry.pass..=u8::MAX).find(|pass| !is_overtaken(*position, *pass) && !is_passed(*position, *pass));
            entry.pass = free.context("a dead letter was overtaken in 255 replays; correct the source for it first")?;
        }
        let mut topic = DeadLetterTopic::new(self.kafka, self.source.definition());
        while !deferred.is_empty() {
            topic.send(self.cluster, self.take_letters(&mut deferred)?)?;
        }
        Ok(())
    }

    /// Removes the first entries, and returns their letters with the entries' passes.
    fn take_letters(&self, entries: &mut BTreeMap<Position, Entry>) -> anyhow::Result<Vec<DeadLetter>> {
        let (mut passes, mut bytes) = (BTreeMap::new(), 0);
        while bytes < SORT_BYTES_MAX
            && let Some((position, entry)) = entries.pop_first()
        {
            passes.insert(position, entry.pass);
            bytes += entry.bytes;
        }
        let (stream, mut letters) = (Some(self.source.letter_stream()), BTreeMap::new());
        scan_letters(self.cluster, self.kafka, self.source.definition(), |letter| {
            let position = (letter.partition, letter.offset);
            if let Some(&pass) = passes.get(&position).filter(|_| letter.stream == stream) {
                ensure!(letter.pass <= pass, "another replay of this source is running; try again when it has ended");
                letters.entry(position).or_insert(DeadLetter { pass, ..letter });
            }
            Ok(())
        })?;
        ensure!(letters.len() == passes.len(), "Kafka deleted dead letters during the replay; run it again");
        Ok(letters.into_values().collect())
    }

    /// The inner error says why the letter is unusable.
    fn decode(&mut self, letter: &DeadLetter) -> anyhow::Result<Result<(), String>> {
        let decoded = letter.with_record(|record| self.decoder.decode(record, self.cluster.now_us(), &mut self.rows));
        match decoded
            .and_then(|()| check_events(&self.checker, &self.rows))
            .and_then(|()| self.checks.check(&self.rows))
        {
            Ok(()) => Ok(Ok(())),
            Err(Failure::Unusable(reason)) => Ok(Err(reason)),
            Err(Failure::Unavailable(reason) | Failure::SchemaChanged(reason)) => bail!(reason),
        }
    }
}
