//! Keeps a replacement from discarding the rows of a load that runs at the same time and reports success.
//!
//! Nodes copy writes to the staged generation, but only from the staging on. So:
//!
//! - A replacement is refused if another load was writing between the start of its command and the staging. That loses
//!   nothing.
//! - A load fails if a replacement was staged after its session had begun. That happens if the load was paused or
//!   interrupted at the time.

use std::time::Duration;

use stoa_client::Group;
use stoa_env::Transport;
use stoa_protocol::generation::{Cause, Generations};
use stoa_protocol::loads::{HEARTBEAT_US, Load, LoadMode, LoadOutcome};
use stoa_protocol::{FeatureGroup, FeatureGroupId};

use super::LoadFailure;
use super::details::{self, IS_PREPARING, IS_SMALL};
use super::job::{RECORD_LIMIT, failed, refused};

/// A load without a heartbeat for this long does not hold up a replacement.
const SILENT_AFTER_US: i64 = HEARTBEAT_US as i64 * 3 / 2;
const POLL: Duration = Duration::from_millis(200);

/// When the command of a replacement started.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReplacementStart {
    /// The ID of its record, whose start is from the same clock as the times of other loads.
    pub record: u64,
    /// The identity of its record.
    pub identity: u64,
    /// How long the command had run before it was recorded.
    pub prepared_for: Duration,
}

impl ReplacementStart {
    /// Fails if another load has been writing since then. Waits until each running load has shown whether it is alive.
    pub async fn check_other_loads<T: Transport>(self, group: &Group<T>) -> Result<(), LoadFailure> {
        let (client, definition) = (group.client(), group.definition());
        loop {
            let mut loads = client.loads(&definition.full_name()).await.map_err(failed(definition))?.loads;
            let now_us = client.cluster_time_us().await;
            let recorded_us = loads.iter().find(|load| load.id == self.record).map_or(now_us, |own| own.started_us);
            let started_us = recorded_us.saturating_sub_unsigned(self.prepared_for.as_micros() as u64);
            loads.retain(|load| self.would_discard(load));
            if let Some(load) = loads.iter().find(|load| load.updated_us > started_us) {
                return Err(concurrent_load(definition, load));
            }
            if !loads
                .iter()
                .any(|load| load.outcome == LoadOutcome::Running && now_us - load.updated_us < SILENT_AFTER_US)
            {
                return Ok(());
            }
            stoa_env::sleep(POLL).await;
        }
    }

    /// Whether the load has written rows, and has reported success or still can.
    fn would_discard(self, load: &Load) -> bool {
        let is_set = |tag| details::get(load, tag) == Some(true);
        match (load.mode, load.outcome) {
            (LoadMode::Replace, outcome) => outcome == LoadOutcome::Finished && load.identity != self.identity,
            (LoadMode::Backfill, _) => false,
            _ if is_set(IS_SMALL) => false,
            (_, LoadOutcome::Finished) => load.counts.written + load.counts.removed > 0,
            (_, outcome) => outcome == LoadOutcome::Running && !is_set(IS_PREPARING),
        }
    }
}

/// Fails if a replacement has been staged since the start of a load's first session.
pub(super) async fn check_not_replaced<T: Transport>(group: &Group<T>, session_us: i64) -> Result<(), LoadFailure> {
    let (definition, name) = (group.definition(), group.definition().full_name());
    // A load must not depend on the metadata group, and no replacement starts without it.
    let Ok(Ok(generations)) = stoa_env::timeout(RECORD_LIMIT, group.client().generations(&name)).await else {
        return Ok(());
    };
    if !is_replaced_since(&generations, definition.id, session_us) {
        return Ok(());
    }
    let remedy = match definition.has_aggregates() {
        true => "load all events with --replace",
        false => "run this load again when that has ended",
    };
    let why = format!("a replacement began during this load, and removes the rows that were written before; {remedy}");
    Err(refused(definition, why))
}

fn is_replaced_since(generations: &Generations, written: FeatureGroupId, time_us: i64) -> bool {
    let left = generations.switches.iter().rposition(|switch| switch.from == written);
    let later = left.filter(|_| generations.current.id != written).map_or(&[][..], |at| &generations.switches[at..]);
    let mut fills =
        later.iter().map(|switch| switch.fill).chain(generations.staged.as_ref().and_then(|staged| staged.fill));
    fills.any(|fill| fill.cause == Cause::Replace && fill.started_us > time_us)
}

fn concurrent_load(group: &FeatureGroup, Load { input, principal, .. }: &Load) -> LoadFailure {
    let why = format!(
        "nothing was replaced: {principal} was loading {input} at the same time, and its rows would be lost. To replace \
         them too, pause other loads and run this again"
    );
    refused(group, why)
}
