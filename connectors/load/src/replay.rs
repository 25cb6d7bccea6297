//! Bulk writes of past events, which unlike the rows of a file have sequences and can be deletes. A refill uses this.

use std::collections::BTreeMap;
use std::sync::Arc;

use stoa_client::Group;
use stoa_env::{Entropy, OsEntropy, Transport};
use stoa_protocol::checks::WriteMark;
use stoa_protocol::map::PartitionSet;
use stoa_protocol::{FeatureGroup, PartitionId, RowOp};

use super::run::partitions_of;
use super::{
    BatchSender, Batcher, Frame, HISTORY_TIMEOUT, LoadError, LoadFailure, LoadOptions, LoadReport, LoadSession, Pacer,
    ReadyBatch, Silent, SourceFile,
};

/// As for `stoa load`.
const ROWS_PER_BATCH: usize = 1_000;

/// Events that supply the same features.
pub struct Events<'a> {
    /// The keys, `_event_time` and the supplied features, by their exact names. If none is supplied, it has any one.
    pub frame: Frame,
    /// The positions of the supplied features, ascending. Empty for deletes.
    pub features: &'a [u16],
    /// One for each row.
    pub sequences: &'a [u64],
    /// What all of the rows do.
    pub op: RowOp,
}

/// Writes events in a new writer session, through the pipeline of a load. Checks do not apply to them again.
pub struct Replay<T: Transport> {
    group: FeatureGroup,
    set: PartitionSet,
    sender: BatchSender<T>,
    /// `None` once the archiver has timed out. Restoring the online store matters more than a gap in history.
    pacer: Option<Pacer<T>>,
    /// The sequence number of each partition's last batch.
    numbers: BTreeMap<PartitionId, u64>,
}

impl<T: Transport> Replay<T> {
    /// Sends nothing yet.
    ///
    /// # Errors
    /// If the feature group has no partitions.
    pub async fn start(group: &Group<T>) -> Result<Self, LoadError> {
        let now_us = group.client().cluster_time_us().await;
        let id = u128::from(OsEntropy.next_u64()) << 64 | u128::from(now_us.cast_unsigned());
        let session = LoadSession { id, is_known: false, now_us };
        Ok(Self {
            group: group.definition().clone(),
            set: partitions_of(group)?,
            sender: BatchSender::new(group.clone().marked(WriteMark::Accepted), session, Arc::new(Silent), None),
            pacer: Some(Pacer::new(group.clone(), HISTORY_TIMEOUT)),
            numbers: BTreeMap::new(),
        })
    }

    /// Converts events for [`Self::send`]. Blocks.
    ///
    /// # Errors
    /// [`LoadFailure::File`], or [`LoadFailure::BadRows`] if the feature group cannot store a value.
    pub fn batches_of(&self, events: Events<'_>) -> Result<Vec<ReadyBatch>, LoadFailure> {
        let Events { frame, features, mut sequences, op } = events;
        assert_eq!(frame.rows(), sequences.len() as u64, "one sequence for each row");
        let mut layout = FeatureGroup { event_time: Some("_event_time".into()), ..self.group.clone() };
        // The origins of aggregated events are read like any other column.
        layout
            .features
            .iter_mut()
            .filter(|feature| feature.is_aggregate_state())
            .for_each(|state| state.default = None);
        // The leaders check for event times in the future.
        let source = SourceFile::of_frame(frame, "the history".as_ref(), &layout, LoadOptions::new(i64::MAX))?;
        assert!(features.is_empty() || source.features() == features, "the frame has the supplied features");
        let mut batcher = Batcher::new(&self.group, features, &self.set, ROWS_PER_BATCH)?;
        let mut batches = Vec::new();
        for chunk in source.column_chunks()? {
            let mut chunk = chunk?;
            if !chunk.bad.is_empty() {
                let mut report = LoadReport::default();
                report.add_rows(chunk.len() as u64, chunk.bad.len() as u64, chunk.bad);
                return Err(LoadFailure::BadRows(Box::new(report)));
            }
            chunk.rows.columns.truncate(features.len());
            let own = sequences.split_off(..chunk.len()).expect("the chunks have the rows of the frame");
            batches.extend(batcher.push_events(&chunk, op, own));
        }
        batches.extend(batcher.finish());
        Ok(batches)
    }

    /// Returns when the batches are queued, or false if a write has failed. [`Self::finish`] then says why.
    pub async fn send(&mut self, batches: Vec<ReadyBatch>) -> bool {
        for ready in batches {
            if let Some(pacer) = &mut self.pacer
                && pacer.admit(ready.batch.bytes().len(), || self.sender.pending_bytes(), &Silent).await.is_err()
            {
                self.pacer = None;
            }
            let number = self.numbers.entry(ready.partition).or_default();
            *number += 1;
            if !self.sender.send(ReadyBatch { sequence: *number, ..ready }).await {
                return false;
            }
        }
        true
    }

    /// Waits until every batch is acknowledged. Returns a note for the user if it stopped waiting for an archiver,
    /// or if event IDs could not be checked.
    ///
    /// # Errors
    /// The error of the first batch that failed.
    pub async fn finish(self) -> Result<Option<String>, String> {
        let stalled = "the archiver is not running, so the history may have a gap. See `stoa history status`";
        let note = self.pacer.map_or(Some(stalled.into()), |pacer| pacer.note());
        let mut report = LoadReport { notes: Vec::from_iter(note), ..LoadReport::default() };
        let failure = self.sender.finish(&mut report).await;
        failure.map_or(Ok((!report.notes.is_empty()).then(|| report.notes.join(". "))), |failure| Err(failure.error))
    }
}
