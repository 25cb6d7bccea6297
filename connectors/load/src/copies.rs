//! Finds the inputs that repeat other inputs, of the same job or of a recorded load, for aggregates without event IDs.

use std::collections::BTreeMap;
use std::sync::Arc;

use stoa_env::Transport;
use stoa_protocol::consequence::Accepted;
use stoa_protocol::loads::{Load, LoadOutcome};
use stoa_protocol::text::timestamp;

use super::details::{self, EventDigests, EventSample};
use super::job::{failed, unless_forbidden};
use super::overlap::{hash_of, refuse};
use super::reading::run_blocking;
use super::repeat::{generations_of, replaced_since};
use super::run::check_chunks;
use super::{ColumnChunk, LoadError, LoadFailure, OpenLoad, Silent, SourceFile};

/// The digests that fit into a load's record.
const DIGESTS_MAX: usize = 24;
/// The events whose hashes fit into a load's record. An input that repeats a tenth of the load has one 12 times in 13.
const SAMPLE_MAX: usize = 24;
/// The events that are compared between inputs. They are those with the lowest hashes, which are the same in each.
const EVENTS_MAX: usize = 100_000;

/// [`details::EVENT_DIGESTS`], if the feature group needs them.
pub(super) fn digests<T: Transport>(inputs: &[OpenLoad<T>]) -> Option<EventDigests> {
    let all = inputs.iter().rev().take(DIGESTS_MAX).map(OpenLoad::events_digest);
    lacks_ids(inputs).then(|| EventDigests { all: all.collect() })
}

/// Refuses an input that has events of another one. Returns the sample by which later loads recognize these events.
pub(super) async fn check<T: Transport>(
    inputs: &[OpenLoad<T>],
    accepted: Accepted,
) -> Result<EventSample, LoadFailure> {
    if !lacks_ids(inputs) {
        return Ok(EventSample::default());
    }
    let mut new: Vec<&OpenLoad<T>> = Vec::new();
    for input in inputs {
        // Inputs with the same content share a session.
        if !new.iter().any(|other| other.content() == input.content()) && !input.is_repeat().await? {
            new.push(input);
        }
    }
    let Some(first) = new.first() else { return Ok(EventSample::default()) };
    let (group, loads) = (first.group(), counted_loads(first).await?);
    let mut found = Found::default();
    if group.event_time.is_some() {
        let sources = Vec::from_iter(new.iter().map(|input| input.source().clone()));
        let samples = loads.iter().map(|load| details::get(load, details::EVENT_SAMPLE).unwrap_or_default().all);
        let recorded = samples.enumerate().flat_map(|(at, all)| all.into_iter().map(move |hash| (hash, at))).collect();
        found = run_blocking("compare the events", move || compare_events(&sources, &recorded)).await??;
    } else {
        found.shared = find_copy(&new);
    }
    // Without event times, a name that the user gave says that equal rows are new events.
    if group.event_time.is_some() || first.request.name.is_none() {
        found.recorded = found.recorded.or_else(|| find_recorded_copy(&new, &loads));
    }
    let file = |at: usize| new[at].request.file.display();
    if let Some((earlier, later)) = found.shared {
        let (earlier, later) = (file(earlier), file(later));
        let message = format!("{later} has events of {earlier}, which would count twice. Leave one of them out");
        refuse(group, accepted, message)?;
    }
    if let Some((load, input)) = found.recorded {
        let (file, source, time) = (file(input), &loads[load].input, timestamp(loads[load].started_us));
        refuse(
            group,
            accepted,
            format!("events of {file} were loaded from {source} at {time}, and would count twice"),
        )?;
    }
    Ok(found.sample)
}

/// The result of comparing inputs with each other and with recorded loads.
#[derive(Default)]
struct Found {
    /// The positions of two inputs with a common event.
    shared: Option<(usize, usize)>,
    /// The positions of a recorded load and an input with a common event.
    recorded: Option<(usize, usize)>,
    sample: EventSample,
}

fn lacks_ids<T: Transport>(inputs: &[OpenLoad<T>]) -> bool {
    inputs.first().is_some_and(|input| input.group().has_aggregates() && !input.group().has_event_id())
}

/// The finished loads whose events the feature group still has.
async fn counted_loads<T: Transport>(input: &OpenLoad<T>) -> Result<Vec<Load>, LoadFailure> {
    let (client, group) = (input.group.client(), input.group());
    let mut loads = unless_forbidden(client.loads(&group.full_name()).await).map_err(failed(group))?.loads;
    loads.retain(|load| load.outcome == LoadOutcome::Finished);
    if !loads.is_empty() {
        let generations = generations_of(client, group).await?;
        loads.retain(|load| !replaced_since(generations.as_ref(), load.updated_us));
    }
    Ok(loads)
}

/// `recorded` has the position of a load for each hash in its sample.
fn compare_events(sources: &[Arc<SourceFile>], recorded: &BTreeMap<u64, usize>) -> Result<Found, LoadError> {
    let (mut first_inputs, mut hash_max, mut found) = (BTreeMap::new(), u64::MAX, Found::default());
    let events_max = if sources.len() > 1 { EVENTS_MAX } else { SAMPLE_MAX };
    for (at, source) in sources.iter().enumerate() {
        check_chunks(source, &Silent, |ColumnChunk { rows, .. }| {
            for (row, time_us) in rows.event_times.iter().enumerate() {
                let time = time_us.to_le_bytes();
                let values = rows.columns.iter().map(|column| column.get(row));
                let hash = hash_of([Some(rows.keys.get(row)), Some(&time[..])].into_iter().chain(values));
                found.recorded = found.recorded.or_else(|| Some((*recorded.get(&hash)?, at)));
                if hash <= hash_max {
                    let first = *first_inputs.entry(hash).or_insert(at);
                    found.shared = found.shared.or((first != at).then_some((first, at)));
                }
                if first_inputs.len() > events_max {
                    hash_max = first_inputs.pop_last().map_or(hash_max, |(hash, _)| hash - 1);
                }
            }
        })?;
    }
    found.sample.all.extend(first_inputs.into_keys().take(SAMPLE_MAX));
    Ok(found)
}

/// The positions of two inputs of which one is a whole copy of the other.
fn find_copy<T: Transport>(inputs: &[&OpenLoad<T>]) -> Option<(usize, usize)> {
    let mut seen = BTreeMap::new();
    inputs.iter().enumerate().find_map(|(at, input)| {
        Some((seen.insert(input.events_digest(), at).filter(|_| has_rows(input.source()))?, at))
    })
}

/// The positions of a load and of an input that it has written under another name.
fn find_recorded_copy<T: Transport>(inputs: &[&OpenLoad<T>], loads: &[Load]) -> Option<(usize, usize)> {
    loads.iter().enumerate().find_map(|(at, load)| {
        let digests = details::get(load, details::EVENT_DIGESTS)?.all;
        let is_copy = |input: &&OpenLoad<T>| digests.contains(&input.events_digest()) && has_rows(input.source());
        Some((at, inputs.iter().position(is_copy)?))
    })
}

fn has_rows(source: &SourceFile) -> bool {
    source.column_chunks().is_ok_and(|mut chunks| chunks.any(|chunk| chunk.is_ok_and(|chunk| !chunk.rows.is_empty())))
}
