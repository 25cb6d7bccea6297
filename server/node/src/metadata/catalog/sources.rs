//! The status, progress reports and control of Kafka sources. Only the metadata group's replicas have the checkpoints,
//! so its leader serves these requests.

use std::time::Duration;

use stoa_catalog::{Catalog, KnownSource, Principal, SourceProgress};
use stoa_cluster::sources::StampedReport;
use stoa_protocol::field_path::PATH_BYTES_MAX;
use stoa_protocol::source_counts::{COUNTS, DetailMap, OPTIONS_VERSION, SourceDetails};
use stoa_protocol::source_status::{
    PROBLEM_BYTES_MAX, ReportAnswer, ReportKind, SourceAction, SourceControl, SourceReport, SourceStatus,
    SourcesAnswer, SourcesRequest, WORKER_NAME_BYTES_MAX, WorkerReport,
};
use stoa_protocol::tagged::TaggedFields;
use stoa_protocol::versions::STREAMS_VERSION;
use stoa_protocol::{ErrorBody, MapVersion, Wire};
use stoa_raft::metadata::{MetadataCommand, MetadataMachine};

use super::CatalogRequests;
use crate::metadata::propose::Attempt;

/// A page of the status ends after this many bytes. One source adds at most 4 MiB.
const PAGE_BYTES: usize = 1 << 20;

/// The most bytes of checkpoints in one log entry. A worker that reads all Kafka partitions of a cluster reports more.
const REPORT_BYTES_MAX: usize = 2 << 20;

/// The sources and their progress at one log index.
struct Sources {
    version: MapVersion,
    catalog: Catalog,
    progress: SourceProgress,
}

impl Sources {
    fn of(machine: &MetadataMachine) -> Self {
        let state = machine.state();
        Self { version: state.map.version, catalog: state.catalog.clone(), progress: state.progress.clone() }
    }
}

impl CatalogRequests {
    /// The status and counters of all sources if this node leads the metadata group. It contacts no other node.
    pub(crate) async fn local_source_counts(&self) -> Option<SourceDetails> {
        let replica = self.table.metadata_leader()?;
        let Sources { version, catalog, progress } = replica.query_machine(Sources::of).await.ok()?;
        let now_us = self.clock.cluster_time_us();
        let local = catalog.sources().filter(|source| catalog.is_primary(&source.definition.project));
        let sources: Vec<_> = local.map(|source| progress.status(source, now_us)).collect();
        let counts = |of: &SourceStatus| (of.definition.full_name(), (Default::default(), progress.counts(of.epoch)));
        let details = sources.iter().map(counts).collect();
        Some(SourceDetails::new(SourcesAnswer { version, now_us, sources, next: None }, details))
    }

    pub(crate) async fn source_status(
        &self,
        (who, request): (Principal, SourcesRequest),
        fields: &TaggedFields,
        timeout: Duration,
    ) -> Result<Vec<u8>, ErrorBody> {
        let Sources { version, catalog, progress } = self.metadata.read_metadata(timeout, Sources::of).await?;
        let is_wanted = |source: &&KnownSource| {
            catalog.may_see_source(&who, source)
                && catalog.is_primary(&source.definition.project)
                && Some(source.definition.full_name()) > request.after
        };
        let wanted = match &request.name {
            Some(name) => vec![local_source(&catalog, &who, name)?],
            None => catalog.sources().filter(is_wanted).collect(),
        };
        let now_us = self.clock.cluster_time_us();
        let (mut page, mut bytes) = (SourcesAnswer { version, now_us, sources: Vec::new(), next: None }, 0);
        let (options_version, mut details) = (fields.value(OPTIONS_VERSION)?, DetailMap::new());
        for source in wanted {
            if bytes >= PAGE_BYTES {
                page.next = page.sources.last().map(|last| last.definition.full_name());
                break;
            }
            if options_version.is_some() {
                let options = catalog.source_options(&source.definition).cloned().unwrap_or_default();
                let (mut counts, hidden) = (progress.counts(source.epoch), catalog.hidden_columns(&who, source));
                counts.fields.retain(|field| !hidden.contains(field.column.as_str()));
                let detail = (options, counts);
                bytes += detail.to_bytes().len();
                details.insert(source.definition.full_name(), detail);
            }
            let may_run = may_run(&catalog, &who, source, options_version);
            let status = SourceStatus { may_run, ..progress.status(source, now_us) };
            bytes += status.to_bytes().len();
            page.sources.push(status);
        }
        Ok(SourceDetails::new(page, details).to_bytes())
    }

    pub(crate) async fn report_sources(
        &self,
        (who, mut report): (Principal, WorkerReport),
        fields: &TaggedFields,
        timeout: Duration,
    ) -> Result<Vec<u8>, ErrorBody> {
        let Sources { version, catalog, progress } = self.metadata.read_metadata(timeout, Sources::of).await?;
        let now_us = self.clock.cluster_time_us();
        truncate(&mut report.worker, WORKER_NAME_BYTES_MAX);
        let (options_version, mut counts) = (fields.value(OPTIONS_VERSION)?, fields.value(COUNTS)?.unwrap_or_default());
        // A report names its source by the epoch of its checkpoints. A rewind or restore issues a new epoch.
        let is_allowed =
            |epoch| catalog.source_with_epoch(epoch).is_some_and(|of| may_run(&catalog, &who, of, options_version));
        report.sources.retain(|report| is_allowed(report.epoch));
        let cluster_version = self.ctx.state().cluster_version;
        let keeps_counts = cluster_version >= STREAMS_VERSION;
        counts.all.retain(|report| keeps_counts && is_allowed(report.epoch));
        for field in counts.all.iter_mut().flat_map(|report| &mut report.counts.fields) {
            truncate(&mut field.column, PATH_BYTES_MAX);
            truncate(&mut field.path, PATH_BYTES_MAX);
        }
        if report.sources.is_empty() && counts.all.is_empty() {
            return Ok(ReportAnswer { version, now_us }.to_bytes());
        }
        for source in &mut report.sources {
            if let Err(error) = progress.check_limits(source, &catalog, cluster_version) {
                (source.kind, source.problem, source.partitions) = (ReportKind::Stop, Some(error.message), Vec::new());
            }
            source.problem.iter_mut().for_each(|problem| truncate(problem, PROBLEM_BYTES_MAX));
        }
        // Commit the stops first, so that the response has a metadata version that includes them.
        let attempt = Attempt { timeout, id: None };
        for source in report.sources.iter().filter(|source| source.kind == ReportKind::Stop) {
            let reason = source.problem.clone().unwrap_or_else(|| format!("stopped by worker {}", report.worker));
            self.metadata.propose_once(MetadataCommand::StopSource((source.epoch, reason)), attempt).await?;
        }
        while let Some(sources) = split_report(&mut report.sources) {
            let report = WorkerReport { worker: report.worker.clone(), sources };
            self.metadata
                .propose_once(MetadataCommand::ReportSources(StampedReport { now_us, report }), attempt)
                .await?;
        }
        let command = match counts.all.is_empty() {
            true => MetadataCommand::ReportSources(StampedReport { now_us, report }),
            false => MetadataCommand::ReportCounts((StampedReport { now_us, report }, counts)),
        };
        self.metadata.propose_once(command, attempt).await
    }

    pub(crate) async fn control_source(
        &self,
        (who, mut control): (Principal, SourceControl),
        attempt: Attempt,
    ) -> Result<Vec<u8>, ErrorBody> {
        let Sources { catalog, .. } = self.metadata.read_metadata(attempt.timeout, Sources::of).await?;
        catalog.may_write(&who, local_source(&catalog, &who, &control.name)?.group)?;
        if let SourceAction::Rewind(to) = control.action {
            let source = catalog.open_source(&who, &control.name)?;
            control.action = SourceAction::Rewind(catalog.resolve_rewind(source, to)?);
        }
        let details = match control.action {
            SourceAction::Pause => serde_json::json!({"paused": control.name}),
            SourceAction::Resume => serde_json::json!({"resumed": control.name}),
            SourceAction::Rewind(to) => serde_json::json!({"rewound": control.name, "to": to.to_string()}),
        };
        let change = self.metadata.propose_once(MetadataCommand::ControlSource(control), attempt);
        self.access.audited(&who, "source", details, change).await
    }
}

/// Removes and returns the reports for one log entry, unless all fit into one.
fn split_report(sources: &mut Vec<SourceReport>) -> Option<Vec<SourceReport>> {
    let mut bytes = 0;
    let end = sources.iter().position(|source| {
        bytes += source.to_bytes().len();
        bytes > REPORT_BYTES_MAX
    })?;
    Some(sources.drain(..end.max(1)).collect())
}

/// Whether a worker may run a source. It needs permission to write, and must support all of the source's options.
fn may_run(catalog: &Catalog, who: &Principal, source: &KnownSource, options_version: Option<u32>) -> bool {
    catalog.may_write(who, source.group).is_ok() && catalog.worker_can_run(&source.definition, options_version)
}

/// Finds a source by name. Fails unless this cluster is its project's primary, where the source runs.
fn local_source<'c>(catalog: &'c Catalog, who: &Principal, name: &str) -> Result<&'c KnownSource, ErrorBody> {
    let source = catalog.open_source(who, name)?;
    catalog.check_primary(&source.definition.project).map(|()| source)
}

pub(crate) fn truncate(text: &mut String, bytes_max: usize) {
    text.truncate((0..=bytes_max).rev().find(|at| text.is_char_boundary(*at)).unwrap_or(0));
}

#[cfg(test)]
mod tests {
    use stoa_protocol::source_status::{Checkpoint, PartitionProgress, SOURCE_PARTITIONS_MAX};

    use super::*;

    #[test]
    fn a_report_on_all_kafka_partitions_of_a_cluster_is_split_into_log_entries() {
        let checkpoint = Checkpoint { last_record: Some((1, 1)), ..Checkpoint::default() };
        let partitions = vec![PartitionProgress { checkpoint, end_offset: 0, delay_us: 0 }; SOURCE_PARTITIONS_MAX];
        let report =
            |epoch| SourceReport { epoch, kind: ReportKind::Progress, partitions: partitions.clone(), problem: None };
        let mut rest = Vec::from_iter((0..32).map(report));
        let mut entries = Vec::from_iter(std::iter::from_fn(|| split_report(&mut rest)));
        entries.push(rest);
        assert!(entries.iter().flatten().map(|source| source.epoch).eq(0..32));
        for sources in entries {
            assert!(WorkerReport { worker: String::new(), sources }.to_bytes().len() < stoa_raft::COMMAND_BYTES_MAX);
        }
    }
}
