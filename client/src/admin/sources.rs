//! The status and checkpoints of Kafka sources. The leader of the metadata group serves all of these calls.

use std::time::Duration;

use stoa_env::Transport;
use stoa_protocol::Wire;
use stoa_protocol::message::{Kind, VersionAnswer};
use stoa_protocol::operations::Encoded;
use stoa_protocol::source_counts::{COUNTS, CountsReport, CountsReports, OPTIONS_VERSION, SourceDetails};
use stoa_protocol::source_status::{ReportAnswer, SourceControl, SourcesAnswer, SourcesRequest, WorkerReport};
use stoa_protocol::tagged::Tagged;
use stoa_protocol::versions::SUPPORTED_VERSIONS;

use crate::{AdminError, Client};

impl<T: Transport> Client<T> {
    /// The status of the source `project/name`, or of all sources that the caller may see.
    ///
    /// A long list takes several requests, each with this deadline. The version is that of the first, so a change
    /// between them shows as a newer version in the next [report](Self::report_sources).
    ///
    /// # Errors
    /// [`AdminError`]: rejected with `NotFound` for an unknown name.
    pub async fn sources(&self, name: Option<&str>, deadline: Duration) -> Result<SourcesAnswer, AdminError> {
        Ok(self.source_pages(name, None, deadline).await?.answer)
    }

    /// Like [`Self::sources`], with options and counters. A caller that runs a source must apply its options.
    ///
    /// # Errors
    /// As for [`Self::sources`].
    pub async fn source_details(&self, name: Option<&str>, deadline: Duration) -> Result<SourceDetails, AdminError> {
        self.source_pages(name, Some(SUPPORTED_VERSIONS.1), deadline).await
    }

    /// [`Self::report_sources`] for a worker that applies the options of sources, with increments of their counters.
    ///
    /// # Errors
    /// [`AdminError`]. The report may have been stored, and can be sent again.
    pub async fn report_source_counts(
        &self,
        report: &WorkerReport,
        counts: &[CountsReport],
        deadline: Duration,
    ) -> Result<ReportAnswer, AdminError> {
        let (mut request, mut reports) = (Tagged::from(Encoded(report.to_bytes())), CountsReports::default());
        reports.all = counts.to_vec();
        request.fields.set(OPTIONS_VERSION, Some(&SUPPORTED_VERSIONS.1));
        request.fields.set(COUNTS, Some(&reports));
        self.ask_metadata_tagged("progress report", Kind::ReportSources.into(), request, deadline).await
    }

    /// Stores a worker's checkpoints. A report is ignored if its epoch (the ID of a source's checkpoints) is not the
    /// current one, or if the caller may not run the source.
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

    async fn source_pages(
        &self,
        name: Option<&str>,
        options_version: Option<u32>,
        deadline: Duration,
    ) -> Result<SourceDetails, AdminError> {
        let fetch = |after| async move {
            let mut request = Tagged::from(Encoded(SourcesRequest { name: name.map(str::to_owned), after }.to_bytes()));
            request.fields.set(OPTIONS_VERSION, options_version.as_ref());
            self.ask_metadata_tagged::<SourceDetails>("source status request", Kind::Sources.into(), request, deadline)
                .await
        };
        let mut all = fetch(None).await?;
        while all.answer.next.is_some() {
            let SourceDetails { answer: page, details, .. } = fetch(all.answer.next).await?;
            all.answer.sources.extend(page.sources);
            all.details.extend(details);
            (all.answer.now_us, all.answer.next) = (page.now_us, page.next);
        }
        self.inner.shared.observe_version(all.answer.version);
        Ok(all)
    }
}
