//! The [checks](stoa_protocol::checks) of an open feature group.

use std::sync::Arc;

use stoa_env::Transport;
use stoa_protocol::RowBatch;
use stoa_protocol::added_operations::{AddedKind, AnyKind};
use stoa_protocol::checks::{CheckResults, Checker, Checks, Rejection, WriteMark};
use stoa_protocol::message::{Empty, Kind, NodeStatus};
use stoa_protocol::versions::QUALITY_VERSION;

use crate::error::RowsError;
use crate::write::writer::Group;

impl<T: Transport> Group<T> {
    /// Its checks as of when it was opened. Leaders apply the current ones.
    pub fn checker(&self) -> &Arc<Checker> {
        &self.checker
    }

    /// Adds the checks to a handle from [`Client::group_of`](crate::Client::group_of).
    #[must_use]
    pub fn with_checks(mut self, checks: &Checks) -> Self {
        self.checker = Arc::new(Checker::new(checks, self.definition()));
        self
    }

    /// A handle whose writes carry `mark`, which tells leaders that they belong to a load. Handles that its client
    /// opens inherit the mark.
    #[must_use]
    pub fn marked(mut self, mark: WriteMark) -> Self {
        let shared = &self.client.inner.shared;
        let mut shared = shared.with_validity(shared.validity);
        // Its batches must not share a request with unmarked ones.
        (shared.write_mark, shared.queues) = (Some(mark), Arc::default());
        self.client = self.client.with_shared(shared);
        self
    }

    /// A handle whose writes are throttled before those of streaming writers when a node lags.
    pub async fn bulk(self) -> Self {
        let shared = &self.client.inner.shared;
        let names_project = !shared.caller.borrow().project.is_empty();
        // Older nodes would read the mark as part of the project's name, and charge another project's quota.
        let needs_mark = shared.write_mark.is_none() && (!names_project || self.cluster_knows_marks().await);
        if needs_mark { self.marked(WriteMark::Bulk) } else { self }
    }

    async fn cluster_knows_marks(&self) -> bool {
        self.client
            .fetch_no_sync(Kind::Status, &Empty)
            .await
            .is_ok_and(|status: NodeStatus| status.cluster_version >= QUALITY_VERSION)
    }

    /// The first row that a check rejects, and the results to report for it.
    pub(crate) fn first_rejection(&self, batches: &[RowBatch]) -> Option<(RowsError, CheckResults)> {
        let mut rows_before = 0;
        for batch in batches {
            let mut verdict = self.checker.check_batch(batch);
            if let Some((row, why)) = verdict.rejected.pop_first() {
                verdict.results.all.retain(|result| result.mostly.is_none());
                return Some((invalid_row(rows_before + row, why), verdict.results));
            }
            rows_before += batch.rows();
        }
        None
    }

    /// Tells the cluster about failed checks whose rows no leader has seen, so that it can alert. Errors are only
    /// logged.
    pub async fn report_checks(&self, results: &CheckResults) {
        let failed = CheckResults::from_iter(results.failed().cloned());
        if failed.all.is_empty() {
            return;
        }
        let body =
            self.client.inner.shared.body(&((self.definition().id, self.checker.checks().fingerprint()), failed));
        if let Err(error) =
            self.client.ask_any_node(AnyKind::Added(AddedKind::ReportChecks), body, &mut |_| Ok(())).await
        {
            tracing::warn!(%error, "cannot report failed checks");
        }
    }
}

pub(crate) fn invalid_row(row: usize, rejection: Rejection<'_>) -> RowsError {
    RowsError::Value { row, feature: rejection.features.into(), why: rejection.reason.into() }
}
