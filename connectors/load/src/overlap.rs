//! Refuses to load events that would count twice.
//!
//! With event IDs, those are the events of a period whose IDs their key has forgotten.
//!
//! Without, they are those of a period that a Kafka source has counted. A row shows only the time of its key's newest
//! event. If that is within the input's period, the two overlap. If it is later for every key, they may still overlap,
//! and the load gets a note.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use futures_util::{StreamExt, TryStreamExt, stream};
use stoa_env::Transport;
use stoa_protocol::ErrorClass;
use stoa_protocol::key_status::KeyStatus;
use stoa_protocol::text::timestamp;

use super::job::{RECORD_LIMIT, refused};
use super::reading::{Item, read_on_a_thread, run_blocking};
use super::run::{check_chunks, partitions_of, read_batches};
use super::session_writer::BATCH_DEADLINE;
use super::{Batcher, LoadError, LoadFailure, OpenLoad, Progress, ReadyBatch, SourceFile};

/// Enough keys to include some that have been idle since the input's period.
const KEYS_MAX: usize = 10_000;
const CONCURRENT_BATCHES_MAX: usize = 8;

/// Returns a note if an overlap can be neither shown nor ruled out.
pub(super) async fn check<T: Transport>(
    input: &OpenLoad<T>,
    progress: Arc<dyn Progress>,
) -> Result<Option<String>, LoadFailure> {
    let group = input.group();
    // A resumed load would find its own events.
    if !group.has_aggregates() || input.session().is_known {
        return Ok(None);
    }
    if group.has_event_id() {
        return check_ids(input, progress).await.map(|()| None);
    }
    let Ok(found) = input.group.client().sources(None, RECORD_LIMIT).await else {
        return Ok(Some("could not check whether a source has already counted these events".into()));
    };
    let Some(source) = found.sources.iter().find(|of| of.group == group.id && !of.partitions.is_empty()) else {
        return Ok(None);
    };
    let (name, file) = (source.definition.full_name(), input.source().clone());
    let (keys, period) = run_blocking("check the file", move || sample(&file, &*progress)).await??;
    let statuses = input.group.key_statuses(&keys, BATCH_DEADLINE).await.map_err(LoadFailure::Group)?;
    if statuses.iter().any(|status| matches!(status, KeyStatus::Row(time_us) if period.contains(time_us))) {
        let why = format!(
            "nothing was written: it has the source {name}, and has already counted events from the period of {}, \
             which would count twice. Load only the events from before the source's first one, or define an event_id. \
             If these are different events, use --force",
            input.request.file.display()
        );
        return Err(refused(group, why));
    }
    let may_overlap = statuses.iter().any(|status| matches!(status, KeyStatus::Row(time_us) if time_us > period.end()));
    Ok(may_overlap.then(|| format!("without an event_id, any of these events that source {name} has read count twice")))
}

async fn check_ids<T: Transport>(input: &OpenLoad<T>, progress: Arc<dyn Progress>) -> Result<(), LoadFailure> {
    let (group, file) = (&input.group, input.source().clone());
    let batcher = Batcher::new(input.group(), &file.features(), &partitions_of(group)?, input.request.rows_per_batch)?;
    let items = read_on_a_thread(move |send| read_batches(&file, batcher, &*progress, send))?;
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
    let why = format!(
        "nothing was written: events of {} up to {} could count twice, because their keys no longer remember the IDs of \
         that period. Add them with `stoa history backfill`, and run `stoa rebuild`. If these are different events, use --force",
        input.request.file.display(),
        timestamp(newest_us)
    );
    Err(refused(input.group(), why))
}

/// Some keys of the input, and the range of all its event times.
fn sample(file: &SourceFile, progress: &dyn Progress) -> Result<(Vec<Vec<u8>>, RangeInclusive<i64>), LoadError> {
    let (mut keys, mut first_us, mut last_us) = (BTreeSet::new(), i64::MAX, i64::MIN);
    check_chunks(file, progress, |chunk| {
        for (row, &time_us) in chunk.rows.event_times.iter().enumerate() {
            (first_us, last_us) = (first_us.min(time_us), last_us.max(time_us));
            if keys.len() < KEYS_MAX {
                keys.insert(chunk.rows.keys.get(row).to_vec());
            }
        }
    })?;
    Ok((Vec::from_iter(keys), first_us..=last_us))
}
