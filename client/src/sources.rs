//! The status and checkpoints of Kafka sources. The leader of the metadata group serves all of these calls.

use std::time::Duration;

use stoa_env::Transport;
use stoa_protocol::Wire;
use stoa_protocol::added_operations::AnyKind;
use stoa_protocol::message::{Kind, VersionAnswer};
use stoa_protocol::source_status::{ReportAnswer, SourceControl, SourcesAnswer, SourcesRequest, WorkerReport};

use crate::admin::{check_deadline, failed};
use crate::client::Client;
use crate::error::AdminError;
use crate::writer::ask_root;

impl<T: Transport> Client<T> {
    /// The status of the source `project/name`, or of all sources that the caller may see.
    ///
    /// A long list takes several requests, each with this deadline. The version is that of the first, so a change
    /// between them shows as a newer version in the next [report](Self::report_sources).
    ///
    /// # Errors
    /// [`AdminError`]: rejected with `NotFound` for an unknown name.
    pub async fn sources(&self, name: Option<&str>, deadline: Duration) -> Result<SourcesAnswer, AdminError> {
        let fetch = |after| async move {
            let request = SourcesRequest { name: name.map(str::to_owned), after };
            self.ask_metadata::<_, SourcesAnswer>("source status request", Kind::Sources, &request, deadline).await
        };
        let mut all = fetch(None).await?;
        while all.next.is_some() {
            let page = fetch(all.next).await?;
            all.sources.extend(page.sources);
            (all.now_us, all.next) = (page.now_us, page.next);
        }
        self.inner.shared.hear_of_map(all.version);
        Ok(all)
    }

    /// Stores a worker's checkpoints. Reports about other epochs, or sources that the caller may not run, are ignored.
    ///
    /// # Errors
    /// [`AdminError`]. The report may have been stored, and can be sent again.
    pub async fn report_sources(&self, report: &WorkerReport, deadline: Duration) -> Result<ReportAnswer, AdminError> {
        self.ask_metadata("progress report", Kind::ReportSources, report, deadline).await
    }

    /// Pauses, resumes or rewinds a source. Workers learn of it with their next report.
    ///
    /// # Errors
    /// [`AdminError`]: rejected unless the source exists and the caller may write its feature group.
    pub async fn control_source(
        &self,
        control: &SourceControl,
        deadline: Duration,
    ) -> Result<VersionAnswer, AdminError> {
        self.ask_metadata("source command", Kind::ControlSource, control, deadline).await
    }

    pub(crate) async fn ask_metadata<R: Wire, A: Wire + Send>(
        &self,
        what: &'static str,
        kind: impl Into<AnyKind>,
        request: &R,
        deadline: Duration,
    ) -> Result<A, AdminError> {
        check_deadline(deadline)?;
        let shared = &*self.inner.shared;
        let started = shared.now();
        let answer = ask_root(shared, kind, request, started.plus(deadline)).await;
        answer.map_err(|failure| failed(what, failure.last, shared.now().since(started), failure.attempts))
    }
}
