//! Keeps a record from counting both when it is read and when its dead letter is replayed.
//!
//! The two have different origins, so the first reading decides. That matters only for the records that existed when
//! their partition was assigned: another run may have read them, with another definition.

use stoa_protocol::streams::StreamMarks;
use stoa_records::Record;

use crate::cluster::Cluster;
use crate::kafka::Kafka;
use crate::letter_index::LetterIndex;
use crate::offsets::{Offsets, TopicDenied};
use crate::source::Source;
use crate::start_check;

pub struct Guard<'a> {
    cluster: &'a Cluster,
    kafka: &'a Kafka,
    source: &'a Source,
    has_started: bool,
    /// An earlier run may have read the records between these offsets.
    starts: Offsets,
    ends: Offsets,
    /// Both are loaded on first use.
    letters: Option<LetterIndex>,
    marks: Option<StreamMarks>,
    /// The worker may not read the dead-letter topic.
    is_denied: bool,
}

impl<'a> Guard<'a> {
    pub fn new(cluster: &'a Cluster, kafka: &'a Kafka, source: &'a Source) -> Self {
        let (starts, ends) = Default::default();
        Self { cluster, kafka, source, has_started: false, starts, ends, letters: None, marks: None, is_denied: false }
    }

    pub fn reset(&mut self, starts: Offsets) {
        self.starts = starts;
        (self.ends, self.letters, self.marks, self.is_denied) = Default::default();
    }

    /// Only the first call after a reset counts.
    pub fn note_ends(&mut self, ends: &Offsets) {
        if self.ends.is_empty() {
            self.ends.clone_from(ends);
        }
    }

    /// Whether a record may count, which it must not if it has a dead letter.
    pub fn admits(&mut self, offset: i64, record: &Record<'_>) -> anyhow::Result<bool> {
        if !self.has_started {
            start_check::check(self.cluster, self.kafka, self.source)?;
            self.has_started = true;
        }
        Ok(self.is_new(record.partition, offset) || !self.letters()?.contains(offset, record))
    }

    /// Whether it is certain that only a replay can count an unusable record.
    pub fn may_replay(&mut self, partition: i32, offset: i64) -> anyhow::Result<bool> {
        self.letters()?;
        if self.is_denied {
            return Ok(false);
        }
        if self.is_new(partition, offset) {
            return Ok(true);
        }
        if self.marks.is_none() {
            self.marks = self.cluster.stream_marks(self.source)?;
        }
        let Some(marks) = &self.marks else { return Ok(false) };
        let streams = self.source.possible_streams();
        Ok(streams.iter().filter_map(|streams| streams.last_record(marks, partition)).all(|(last, _)| last < offset))
    }

    fn is_new(&self, partition: i32, offset: i64) -> bool {
        self.ends.get(&partition).is_some_and(|end| offset >= *end)
    }

    fn letters(&mut self) -> anyhow::Result<&LetterIndex> {
        if self.letters.is_none() {
            let starts = &self.starts;
            let is_ahead = |partition, offset| starts.get(&partition).is_some_and(|start| offset >= *start);
            match LetterIndex::load(self.cluster, self.kafka, self.source, is_ahead) {
                Err(error) if error.is::<TopicDenied>() => {
                    tracing::warn!("{error}, so the dead letters of this worker cannot be replayed");
                    self.is_denied = true;
                }
                loaded => self.letters = Some(loaded?),
            }
        }
        Ok(self.letters.get_or_insert_default())
    }
}
