//! What pending erasures wait for, and the history work that follows from it.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use stoa_catalog::{ErasureRecord, KnownTable};
use stoa_protocol::erasure::{HeldKey, Salt};
use stoa_protocol::erasure_status::{ErasureStatus, HistoryWork, Part, TableWork, Wait, destination_of};
use stoa_protocol::history::{HistoryState, HistoryStatus};
use stoa_protocol::logging::LOG_ENTITY;
use stoa_protocol::purge::Purges;
use stoa_protocol::text::timestamp;

use crate::ClusterMetadata;

/// The maximum number of history tables in one status, so that a page of statuses fits in a frame.
const TABLE_WAITS_MAX: usize = 20;
const REMEDY: &str = "run `stoa forget purge` with access to it";
const STALLED: &str = "its archiver has reported a problem; see `stoa history status`";

/// The erasures of a cluster at one time.
#[derive(Debug)]
pub struct ErasureView<'a> {
    state: &'a ClusterMetadata,
    now_us: i64,
    purges: Purges,
    /// The tables in the scope of each list that has pending erasures.
    tables: BTreeMap<Salt, Vec<(&'a String, &'a KnownTable)>>,
    /// The tables that are in use, each with its archiver or an empty name.
    archivers: BTreeMap<String, String>,
    /// The tables in use whose archiver has reported a problem.
    stalled: BTreeSet<String>,
    /// The histories without a known table, and the logs that have gained columns since their last report.
    unlocated: Vec<HistoryStatus>,
}

impl<'a> ErasureView<'a> {
    /// `state` must be that of a metadata replica, since other copies have no records.
    pub fn new(state: &'a ClusterMetadata, now_us: i64) -> Self {
        let (log, catalog, mut tables) = (&state.erasure_log, &state.catalog, BTreeMap::new());
        for record in log.pending() {
            tables.entry(record.list.salt).or_insert_with(|| {
                let all = log.tables.iter().map(|(location, table)| (location, table.as_ref()));
                all.filter(|(_, table)| record.list.scope.covers_columns(&table.entity)).collect()
            });
        }
        let (mut archivers, mut stalled, mut unlocated) = (BTreeMap::new(), BTreeSet::new(), Vec::new());
        let histories = catalog.histories().take_while(|_| !tables.is_empty());
        for history in histories.filter(|of| catalog.is_primary(&of.definition.group.project)) {
            let status = state.records.status(history, now_us);
            if status.state() == HistoryState::Stalled {
                stalled.insert(status.report.location.clone());
            }
            let table = log.tables.get(&status.report.location);
            let group = catalog.group(status.group_id).map(|known| &known.group).filter(|group| group.is_log());
            if group.zip(table).is_some_and(|(group, table)| group.erasable_columns().keys != table.entity.keys) {
                unlocated.push(status.clone());
            }
            match status.state() {
                _ if status.report.location.is_empty() => unlocated.push(status),
                HistoryState::NoArchiver => _ = archivers.insert(status.report.location, String::new()),
                _ => _ = archivers.insert(status.report.location, status.report.archiver),
            }
        }
        Self { state, now_us, purges: state.purges(), tables, archivers, stalled, unlocated }
    }

    /// The status of a record.
    pub fn status(&self, record: &ErasureRecord) -> ErasureStatus {
        let (of, mut status) = (&record.progress, ErasureStatus::new(record.request.clone(), record.list.salt));
        (status.revision, status.requested_by) = (of.revision, of.requested_by.clone());
        (status.requested_us, status.deadline_us, status.finished_us) =
            (of.requested_us, of.deadline_us, of.finished_us);
        if of.finished_us.is_none() {
            (status.is_overdue, status.waits) = (is_overdue(record, self.now_us), self.waits(record).collect());
        }
        status
    }

    /// The work on the tables that `is_allowed` accepts, and on their destinations.
    pub fn history_work(&self, is_allowed: impl Fn(&KnownTable) -> bool) -> HistoryWork {
        let (log, mut all) = (&self.state.erasure_log, HistoryWork::default());
        let is_visible = |destination: &&String| {
            let mut under = log.tables.iter().filter(|of| destination_of(of.0) == Some(destination)).peekable();
            under.peek().is_none() || under.any(|(_, table)| is_allowed(table))
        };
        // Reported even without erasures: a destination that is deleted before it was searched would block the erasures
        // of every entity.
        all.unsearched = self.unsearched().filter(is_visible).cloned().collect();
        let records = Vec::from_iter(log.pending().filter(|of| !of.progress.history_erased && of.progress.ticket > 0));
        let Some(first_us) = records.iter().map(|record| record.request.erased_us).min() else { return all };
        let groups = || self.state.catalog.groups().map(|known| &known.group);
        let logged = groups().flat_map(|group| group.logged_keys().map(|(key, _)| key.entity));
        let own = groups().map(|group| group.entity.name.as_str());
        let entities = BTreeSet::from_iter(own.chain(logged).chain([LOG_ENTITY]));
        let excluding = log.before(None).map(|record| &record.request);
        let excluding =
            Vec::from_iter(excluding.filter(|of| !of.excluded_history.is_empty() && of.erased_us >= first_us));
        let mut tables = BTreeMap::<_, TableWork>::new();
        for (salt, (location, table)) in self.tables.iter().flat_map(|(salt, of)| of.iter().map(move |of| (salt, *of)))
        {
            let pending = || records.iter().filter(|of| of.list.salt == *salt && may_hold(table, of));
            let Some(since_us) = pending().map(|of| of.request.erased_us).min().filter(|_| is_allowed(table)) else {
                continue;
            };
            let held = pending().next().map(|of| of.list.scope.held_keys(&table.entity)).unwrap_or_default();
            let is_confirmed = |HeldKey { entity, .. }: &HeldKey| {
                let was_included = LazyCell::new(|| self.state.was_included(*salt, entity));
                let is_used = entities.contains(entity.as_str());
                pending().all(|of| {
                    of.request.included.contains(entity)
                        || of.request.excluded_history.contains(entity)
                        || (is_used && (!of.progress.unconfirmed.contains(entity) || *was_included))
                })
            };
            let work = tables.entry(location).or_default();
            work.is_confirmed = (work.is_confirmed || work.lists.is_empty()) && held.iter().all(is_confirmed);
            work.is_due |= pending().any(|record| rewrite_us(record) <= self.now_us);
            work.lists.push((*salt, since_us));
            (work.location, work.archiver) = (location.clone(), self.archivers.get(location).cloned());
            // A log can have the keys of several entities, so only the exclusions in the list apply to it.
            let entity = &table.entity.name;
            let skipped = excluding.iter().filter(|of| entity != LOG_ENTITY && of.excluded_history.contains(entity));
            work.skipped_us = skipped.map(|of| of.erased_us).collect();
        }
        (all.ticket, all.tables) = (log.counter, tables.into_values().collect());
        all
    }

    /// Whether a table may hold keys of the pending erasures up to a ticket.
    pub fn is_behind(&self, table: &KnownTable, ticket: u64) -> bool {
        self.state.erasure_log.pending().any(|record| {
            let is_listed = (1..=ticket).contains(&record.progress.ticket) && !record.progress.history_erased;
            is_listed && may_hold(table, record)
        })
    }

    /// What a pending erasure waits for.
    pub(super) fn waits(&self, record: &ErasureRecord) -> impl Iterator<Item = Wait> {
        let (of, is_purged) = (&record.progress, is_purged(&self.purges, record));
        let reason = if of.failure.is_empty() { "they are being deleted" } else { &of.failure };
        let online = (!of.rows_deleted && !is_purged).then(|| Wait::new(Part::Online, "online rows", reason));
        let history = (!of.history_erased).then(|| self.history_waits(record).take(TABLE_WAITS_MAX));
        let nodes = (!is_purged).then(|| Wait::new(Part::Nodes, "nodes", "logs and snapshots are not purged yet"));
        let members = of.members.iter().map(|name| Wait::new(Part::Member, name, "the member has not finished"));
        online.into_iter().chain(history.into_iter().flatten()).chain(nodes).chain(members)
    }

    fn history_waits(&self, record: &ErasureRecord) -> impl Iterator<Item = Wait> {
        let unlocated = self.unlocated.iter().filter_map(|status| {
            self.state.catalog.group(status.group_id).filter(|known| record.list.scope.covers(&known.group))?;
            let reason = match status.state() {
                HistoryState::Stalled => STALLED,
                _ => "no archiver has reported its table; run `stoa archive`",
            };
            Some(Wait::new(Part::History, status.group.to_string(), reason))
        });
        let tables = self.tables.get(&record.list.salt).into_iter().flatten();
        let tables = tables.filter(|(_, table)| may_hold(table, record)).map(|(location, table)| {
            let start_us = rewrite_us(record);
            let when = if start_us > self.now_us { format!("at {}", timestamp(start_us)) } else { "now".to_owned() };
            let reason = match self.archivers.get(*location) {
                _ if !table.failure.is_empty() => table.failure.clone(),
                _ if self.stalled.contains(*location) => format!("{STALLED}, or {REMEDY}"),
                Some(name) if name.is_empty() => format!("no archiver is running; start `stoa archive`, or {REMEDY}"),
                Some(name) => format!("archiver {name} is due to rewrite it {when}; or {REMEDY}"),
                None => {
                    format!("it has no archiver of its own; any that runs is due to rewrite it {when}; or {REMEDY}")
                }
            };
            Wait::new(Part::History, *location, reason)
        });
        let unsearched = self.unsearched().map(|destination| {
            let reason = format!("no archiver has searched it for old tables; {REMEDY}");
            Wait::new(Part::History, destination, reason)
        });
        unlocated.chain(tables).chain(unsearched)
    }

    fn unsearched(&self) -> impl Iterator<Item = &String> {
        self.state.erasure_log.destinations.iter().filter(|(_, is_searched)| !**is_searched).map(|(name, _)| name)
    }
}

pub(super) fn is_overdue(record: &ErasureRecord, now_us: i64) -> bool {
    (1..now_us).contains(&record.progress.deadline_us)
}

pub(super) fn is_purged(purges: &Purges, record: &ErasureRecord) -> bool {
    let ErasureRecord { list, progress, .. } = record;
    // At revision 0, no key has reached the list.
    progress.revision.is_some_and(|at| at == 0 || (progress.rows_deleted && purges.has_purged(list.salt, at)))
}

/// Whether a table may still hold erased rows.
fn may_hold(table: &KnownTable, record: &ErasureRecord) -> bool {
    let is_behind =
        record.progress.revision.is_none_or(|revision| revision > 0 && table.ticket < record.progress.ticket);
    let is_erased = |key: &HeldKey| !record.request.excluded_history.contains(&key.entity);
    is_behind && record.list.scope.held_keys(&table.entity).iter().any(is_erased)
}

/// A rewrite reads all keys of a table and restarts its backfills, so erasures are batched for a quarter of the period.
fn rewrite_us(ErasureRecord { request, progress, .. }: &ErasureRecord) -> i64 {
    match progress.requested_us {
        _ if request.is_urgent => 0,
        0 => i64::MAX,
        requested_us => requested_us + (progress.deadline_us - requested_us) / 4,
    }
}
