//! Requests about [offline-only feature groups](stoa_protocol::offline), and the task that deletes their online rows.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use stoa_catalog::Principal;
use stoa_cluster::records::RecordChange;
use stoa_protocol::about::{FullName, Subject};
use stoa_protocol::history::HistoryStatus;
use stoa_protocol::message::GroupRequest;
use stoa_protocol::offline::UnservedList;
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroupId, Wire};
use stoa_raft::metadata::MetadataCommand;

use super::CatalogRequests;
use super::training::readable_view;
use crate::access::known_group;
use crate::context::PEER_TIMEOUT;
use crate::metadata::propose::Attempt;

const RUN_EVERY: Duration = Duration::from_millis(500);

/// For each feature group to be emptied, the *ticket* (number) of the flush request that its archiver must confirm.
type Tickets = BTreeMap<FeatureGroupId, u64>;

/// Deletes the online rows of an offline-only feature group once its archiver has confirmed that the history has them.
pub(crate) async fn run(catalog: Arc<CatalogRequests>) {
    let mut states = catalog.ctx.subscribe();
    let mut tickets = Tickets::new();
    while !tickets.is_empty() || states.wait_for(|state| !state.emptying().is_empty()).await.is_ok() {
        let (emptying, histories) =
            (catalog.ctx.state().emptying(), catalog.local_histories().await.unwrap_or_default());
        tickets.retain(|id, _| emptying.contains(id));
        for history in histories.iter().filter(|of| emptying.contains(&of.group_id)) {
            if let Err(error) = catalog.empty_once_archived(history, &mut tickets).await {
                tracing::debug!(group = %history.group, error = error.message, "cannot delete the online rows yet");
            }
        }
        stoa_env::sleep(RUN_EVERY).await;
    }
}

impl CatalogRequests {
    /// Lists the feature groups that serve no online reads, and why. `of` limits the list to one group or view.
    pub(crate) async fn list_unserved(&self, (who, of): (Principal, Option<Subject>)) -> Result<Vec<u8>, ErrorBody> {
        let state = self.ctx.state();
        let catalog = &state.catalog;
        let ids = match of.clone() {
            None => Vec::from_iter(catalog.groups().map(|known| known.group.id)),
            Some(Subject::Group(FullName { project, name, version })) => {
                vec![catalog.open_group(&who, &GroupRequest { project, name, version })?.id]
            }
            Some(Subject::View(name)) => {
                catalog.groups_of(&readable_view(catalog, &who, &name)?.view).map(|group| group.id).collect()
            }
            Some(other) => {
                return Err(ErrorBody::new(ErrorCode::BadRequest, format!("{other} is not a feature group or view")));
            }
        };
        let (groups, mut list) =
            (Vec::from_iter(ids.iter().filter_map(|id| catalog.group(*id))), UnservedList::default());
        for known in &groups {
            let Some(why) = state.unserved(&known.group) else { continue };
            let name = FullName::parse("", &known.group.full_name())?;
            list.groups.extend(catalog.may_see(&who, &Subject::Group(name.clone())).then_some((name, why)));
        }
        // This request authorizes a training set in place of an online read, which would be audited.
        if let Some(Subject::View(view)) = of.filter(|_| !list.groups.is_empty()) {
            let is_audited = |project: &str| catalog.access(project).is_some_and(|access| access.audit_reads > 0);
            let names =
                Vec::from_iter(groups.iter().filter(|of| is_audited(&of.group.project)).map(|of| of.group.full_name()));
            if !names.is_empty() {
                self.access.record_read(&who, json!({"groups": names, "view": view.to_string()}));
            }
        }
        Ok(list.to_bytes())
    }

    /// Lets a feature group that was offline-only serve reads.
    pub(crate) async fn finish_refill(
        &self,
        (who, id): (Principal, FeatureGroupId),
        attempt: Attempt,
    ) -> Result<Vec<u8>, ErrorBody> {
        let state = self.ctx.state();
        let group = known_group(&state, id)?;
        state.catalog.may_write(&who, id)?;
        if who != Principal::Node {
            state.catalog.check_primary(&group.project)?;
        }
        let details = json!({"group": group.full_name()});
        let command = MetadataCommand::FinishRefill(id);
        self.metadata.change_audited(&who, "refill complete", details, command, attempt).await
    }

    async fn empty_once_archived(&self, history: &HistoryStatus, tickets: &mut Tickets) -> Result<(), ErrorBody> {
        let (id, attempt) = (history.group_id, Attempt { timeout: PEER_TIMEOUT, id: None });
        // The history has a gap. A baseline (a scan of the stored rows) restores values but not events, so the events
        // of the gap are reflected only in the online aggregates.
        if history.report.open_gaps > 0 && known_group(&self.ctx.state(), id)?.has_aggregates() {
            return Ok(());
        }
        // A recovery discards flush requests, so request another flush if the metadata no longer has this ticket.
        match tickets.get(&id).copied().filter(|ticket| *ticket <= history.flush_requested) {
            None => {
                let ticket = self.metadata.propose_record(RecordChange::Flush(id), attempt).await?;
                tickets.insert(id, u64::from_bytes(&ticket)?);
            }
            Some(ticket) if history.report.flush_done >= ticket && !self.metadata.is_held(&history.group) => {
                self.metadata
                    .change_catalog(MetadataCommand::EmptyGroup((id, self.clock.cluster_time_us())), attempt)
                    .await?;
                tracing::info!(group = %history.group, "deleted the online rows of an offline-only feature group");
            }
            Some(_) => {}
        }
        Ok(())
    }
}
