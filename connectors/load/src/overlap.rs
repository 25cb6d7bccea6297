//! Refuses to load events for a period that a Kafka source has counted.
//!
//! A row shows only the time of its key's newest event. If that is within the input's period, the two overlap. If it is
//! later for every key, they may still overlap, and the load gets a note.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use stoa_env::Transport;
use stoa_protocol::fate::KeyFate;

use super::job::{RECORD_LIMIT, refused};
use super::reading::apart;
use super::run::check_chunks;
use super::steps::BATCH_DEADLINE;
use super::{LoadError, LoadFailure, OpenLoad, Progress, SourceFile};

/// Enough keys to include some that have been idle since the input's period.
const KEYS_MAX: usize = 10_000;

/// Returns a note if an overlap can be neither shown nor ruled out.
pub(super) async fn check<T: Transport>(
    input: &OpenLoad<T>,
    progress: Arc<dyn Progress>,
) -> Result<Option<String>, LoadFailure> {
    let group = input.group();
    // A resumed load would find its own events.
    if !group.has_aggregates() || group.has_event_id() || input.session().is_known {
        return Ok(None);
    }
    let Ok(found) = input.group.client().sources(None, RECORD_LIMIT).await else {
        return Ok(Some("could not check whether a source has already counted these events".into()));
    };
    let Some(source) = found.sources.iter().find(|of| of.group == group.id && !of.partitions.is_empty()) else {
        return Ok(None);
    };
    let (name, file) = (source.definition.full_name(), input.source().clone());
    let (keys, period) = apart("check the file", move || sample(&file, &*progress)).await??;
    let fates = input.group.fates(&keys, BATCH_DEADLINE).await.map_err(LoadFailure::Group)?;
    if fates.iter().any(|fate| matches!(fate, KeyFate::Row(time_us) if period.contains(time_us))) {
        let why = format!(
            "nothing was written: it has the source {name}, and has already counted events from the period of {}, \
             which would count twice. Load only the events from before the source's first one, or define an event_id. \
             If these are different events, use --force",
            input.request.file.display()
        );
        return Err(refused(group, why));
    }
    let may_overlap = fates.iter().any(|fate| matches!(fate, KeyFate::Row(time_us) if time_us > period.end()));
    Ok(may_overlap.then(|| format!("without an event_id, any of these events that source {name} has read count twice")))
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
