//! Checks that a replacement fits into memory beside the current rows.

use std::time::Duration;

use futures_util::future::{join_all, try_join};
use stoa_client::Group;
use stoa_env::Transport;
use stoa_protocol::generation::{EVICT_AT_PERCENT, Generation, Generations};
use stoa_protocol::memory_quota::mib;

use super::job::{failed, refused};
use super::quota::Discardable;
use super::run::partitions_of;
use super::{InputStats, LoadFailure};

const DEADLINE: Duration = Duration::from_secs(3);
const METADATA_DEADLINE: Duration = Duration::from_secs(30);

/// What must go so that new rows fit.
pub(super) struct Room {
    /// Set if the cluster will evict previous generations, because a node needs their memory.
    pub note: Option<String>,
    /// The feature groups whose previous generation the caller must discard to stay within the quota.
    pub to_discard: Vec<Generations>,
}

/// A retry must keep its own previous generation, which has the last good rows.
pub(super) async fn check<T: Transport>(
    group: &Group<T>,
    input: &InputStats,
    is_retry: bool,
) -> Result<Room, LoadFailure> {
    let bytes_each = Some(super::estimate::row_bytes(group.definition(), input).unwrap_or_default() as u64);
    let remedy = "Add memory, or load without --replace";
    check_rows(group, NewRows { keys: input.keys(), bytes_each, bytes_if_empty: 0, remedy }, is_retry).await
}

pub(super) struct NewRows {
    pub keys: u64,
    /// The size of the current rows is used if it is lower. `None` for a rebuild, which discards nothing for a quota.
    pub bytes_each: Option<u64>,
    /// The size of a row where there are no current rows to measure.
    pub bytes_if_empty: u64,
    pub remedy: &'static str,
}

pub(super) async fn check_rows<T: Transport>(
    group: &Group<T>,
    NewRows { keys, bytes_each, bytes_if_empty, remedy }: NewRows,
    is_retry: bool,
) -> Result<Room, LoadFailure> {
    let (client, definition, set) = (group.client(), group.definition(), partitions_of(group)?);
    let all = client.all_generations(METADATA_DEADLINE).await.map_err(failed(definition))?;
    let nodes = Vec::from_iter(client.map().nodes.iter().map(|node| node.id).filter(|node| set.share_of(*node) > 0.0));
    let asked = Vec::from_iter(
        nodes.iter().map(|node| try_join(client.project_memory_on(*node, DEADLINE), client.memory(*node, DEADLINE))),
    );
    let responses = join_all(asked).await;
    let evictable = || all.iter().filter(|of| !is_retry || of.current.id != definition.id);
    let in_project = evictable().filter(|of| bytes_each.is_some() && of.name.project == definition.project);
    let (mut note, mut discardable) = (None, Discardable::new(in_project, definition.id));
    // A node that is down has the same rows as those of the other zones.
    for (node, ((usage, projects), memory)) in
        nodes.into_iter().zip(responses).filter_map(|(node, of)| Some((node, of.ok()?)))
    {
        let used_by = |id| memory.groups.iter().find(|of| of.group == id).map(|of| of.used).unwrap_or_default();
        let bytes = |of: &Option<Generation>| of.as_ref().map_or(0, |of| used_by(of.id).total);
        let staged: u64 = all.iter().filter(|of| of.current.id == definition.id).map(|of| bytes(&of.staged)).sum();
        let (previous, live) = (evictable().map(|of| bytes(&of.previous)).sum(), used_by(definition.id));
        // Repeated strings are stored once, which only the current rows show. A fill that does not fit fails safely.
        let row_bytes = bytes_each.unwrap_or(u64::MAX).min(live.total.checked_div(live.rows).unwrap_or(bytes_if_empty));
        let needed = (row_bytes as f64 * keys as f64 * set.share_of(node)) as u64;
        if let Some(project) = projects.iter().flatten().find(|of| of.project == definition.project) {
            let own = project.groups.iter().find(|of| of.id == definition.id).cloned().unwrap_or_default();
            let charged = row_bytes.min((own.bytes - own.hidden_bytes).checked_div(live.rows).unwrap_or(row_bytes));
            let of_rows = |bytes_each: u64| (bytes_each as f64 * keys as f64 * set.share_of(node)) as u64;
            let (needed, kept, limit) =
                (of_rows(charged), project.used - own.staged_bytes, project.limit.unwrap_or(u64::MAX));
            // A fill that hits the quota fails, so this uses the higher estimate.
            let freed = discardable.make_room(project, kept + of_rows(bytes_each.unwrap_or(charged)), limit);
            if needed > 0 && (kept + needed).saturating_sub(freed) > limit {
                let (needed, summary, remedy) = (mib(needed), project.summary(), project.remedy());
                let why = format!("there is no room for both copies: the new rows need about {needed}, {summary}");
                let drops = client.kept_drops(Some(&project.project), DEADLINE).await.unwrap_or_default();
                let discard =
                    project.discard_remedy(|id| Some(drops.iter().find(|kept| kept.undo.id == id.into())?.name()));
                return Err(refused(definition, format!("{why}. {remedy}{discard}")));
            }
        }
        let fits =
            |freed: u64| (usage.used + needed).saturating_sub(staged + freed) < usage.max / 100 * EVICT_AT_PERCENT;
        if usage.max == 0 || needed == 0 || fits(0) {
            continue;
        }
        let [used, max, current, new] =
            [usage.used, usage.max, live.total, needed].map(|bytes| bytes.div_ceil(1 << 20));
        let numbers = format!(
            "node {node} uses {used} of {max} MiB, {current} MiB of that for the current rows, and the new rows need \
             about {new} MiB"
        );
        if !fits(previous) {
            let drops = client.kept_drops(None, DEADLINE).await.unwrap_or_default();
            let discard = match drops.iter().any(|kept| kept.set == Some(definition.set)) {
                true => ". Dropped feature groups still take memory; `stoa status` says how to free it",
                false => "",
            };
            return Err(refused(definition, format!("there is no room for both copies: {numbers}. {remedy}{discard}")));
        }
        note = Some(format!("previous generations are discarded to make room: {numbers}"));
    }
    Ok(Room { note, to_discard: discardable.marked() })
}
