//! Copies a project's training sets, exports and history status to the target of its move.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::try_join_all;
use stoa_client::AdminError;
use stoa_env::Transport;
use stoa_protocol::FeatureGroupId;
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
    if flush(old, |of| of.group.project == project).await.is_none() {
        tracing::warn!(project, "the old cluster's archiver has not confirmed the last writes before a move");
    }
}

/// Whether an archiver has confirmed that a history has all writes so far.
pub async fn is_flushed<T: Transport>(group: FeatureGroupId, old: &Client<T>) -> bool {
    flush(old, |of| of.group_id == group).await == Some(1)
}

/// Returns how many of the wanted histories have confirmed a flush, or `None` if a running archiver has not in time.
async fn flush<T: Transport>(old: &Client<T>, is_wanted: impl Fn(&HistoryStatus) -> bool) -> Option<usize> {
    let is_running = |of: &HistoryStatus| {
        is_wanted(of)
            && !of.report.archiver.is_empty()
            && of.report.problem.is_empty()
            && of.report_age_us.is_some_and(|us| us < REPORT_AGE_US_MAX)
    };
    let flush = async {
        let ids = Vec::from_iter(old.histories(DEADLINE).await?.into_iter().filter(is_running).map(|of| of.group_id));
        let requests = Vec::from_iter(ids.iter().map(|id| old.request_history_flush(*id, DEADLINE)));
        let tickets = BTreeMap::from_iter(ids.into_iter().zip(try_join_all(requests).await?));
        let is_done = |of: &HistoryStatus| tickets.get(&of.group_id).map(|ticket| of.report.flush_done >= *ticket);
        while !tickets.is_empty() {
            let histories = old.histories(DEADLINE).await?;
            if !histories.iter().any(|of| is_running(of) && is_done(of) == Some(false)) {
                return Ok(histories.iter().filter(|of| is_done(of) == Some(true)).count());
            }
            stoa_env::sleep(POLL_PAUSE).await;
        }
        Ok::<_, AdminError>(0)
    };
    stoa_env::timeout(FLUSH_LIMIT, flush).await.ok()?.ok()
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
