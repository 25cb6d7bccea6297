//! The commands that change the [records of erasures](stoa_catalog::ErasureLog).
//!
//! A record is added before its keys enter the list, so that an interruption at any point leaves it pending. Keys that
//! arrive without a record, from a restore or an older client, get one when the list changes. The
//! metadata leader then deletes their rows.

mod decisions;
mod markers;
mod status;

use std::collections::BTreeSet;
use std::sync::Arc;

use stoa_catalog::{ErasureProgress, ErasureRecord};
use stoa_protocol::erasure::{ALL_ERASURES, ErasureChange, ListId, Salt};
use stoa_protocol::erasure_status::{
    ERASURE_LEASE_US, ErasureId, ErasureRequest, ErasureStatus, ErasureStep, ErasureUpdate, TableUpdate, destination_of,
};
use stoa_protocol::versions::{QUALITY_VERSION, RECOVERY_VERSION};
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroupId, Wire};

pub use self::decisions::Treatment;
pub use self::status::ErasureView;
use crate::{ClusterMetadata, reject};

const ABANDONED: &str = "the request stopped before all its keys were recorded; repeat it with the same keys";
/// How the problem of a log that cannot be searched begins.
const LOG_PROBLEM: &str = "the log";
/// The most logs that a record names as problems.
const UNSEARCHABLE_MAX: usize = 8;

/// An update, with what the leader adds to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ErasureCommand {
    /// The update.
    pub update: ErasureUpdate,
    /// The principal that sent it.
    pub by: String,
    /// The time that an erasure may take, in microseconds.
    pub period_us: i64,
}
stoa_protocol::wire_struct!(ErasureCommand { update, by, period_us });

impl ClusterMetadata {
    /// The pending erasures that have missed their deadline, oldest first.
    pub fn overdue_erasures(&self, now_us: i64) -> impl Iterator<Item = ErasureStatus> {
        let view = ErasureView::new(self, now_us);
        self.erasure_log
            .pending()
            .filter(move |record| status::is_overdue(record, now_us))
            .map(move |record| view.status(record))
    }

    /// Whether [`ErasureUpdate::Settle`] would change anything.
    pub fn has_unsettled_erasures(&self) -> bool {
        let log = &self.erasure_log;
        (self.cluster_version >= QUALITY_VERSION && !log.covers_lists && !self.erasures.is_empty())
            || log.pending().any(|record| record.progress.requested_us == 0)
            || !self.erasures_to_finish().is_empty()
    }

    pub(crate) fn update_erasures(&mut self, command: &ErasureCommand, now_us: i64) -> Result<Option<Salt>, ErrorBody> {
        match &command.update {
            ErasureUpdate::Begin(new) => {
                if let Some(salt) = self.other_salt(&new.0) {
                    return Ok(Some(salt));
                }
                self.begin_erasure(new, command, now_us)?;
            }
            ErasureUpdate::Adopt(new) => self.begin_erasure(new, command, now_us)?,
            ErasureUpdate::Step((id, step)) => self.advance_erasure(*id, step, now_us),
            ErasureUpdate::Expedite(salt) => {
                self.erasure_log.update_all(|of| of.list.salt == *salt, |of| of.request.is_urgent = true);
            }
            ErasureUpdate::Table((location, update)) => self.update_table(location, update)?,
            ErasureUpdate::Decide(_) => {}
            _ => {
                for id in self.erasures_to_finish() {
                    self.erasure_log.update(id, |record| record.progress.finished_us = Some(now_us));
                }
            }
        }
        if !std::mem::replace(&mut self.erasure_log.covers_lists, true) {
            self.erasures.clone().lists().for_each(|list| self.record_unrequested(list.id(), ALL_ERASURES));
        }
        let times = (now_us, now_us.saturating_add(command.period_us));
        let date = |of: &mut ErasureRecord| {
            (of.progress.requested_us, of.progress.deadline_us) = times;
            // Keys that were erased just now may be from an older client, which is still deleting their rows. They may
            // also be from a restore, so the lease confirms no entity.
            let is_recent = now_us.saturating_sub(of.request.erased_us) < ERASURE_LEASE_US;
            if is_recent && of.request.entity.is_empty() && !of.progress.rows_deleted {
                of.progress.lease_us = now_us + ERASURE_LEASE_US;
            }
        };
        self.erasure_log.update_all(|of| of.progress.requested_us == 0, date);
        if let ErasureUpdate::Decide(decision) = &command.update {
            self.decide(decision);
        }
        Ok(None)
    }

    /// Changes a list, and makes sure that a pending record covers each erasure that is new to it.
    pub(crate) fn erase(&mut self, change: &ErasureChange) -> Result<u32, ErrorBody> {
        let list = self.erasures.list(change.list.salt).ok();
        let new = change.erased.iter().filter(|(hash, new)| {
            let known = list.and_then(|list| list.get(*hash));
            known.is_none_or(|known| known.erased_us < new.erased_us || known.until_us < new.until_us)
        });
        let has_exclusions = self.cluster_version >= RECOVERY_VERSION;
        let (exclusions, new): (Vec<&(_, _)>, Vec<_>) =
            new.partition(|(hash, of)| has_exclusions && hash.is_exclusion(of));
        let mut times = BTreeSet::from_iter(new.iter().map(|(_, erasure)| erasure.erased_us));
        let is_first = self.erasures.is_empty() && !times.is_empty();
        self.erasure_log.covers_lists |= is_first && self.cluster_version >= QUALITY_VERSION;
        let changed = self.erasures.apply(change, self.cluster_version)?;
        if !exclusions.is_empty() {
            // Records that wait for a decision are scanned again.
            let is_unrequested = |of: &ErasureRecord| of.list.salt == change.list.salt && of.request.entity.is_empty();
            self.erasure_log.update_all(is_unrequested, |of| of.progress.failure.clear());
        }
        if self.erasure_log.covers_lists {
            let records = self.erasure_log.pending().filter(|of| of.list.salt == change.list.salt);
            // A record whose rows the cluster has deleted does not cover more keys, unless their sender deletes them.
            let is_open = |of: &ErasureRecord| !(of.request.entity.is_empty() && of.progress.rows_deleted);
            let records = records.filter(|of| self.cluster_version < RECOVERY_VERSION || is_open(of));
            for record in Vec::from_iter(records.filter(|of| times.contains(&of.request.erased_us)).cloned()) {
                times.remove(&record.request.erased_us);
                if has_exclusions {
                    self.erasures.apply(&decisions::requested_exclusions(&record), self.cluster_version)?;
                }
                if record.progress.revision.is_some() {
                    self.mark_listed(record.request.id, record.list.salt);
                }
            }
            times.first().into_iter().for_each(|since_us| self.record_unrequested(&change.list, *since_us));
        }
        Ok(changed)
    }

    /// Remembers the table that an archiver reports.
    pub(crate) fn track_table(&mut self, group: FeatureGroupId, location: &str) -> Result<(), ErrorBody> {
        match self.catalog.group(group).filter(|_| self.cluster_version >= QUALITY_VERSION && !location.is_empty()) {
            Some(known) => {
                let columns = known.group.erasable_columns();
                self.erasure_log.track(location, &known.group.project, &columns, self.cluster_version)
            }
            None => Ok(()),
        }
    }

    /// Remembers the tables that were reported before an upgrade.
    pub(crate) fn track_reported_tables(&mut self) -> Result<(), ErrorBody> {
        let statuses = Vec::from_iter(self.catalog.histories().map(|history| self.records.status(history, 0)));
        statuses.iter().try_for_each(|status| self.track_table(status.group_id, &status.report.location))
    }

    fn erasures_to_finish(&self) -> Vec<ErasureId> {
        let purges = self.purges();
        let mut purged = self.erasure_log.pending().filter(|record| status::is_purged(&purges, record)).peekable();
        if purged.peek().is_none() {
            return Vec::new();
        }
        let view = ErasureView::new(self, 0);
        purged.filter(|record| view.waits(record).next().is_none()).map(|record| record.request.id).collect()
    }

    /// The salt of an existing list for the same scope, if `new` should use that instead. Without this check,
    /// concurrent first erasures of a scope would each create a list.
    fn other_salt(&self, new: &ListId) -> Option<Salt> {
        let lists = self.erasures.lists().map(|list| list.id());
        let first = lists.chain(self.erasure_log.pending().map(|of| &of.list)).find(|of| of.scope == new.scope)?;
        (first.salt != new.salt && self.erasures.list(new.salt).is_err()).then_some(first.salt)
    }

    fn begin_erasure(
        &mut self,
        (list, request): &(ListId, ErasureRequest),
        command: &ErasureCommand,
        now_us: i64,
    ) -> Result<(), ErrorBody> {
        let is_adopted = matches!(command.update, ErasureUpdate::Adopt(_));
        if let Some(known) = self.erasure_log.get(request.id) {
            return match is_adopted || (known.list == *list && known.request.erased_us == request.erased_us) {
                true => Ok(()),
                false => reject(ErrorCode::Conflict, format!("erasure {} has already started", request.id)),
            };
        }
        let home = self.catalog.federation().filter(|federation| federation.is_home());
        let members = home.iter().flat_map(|home| home.clusters.iter().filter(|of| of.name != home.name));
        let progress = ErasureProgress {
            requested_by: command.by.clone(),
            lease_us: if is_adopted { 0 } else { now_us + ERASURE_LEASE_US },
            is_adopted,
            members: members.map(|member| member.name.clone()).collect(),
            ..ErasureProgress::default()
        };
        // A recovery resets the counter, and a ticket from before it must not cover new records.
        let counter = self.erasure_log.counter.max(now_us.try_into().unwrap_or(0));
        let mut request = request.clone();
        self.add_unsearchable_logs(list, &mut request.problems);
        self.erasure_log.add(ErasureRecord { list: list.clone(), request, progress }, self.cluster_version)?;
        self.erasure_log.counter = counter + 1;
        Ok(())
    }

    /// Adds a problem for each log that has personal values of a list's keys, but not the keys.
    fn add_unsearchable_logs(&self, ListId { scope, .. }: &ListId, problems: &mut Vec<String>) {
        let logs = self.catalog.groups().map(|known| &known.group).filter(|group| group.is_log());
        let logs = logs.filter(|log| scope.has_hidden_key(&log.erasable_columns()));
        let mut found = Vec::from_iter(logs.map(|log| (log.full_name(), "drop the log, delete its table")));
        if found.is_empty() {
            let tables = self.erasure_log.tables.iter().filter(|(_, table)| scope.has_hidden_key(&table.entity));
            found.extend(tables.map(|(location, _)| (location.clone(), "delete the table")));
        }
        for (log, remedy) in found.into_iter().take(UNSEARCHABLE_MAX) {
            let problem = format!(
                "{LOG_PROBLEM} {log} has personal features whose key its view hides, so their rows cannot be found; \
                 {remedy} and run `stoa forget untrack-history TABLE`"
            );
            if !problems.contains(&problem) {
                problems.push(problem);
            }
        }
    }

    fn record_unrequested(&mut self, list: &ListId, since_us: i64) {
        let seed = (self.map.cluster, (self.map.version, self.erasure_log.counter)).to_bytes();
        let (id, mut request) = (xxhash_rust::xxh3::xxh3_64(&seed).into(), ErasureRequest::default());
        (request.id, request.erased_us) = (id, since_us);
        self.add_unsearchable_logs(list, &mut request.problems);
        let mut unconfirmed = Vec::from_iter(self.catalog.entities_in(&list.scope));
        // Before version 23, only the sender of the keys deletes rows.
        let rows_deleted = self.cluster_version < RECOVERY_VERSION;
        // After an upgrade or a recovery the keys' entity is defined. A restore defines it only after the merge.
        if !rows_deleted && since_us == ALL_ERASURES && self.has_one_entity(list) {
            unconfirmed.clear();
        }
        let progress = ErasureProgress { rows_deleted, unconfirmed, ..ErasureProgress::default() };
        match self.erasure_log.add(ErasureRecord { list: list.clone(), request, progress }, self.cluster_version) {
            Ok(()) => self.mark_listed(id, list.salt),
            Err(_) => self.erasure_log.covers_lists = false,
        }
    }

    fn mark_listed(&mut self, id: ErasureId, salt: Salt) {
        self.erasure_log.counter += 1;
        let listed = (Some(self.erasures.list(salt).map_or(0, |list| list.revision())), self.erasure_log.counter);
        self.erasure_log.update(id, |of| (of.progress.revision, of.progress.ticket) = listed);
    }

    fn advance_erasure(&mut self, id: ErasureId, step: &ErasureStep, now_us: i64) {
        let log = &mut self.erasure_log;
        let Some(record) = log.get(id).cloned() else { return };
        // A repeated request also does the work of the earlier ones.
        let is_covered = |of: &ErasureRecord| {
            let is_repeated = of.request.digest == record.request.digest && of.request.digest != Default::default();
            of.request.id == id
                || (is_repeated && of.list == record.list && of.request.erased_us < record.request.erased_us)
        };
        match step {
            ErasureStep::Running => log.update(id, |of| of.progress.lease_us = now_us + ERASURE_LEASE_US),
            ErasureStep::Listed => {
                log.update(id, |of| {
                    of.request.problems.retain(|problem| problem != ABANDONED);
                    (of.progress.rows_deleted, of.progress.failure) = (false, String::new());
                });
                self.mark_listed(id, record.list.salt);
            }
            ErasureStep::Abandoned if record.progress.revision.is_none() => {
                let why = if record.progress.is_adopted { &record.progress.failure } else { ABANDONED };
                log.update(id, |of| of.request.problems.push(why.to_owned()));
                self.mark_listed(id, record.list.salt);
            }
            ErasureStep::Scanned(ticket) if *ticket != record.progress.ticket => {}
            ErasureStep::RowsDeleted | ErasureStep::Scanned(_) => {
                // Deletes during a purge raise the revision, so that another purge follows.
                let revision = self.erasures.list(record.list.salt).map_or(0, |list| list.revision());
                log.update_all(
                    |of| is_covered(of) && !of.progress.rows_deleted,
                    |of| {
                        (of.progress.rows_deleted, of.progress.revision) = (true, Some(revision));
                        of.progress.ticket = record.progress.ticket;
                    },
                );
            }
            ErasureStep::Failed(why) => log.update(id, |of| of.progress.failure.clone_from(why)),
            ErasureStep::HistoryErased => log.update_all(is_covered, |of| of.progress.history_erased = true),
            ErasureStep::MemberFinished((name, problem)) if record.progress.members.contains(name) => {
                log.update(id, |of| {
                    of.progress.members.retain(|member| member != name);
                    of.request.problems.extend(problem.iter().map(|problem| format!("cluster {name}: {problem}")));
                });
            }
            _ => {}
        }
    }

    fn update_table(&mut self, location: &str, update: &TableUpdate) -> Result<(), ErrorBody> {
        let log = &mut self.erasure_log;
        match (update, log.tables.get_mut(location).map(Arc::make_mut)) {
            (TableUpdate::Found(found), None) => log.track(location, &found.0, &found.1, self.cluster_version)?,
            (TableUpdate::Searched, _) => log.destinations.get_mut(location).into_iter().for_each(|of| *of = true),
            (TableUpdate::Erased(ticket), Some(table)) if *ticket <= log.counter => {
                (table.ticket, table.failure) = (table.ticket.max(*ticket), String::new());
            }
            (TableUpdate::Failed(why), Some(table)) => table.failure.clone_from(why),
            (TableUpdate::Untrack, _) => {
                let is_named = |table: &str| table == location || destination_of(table) == Some(location);
                let primaries =
                    self.catalog.histories().filter(|of| self.catalog.is_primary(&of.definition.group.project));
                let mut statuses = primaries.map(|history| self.records.status(history, 0));
                if let Some(status) = statuses.find(|status| is_named(&status.report.location)) {
                    let message = format!("{} still has its history at {}", status.group, status.report.location);
                    return reject(ErrorCode::Conflict, message);
                }
                for table in Vec::from_iter(log.tables.keys().filter(|table| is_named(table)).cloned()) {
                    log.tables.remove(&table);
                }
                log.destinations.remove(location);
            }
            _ => {}
        }
        Ok(())
    }
}
