//! Copies a project's training sets, exports and history status to the target of its move.

use stoa_client::AdminError;
use stoa_env::Transport;
use stoa_protocol::history::HistoryReport;

use crate::Client;
use crate::promotion::DEADLINE;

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
