//! Finds the inputs that repeat other inputs, of the same job or of a recorded load, for aggregates without event IDs.

use std::collections::BTreeMap;
use std::sync::Arc;

use stoa_env::Transport;
use stoa_protocol::consequence::Accepted;
use stoa_protocol::loads::LoadOutcome;
use stoa_protocol::text::timestamp;

use super::details::{self, EventDigests};
use super::job::{failed, unless_forbidden};
use super::overlap::{hash_of, refuse};
use super::reading::run_blocking;
use super::repeat::{generations_of, replaced_since};
use super::run::check_chunks;
use super::{ColumnChunk, LoadError, LoadFailure, OpenLoad, Silent, SourceFile};

/// The digests that fit into a load's record.
const DIGESTS_MAX: usize = 24;
/// The events that are compared between inputs. They are those with the lowest hashes, which are the same in each.
const EVENTS_MAX: usize = 100_000;

/// [`details::EVENT_DIGESTS`], if the feature group needs them.
pub(super) fn digests<T: Transport>(inputs: &[OpenLoad<T>]) -> Option<EventDigests> {
    let all = inputs.iter().rev().take(DIGESTS_MAX).map(OpenLoad::events_digest);
    lacks_ids(inputs).then(|| EventDigests { all: all.collect() })
}

/// Refuses an input that has events of another one.
pub(super) async fn check<T: Transport>(inputs: &[OpenLoad<T>], accepted: Accepted) -> Result<(), LoadFailure> {
    if !lacks_ids(inputs) {
        return Ok(());
    }
    let mut new: Vec<&OpenLoad<T>> = Vec::new();
    for input in inputs {
        // Inputs with the same content share a session.
        if !new.iter().any(|other| other.content() == input.content()) && !input.is_repeat().await? {
            new.push(input);
        }
    }
    let Some(first) = new.first() else { return Ok(()) };
    if let Some((earlier, later)) = find_shared(&new).await? {
        let (earlier, later) = (new[earlier].request.file.display(), new[later].request.file.display());
        let message = format!("{later} has events of {earlier}, which would count twice. Leave one of them out");
        return refuse(first.group(), accepted, message);
    }
    // A name that the user gave says that the events are new.
    if first.request.name.is_none() { check_records(&new, accepted).await } else { Ok(()) }
}

fn lacks_ids<T: Transport>(inputs: &[OpenLoad<T>]) -> bool {
    inputs.first().is_some_and(|input| input.group().has_aggregates() && !input.group().has_event_id())
}

/// The positions of two inputs with a common event. Without event times, only a whole copy shows that.
async fn find_shared<T: Transport>(inputs: &[&OpenLoad<T>]) -> Result<Option<(usize, usize)>, LoadError> {
    if inputs.len() > 1 && inputs[0].group().event_time.is_some() {
        let sources = Vec::from_iter(inputs.iter().map(|input| input.source().clone()));
        return run_blocking("compare the files", move || find_shared_event(&sources)).await?;
    }
    let mut seen = BTreeMap::new();
    for (at, input) in inputs.iter().enumerate() {
        if let Some(earlier) = seen.insert(input.events_digest(), at).filter(|_| has_rows(input.source())) {
            return Ok(Some((earlier, at)));
        }
    }
    Ok(None)
}

fn find_shared_event(sources: &[Arc<SourceFile>]) -> Result<Option<(usize, usize)>, LoadError> {
    let (mut first_inputs, mut hash_max, mut found) = (BTreeMap::new(), u64::MAX, None);
    for (at, source) in sources.iter().enumerate() {
        check_chunks(source, &Silent, |ColumnChunk { rows, .. }| {
            for (row, time_us) in rows.event_times.iter().enumerate() {
                let time = time_us.to_le_bytes();
                let values = rows.columns.iter().map(|column| column.get(row));
                let hash = hash_of([Some(rows.keys.get(row)), Some(&time[..])].into_iter().chain(values));
                if hash <= hash_max {
                    let first = *first_inputs.entry(hash).or_insert(at);
                    found = found.or((first != at).then_some((first, at)));
                }
                if first_inputs.len() > EVENTS_MAX {
                    hash_max = first_inputs.pop_last().map_or(hash_max, |(hash, _)| hash - 1);
                }
            }
        })?;
        if found.is_some() {
            break;
        }
    }
    Ok(found)
}

/// Refuses an input that a recorded load has written under another name.
async fn check_records<T: Transport>(inputs: &[&OpenLoad<T>], accepted: Accepted) -> Result<(), LoadFailure> {
    let (client, group) = (inputs[0].group.client(), inputs[0].group());
    let loads = unless_forbidden(client.loads(&group.full_name()).await).map_err(failed(group))?.loads;
    let found = loads.into_iter().filter(|load| load.outcome == LoadOutcome::Finished).find_map(|load| {
        let digests = details::get(&load, details::EVENT_DIGESTS)?.all;
        let copy = inputs.iter().find(|input| digests.contains(&input.events_digest()) && has_rows(input.source()))?;
        Some((copy.request.file.clone(), load))
    });
    let Some((file, load)) = found else { return Ok(()) };
    if replaced_since(generations_of(client, group).await?.as_ref(), load.updated_us) {
        return Ok(());
    }
    let (file, time) = (file.display(), timestamp(load.started_us));
    let message = format!("the events of {file} were loaded from {} at {time}, and would count twice", load.input);
    refuse(group, accepted, message)
}

fn has_rows(source: &SourceFile) -> bool {
    source.column_chunks().is_ok_and(|mut chunks| chunks.any(|chunk| chunk.is_ok_and(|chunk| !chunk.rows.is_empty())))
}
