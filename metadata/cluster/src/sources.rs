//! The commands that change the state and checkpoints of Kafka sources.

use std::collections::BTreeSet;

use stoa_catalog::SourceProgress;
use stoa_protocol::backup::RestoreSource;
use stoa_protocol::message::VersionAnswer;
use stoa_protocol::source::StartPosition;
use stoa_protocol::source_status::{ReportAnswer, SourceAction, SourceControl, WorkerReport};
use stoa_protocol::{ErrorBody, MapVersion, PartitionId, ROOT_PARTITION, Wire};

use crate::RootState;

const CHECKPOINTS_LOST: &str = "a recovery lost the checkpoints, and starting at `latest` again would skip records; \
    rewind the source to a time before the failure, or resume it to skip them";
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

impl RootState {
    /// The state without source progress: the part that the version identifies, and that every node copies.
    #[must_use]
    pub fn versioned(&self) -> Self {
        Self { progress: SourceProgress::default(), ..self.clone() }
    }

    /// Records a report, and returns the response. It changes only [`Self::progress`], so the version stays the same.
    pub fn record_progress(&mut self, StampedReport { now_us, report }: &StampedReport) -> Vec<u8> {
        for source in report.sources.iter().filter(|source| self.catalog.source_with_epoch(source.epoch).is_some()) {
            self.progress.record(&report.worker, source, *now_us);
        }
        ReportAnswer { version: self.map.version, now_us: *now_us }.to_bytes()
    }

    pub(crate) fn control_source(&mut self, control: &SourceControl) -> Result<Vec<u8>, ErrorBody> {
        let before = self.catalog.clone();
        let (catalog, mut around) = self.catalog_and_around();
        catalog.control_source(&control.name, control.action, &mut around)?;
        Ok(VersionAnswer { version: MapVersion(self.map.version.0 + u64::from(self.catalog != before)) }.to_bytes())
    }

    pub(crate) fn restore_source(&mut self, backup: &RestoreSource) -> Result<(), ErrorBody> {
        let (catalog, mut around) = self.catalog_and_around();
        let action = if backup.paused { SourceAction::Pause } else { SourceAction::Resume };
        catalog.control_source(&backup.name, action, &mut around)?;
        let epoch = catalog.control_source(&backup.name, SourceAction::Rewind(backup.start), &mut around)?;
        // The previous epoch must not count toward the limit.
        self.progress.prune(&self.catalog);
        self.progress.restore(epoch, backup)
    }

    /// Keeps sources from silently skipping records after these Raft groups have lost their quorum.
    pub(crate) fn recover_sources(&mut self, affected: &BTreeSet<PartitionId>) -> Result<(), ErrorBody> {
        for source in self.catalog.sources().cloned().collect::<Vec<_>>() {
            let set = self.catalog.group(source.group).map(|known| known.group.set);
            let may_lack_rows = self.map.sets.iter().any(|of| {
                Some(self.repartition(of.id).map_or(of.id, |repartition| repartition.set)) == set
                    && of.partitions.iter().any(|partition| affected.contains(&partition.id))
            });
            let (catalog, mut around) = self.catalog_and_around();
            if affected.contains(&ROOT_PARTITION) {
                // The new metadata group starts without checkpoints. A new epoch makes running workers start over.
                let name = source.definition.full_name();
                let epoch = catalog.control_source(&name, SourceAction::Rewind(source.start), &mut around)?;
                let skips = (source.start == StartPosition::Latest).then_some(CHECKPOINTS_LOST);
                skips.or(source.stopped.as_deref()).inspect(|reason| catalog.stop_source(epoch, reason));
            } else if may_lack_rows {
                catalog.stop_source(source.epoch, ROWS_LOST);
            }
        }
        Ok(())
    }
}
