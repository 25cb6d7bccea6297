//! Copies a project's training sets, exports and history status to the target of its move.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::try_join_all;
use stoa_client::AdminError;
use stoa_env::Transport;
use stoa_protocol::history::{HistoryReport, HistoryStatus};

use crate::Client;
use crate::promotion::{DEADLINE, POLL_PAUSE};

/// How long a move keeps writes paused for the old cluster's archivers.
const FLUSH_LIMIT: Duration = Duration::from_secs(10);
/// An archiver that has not reported for this long has stopped.
const REPORT_AGE_US_MAX: i64 = 15_000_000;

/// Tells the target where the project's history tables are, so that its archiver continues them after the move.
///
/// # Errors
/// If a cluster fails, or the caller is not an operator.
pub async fn hand_over_histories(project: &str, [old, target]: [&Client; 2]) -> anyhow::Result<()> {
    for history in old.histories(DEADLINE).await?.into_iter().filter(|of| of.group.project == project) {
        let HistoryReport { location, rows, open_gaps, .. } = history.report;
        let group = target.group(&history.group.to_string()).await?.definition().id;
        target
            .report_history(group, HistoryReport { location, rows, open_gaps, ..Default::default() }, DEADLINE)
            .await?;
    }
    Ok(())
}

/// Lets running archivers commit the last writes. If one does not, the target's archiver records a gap.
pub(crate) async fn flush_histories<T: Transport>(project: &str, old: &Client<T>) {
    let is_running = |of: &HistoryStatus| {
        of.group.project == project
            && !of.report.archiver.is_empty()
            && of.report.problem.is_empty()
            && of.report_age_us.is_some_and(|us| us < REPORT_AGE_US_MAX)
    };
    let flush = async {
        let ids = Vec::from_iter(old.histories(DEADLINE).await?.into_iter().filter(is_running).map(|of| of.group_id));
        let requests = Vec::from_iter(ids.iter().map(|id| old.request_history_flush(*id, DEADLINE)));
        let tickets = BTreeMap::from_iter(ids.into_iter().zip(try_join_all(requests).await?));
        let is_pending = |of: &HistoryStatus| is_running(of) && Some(&of.report.flush_done) < tickets.get(&of.group_id);
        while !tickets.is_empty() && old.histories(DEADLINE).await?.iter().any(is_pending) {
            stoa_env::sleep(POLL_PAUSE).await;
        }
        Ok::<_, AdminError>(())
    };
    if !matches!(stoa_env::timeout(FLUSH_LIMIT, flush).await, Ok(Ok(()))) {
        tracing::warn!(project, "the old cluster's archiver has not confirmed the last writes before a move");
    }
}

pub(crate) async fn copy_training_records<T: Transport>(
    project: &str,
    [old, target]: [&Client<T>; 2],
) -> Result<(), AdminError> {
    let records = match old.training_records(Some(project), DEADLINE).await {
        // An older release does not give its records to other clusters.
        Err(AdminError::Rejected { .. }) => return Ok(()),
        found => found?,
    };
    // The target may have records from an earlier stay of the project that have been dropped since.
    for set in target.training_sets(None, DEADLINE).await? {
        let is_current = records.sets.iter().any(|of| (&of.name, of.created_us) == (&set.name, set.created_us));
        if set.view.project == project && !is_current {
            target.drop_training_set(&set.name, DEADLINE).await?;
        }
    }
    target.restore_training_records(&records, DEADLINE).await
}
