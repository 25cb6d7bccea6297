//! Finds the events of an input that aggregates would count twice, before any is written.
//!
//! With event IDs, those are the events of a period whose IDs their key has forgotten.
//!
//! Without, a row shows only its key's newest event. The input overlaps if that event is within its period, and the key
//! has one in the input that is no later. Streams deliver late events like that too, so a [`Shape::Batch`] overlaps only
//! if it has that very event. If all keys have later events, only `copies.rs` can find a repeat.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::{StreamExt, TryStreamExt, stream};
use stoa_client::{Group, ScanError, WriteError};
use stoa_env::Transport;
use stoa_protocol::consequence::{Accepted, ConsequenceKind};
use stoa_protocol::key_status::KeyStatus;
use stoa_protocol::scan::SCAN_KEYS_MAX;
use stoa_protocol::stored_rows::Cell;
use stoa_protocol::text::timestamp;
use stoa_protocol::{ErrorBody, ErrorClass, ErrorCode, FeatureGroup};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::consequences::consequence;
use super::job::{failed, unless_forbidden};
use super::reading::{Item, read_on_a_thread, run_blocking};
use super::run::{check_chunks, partitions_of, read_batches};
use super::session_writer::BATCH_DEADLINE;
use super::{Batcher, ColumnChunk, JobOptions, LoadFailure, LoadRequest, Progress, ReadyBatch, SourceFile};

/// Enough keys to include some that have been idle since the input's period.
const KEYS_MAX: usize = 10_000;
/// The events that are compared with stored ones, which bounds memory if all have the same time.
const COMPARED_MAX: usize = 100_000;
const CONCURRENT_BATCHES_MAX: usize = 8;

const OTHER_REMEDIES: &str =
    "load all events with --replace, or add an event_id, in a new version or, with history, by `stoa rebuild`";

/// What kind of input the events come in.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Shape {
    /// A file or table, which has the events of a period.
    Export,
    /// A frame or the changes of a table, which may be part of a stream. Beside a source, it counts as an export.
    Batch,
    /// A batch of a few live events.
    Live,
}

/// The check of one input.
pub(super) struct OverlapCheck<'a, T: Transport> {
    pub group: &'a Group<T>,
    pub request: &'a LoadRequest,
    pub source: Arc<SourceFile>,
    pub shape: Shape,
    pub accepted: Accepted,
    pub progress: Arc<dyn Progress>,
}

/// Keys of an input with the times of their first events, and the time of its last event.
struct Sample {
    first_us: BTreeMap<Vec<u8>, i64>,
    last_us: i64,
}

impl JobOptions {
    pub(super) fn checks_overlap(&self, group: &FeatureGroup) -> bool {
        let is_accepted = self.force || self.tolerance.accepted.contains(ConsequenceKind::CountTwice);
        group.has_aggregates() && !self.replace && !is_accepted
    }
}

impl<T: Transport> OverlapCheck<'_, T> {
    pub async fn run(&self) -> Result<(), LoadFailure> {
        let group = self.group.definition();
        if group.has_event_id() {
            return check_ids(self).await;
        }
        if group.event_time.is_none() && self.request.at_us.is_none() {
            return Ok(());
        }
        let Sample { first_us, last_us } = self.read(Sample::new(), Sample::add).await?;
        let (keys, first_us): (Vec<_>, Vec<_>) = first_us.into_iter().unzip();
        let statuses = match self.group.key_statuses(&keys, BATCH_DEADLINE).await {
            // The write reports such an error.
            Err(error) if error.class() == ErrorClass::Reject => return Ok(()),
            statuses => statuses.map_err(LoadFailure::Group)?,
        };
        let rows = keys.into_iter().zip(first_us).zip(statuses).filter_map(|((key, first_us), status)| match status {
            KeyStatus::Row(newest_us) if newest_us >= first_us => Some((key, newest_us)),
            _ => None,
        });
        let (within, later): (BTreeMap<_, _>, BTreeMap<_, _>) = rows.partition(|(_, newest_us)| *newest_us <= last_us);
        let source = if within.is_empty() && later.is_empty() { None } else { self.kafka_source().await? };
        let file = self.request.file.display();
        let Some(&until_us) = within.values().max() else {
            let Some(name) = source else { return Ok(()) };
            let message = format!(
                "{file} is older than the events that its keys have counted, and any of its events that source {name} \
                 has read would count twice"
            );
            return refuse(group, self.accepted, message);
        };
        let found = format!(
            "{file} overlaps the events that its keys have counted up to {}, which would count twice",
            timestamp(until_us)
        );
        let message = match source {
            Some(name) => {
                format!("{found}. Leave out the events since the first one of source {name}, {OTHER_REMEDIES}")
            }
            None if self.shape == Shape::Export || self.has_copy(within).await? => {
                format!("{found}. Leave out the counted events, {OTHER_REMEDIES}")
            }
            None => return Ok(()),
        };
        refuse(group, self.accepted, message)
    }

    /// The name of a source that has written to the feature group.
    async fn kafka_source(&self) -> Result<Option<String>, LoadFailure> {
        if self.shape == Shape::Live {
            return Ok(None);
        }
        let (client, group) = (self.group.client(), self.group.definition());
        let listed = client.sources(None, BATCH_DEADLINE).await.map(|answer| answer.sources);
        let sources = unless_forbidden(listed).map_err(failed(group))?;
        let writer = sources.iter().find(|source| source.group == group.id && !source.partitions.is_empty());
        Ok(writer.map(|source| source.definition.full_name()))
    }

    /// Whether the input has the newest event of one of these keys, with the same time and values.
    async fn has_copy(&self, newest_us: BTreeMap<Vec<u8>, i64>) -> Result<bool, LoadFailure> {
        let collect = move |tied: &mut BTreeSet<(Vec<u8>, i64, u64)>, ColumnChunk { rows, .. }: &ColumnChunk| {
            for (row, time_us) in rows.event_times.iter().enumerate() {
                if tied.len() < COMPARED_MAX && newest_us.get(rows.keys.get(row)) == Some(time_us) {
                    let values = hash_of(rows.columns.iter().map(|column| column.get(row)));
                    tied.insert((rows.keys.get(row).to_vec(), *time_us, values));
                }
            }
        };
        let tied = self.read(BTreeSet::new(), collect).await?;
        match self.stores_any(&tied).await {
            Ok(found) => Ok(found),
            // Only the times can be compared for a writer who may not read the values.
            Err(error) if error.code() == Some(ErrorCode::Forbidden) => Ok(true),
            // The write follows a new generation, or reports the error.
            Err(error) if error.class() == ErrorClass::Reject => Ok(false),
            Err(error) => {
                let error = ErrorBody::new(error.code().unwrap_or(ErrorCode::NoQuorum), error.to_string());
                Err(LoadFailure::Group(WriteError::Group { group: self.group.definition().full_name(), error }))
            }
        }
    }

    /// Each event is a key, a time and the hash of its values.
    async fn stores_any(&self, events: &BTreeSet<(Vec<u8>, i64, u64)>) -> Result<bool, ScanError> {
        let (client, group, features) = (self.group.client(), self.group.definition(), self.source.features());
        let keys = Vec::from_iter(BTreeSet::from_iter(events.iter().map(|(key, ..)| key.as_slice())));
        for keys in keys.chunks(SCAN_KEYS_MAX) {
            let mut scan = client.scan_keys(group, &client.committed_position_of(group, keys).await?, keys);
            while let Some(page) = scan.next().await? {
                for row in page.rows.decode(scan.definition())? {
                    let row = row?;
                    let values = features.iter().map(|at| match &row.values.get(usize::from(*at))?.cell {
                        Cell::Value(bytes) => Some(&**bytes),
                        Cell::Unset | Cell::Null => None,
                    });
                    if events.contains(&(row.key.to_vec(), row.event.0, hash_of(values))) {
                        return Ok(true);
                    }
                }
            }
        }
        Ok(false)
    }

    async fn read<S: Send + 'static>(
        &self,
        mut state: S,
        visit: impl Fn(&mut S, &ColumnChunk) + Send + 'static,
    ) -> Result<S, LoadFailure> {
        let (source, progress) = (self.source.clone(), self.progress.clone());
        let read = move || check_chunks(&source, &*progress, |chunk| visit(&mut state, chunk)).map(|_| state);
        Ok(run_blocking("check the file", read).await??)
    }
}

impl Sample {
    fn new() -> Self {
        Self { first_us: BTreeMap::new(), last_us: i64::MIN }
    }

    /// Keeps the keys whose events begin earliest, because those are the most likely to have been counted.
    fn add(&mut self, ColumnChunk { rows, .. }: &ColumnChunk) {
        for (row, &time_us) in rows.event_times.iter().enumerate() {
            self.last_us = self.last_us.max(time_us);
            match self.first_us.get_mut(rows.keys.get(row)) {
                Some(first_us) => *first_us = time_us.min(*first_us),
                None => _ = self.first_us.insert(rows.keys.get(row).to_vec(), time_us),
            }
        }
        if self.first_us.len() > 2 * KEYS_MAX {
            let mut all = Vec::from_iter(std::mem::take(&mut self.first_us));
            all.sort_by_key(|(_, first_us)| *first_us);
            self.first_us.extend(all.into_iter().take(KEYS_MAX));
        }
    }
}

async fn check_ids<T: Transport>(check: &OverlapCheck<'_, T>) -> Result<(), LoadFailure> {
    let (group, source, progress) = (check.group, check.source.clone(), check.progress.clone());
    let partitions = partitions_of(group)?;
    let batcher = Batcher::new(group.definition(), &source.features(), &partitions, check.request.rows_per_batch)?;
    let items = read_on_a_thread(move |send| read_batches(&source, batcher, &*progress, send))?;
    let batches = stream::unfold(items, |mut items| async move {
        loop {
            match items.next().await {
                Item::Batch(batch) => return Some((batch, items)),
                Item::Rows { .. } => {}
                // The write fails at the same row, and reports it.
                Item::End | Item::Failed(_) => return None,
            }
        }
    });
    let checks = batches.map(|ReadyBatch { partition, batch, .. }| async move {
        match group.newest_forgotten(partition, &batch, BATCH_DEADLINE).await {
            // The write reports such an error, or else the events that it could not check.
            Err(error) if error.class() == ErrorClass::Reject || group.client().is_retired(partition) => Ok(None),
            found => found,
        }
    });
    let newest =
        checks.buffer_unordered(CONCURRENT_BATCHES_MAX).try_fold(None, |a, b| std::future::ready(Ok(b.max(a))));
    let Some(newest_us) = newest.await.map_err(LoadFailure::Group)? else { return Ok(()) };
    let message = format!(
        "events of {} up to {} could count twice, because their keys no longer remember the IDs of that period. Add \
             them with `stoa history backfill`, and run `stoa rebuild`",
        check.request.file.display(),
        timestamp(newest_us)
    );
    refuse(group.definition(), check.accepted, message)
}

pub(super) fn refuse(group: &FeatureGroup, accepted: Accepted, message: String) -> Result<(), LoadFailure> {
    let message = format!("{message}. Accept this only if they are different events");
    Ok(accepted.check([&consequence(ConsequenceKind::CountTwice, group, None, message)])?)
}

pub(super) fn hash_of<'a>(values: impl Iterator<Item = Option<&'a [u8]>>) -> u64 {
    values.fold(0, |hash, value| xxh3_64_with_seed(value.unwrap_or_default(), hash ^ u64::from(value.is_some())))
}
