//! The commands that change the state and checkpoints of Kafka sources.

use std::collections::BTreeSet;

use stoa_catalog::{Records, SourceProgress};
use stoa_protocol::backup::RestoreSource;
use stoa_protocol::message::VersionAnswer;
use stoa_protocol::source_counts::CountsReports;
use stoa_protocol::source_status::{ReportAnswer, SourceAction, SourceControl, WorkerReport};
use stoa_protocol::{ErrorBody, METADATA_PARTITION, MapVersion, PartitionId, Wire};

use crate::ClusterMetadata;

const CHECKPOINTS_LOST: &str = "a recovery lost the checkpoints, and possibly rows; rewind the source to a time before the \
    failure. Resuming it starts over, which can skip records or revive deleted rows";
const ROWS_LOST: &str = "a recovery may have lost rows that the checkpoints cover; rewind the source to a time before \
    the failure, or resume it to accept the loss";

/// A worker's report, with the time at which the leader received it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StampedReport {
    /// Microseconds since 1970.
    pub now_us: i64,
    /// The report.
    pub report: WorkerReport,
}
stoa_protocol::wire_struct!(StampedReport { now_us, report });

impl ClusterMetadata {
    /// The state without source progress and records: the part that the version identifies, and that every node copies.
    #[must_use]
    pub fn versioned(&self) -> Self {
        Self {
            progress: SourceProgress::default(),
            records: Records::default(),
            loads: Default::default(),
            drop_records: Default::default(),
            erasure_log: Default::default(),
            mirroring: Default::default(),
            ..self.clone()
        }
    }

    /// Records a report, and returns the response. It changes only [`Self::progress`], so the version stays the same.
    pub fn record_progress(&mut self, StampedReport { now_us, report }: &StampedReport) -> Vec<u8> {
        for source in report.sources.iter().filter(|source| self.catalog.source_with_epoch(source.epoch).is_some()) {
            self.progress.record((&report.worker, source), *now_us, &self.catalog, self.cluster_version);
        }
        ReportAnswer { version: self.map.version, now_us: *now_us }.to_bytes()
    }

    /// Like [`Self::record_progress`], for a report with counters.
    pub fn record_counts(&mut self, stamped: &StampedReport, counts: &CountsReports) -> Vec<u8> {
        let response = self.record_progress(stamped);
        counts.all.iter().for_each(|counts| self.progress.add_counts(&stamped.report.worker, counts, stamped.now_us));
        response
    }

    pub(crate) fn control_source(&mut self, control: &SourceControl) -> Result<Vec<u8>, ErrorBody> {
        let before = self.catalog.clone();
        let (catalog, mut context) = self.catalog_and_context();
        catalog.control_source(&control.name, control.action, &mut context)?;
        // The user has taken control of the source from a restore.
        let forgotten = self.forget_paused_sources(|paused| paused.position.name == control.name);
        let is_changed = self.catalog != before || !forgotten.is_empty();
        Ok(VersionAnswer { version: MapVersion(self.map.version.0 + u64::from(is_changed)) }.to_bytes())
    }

    pub(crate) fn restore_source(&mut self, backup: &RestoreSource) -> Result<(), ErrorBody> {
        let (catalog, mut context) = self.catalog_and_context();
        let action = if backup.paused { SourceAction::Pause } else { SourceAction::Resume };
        catalog.control_source(&backup.name, action, &mut context)?;
        let epoch = catalog.control_source(&backup.name, SourceAction::Rewind(backup.start), &mut context)?;
        // The previous epoch must not count toward the limit.
        self.progress.prune(&self.catalog);
        self.progress.restore(epoch, backup, self.cluster_version)
    }

    /// Keeps sources from silently skipping records after these Raft groups have lost their quorum.
    pub(crate) fn recover_sources(&mut self, affected: &BTreeSet<PartitionId>) -> Result<(), ErrorBody> {
        for source in self.catalog.sources().cloned().collect::<Vec<_>>() {
            let set = self.catalog.group(source.group).map(|known| known.group.set);
            let may_lack_rows = self.map.sets.iter().any(|of| {
                Some(self.repartition(of.id).map_or(of.id, |repartition| repartition.set)) == set
                    && of.partitions.iter().any(|partition| affected.contains(&partition.id))
            });
            let (catalog, mut context) = self.catalog_and_context();
            if affected.contains(&METADATA_PARTITION) {
                // The new metadata group starts without checkpoints. A new epoch makes running workers start over.
                let name = source.definition.full_name();
                let epoch = catalog.control_source(&name, SourceAction::Rewind(source.start), &mut context)?;
                catalog.stop_source(epoch, CHECKPOINTS_LOST);
            } else if may_lack_rows {
                catalog.stop_source(source.epoch, ROWS_LOST);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use stoa_protocol::KeyType;
    use stoa_protocol::about::FullName;
    use stoa_protocol::backup::{BackupCommand, CatalogEntry, RestoreCatalog};
    use stoa_protocol::catalog::{Definition, FeatureGroup, GroupDefinition, ProjectDefinition};
    use stoa_protocol::change::ChangeRequest;
    use stoa_protocol::source::{RecordFormat, SourceDefinition, StartPosition};
    use stoa_protocol::source_status::{Checkpoint, SourceStatus};
    use stoa_protocol::versions::SOURCES_VERSION;

    use super::*;
    use crate::MetadataCommand;
    use crate::command::Definitions;
    use crate::recovery::tests::cluster;

    fn source() -> Definition {
        let group = FullName::parse("", "shop/prices@1").unwrap();
        Definition::Source(SourceDefinition::new("prices", "prices", RecordFormat::Json, group))
    }

    fn define(definitions: Vec<Definition>) -> MetadataCommand {
        MetadataCommand::Define(Definitions { definitions })
    }

    fn restore(start: StartPosition) -> MetadataCommand {
        let checkpoints = vec![Checkpoint { partition: 2, next_offset: 17, ..Checkpoint::default() }];
        let backup = RestoreSource { name: "shop/prices".into(), start, paused: true, taken_us: 5, checkpoints };
        MetadataCommand::Backup(BackupCommand::RestoreSource(backup))
    }

    /// A cluster with a paused source that has one checkpoint.
    pub(crate) fn with_source(start: StartPosition) -> ClusterMetadata {
        let mut state = ClusterMetadata { cluster_version: SOURCES_VERSION, ..cluster() };
        let like =
            FeatureGroup::simple(1, "prices", &[("id", KeyType::Int64)], &[("a", stoa_protocol::FeatureType::Int8)]);
        let group = GroupDefinition {
            project: "shop".into(),
            name: like.name,
            version: 1,
            entity: like.entity.name.clone(),
            event_time: None,
            event_time_unit: None,
            ttl: None,
            late_horizon_us: 0,
            features: like.features,
            description: String::new(),
        };
        let project = Definition::Project(ProjectDefinition { name: "shop".into(), description: String::new() });
        state
            .apply(&define(vec![project, Definition::Entity(like.entity), Definition::Group(group), source()]))
            .unwrap();
        state.apply(&restore(start)).unwrap();
        state
    }

    pub(crate) fn status(state: &ClusterMetadata) -> SourceStatus {
        state.progress.status(state.catalog.source("shop/prices").unwrap(), 0)
    }

    #[test]
    fn every_command_that_names_a_source_needs_its_cluster_version() {
        let entry = CatalogEntry { definition: source(), group: None, about: None, grants: vec![], keys: vec![] };
        let change = |definitions, gone| MetadataCommand::Change(ChangeRequest { definitions, gone, seen: vec![] });
        for command in [
            define(vec![source()]),
            change(vec![source()], vec![]),
            change(vec![], vec![source().id()]),
            MetadataCommand::Backup(BackupCommand::RestoreCatalog(RestoreCatalog {
                backup: 1,
                overwrite: false,
                entries: vec![entry],
            })),
            restore(StartPosition::Earliest),
            MetadataCommand::StopSource((1, String::new())),
        ] {
            assert_eq!(
                cluster().apply(&command).unwrap_err().code,
                stoa_protocol::ErrorCode::WrongVersion,
                "{command:?}"
            );
        }
    }

    #[test]
    fn counters_ignore_repeats_are_in_snapshots_and_end_with_their_epoch() {
        use stoa_protocol::source_counts::{CountsReport, SourceCounts};

        let mut state = with_source(StartPosition::Latest);
        let (epoch, mut counts) = (status(&state).epoch, SourceCounts::default());
        counts.rows = 1;
        for (worker, id) in [("a", 1), ("b", 1), ("a", 1), ("a", 2)] {
            state.progress.add_counts(worker, &CountsReport::new(epoch, id, counts.clone()), 0);
        }
        assert_eq!(state.progress.counts(epoch).rows, 3);
        assert_eq!(ClusterMetadata::from_bytes(&state.to_bytes()).as_ref(), Ok(&state));
        state.apply(&restore(StartPosition::Earliest)).unwrap();
        assert!(state.progress.count_chunks().is_none());
    }

    #[test]
    fn checkpoints_are_in_snapshots_but_not_in_differences_and_end_with_their_source() {
        let mut state = with_source(StartPosition::Latest);
        let restored = status(&state);
        assert_eq!((restored.paused, restored.partitions[0].progress.checkpoint.next_offset), (true, 17));
        assert_eq!(ClusterMetadata::from_bytes(&state.to_bytes()).as_ref(), Ok(&state));
        let before = cluster();
        let difference: Vec<u8> = crate::diff::pieces(&before, &state).flatten().collect();
        assert_eq!(crate::diff::Patch::new(&before, &difference).unwrap().step(), Ok(Some(state.versioned())));

        let drop = ChangeRequest { definitions: vec![], gone: vec![source().id()], seen: vec![] };
        state.apply(&MetadataCommand::Change(drop)).unwrap();
        assert_eq!(state, state.versioned());
        assert_eq!(state.to_bytes()[..2], before.to_bytes()[..2], "the earlier format");
    }
}
