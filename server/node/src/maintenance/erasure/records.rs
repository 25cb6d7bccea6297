//! Requests about the [records of erasures](stoa_protocol::erasure_status). The metadata leader serves them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use stoa_catalog::{ErasureRecord, KnownTable, Principal};
use stoa_cluster::erasures::{ErasureCommand, ErasureView};
use stoa_cluster::records::RecordChange;
use stoa_protocol::about::Subject;
use stoa_protocol::access::Role;
use stoa_protocol::erasure::ErasureScope;
use stoa_protocol::erasure_status::{
    Destinations, ErasureQuery, ErasureStatuses, ErasureStep, ErasureUpdate, STATUS_PAGE_MAX, TableUpdate,
    destination_of,
};
use stoa_protocol::erasure_work::{TableErasures, TableQuery};
use stoa_protocol::history::check_location;
use stoa_protocol::source_status::PROBLEM_BYTES_MAX;
use stoa_protocol::versions::{QUALITY_VERSION, RECOVERY_VERSION};
use stoa_protocol::{ErrorBody, ErrorCode, Wire};
use stoa_raft::metadata::{ClusterMetadata, MetadataMachine};

use super::{Eraser, check_scope};
use crate::context::{PEER_TIMEOUT, lock};
use crate::metadata::Attempt;

/// The size limit of an update. It has room for the names of several hundred entities.
const UPDATE_BYTES_MAX: usize = 32 << 10;

impl Eraser {
    /// On the metadata leader, finishes the erasures that are done. If any are still pending, returns the metadata,
    /// including the erasure records, and the cluster time.
    pub(crate) async fn pending_erasures(&self) -> Option<(ClusterMetadata, i64)> {
        self.drop_unused_log_summaries();
        let replica = self.table.metadata_leader()?;
        let state = replica.query_machine(|machine: &MetadataMachine| machine.state().clone()).await.ok()?;
        let state = self.settle_erasures(state, PEER_TIMEOUT).await.ok()?;
        let is_pending = state.erasure_log.pending().next().is_some();
        is_pending.then(|| (state, self.clock.cluster_time_us()))
    }

    pub(crate) async fn update_erasures(
        &self,
        (who, mut update): (Principal, ErasureUpdate),
        attempt: Attempt,
    ) -> Result<Vec<u8>, ErrorBody> {
        if let ErasureUpdate::Step((_, ErasureStep::Failed(why)))
        | ErasureUpdate::Table((_, TableUpdate::Failed(why))) = &mut update
        {
            *why = why.replace(char::is_control, " ").chars().take(PROBLEM_BYTES_MAX).collect();
        }
        if update.to_bytes().len() > UPDATE_BYTES_MAX {
            let message = format!("the record of an erasure can have up to {UPDATE_BYTES_MAX} bytes");
            return Err(ErrorBody::new(ErrorCode::TooLarge, message));
        }
        let state = self.erasure_state(attempt.timeout).await?;
        check_update(&state, &who, &update)?;
        let is_new = matches!(update, ErasureUpdate::Decide(_) | ErasureUpdate::Step((_, ErasureStep::Scanned(_))));
        if is_new && state.cluster_version < RECOVERY_VERSION {
            let message = format!("this needs cluster version {RECOVERY_VERSION}; upgrade all nodes first");
            return Err(ErrorBody::new(ErrorCode::WrongVersion, message));
        }
        // First, because a record that has its decision can finish, and cannot be decided again then.
        if let ErasureUpdate::Decide(decision) = &update
            && let Some(exclusions) = state.decided_exclusions(decision)
        {
            Box::pin(self.erase((who.clone(), exclusions), Attempt { id: None, ..attempt })).await?;
        }
        if let ErasureUpdate::Step((id, step)) = &update
            && let Some(marker) = state.new_erasure_marker(*id, step)
        {
            match Box::pin(self.erase((who.clone(), marker), Attempt { id: None, ..attempt })).await {
                // A full list must not keep the erasure from finishing.
                Err(error) if error.code == ErrorCode::TooLarge => {
                    tracing::warn!(%id, %error, "after a recovery, this erasure may also erase newer rows of its keys");
                }
                added => _ = added?,
            }
        }
        let (action, details) = match &update {
            _ if state.cluster_version < QUALITY_VERSION => return self.propose_update(&who, update, attempt).await,
            ErasureUpdate::Begin(new) | ErasureUpdate::Adopt(new) => {
                ("request erasure", json!({"id": new.1.id.to_string(), "entity": new.1.entity, "keys": new.1.keys}))
            }
            ErasureUpdate::Decide(of) => {
                ("decide erasures", json!({"all": of.includes_all, "included": of.included, "excluded": of.excluded}))
            }
            ErasureUpdate::Expedite(_) => ("expedite erasures", json!({})),
            ErasureUpdate::Table((location, TableUpdate::Untrack)) => {
                ("untrack history", json!({"location": location}))
            }
            _ => return self.propose_update(&who, update, attempt).await,
        };
        self.access.audited(&who, action, details, self.propose_update(&who, update, attempt)).await
    }

    pub(crate) async fn list_erasures(
        &self,
        (who, query): (Principal, ErasureQuery),
        timeout: Duration,
    ) -> Result<Vec<u8>, ErrorBody> {
        let state = self.settle_erasures(self.erasure_state(timeout).await?, timeout).await?;
        if state.cluster_version < QUALITY_VERSION {
            let message = format!("this needs cluster version {QUALITY_VERSION}; upgrade all nodes first");
            return Err(ErrorBody::new(ErrorCode::WrongVersion, message));
        }
        let (log, name, mut allowed) = (&state.erasure_log, who.to_string(), BTreeMap::new());
        let is_wanted = |of: &&Arc<ErasureRecord>| {
            let may_erase = || is_home(&state, &who) || state.catalog.may_erase(&who, &of.list.scope).is_ok();
            !(query.pending_only && of.progress.finished_us.is_some())
                && (*allowed.entry(of.list.salt).or_insert_with(may_erase) || of.progress.requested_by == name)
        };
        let newest = log.before(query.before).take_while(|_| query.ids.is_empty());
        let records = query.ids.iter().filter_map(|id| log.get(*id)).chain(newest).filter(is_wanted);
        let (view, mut response) = (ErasureView::new(&state, self.clock.cluster_time_us()), ErasureStatuses::default());
        response.erasures = records.take(STATUS_PAGE_MAX).map(|record| view.status(record)).collect();
        Ok(response.to_bytes())
    }

    pub(crate) async fn list_history_work(&self, who: Principal, timeout: Duration) -> Result<Vec<u8>, ErrorBody> {
        let state = self.erasure_state(timeout).await?;
        let view = ErasureView::new(&state, self.clock.cluster_time_us());
        let mut work = view.history_work(|table| may_rewrite(&state, &who, table));
        let mut awaited = lock(&self.awaited_tables);
        let tables = &state.erasure_log.tables;
        awaited.retain(|location, ticket| tables.get(location).is_some_and(|table| view.is_behind(table, *ticket)));
        work.tables.iter_mut().for_each(|table| table.is_due |= awaited.contains_key(&table.location));
        Ok(work.to_bytes())
    }

    /// A caller with only a grant may not read the erasure list. It can have the table rewritten instead, which tells
    /// it nothing about keys that are not in the table.
    pub(crate) async fn describe_table_erasures(
        &self,
        (who, TableQuery { group, location, awaited, .. }): (Principal, TableQuery),
        timeout: Duration,
    ) -> Result<Vec<u8>, ErrorBody> {
        let state = self.erasure_state(timeout).await?;
        let (catalog, log) = (&state.catalog, &state.erasure_log);
        let exists = catalog.group_named(&group.project, &group.name, group.version).is_some();
        let is_visible = catalog.may_see(&who, &Subject::Project(group.project.clone()))
            || (exists && catalog.may_see(&who, &Subject::Group(group.clone())));
        if !is_visible {
            return Err(ErrorBody::new(ErrorCode::Forbidden, format!("{who} may not read the history of {group}")));
        }
        let (view, ticket) =
            (ErasureView::new(&state, self.clock.cluster_time_us()), log.counter.min(awaited.unwrap_or(u64::MAX)));
        let table = log.tables.get(&location).filter(|of| of.project == group.project && view.is_behind(of, ticket));
        let response = table.map(|table| {
            let work = view.history_work(|of| std::ptr::eq(of, table.as_ref()));
            let mut response = TableErasures::default();
            (response.ticket, response.failure) = (ticket, table.failure.clone());
            response.is_confirmed = work.tables.iter().all(|of| of.is_confirmed);
            response
        });
        if response.is_some() && awaited.is_some() {
            lock(&self.awaited_tables).entry(location).and_modify(|of| *of = ticket.max(*of)).or_insert(ticket);
        }
        Ok(response.to_bytes())
    }

    pub(crate) async fn list_history_destinations(
        &self,
        (who, scope): (Principal, ErasureScope),
        timeout: Duration,
    ) -> Result<Vec<u8>, ErrorBody> {
        let ClusterMetadata { catalog, erasure_log: log, .. } = self.erasure_state(timeout).await?;
        catalog.may_erase(&who, &scope)?;
        let tables = log.tables.iter().filter(|(_, table)| scope.covers_columns(&table.entity));
        let mut found = BTreeSet::from_iter(tables.filter_map(|(location, _)| destination_of(location)));
        // Add unsearched destinations only of the caller's own projects, because it may have no access to the others.
        let own = log.tables.iter().filter(|(_, table)| catalog.may_define(&who, &table.project).is_ok());
        let own = own.filter_map(|(location, _)| destination_of(location));
        found.extend(own.filter(|destination| log.destinations.get(*destination) == Some(&false)));
        let mut response = Destinations::default();
        response.locations = found.into_iter().map(str::to_owned).collect();
        Ok(response.to_bytes())
    }

    async fn settle_erasures(&self, state: ClusterMetadata, timeout: Duration) -> Result<ClusterMetadata, ErrorBody> {
        if !state.has_unsettled_erasures() {
            return Ok(state);
        }
        self.propose_update(&Principal::Node, ErasureUpdate::Settle, Attempt { timeout, id: None }).await?;
        self.erasure_state(timeout).await
    }

    async fn erasure_state(&self, timeout: Duration) -> Result<ClusterMetadata, ErrorBody> {
        self.metadata.read_metadata(timeout, |machine| machine.state().clone()).await
    }

    async fn propose_update(
        &self,
        who: &Principal,
        update: ErasureUpdate,
        attempt: Attempt,
    ) -> Result<Vec<u8>, ErrorBody> {
        let period_us = self.purging.period().as_micros().try_into().unwrap_or(i64::MAX);
        let command = ErasureCommand { update, by: who.to_string(), period_us };
        Box::pin(self.metadata.propose_record(RecordChange::Erasure(command.into()), attempt)).await
    }
}

fn check_update(state: &ClusterMetadata, who: &Principal, update: &ErasureUpdate) -> Result<(), ErrorBody> {
    let (catalog, log) = (&state.catalog, &state.erasure_log);
    let require = |is_allowed: bool| {
        let denied = || ErrorBody::new(ErrorCode::Forbidden, format!("{who} may not change this erasure record"));
        is_allowed.then_some(()).ok_or_else(denied)
    };
    match update {
        ErasureUpdate::Begin(new) => {
            check_scope(&new.0.scope)?;
            stoa_protocol::codec::check_name("the entity", &new.1.entity)?;
            require(state.erasures.list(new.0.salt).ok().is_none_or(|list| *list.id() == new.0))?;
            catalog.may_erase(who, &new.0.scope)
        }
        ErasureUpdate::Adopt(_) => require(is_home(state, who)),
        ErasureUpdate::Step((_, ErasureStep::Abandoned | ErasureStep::MemberFinished(_) | ErasureStep::Scanned(_))) => {
            require(*who == Principal::Node)
        }
        ErasureUpdate::Step((id, _)) => match log.get(*id) {
            Some(record) => catalog.may_erase(who, &record.list.scope),
            None => Err(ErrorBody::new(ErrorCode::NotFound, format!("the cluster has no record of erasure {id}"))),
        },
        ErasureUpdate::Expedite(salt) => {
            let record = log.pending().find(|record| record.list.salt == *salt).filter(|_| !is_home(state, who));
            record.map_or(Ok(()), |record| catalog.may_erase(who, &record.list.scope))
        }
        ErasureUpdate::Decide(decision) => {
            let mut names = decision.included.iter().chain(&decision.excluded);
            names.try_for_each(|name| stoa_protocol::codec::check_name("the entity", name))?;
            match state.erasures.list(decision.salt) {
                Ok(list) => catalog.may_erase(who, &list.id().scope),
                Err(_) => catalog.may_operate(who),
            }
        }
        ErasureUpdate::Table((location, update)) => {
            check_location("the location of a history", location)?;
            let uses = |destination: Option<&str>| {
                log.tables.iter().any(|(at, table)| destination_of(at) == destination && may_rewrite(state, who, table))
            };
            let is_allowed = match (update, log.tables.get(location)) {
                // A new table counts toward the share of the project that it names.
                (TableUpdate::Found(found), known) => {
                    uses(destination_of(location))
                        && (known.is_some() || catalog.role(who, &found.0) >= Some(Role::Writer))
                }
                (TableUpdate::Searched, _) => uses(Some(location)),
                (TableUpdate::Untrack, None) if !log.destinations.contains_key(location) => {
                    let message = format!("the cluster tracks no history table or destination at {location}");
                    return Err(ErrorBody::new(ErrorCode::NotFound, message));
                }
                (_, table) => table.is_some_and(|table| may_rewrite(state, who, table)),
            };
            if is_allowed { Ok(()) } else { catalog.may_operate(who) }
        }
        _ => require(*who == Principal::Node),
    }
}

fn may_rewrite(state: &ClusterMetadata, who: &Principal, table: &KnownTable) -> bool {
    who.is_administrator() || state.catalog.role(who, &table.project) >= Some(Role::Writer)
}

/// Whether the caller is the federation's home cluster. A home cluster that has diverged is not trusted until the next
/// join.
fn is_home(state: &ClusterMetadata, who: &Principal) -> bool {
    let federation = state.catalog.federation().filter(|federation| !federation.has_diverged);
    matches!(who, Principal::Cluster(name) if federation.is_some_and(|federation| federation.home == *name))
}
