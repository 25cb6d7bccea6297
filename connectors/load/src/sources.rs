//! Waits for the Kafka sources of a feature group before its rows are replaced.
//!
//! Sources continue from their checkpoints, and the new generation does not know which offsets the old one had applied.
//! Every record behind a checkpoint would therefore be added to the replacement. The wait comes before the staging,
//! because a record that is read again afterwards is copied to the staged generation.

use std::time::Duration;

use stoa_client::Group;
use stoa_env::Transport;
use stoa_protocol::source_status::{REPORT_INTERVAL_US, SourceState, SourceStatus};

use super::LoadFailure;
use super::job::{failed, refused};

/// A report may rely on end offsets that were measured up to this long before.
const MEASUREMENT_AGE_US: i64 = 2_000_000;
/// Long enough for a rebalance of the consumer group.
const WAIT_US_MAX: i64 = 60_000_000;
const REQUEST_LIMIT: Duration = Duration::from_secs(30);
const POLL_PAUSE: Duration = Duration::from_millis(200);

/// Returns once the checkpoints cover all records that were produced before the call.
pub(super) async fn await_checkpoints<T: Transport>(group: &Group<T>) -> Result<(), LoadFailure> {
    let (definition, mut started_us) = (group.definition(), None);
    loop {
        let found = group.client().sources(None, REQUEST_LIMIT).await.map_err(failed(definition))?;
        let since_us = *started_us.get_or_insert(found.now_us);
        let Some(source) = found.sources.iter().find(|of| of.group == definition.id && is_behind(of, since_us)) else {
            return Ok(());
        };
        if found.now_us > since_us + WAIT_US_MAX || !may_catch_up(source, found.now_us - since_us) {
            return Err(refused(definition, refusal(source)));
        }
        stoa_env::sleep(POLL_PAUSE).await;
    }
}

/// A source that has never started has no checkpoints. Those without a worker were carried over by a switch.
fn is_behind(source: &SourceStatus, since_us: i64) -> bool {
    let until_us = since_us + MEASUREMENT_AGE_US;
    source.partitions.iter().any(|of| of.worker.is_empty() || of.reported_us - of.progress.delay_us < until_us)
}

fn may_catch_up(source: &SourceStatus, waited_us: i64) -> bool {
    // A worker is not listed until its first report after it starts, or after a switch.
    let may_have_worker = !source.workers.is_empty() || waited_us < 2 * REPORT_INTERVAL_US;
    may_have_worker && source.stopped.is_none() && !(source.paused && source.lag() > 0)
}

fn refusal(source: &SourceStatus) -> String {
    let name = source.definition.full_name();
    let (state, remedy) = match source.state() {
        SourceState::NoWorker => ("has no worker", "Start `stoa ingest`".to_owned()),
        SourceState::Paused => ("is paused", format!("Run `stoa source resume {name}`")),
        SourceState::Running => ("is lagging", "Let it catch up".to_owned()),
        SourceState::Stopped | SourceState::Stalled => {
            ("cannot continue", format!("Fix the problem that `stoa source status {name}` shows"))
        }
    };
    format!(
        "nothing was replaced: source {name} {state}, and would apply earlier records on top of the new rows. {remedy}, \
         and run the load again"
    )
}
