//! Requests about the status of histories. A feature group's *history* is an offline table of its past rows, which a
//! client called the *archiver* writes from the change stream. Only the metadata group's replicas have the archivers'
//! reports, so its leader serves these requests.

use std::collections::BTreeSet;
use std::time::Duration;

use stoa_catalog::{Catalog, Principal, Records};
use stoa_cluster::records::RecordChange;
use stoa_protocol::about::Subject;
use stoa_protocol::history::{HistoriesAnswer, HistoryReport, HistoryStatus, check_location};
use stoa_protocol::message::GroupRequest;
use stoa_protocol::restore_step::{TAKEOVERS, UNDECIDED_TAKEOVERS};
use stoa_protocol::source_status::{PROBLEM_BYTES_MAX, WORKER_NAME_BYTES_MAX};
use stoa_protocol::tagged::Tagged;
use stoa_protocol::versions::{LOGGING_VERSION, QUALITY_VERSION, RECOVERY_VERSION};
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroup, FeatureGroupId, MapVersion, Wire};
use stoa_raft::metadata::MetadataMachine;

use super::CatalogRequests;
use super::older_clients::refuse_unchecked_load;
use super::sources::truncate;
use crate::metadata::propose::Attempt;

/// The catalog and the status records, such as the reports of archivers, as of one index of the metadata log.
pub(crate) struct CatalogRecords {
    pub catalog: Catalog,
    pub records: Records,
    version: MapVersion,
    restoring: Vec<(FeatureGroupId, u64)>,
}

impl CatalogRecords {
    pub(super) fn of(machine: &MetadataMachine) -> Self {
        let state = machine.state();
        let (catalog, records) = (state.catalog.clone(), state.records.clone());
        Self { catalog, records, version: state.map.version, restoring: state.backups().restoring }
    }

    /// The histories that the caller may see. Feature groups that are being restored are left out, so that an archiver
    /// copies their rows only once they are complete.
    fn histories(&self, who: &Principal, now_us: i64) -> Vec<HistoryStatus> {
        let restoring: BTreeSet<_> = self.restoring.iter().map(|(group, _)| group).collect();
        let local =
            self.catalog.histories().filter(|history| self.catalog.is_primary(&history.definition.group.project));
        let complete = local.filter(|history| !restoring.contains(&history.group));
        let seen =
            complete.filter(|history| self.catalog.may_see(who, &Subject::Group(history.definition.group.clone())));
        let seen = seen.filter(|history| !self.is_bystander(who, &history.definition.group.project));
        let mut all: Vec<_> = seen.map(|history| self.records.status(history, now_us)).collect();
        all.iter_mut().for_each(|status| status.may_archive = self.catalog.may_archive(who, status.group_id).is_ok());
        all.sort_by(|one, other| one.group.cmp(&other.group));
        all
    }

    /// Whether the caller is another cluster that is not taking the project over, and so has no use for its histories.
    fn is_bystander(&self, who: &Principal, project: &str) -> bool {
        matches!(who, Principal::Cluster(_)) && !self.catalog.is_moving_to(who, project)
    }

    fn group(&self, id: FeatureGroupId) -> Result<&FeatureGroup, ErrorBody> {
        let missing = || ErrorBody::new(ErrorCode::NotFound, format!("feature group {id} does not exist"));
        self.catalog.group(id).map(|known| &known.group).ok_or_else(missing)
    }
}

impl CatalogRequests {
    /// The status of all histories if this node leads the metadata group. It contacts no other node.
    pub(crate) async fn local_histories(&self) -> Option<Vec<HistoryStatus>> {
        let replica = self.table.metadata_leader()?;
        let recorded = replica.query_machine(CatalogRecords::of).await.ok()?;
        Some(recorded.histories(&Principal::Node, self.clock.cluster_time_us()))
    }

    pub(crate) async fn histories(
        &self,
        who: &Principal,
        client_version: Option<u32>,
        timeout: Duration,
    ) -> Result<Vec<u8>, ErrorBody> {
        let read = |of: &MetadataMachine| {
            let state = of.state();
            let takeovers = [(TAKEOVERS, state.takeovers()), (UNDECIDED_TAKEOVERS, state.undecided_takeovers())];
            (CatalogRecords::of(of), state.loads.clone(), takeovers)
        };
        let (recorded, loads, takeovers) = self.metadata.read_metadata(timeout, read).await?;
        let (catalog, now_us) = (&recorded.catalog, self.clock.cluster_time_us());
        let mut histories = recorded.histories(who, now_us);
        if client_version < Some(LOGGING_VERSION) {
            // An older archiver would keep one row per key of a log, and could not erase from it.
            histories.retain(|status| !recorded.group(status.group_id).is_ok_and(FeatureGroup::is_log));
        }
        if client_version < Some(QUALITY_VERSION) {
            let groups = histories.iter().filter_map(|status| recorded.group(status.group_id).ok());
            for group in groups.filter(|group| catalog.checks(group).fingerprint() != 0) {
                refuse_unchecked_load(&loads.list(group, catalog, now_us).loads, who, now_us)?;
            }
        }
        let mut response = Tagged::from(HistoriesAnswer { version: recorded.version, histories });
        for (tag, mut takeovers) in takeovers {
            let listed = &response.message.histories;
            takeovers.all.retain(|of| listed.binary_search_by(|status| status.group.cmp(&of.group)).is_ok());
            if client_version >= Some(RECOVERY_VERSION) && !takeovers.all.is_empty() {
                response.fields.set(tag, Some(&takeovers));
            }
        }
        Ok(response.to_bytes())
    }

    pub(crate) async fn report_history(
        &self,
        (who, (group, mut report)): (Principal, (FeatureGroupId, HistoryReport)),
        attempt: Attempt,
    ) -> Result<Vec<u8>, ErrorBody> {
        let recorded = self.metadata.read_metadata(attempt.timeout, CatalogRecords::of).await?;
        let catalog = &recorded.catalog;
        // If this cluster only mirrors the project, an operator may report too: an operator who moves the project here
        // tells this cluster where the history table is.
        if catalog.is_primary(&recorded.group(group)?.project) || catalog.may_operate(&who).is_err() {
            catalog.may_archive(&who, group)?;
        }
        if !report.location.is_empty() {
            check_location("the location of a history", &report.location)?;
        }
        for (text, bytes_max) in
            [(&mut report.archiver, WORKER_NAME_BYTES_MAX), (&mut report.problem, PROBLEM_BYTES_MAX)]
        {
            truncate(text, bytes_max);
            *text = text.replace(char::is_control, " ");
        }
        self.metadata.propose_record(RecordChange::Report((group, report)), attempt).await
    }

    pub(crate) async fn flush_history(
        &self,
        (who, group): (Principal, FeatureGroupId),
        attempt: Attempt,
    ) -> Result<Vec<u8>, ErrorBody> {
        let recorded = self.metadata.read_metadata(attempt.timeout, CatalogRecords::of).await?;
        let FeatureGroup { project, name, version, .. } = recorded.group(group)?;
        if recorded.is_bystander(&who, project) {
            return Err(ErrorBody::new(ErrorCode::Forbidden, format!("{who} may not flush this history")));
        }
        let request = GroupRequest { project: project.clone(), name: name.clone(), version: *version };
        recorded.catalog.open_group(&who, &request)?;
        self.metadata.propose_record(RecordChange::Flush(group), attempt).await
    }

    /// For a feature group that has just moved here, returns a position after its last write in the old cluster.
    pub(crate) async fn moved_after(
        &self,
        (who, group): (Principal, FeatureGroupId),
        timeout: Duration,
    ) -> Result<Vec<u8>, ErrorBody> {
        let state = self.metadata.read_metadata(timeout, |machine| machine.state().clone()).await?;
        state.catalog.may_archive(&who, group)?;
        Ok(state.mirroring.checkpoint(group).map(|checkpoint| checkpoint.position.clone()).to_bytes())
    }
}
